"""Check that a change to the code changes no result: record many small runs, and compare two records.

    python benchmarks/refactoring/same_results.py record build/before.json
    python benchmarks/refactoring/same_results.py record build/after.json
    python benchmarks/refactoring/same_results.py compare build/before.json build/after.json

For each run in `recorded_runs.py`, a record has the features that sites would need, a checksum of each stored
weight, the metrics, the result and the generated roles. For a run that raises, it has the error. It leaves
out durations, unless they are those of the virtual clock. Rounding depends on the processor and on the
versions of NumPy and torch, so make both records in one environment.

To record another checkout of RoleML, put it into PYTHONPATH. For that reason, this program is started by its
path, and imports nothing from `benchmarks`: `python -m` would prefer the RoleML in the current folder.
`tests/released/test_same_results.py` does this for the last release, or for any commit.

For a quick check, record only a few runs, as with `--only 'trees/*'`.
"""

from __future__ import annotations

import argparse
import gc
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

#: the ways to host the clients, which must all give the same results
HOSTING: dict[str, dict[str, Any]] = {
    "default": {},
    "workers": {"workers": 2},
    "separate-actors": {"separate_actors": True},
}


def record_file(file: Path, patterns: Sequence[str], hosting: str) -> None:
    """Write the record of the runs that match any pattern, and print which package has made it."""
    from recording import record_runs  # imports torch, which a comparison does not need

    import roleml

    print(f"recording the package {Path(roleml.__file__).parent}", flush=True)
    file.parent.mkdir(parents=True, exist_ok=True)
    record = record_runs(patterns, HOSTING[hosting])
    file.write_text(json.dumps(record, indent=1) + "\n", encoding="utf-8")


def compare_files(before_file: Path, after_file: Path, *, shows_all: bool = False) -> int:
    """Print the differences between two records. Return the exit code, which is 1 if there are any."""
    from records import find_differences, format_differences

    before = json.loads(before_file.read_text(encoding="utf-8"))
    after = json.loads(after_file.read_text(encoding="utf-8"))
    differences = find_differences(before, after)
    for line in format_differences(differences, shows_all=shows_all):
        print(line)
    print(f"{len(differences)} of {len(before | after)} runs differ")
    return 1 if differences else 0


def main(command_line: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    recording = commands.add_parser("record", help="carry out the runs, and write their results to a file")
    recording.add_argument("file", type=Path)
    recording.add_argument(
        "--only", action="append", metavar="PATTERN", help="the runs, such as 'trees/*'; may be repeated"
    )
    recording.add_argument("--hosting", choices=HOSTING, default="default", help="where the clients run")
    comparing = commands.add_parser("compare", help="list the differences; exit with 1 if there are any")
    comparing.add_argument("before", type=Path)
    comparing.add_argument("after", type=Path)
    comparing.add_argument("--all", action="store_true", help="list every difference of each run")
    arguments = parser.parse_args(command_line)

    if arguments.command == "compare":
        return compare_files(arguments.before, arguments.after, shows_all=arguments.all)
    record_file(arguments.file, arguments.only or ["*"], arguments.hosting)
    return 0


if __name__ == "__main__":
    # The number of threads changes how sums are rounded. NumPy and torch read it when they are imported.
    os.environ["OMP_NUM_THREADS"] = "1"
    gc.set_threshold(50_000, 20, 100)  # each full collection would search all objects of torch
    sys.exit(main())
