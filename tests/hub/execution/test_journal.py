"""The record of a submitted run has each metric once, however often its server is replaced."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.hub.execution.journal import JOURNAL, add_journal, last_entries, looks_of
from roleml.library.recorder.entries import RECORD, read_record
from roleml.library.recorder.record import gaps_of
from roleml.library.recorder.recording import Recording
from roleml.shared.interfaces import Runnable
from tests.actors import Actors, wait_until


class Learner(rml.Role, Runnable):
    metrics = rml.Metrics()

    def run(self) -> None:
        self.metrics.log(0, loss=1.0)

    def stop(self) -> None: ...


class Study:
    """A site with a journal, and servers that record it one after another."""

    def __init__(self, actors: Actors, folder: Path) -> None:
        self.broker, self.folder, self._asker, self._learner = actors.broker, folder, rml.Role(), Learner()
        actors.start("conductor", {"asker": self._asker})
        self._device = actors.make("device", {"learner": self._learner})
        add_journal(self._device)
        self._device.start()
        wait_until(lambda: self._device.report()["roles"]["learner"]["events"]["metrics"])

    def log(self, *steps: int) -> None:
        for step in steps:
            self._learner.metrics.log(step, loss=1.0)

    def record(self, *steps: int) -> None:
        with Recording(self.broker, self.folder, name="recorder") as recording:
            recording.follow(["device"], 300)
            recording.catch_up(["device"], partial(last_entries, self._asker))
            self.log(*steps)
            recording.finish(300)

    @property
    def found(self) -> tuple[list[Any], list[str]]:
        return [entry.step for entry in read_record(self.folder / RECORD)], gaps_of(self.folder)


@pytest.fixture
def study(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Study]:
    monkeypatch.setattr("roleml.hub.execution.journal.MOST_ENTRIES", 4)
    actors = Actors()
    try:
        yield Study(actors, tmp_path)
    finally:
        actors.stop()


def test_metrics_that_nobody_had_subscribed_to_are_recorded_once(study: Study) -> None:
    study.record(1)
    study.log(2, 3)
    study.record(4)
    study.record(5)
    assert study.found == ([0, 1, 2, 3, 4, 5], [])


@pytest.mark.parametrize(("last", "steps"), [(3, [0, 1, 2, 3]), (6, [0, 1, 3, 4, 5, 6])])
def test_a_server_that_ends_while_it_waits_for_devices_hides_nothing(
    study: Study, last: int, steps: list[int]
) -> None:
    study.record(1)
    study.log(*range(2, last + 1))
    with Recording(study.broker, study.folder):
        pass
    study.record()
    gaps = [] if 2 in steps else ["it lacks entries of device/learner from between two recordings"]
    assert study.found == (steps, gaps)


def test_a_look_waits_neither_for_an_absent_site_nor_for_a_silent_one() -> None:
    may_answer = threading.Event()

    class Silent(rml.Role):
        @rml.Service()
        def look(self, *_: object) -> None:
            may_answer.wait()

    actors = Actors()
    asker = rml.Role()
    try:
        actors.start("conductor", {"asker": asker})
        actors.start("silent", {JOURNAL: Silent()})
        assert looks_of(asker, ["absent"], (True, []), 300) == ({}, set())
        assert looks_of(asker, ["silent"], (True, []), 0.1) == ({}, {"silent"})
    finally:
        may_answer.set()
        actors.stop()
