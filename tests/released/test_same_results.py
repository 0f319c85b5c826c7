"""The runs of `benchmarks/refactoring` give the same results as with the last release, bit for bit.

To compare with any other commit, name it. No difference from such a commit is accepted:

    ROLEML_COMPARE_WITH=HEAD python -m pytest tests/released/test_same_results.py

`-k loaders` selects one of the `PARTS`. None of the runs uses RabbitMQ.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from roleml import runs
from tests.programs import ROOT
from tests.released.releases import LAST_RELEASE

pytestmark = [pytest.mark.one_try("code"), pytest.mark.check, pytest.mark.extra]

FOLDER = ROOT / "benchmarks/refactoring"
COMMIT = os.environ.get("ROLEML_COMPARE_WITH") or LAST_RELEASE
#: The groups of runs that share a process for each version. Each part stays far below a test's time limit.
PARTS = {
    "architectures": ["architecture", "hosting", "virtual-clock", "application"],
    "methods": ["algorithm", "updates", "rounds", "privacy"],
    "models": ["model", "texts", "trees", "statistics", "predictions"],
    "data": ["data", "division", "submission", "resumed"],
    "loaders": ["stream", "loader-workers", "test-loader"],
}


@pytest.fixture(autouse=True)
def _importable(monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)


def record(package, groups, file):
    """Return the record of some groups of runs, made by the RoleML in the folder `package`."""
    selection = [f"--only={group}/*" for group in groups]
    log = file.with_suffix(".log")  # if a run hangs, this file names it
    with log.open("w") as stream:
        done = subprocess.run(
            [sys.executable, FOLDER / "same_results.py", "record", file, *selection],
            env={**os.environ, "PYTHONPATH": package},
            stdout=stream,
            stderr=stream,
            check=False,
        )
    output = log.read_text()
    assert done.returncode == 0, output
    assert f"recording the package {Path(package, 'roleml')}" in output.splitlines()
    return json.loads(file.read_text())


@pytest.mark.parametrize("part", PARTS)
def test_only_the_accepted_values_differ(package_of, tmp_path, part):
    before = record(package_of(COMMIT), PARTS[part], tmp_path / "before.json")
    after = record(package_of(None), PARTS[part], tmp_path / "after.json")

    differences = import_module("records").find_differences(before, after)
    rules = import_module("accepted_differences")
    accepted = rules.ACCEPTED if COMMIT == LAST_RELEASE else []
    if lines := rules.report_unaccepted(differences, after.keys(), accepted):
        title = f"the results differ from those of {COMMIT}; the records and logs are in {tmp_path}"
        lines.append("To see each difference, give both records to `same_results.py compare --all`.")
        if COMMIT == LAST_RELEASE:
            lines.append(f"If a released value was wrong, add it and its test to {rules.__file__}.")
        pytest.fail("\n".join([title, *lines]), pytrace=False)


def test_each_run_is_in_exactly_one_part():
    groups = {name.partition("/")[0] for name in import_module("recorded_runs").list_runs()}
    assert sorted(group for part in PARTS.values() for group in part) == sorted(groups)


def test_each_accepted_difference_names_existing_runs_and_an_existing_test():
    rules = import_module("accepted_differences")
    assert rules.report_invalid_entries(rules.ACCEPTED, import_module("recorded_runs").list_runs()) == []


def test_a_run_of_the_last_release_and_a_new_one_share_a_row(package_of, tmp_path):
    for seed, version in enumerate([COMMIT, None]):
        words = f"train digits --model mlp --clients 2 --rounds 1 --seed {seed} --output seed{seed} -q"
        subprocess.run(
            [sys.executable, "-m", "roleml", *words.split()],
            env={**os.environ, "PYTHONPATH": package_of(version)},
            cwd=tmp_path,
            check=True,
        )
    folders = [tmp_path / "seed0", tmp_path / "seed1"]
    assert [row["runs"] for row in runs.compare(folders).rows()] == [2]
