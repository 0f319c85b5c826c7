"""A round that takes long shows its batches, and a run that waits for its data gets advice."""

from __future__ import annotations

import io
import itertools
import threading
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.core.context import RoleInstanceID
from roleml.library.data.batching import batches as batches_module
from roleml.library.recorder import progress
from roleml.library.recorder.entries import Entry
from roleml.shared import running_passes
from roleml.shared.running_passes import PassState, RunningPass, all_passes, count_batch, public_passes

pytestmark = pytest.mark.extra


class Files:
    def __len__(self) -> int:
        return 40

    def __getitem__(self, index: int) -> Any:
        self.on_read()
        return np.full(3, index % 2, np.float32), index % 2

    def on_read(self) -> None:
        """Let a test look at the run."""


def slow_clock(step_s: float) -> Any:
    return SimpleNamespace(perf_counter=itertools.count(0, step_s).__next__)


def test_the_time_left_follows_the_pace_of_the_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(running_passes, "time", slow_clock(3))
    with RunningPass("north", "training", lambda: 10, is_public=True):
        for _ in range(4):
            count_batch()
        assert public_passes("north") == [PassState("north", "training", 4, 10, 7 * 3)]
    assert not public_passes("north")


def test_a_simulation_shows_the_batch_that_a_client_has_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    shown = threading.Event()

    def display(_: object, now: progress.Progress) -> None:
        if "client1 training: batch 2/5" in str(now):
            shown.set()

    def wait_for_display(_: object) -> None:
        if any(each.batch == 2 for each in all_passes()):
            assert shown.wait(60)

    monkeypatch.setattr(progress, "LONG_STEP_S", 0)
    monkeypatch.setattr(progress.PlainDisplay, "__call__", display)
    monkeypatch.setattr(Files, "on_read", wait_for_display)
    federated.train("mlp", Files(), clients=1, rounds=1, batch_size=8, test=0, validation=0)
    assert shown.is_set()


@pytest.mark.parametrize("hiding", [{}, {"updates": "secure-sum"}, {"epsilon": 5}])
def test_a_client_that_hides_its_size_reports_no_batches(
    hiding: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    reported: list[PassState] = []
    monkeypatch.setattr(Files, "on_read", lambda _: reported.extend(public_passes("client1")))
    federated.train("mlp", Files(), clients=3, rounds=1, quiet=True, **hiding)
    assert bool(reported) == (not hiding)


def test_a_long_round_shows_the_slowest_site_of_the_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(progress, "time", clock)
    tracker = progress.Tracker()
    tracker.add(Entry(0, RoleInstanceID("hub", "coordinator"), 0, {"steps": 3, "participants": []}))
    left_s = {"north": 70, "south": 5, "broken": np.inf}
    tracker.update(
        {
            name: {"roles": {}, "passes": [PassState(name, "training", 3, 9, each)._asdict()]}
            for name, each in left_s.items()
        }
    )
    log = io.StringIO()
    display = progress.PlainDisplay(log)
    for now_s in range(25):
        clock.monotonic = now_s.__float__
        display(tracker.now())
    text = "(north training: batch 3/9, 1:10 left; 1 more still working)"
    assert [line.endswith(text) for line in log.getvalue().splitlines()] == [False, True, True]


@pytest.mark.parametrize("read_s", [0, 1000])
def test_the_summary_suggests_workers_only_after_long_reading(
    read_s: float, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(batches_module, "time", slow_clock(read_s))
    federated.train("mlp", Files(), clients=2, rounds=1)
    assert ("loader_workers=" in capsys.readouterr().out) == bool(read_s)
