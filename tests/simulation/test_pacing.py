"""Handlers that take as long as on a slower device."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator

import pytest

from roleml.messaging.cancellation import Cancellation
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Request
from roleml.shared.training_time import pace_training
from roleml.simulation.simulated_devices.device import Device, device_of, warn_of_unused
from roleml.simulation.simulated_devices.pacing import Pacer
from roleml.simulation.simulated_devices.timeline import Timeline
from tests.actors import DEADLINE_S, in_thread
from tests.simulation.now import Now


@pytest.fixture
def now() -> Iterator[Now]:
    now = Now()
    yield now
    now.stop()


def spin(seconds: float) -> str:
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass
    return "done"


def request(channel: str = "train", kind: Kind = Kind.TASK) -> Request:
    return Request(kind, ("a", "x"), ("b", "y"), channel, None)


def test_a_slow_device_needs_more_time_to_compute_but_not_to_wait(now: Now) -> None:
    pace = Pacer(Device(speed=0.25), now)
    assert pace(request(), lambda: spin(0.05)) == "done"
    assert 0.15 <= now.paused.pop() < 0.6
    pace(request(), lambda: threading.Event().wait(0.05))
    assert sum(now.paused) < 0.05


@pytest.mark.parametrize("kind", [Kind.SERVICE, Kind.TASK, Kind.EVENT])
def test_a_handler_may_have_a_minimum_time(now: Now, kind: Kind) -> None:
    pace = Pacer(Device(seconds={"train_model": 30.0}), now)
    pace(request("train-model", kind), lambda: now.move_to(now.now_s + 10))
    assert now.paused == [20.0]
    pace(request("train-model", kind), lambda: now.move_to(now.now_s + 40))
    pace(request("test", kind), lambda: None)
    pace(request("train-model", Kind.CONTROL), lambda: None)
    assert now.paused == [20.0]


def test_a_minimum_time_may_be_random_for_each_call(now: Now) -> None:
    def times(seed: str, *channels: str) -> list[float]:
        now.paused.clear()
        pace = Pacer(Device(seconds={"train": [10, 20], "test": [1, 2]}, seed=seed), now)
        for channel in channels:
            pace(request(channel), lambda: None)
        return [round(each, 6) for each in now.paused]

    first = times("1", "train", "train", "test")
    mixed = times("1", "test", "train", "train")  # The n-th time of a channel is always the same.
    assert mixed == [first[2], first[0], first[1]]
    assert first[0] != first[1]
    assert times("2", "train") != first[:1]


def test_nested_minimum_times_are_not_added(now: Now) -> None:
    pace = Pacer(Device(seconds={"outer": 5.0, "inner": 3.0}), now)
    pace(request("outer"), lambda: pace(request("inner"), lambda: None))
    assert now.paused == [3.0, 2.0]


def test_a_handler_that_calls_its_own_actor_is_slowed_once(now: Now) -> None:
    pace = Pacer(Device(speed=0.5), now)
    pace(request("outer"), lambda: pace(request("inner"), lambda: spin(0.02)))
    assert len(now.paused) == 1


def test_a_failing_handler_also_takes_its_time(now: Now) -> None:
    pace = Pacer(Device(seconds={"train": 1.0}), now)
    with pytest.raises(ZeroDivisionError):
        pace(request(), lambda: 1 / 0)
    assert now.paused == [1.0]


def test_the_pause_of_a_cancelled_task_ends() -> None:
    timeline = Timeline()
    timeline.begin()
    pace = Pacer(Device(seconds={"train": 100_000.0}), timeline)
    cancellation = Cancellation(("a", "x"), ("b", "y"), "train", "")

    def train() -> str:
        with cancellation.here():
            return str(pace(request(), lambda: "nobody waits for it"))

    slow = in_thread(train)
    cancellation.cancel()
    assert slow.result(DEADLINE_S) == "nobody waits for it"
    timeline.stop()


def test_there_are_no_pauses_during_deployment_and_after_an_interruption() -> None:
    timeline = Timeline()
    pace = Pacer(Device(seconds={"train": 100_000.0}), timeline)
    assert pace(request(), lambda: "before") == "before"
    timeline.begin()
    results: list[str] = []
    slow = threading.Thread(target=lambda: results.append(pace(request(), lambda: "slow")), daemon=True)
    slow.start()
    timeline.hurry()
    slow.join(30)
    assert results == ["slow"]
    assert pace(request(), lambda: "after") == "after"
    timeline.stop()


@pytest.mark.parametrize(("speed", "expected_s"), [(1, 50), (0.25, 200), (2, 25)])
def test_training_takes_its_declared_cost(
    now: Now, monkeypatch: pytest.MonkeyPatch, speed: float, expected_s: float
) -> None:
    monkeypatch.delattr(time, "thread_time")
    Pacer(Device(seconds_per_sample=0.5, speed=speed), now)(request(), lambda: pace_training(100))
    pace_training(100)  # outside of a handler
    assert now.paused == [expected_s]


def test_the_time_that_training_has_taken_counts_towards_its_cost(now: Now) -> None:
    pace = Pacer(Device(seconds_per_sample=0.5), now)
    pace(request(), lambda: [pace_training(100, spent_s) for spent_s in (20, 60)])
    assert now.paused == [30]


def test_a_minimum_time_includes_the_cost_and_is_not_scaled(now: Now) -> None:
    pace = Pacer(Device(seconds_per_sample=1, speed=0.5, seconds={"train": 30}), now)
    pace(request(), lambda: pace_training(10))
    assert now.paused == [20, 10]


@pytest.mark.parametrize("samples", [0, 10])
def test_a_cost_that_slowed_nothing_is_reported(
    now: Now, caplog: pytest.LogCaptureFixture, samples: int
) -> None:
    devices, seen = {"a": "phone"}, set[str]()
    Pacer(device_of("a", devices, 0), now, seen)(request(), lambda: pace_training(samples))
    warn_of_unused(devices, ["a"], {"a": seen})
    assert ["'seconds_per_sample' of 'a' slowed nothing" in text for text in caplog.messages] == (
        [] if samples else [True]
    )
