"""A process of the last release and one of this version exclude each other."""

from __future__ import annotations

import subprocess
import sys
import threading

import pytest

from roleml.hub.common.record import Line, Record
from roleml.hub.site_rules.budget import Ledger
from roleml.runs.lock import is_abandoned, locked
from roleml.shared.usage import CommandError
from tests.released.releases import LAST_RELEASE

pytestmark = pytest.mark.cold_starts  # a killed stand-in would end before the process with the locks

HOLDER = """
import os, sys
from pathlib import Path
from roleml.hub.common.record import Line, Record
from roleml.hub.site_rules.budget import Ledger
from roleml.runs.lock import is_abandoned, locked

folder = Path(sys.argv[1])
os.fsync = lambda _: (print(is_abandoned(folder / "new"), flush=True), input())  # the record is locked here
with locked(folder / "old"), Ledger(folder).locked():
    Record(folder / "record").add(Line("old", 1))
"""


def test_the_locks_of_runs_records_and_budgets_hold_between_versions(package_of, tmp_path):
    def spend():
        with Ledger(tmp_path).locked():
            pass

    record = Record(tmp_path / "record")
    record.create()
    waiters = [threading.Thread(target=spend), threading.Thread(target=record.add, args=[Line("new", 2)])]
    command = [sys.executable, "-c", HOLDER, tmp_path]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with locked(tmp_path / "new"), subprocess.Popen(command, cwd=package_of(LAST_RELEASE), **pipes) as old:
        assert old.stdout.readline() == "False\n"
        for each in waiters:
            each.start()
        with pytest.raises(CommandError, match="another run is writing"), locked(tmp_path / "old"):
            pass
        assert not is_abandoned(tmp_path / "old")
        assert [each.is_alive() for each in waiters] == [True, True]
        old.kill()
    for each in waiters:
        each.join()
    assert is_abandoned(tmp_path / "old")
    assert ([line.event for line in record.lines()], record.faults()) == (["old", "new"], [])
