"""The time for work on a CSV file with 20 columns, beside pandas, scikit-learn and XGBoost.

    python -m benchmarks.data.reading [--quick]

Each program runs in a new process with one thread, and the two take turns. The value is the median ratio of
their processor times. The rows for reading leave out the imports; the others are whole programs.

The file has 18 columns of numbers, one of categories, and a label. In whole programs, RoleML has four
clients.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pandas as pd

from benchmarks.rows import Row, report, write

#: A program calls `begin` to leave out its time so far.
FRAME = """\
import sys, time, warnings
warnings.simplefilter("ignore")
file, began_s = sys.argv[1], 0.0
def begin():
    global began_s
    began_s = time.process_time()
{}
print(time.process_time() - began_s)
"""
# NumPy imports `ma` on first use, and pandas does so at once.
ONLY_READ = "import numpy.ma; from roleml.library.data.data import read; begin(); read(file)"
READ = f"import pyarrow.compute, pyarrow.csv; {ONLY_READ}"
READ_CSV = "import pandas as pd; begin(); pd.read_csv(file)"
RUN = "from roleml import federated; federated.{}, clients=4, output='run', quiet=True)"
MLP = """\
import pandas as pd
from sklearn.model_selection import train_test_split
from sklearn.neural_network import MLPClassifier
from sklearn.preprocessing import StandardScaler
rows = pd.read_csv(file)
y = rows.pop("label")
x = StandardScaler().fit_transform(pd.get_dummies(rows))
x, x_test, y, y_test = train_test_split(x, y, test_size=0.3)
MLPClassifier((64,), batch_size=32, solver="sgd", max_iter=1).fit(x, y).score(x_test, y_test)
"""
STATISTICS = """\
import numpy as np, pandas as pd
rows = pd.read_csv(file)
for _, own in [(None, rows), *rows.groupby(rows.index % 4)]:
    own.describe(percentiles=[0.05, 0.25, 0.5, 0.75, 0.95])
    [np.histogram(each) if each.dtype.kind in "fi" else each.value_counts() for _, each in own.items()]
"""
XGBOOST = """\
import pandas as pd, xgboost
rows = pd.read_csv(file, dtype={"ward": "category"})
y = rows.pop("label") == "yes"
xgboost.XGBClassifier(n_estimators=20, n_jobs=1, enable_categorical=True).fit(rows, y)
"""


class Work(NamedTuple):
    name: str
    rows: int
    ours: str
    theirs: str
    target: float | None
    #: the share of the numbers that are missing
    gaps: float = 0.0


WITHOUT_ARROW = f"sys.modules['pyarrow'] = None; {ONLY_READ}"
WORKS = [
    Work("reading 300,000 rows / pandas.read_csv", 300_000, READ, READ_CSV, 3),
    Work("the same without pyarrow", 300_000, WITHOUT_ARROW, READ_CSV, None),
    Work("the same with pyarrow, and 5% missing values", 300_000, READ, READ_CSV, None, 0.05),
    Work(
        "reading and one epoch of mlp / pandas and scikit-learn",
        300_000,
        RUN.format("train('mlp', file, rounds=1"),
        MLP,
        2,
    ),
    Work("statistics of 30,000 rows / pandas", 30_000, RUN.format("statistics(file"), STATISTICS, 3),
    Work(
        "20 trees on 30,000 rows / XGBoost", 30_000, RUN.format("train('trees', file, rounds=20"), XGBOOST, 4
    ),
]


def write_table(file: Path, rows: int, gaps: float) -> None:
    """Write 17 columns of fractions, one of whole numbers, one of categories, and a label."""
    random = np.random.default_rng(0)
    x = random.normal(size=(rows, 17)).round(4)
    label = np.where(x[:, 0] * x[:, 1] + x[:, 2] + random.normal(size=rows) > 0, "yes", "no")
    table = pd.DataFrame(np.where(random.random(x.shape) < gaps, np.nan, x)).add_prefix("x")
    age, ward = random.integers(18, 100, rows), random.choice(["east", "north", "south", "west"], rows)
    table.assign(age=age, ward=ward, label=label).to_csv(file, index=False)


def seconds(program: str, file: Path) -> float:
    """Return the processor time of a program."""
    environment = os.environ | dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS"), "1")
    command = [sys.executable, "-c", FRAME.format(program), str(file)]
    with tempfile.TemporaryDirectory() as folder:
        return float(subprocess.check_output(command, cwd=folder, env=environment).split()[-1])


def measure(work: Work, folder: Path, *, quick: bool) -> Row:
    rows = work.rows // 10 if quick else work.rows
    if not (file := folder / f"{rows}-{work.gaps}.csv").exists():
        write_table(file, rows, work.gaps)
    turns = [(seconds(work.ours, file), seconds(work.theirs, file)) for _ in range(1 if quick else 3)]
    ratio = statistics.median(ours / theirs for ours, theirs in turns)
    absolute = "{:.2f} s, the other {:.2f} s".format(*map(statistics.median, zip(*turns, strict=True)))
    if work.target is None or quick:
        return Row(work.name, ratio, absolute=absolute)
    return Row(work.name, ratio, f"at most {work.target}", ratio <= work.target, absolute)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="a tenth of the rows, and one turn")
    parser.add_argument("--json", type=Path, help="also write the rows to this file")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        rows = [measure(work, Path(folder), quick=options.quick) for work in WORKS]
    report(rows, "tables: processor time")
    write(rows, options.json)


if __name__ == "__main__":
    main()
