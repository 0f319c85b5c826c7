"""A hub or site of a1609ed9 refuses a run with a later option, and accepts the others."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from roleml import federated
from roleml.federated.training import experiment_of
from roleml.hub.at_user.packing import Draft

#: Its hub, its sites and the processes of its runs all begin with `unpack`.
JUDGE = """
import pathlib, sys
from roleml.hub.messages import Assignment
from roleml.hub.policy import refusal
from roleml.hub.settings import DeviceSettings
from roleml.hub.submission import Submission

site = DeviceSettings(name="north", data={"*": "north.csv"})
for file in sys.argv[1:]:
    try:
        submission = Submission.unpack(pathlib.Path(file).read_bytes())
        print(refusal(site, Assignment(1, "alice", "token"), submission) or "accepted")
    except ValueError as error:
        print(repr(str(error)))
"""


@pytest.mark.slow
@pytest.mark.extra
def test_an_old_machine_never_ignores_a_new_option(tmp_path: Path, monkeypatch, package_of) -> None:
    monkeypatch.chdir(tmp_path)
    Path("t.csv").write_text("a,label\n" + "".join(f"{n % 7},{'xy'[n % 2]}\n" for n in range(60)))
    first = federated.train("mlp", "t.csv", clients=1, rounds=1, quiet=True)
    runs = {
        "accepted": {},
        "later RoleML for reader": {"reader": "pandas.read_csv"},
        "later RoleML for weights": {"start_from": first},
        "later RoleML for test_only": {"start_from": first, "test_only": True},
    }
    for answer, options in runs.items():
        experiment = experiment_of(model="mlp", data="t.csv", **options)
        draft = Draft(experiment.path, experiment.short, from_python=True).with_fleet({})
        Path(answer).write_bytes(draft.submission().pack())
    environment = {**os.environ, "PYTHONPATH": package_of("a1609ed9")}
    printed = subprocess.check_output([sys.executable, "-c", JUDGE, *runs], env=environment, text=True)
    for answer, line in zip(runs, printed.splitlines(), strict=True):
        assert answer in line
