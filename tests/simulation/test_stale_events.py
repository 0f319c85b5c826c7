"""The warning about events that wait a minute for a `one_at_a_time` handler, on the virtual clock."""

from __future__ import annotations

import re
import time

import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.shared.yaml_files import save_yaml
from tests.imports import ROOT


class Learner(rml.Role, rml.Runnable):
    weights = rml.Event()

    def __init__(self, versions):
        super().__init__()
        self.versions = versions

    def run(self):
        for _ in range(self.versions):
            self.weights.emit()
            time.sleep(2)
        time.sleep(6 * self.versions)


class Worker(rml.Role):
    @rml.EventHandler("learner", "weights", one_at_a_time=True)
    def adopt(self, learner, args, payloads):
        time.sleep(6)


@pytest.mark.parametrize(("versions", "warnings"), [(15, 0), (17, 1), (60, 1)])
def test_an_event_that_has_waited_a_minute_is_reported_once(tmp_path, monkeypatch, capfd, versions, warnings):
    """Each version waits 4 s longer than the one before: the 15th for 56 s, and the 17th for 64 s."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    module = "tests.simulation.test_stale_events"
    learner = {"class": f"{module}.Learner", "options": {"versions": versions}}
    worker = {"roles": {"worker": f"{module}.Worker"}, "relationships": {"learner": ["centre/learner"]}}
    profiles = [{"name": "edge", **worker}, {"name": "centre", "roles": {"learner": learner}}]
    save_yaml(tmp_path / "app.yaml", {"profiles": profiles})
    assert main(["simulate", "app.yaml", "--clock", "virtual"]) == 0
    lines = [line for line in "".join(capfd.readouterr()).splitlines() if "WARNING |" in line]
    assert len(lines) == warnings
    for line in lines:
        assert re.search(r"an event of centre/learner\.weights has waited 6[0-3] s .* rml\.LatestValue", line)
