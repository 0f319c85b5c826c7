"""Check that a change to the code changes no result: record many small runs, and compare two records.

    python benchmarks/refactoring/same_results.py record build/before.json
    python benchmarks/refactoring/same_results.py record build/after.json
    python benchmarks/refactoring/same_results.py compare build/before.json build/after.json

A record has the generated roles, a checksum of each stored weight, the metrics and the result of each run in
`recorded_runs.py`. It leaves out durations, unless they are those of the virtual clock. Rounding depends on
the processor and on the versions of NumPy and torch, so make both records in one environment.

To record another checkout of RoleML, put it into PYTHONPATH. For that reason, this program is started by its
path, and imports nothing from `benchmarks`: `python -m` would prefer the RoleML in the current folder.
"""

from __future__ import annotations

import argparse
import fnmatch
import hashlib
import json
import os
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

#: the values of one run by their paths, as in {"rounds/0/val_loss": "1.25"}
Values = dict[str, str]
#: the values of each run by its name
Record = dict[str, Values]

DIFFERENCES_SHOWN_PER_RUN = 5
#: the ways to host the clients, which must all give the same results
HOSTING: dict[str, dict[str, Any]] = {
    "default": {},
    "workers": {"workers": 2},
    "separate-actors": {"separate_actors": True},
}


def record_runs(pattern: str, hosting: str = "default") -> Record:
    """Carry out the runs whose names match a pattern such as `trees/*`, in a temporary folder."""
    import recorded_runs  # imports torch, which a comparison does not need

    all_runs = recorded_runs.list_runs()
    names = fnmatch.filter(all_runs, pattern)
    if not names:
        raise SystemExit(f"no run matches {pattern!r}; the runs are {', '.join(all_runs)}")

    record: Record = {}
    first_folder = Path.cwd()
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        try:
            recorded_runs.write_data_files(all_runs[name] for name in names)
            for number, name in enumerate(names, start=1):
                print(f"{number}/{len(names)} {name}", flush=True)
                record[name] = record_run(with_hosting(all_runs[name], hosting))
        finally:
            os.chdir(first_folder)
    return record


def with_hosting(options: Mapping[str, Any], hosting: str) -> Mapping[str, Any]:
    """Add one of `HOSTING` to a run's options. Statistics, stacks and the virtual clock keep their own."""
    if "model" not in options or "stack" in options or "clock" in options:
        return options
    return {**options, **HOSTING[hosting]}


def record_run(options: Mapping[str, Any]) -> Values:
    """Train a model, or compute statistics if the options have no model. Return all repeatable values."""
    from roleml import federated

    if "model" not in options:
        return flatten(federated.statistics(**options, quiet=True).study, "statistics")

    run = federated.train(**options, quiet=True)
    values = flatten(run.metrics, "rounds") | flatten(run.result, "result")
    if options.get("clock") != "virtual":
        values = {path: value for path, value in values.items() if not path.endswith("seconds")}
    return read_stored_models(run.folder) | values | read_generated_roles(run.folder)


def read_generated_roles(folder: Path) -> Values:
    """Return the roles in a run's configuration, without the name of the current folder."""
    import yaml

    text = (folder / "config.yaml").read_text(encoding="utf-8").replace(str(Path.cwd()), ".")
    roles = yaml.safe_load(text)["roles"]
    checksum = hashlib.sha256(repr(roles).encode()).hexdigest()[:16]  # it covers the order of the keys
    return flatten(roles, "roles") | {"roles": checksum}


def read_stored_models(folder: Path) -> Values:
    """Return the contents of the model files in a run's folder, with a checksum in place of each array."""
    import numpy as np
    from safetensors.numpy import load_file

    files = sorted(folder.glob("*model*"))
    if not files:
        raise FileNotFoundError(f"the run in {folder} has stored no model")

    values: Values = {}
    for file in files:
        if file.suffix == ".json":  # boosted trees
            values |= flatten(json.loads(file.read_text(encoding="utf-8")), file.name)
            continue
        if file.suffix == ".safetensors":
            arrays = load_file(file)
        else:
            with np.load(file) as archive:
                arrays = dict(archive)
        for name, array in arrays.items():
            checksum = hashlib.sha256(array.tobytes()).hexdigest()[:16]
            values[f"{file.name}/{name}"] = f"{array.dtype}{list(array.shape)} {checksum}"
    return values


def flatten(value: Any, path: str) -> Values:
    """Return the numbers and strings within nested dicts and lists, by their paths.

    Each value becomes its `repr`, which differs for any two floats, and is equal for two NaNs.
    """
    if isinstance(value, Mapping) and value:
        children = value.items()
    elif isinstance(value, list | tuple) and value:
        children = enumerate(value)
    else:
        return {path: repr(value)}
    values: Values = {}
    for key, child in children:
        values |= flatten(child, f"{path}/{key}")
    return values


def find_differences(before: Record, after: Record) -> dict[str, list[str]]:
    """Return a line for each value that differs, by the name of its run. Equal runs are left out."""
    differences = {}
    for name in before | after:
        if name not in after:
            differences[name] = ["only the first record has this run"]
        elif name not in before:
            differences[name] = ["only the second record has this run"]
        elif before[name] != after[name]:
            differences[name] = describe_changed_values(before[name], after[name])
    return differences


def describe_changed_values(before: Values, after: Values) -> list[str]:
    return [
        f"{path}: {before.get(path, 'absent')} -> {after.get(path, 'absent')}"
        for path in before | after
        if before.get(path) != after.get(path)
    ]


def compare_files(before_file: Path, after_file: Path) -> int:
    """Print the differences between two records. Return the exit code, which is 1 if there are any."""
    before = json.loads(before_file.read_text(encoding="utf-8"))
    after = json.loads(after_file.read_text(encoding="utf-8"))
    differences = find_differences(before, after)
    for name, lines in differences.items():
        print(name)
        for line in lines[:DIFFERENCES_SHOWN_PER_RUN]:
            print(f"  {line}")
        if len(lines) > DIFFERENCES_SHOWN_PER_RUN:
            print(f"  and {len(lines) - DIFFERENCES_SHOWN_PER_RUN} more")
    print(f"{len(differences)} of {len(before | after)} runs differ")
    return 1 if differences else 0


def main(command_line: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    commands = parser.add_subparsers(dest="command", required=True)
    recording = commands.add_parser("record", help="carry out the runs, and write their results to a file")
    recording.add_argument("file", type=Path)
    recording.add_argument("--only", default="*", metavar="PATTERN", help="the runs, such as 'trees/*'")
    recording.add_argument("--hosting", choices=HOSTING, default="default", help="where the clients run")
    comparing = commands.add_parser("compare", help="list the differences; exit with 1 if there are any")
    comparing.add_argument("before", type=Path)
    comparing.add_argument("after", type=Path)
    arguments = parser.parse_args(command_line)

    if arguments.command == "compare":
        return compare_files(arguments.before, arguments.after)
    arguments.file.parent.mkdir(parents=True, exist_ok=True)
    record = record_runs(arguments.only, arguments.hosting)
    arguments.file.write_text(json.dumps(record, indent=1) + "\n", encoding="utf-8")
    return 0


if __name__ == "__main__":
    # The number of threads changes how sums are rounded. NumPy and torch read it when they are imported.
    os.environ["OMP_NUM_THREADS"] = "1"
    sys.exit(main())
