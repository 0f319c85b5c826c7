"""Compare the accuracy and the size of compressed updates, and write the table of the manual.

    python -m benchmarks.methods.update_accuracies

It runs the sweep that docs/methods/compression.md shows, and needs the extras `mnist` and `zstd`.
"""

from __future__ import annotations

import argparse
import csv
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from datetime import date
from pathlib import Path

from benchmarks import ROOT
from benchmarks.rows import machine, write_between

PAGE = ROOT / "docs/methods/compression.md"
MARK = "<!-- made by benchmarks/methods/update_accuracies.py: {} -->"


def sweep_arguments() -> list[str]:
    """Return the arguments of the page's command `roleml sweep`. The last one has the lists of steps."""
    (command,) = re.findall(r"^\$ roleml (sweep .*)", PAGE.read_text(encoding="utf-8"), re.MULTILINE)
    return shlex.split(command)


def run_sweep(arguments: Sequence[str]) -> list[dict[str, str]]:
    """Run a sweep in a temporary folder, and return the rows of its table."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "table.csv"
        outputs = ["--output", str(Path(folder) / "runs"), "--csv", str(file)]
        subprocess.run([sys.executable, "-m", "roleml", *arguments, *outputs], cwd=ROOT, check=True)
        return list(csv.DictReader(file.read_text(encoding="utf-8").splitlines()))


def format_table(step_lists: Sequence[str], rows: Sequence[Mapping[str, str]]) -> str:
    """Return the sweep's rows as Markdown. The first row must be the one without compression."""
    lines = ["| `updates` | accuracy | kB | times smaller |", "|---|---|---|---|"]
    whole_bytes = float(rows[0]["update_bytes"])
    for steps, row in zip(step_lists, rows, strict=True):
        name = "none" if steps == "[]" else f"`{steps}`"
        accuracy = float(row["accuracy"])
        update_bytes = float(row["update_bytes"])
        ratio = whole_bytes / update_bytes
        lines.append(f"| {name} | {accuracy:.3f} | {update_bytes / 1000:,.0f} | {ratio:.0f} |")
    return "\n".join([*lines, "", f"Measured on {date.today()}: {machine()}."])


def main() -> None:
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter).parse_args()
    arguments = sweep_arguments()
    step_lists = re.findall(r"\[.*?\]", arguments[-1])
    table = format_table(step_lists, run_sweep(arguments))
    write_between(PAGE, MARK.format("begin"), MARK.format("end"), table)


if __name__ == "__main__":
    main()
