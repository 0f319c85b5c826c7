"""A warm call of `train`, and the five models from papers, in this checkout of RoleML and in another one.

    git worktree add ../released a060bcd8
    python -m benchmarks.simulations.beside_checkout ../released

The checkouts take turns, each in a new process. A ratio below 1 means that this one is quicker.
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.rows import Row, report
from benchmarks.simulations.real_models import TARGETS

ROOT = Path(__file__).resolve().parents[2]
WARM_CALL = """
import json, statistics, tempfile, timeit
from roleml import federated

def train():
    with tempfile.TemporaryDirectory() as folder:
        federated.train("mlp", "digits", output=f"{folder}/run", quiet=True)

train()
print(json.dumps({"seconds": statistics.median(timeit.repeat(train, "gc.enable()", number=1, repeat=9))}))
"""
#: the arguments of Python for each workload
PROGRAMS = {
    "warm-call": ["-c", WARM_CALL],
    **{name: [str(ROOT / "benchmarks/simulations/workloads.py"), name, "roleml"] for name in TARGETS},
}


def measure(workload: str, checkout: Path) -> float:
    """Return the seconds of a workload with the package of a checkout."""
    environment = {**os.environ, "PYTHONPATH": str(checkout)}
    environment.pop("OMP_NUM_THREADS", None)
    with tempfile.TemporaryDirectory() as folder:  # within a checkout, a run would ask Git for its state
        output = subprocess.check_output([sys.executable, *PROGRAMS[workload]], cwd=folder, env=environment)
    seconds: float = json.loads(output.splitlines()[-1])["seconds"]
    print(f"{workload}, {checkout}: {seconds:.3f} s", flush=True)
    return seconds


def compare(workload: str, other: Path, turns: int) -> Row:
    """Return the median seconds of this checkout as a share of those of the other one."""
    pairs = [(measure(workload, ROOT), measure(workload, other)) for _ in range(turns)]
    ours, theirs = map(statistics.median, zip(*pairs, strict=True))
    return Row(workload, ours / theirs, absolute=f"{ours:.3f} s / {theirs:.3f} s")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("checkout", type=Path, help="a folder with another version of the package roleml")
    parser.add_argument("--only", nargs="+", choices=PROGRAMS, default=list(PROGRAMS), help="the workloads")
    parser.add_argument("--turns", type=int, default=3, help="runs of each workload with each checkout")
    options = parser.parse_args()
    other = options.checkout.resolve()
    if not (other / "roleml/__init__.py").is_file():
        parser.error(f"{other} has no package roleml")
    if options.turns < 1:
        parser.error("--turns must be at least 1")
    for checkout in (ROOT, other):  # else a new checkout would compile its modules within the measured time
        compileall.compile_dir(checkout / "roleml", quiet=1)
    rows = [compare(workload, other, options.turns) for workload in options.only]
    report(rows, "seconds: this checkout / the other")


if __name__ == "__main__":
    main()
