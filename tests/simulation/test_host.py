"""The actors of one process: what they pass on, what a worker answers, and what is restored afterwards."""

from __future__ import annotations

import gc
import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.actor import rng_state
from roleml.core.builders.errors import ConfigError
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Request
from roleml.simulation import Experiment
from roleml.simulation.actors.feed import Feed, starting
from roleml.simulation.actors.host import Host, total
from roleml.simulation.simulated_devices.timeline import Timeline
from roleml.simulation.worker_processes.serving import LOGGED, RETURNED, carry_out_calls


class Talker(rml.Role):
    metrics = rml.Metrics()

    def __init__(self) -> None:
        super().__init__()
        self.drawn = np.random.random()


class Runner(rml.Role, rml.Runnable):
    def run(self) -> None: ...


class Calls:
    """The connection of a worker to a main process that makes these calls."""

    def __init__(self, *calls: tuple[Any, ...]) -> None:
        self.receive = iter([(n, method, args) for n, (method, *args) in enumerate(calls, 1)]).__next__
        self.sent: list[Any] = []
        self.send = self.sent.append


@pytest.fixture(autouse=True)
def _process_as_it_was(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    state = rng_state.capture()
    yield
    rng_state.restore(state)


def host_of(*profiles: dict[str, Any], **section: Any) -> Host:
    experiment = Experiment(
        Path("config.yaml").absolute(), {"profiles": list(profiles), "experiment": section}
    )
    return Host(experiment, profiles, "embedded://test-host")


@pytest.fixture
def host() -> Iterator[Host]:
    roles = {"talker": {"class": Talker}, "runner": {"class": Runner}}
    host = host_of({"name": "a", "roles": roles, "seed": 1}, {"name": "b", "roles": roles, "seed": 1})
    yield host
    host.stop(30)


def test_garbage_is_collected_from_the_beginning_on_and_all_is_restored(host: Host) -> None:
    host.build()
    assert not gc.isenabled()
    host.begin(0.0)
    assert gc.isenabled()
    frozen = gc.get_freeze_count()
    host.stop(30)
    assert gc.isenabled()
    assert gc.get_freeze_count() < frozen / 2


def test_a_host_that_cannot_build_names_the_actor_and_leaves_nothing_behind() -> None:
    before = set(threading.enumerate())
    host = host_of({"name": "a", "roles": {"x": {"class": "roleml.essentials.Nothing"}}})
    try:
        with pytest.raises(ConfigError, match=r"a\.roles\.x\.class"):
            host.build()
        (timeline,) = (
            it for it in set(threading.enumerate()) - before if it.name == "roleml-simulated-links"
        )
    finally:
        host.stop(30)
    assert (gc.isenabled(), timeline.is_alive()) == (True, False)


def test_a_host_describes_its_roles_and_seeds_each_actor_by_name(host: Host) -> None:
    host.build()
    assert host.roles() == {name: {"talker": False, "runner": True} for name in "ab"}
    assert host.sources() == [("a", "talker"), ("b", "talker")]
    for name, process in host.processes.items():
        rng_state.seed(f"1/{name}")
        assert vars(process.actor.roles["talker"])["drawn"] == np.random.random()


@pytest.mark.parametrize("keep", [True, False])
@pytest.mark.parametrize("pass_on", [True, False])
def test_metrics_are_kept_and_passed_on_as_chosen(host: Host, keep: bool, pass_on: bool) -> None:
    passed: list[Any] = []
    host.logged = passed.append
    host.feed(keep, pass_on, logs=False)
    host.build()
    host.start({"a"})
    talker: Any = host.processes["a"].actor.roles["talker"]
    talker.metrics.log(7, loss=1)
    assert [entry.step for entry in host.metrics()] == [7] * keep
    assert [entry.step for entry in passed if hasattr(entry, "step")] == [7] * pass_on
    host.stop(30)
    assert not any(isinstance(each, Feed) for each in logging.getLogger("roleml").handlers)


def test_a_worker_answers_each_call_with_its_value_or_error_until_it_is_stopped(host: Host) -> None:
    calls: Any = Calls(("busy",), ("start",), ("stop", 30), ("busy",))
    carry_out_calls(host, calls)
    busy, (number, value, error), stopped = calls.sent
    assert (busy, number, value, stopped) == (
        (1, set(), None),
        2,
        None,
        (3, ([], host.warnings()), None),
    )
    assert isinstance(error, TypeError)
    assert vars(error)["remote_traceback"].startswith("Traceback")


def test_a_worker_tells_news_and_replaces_an_error_that_cannot_travel(host: Host) -> None:
    calls: Any = Calls(("stop", 30))
    carry_out_calls(host, calls)
    line: Any = "a line"
    host.logged(line)
    host.returned("a", "x", type("LocalError", (Exception,), {})("lost"))
    _, logged, (*returned, error) = calls.sent
    assert (logged, returned) == ((LOGGED, line), [RETURNED, "a", "x"])
    assert repr(error) == "RuntimeError('LocalError: lost')"


def test_messages_and_bytes_add_up() -> None:
    assert total([(1, 10), (2, 30)]) == (3, 40)


def record(level: int, *args: object) -> logging.LogRecord:
    return logging.LogRecord("roleml.roles", level, "", 0, "text", args, None)


@pytest.fixture
def feed() -> Iterator[Feed]:
    feed = Feed()
    yield feed
    feed.end()


@pytest.mark.parametrize(
    ("is_starting", "included", "levels"),
    [
        (False, True, ["INFO", "WARNING"]),
        (True, True, ["WARNING"]),
        (False, None, ["WARNING"]),
        (False, False, []),
    ],
)
def test_the_log_of_a_starting_or_unknown_actor_has_only_warnings(
    feed: Feed, is_starting: bool, included: bool | None, levels: list[str]
) -> None:
    lines: list[Any] = []
    feed.open(lines.append, {} if included is None else {"simulation": included})
    token = starting.set(is_starting)
    feed.emit(record(logging.INFO))
    feed.emit(record(logging.WARNING))
    starting.reset(token)
    feed.end()
    feed.emit(record(logging.ERROR))
    assert [(line.actor, line.level) for line in lines if line.text == "text"] == [
        ("simulation", level) for level in levels
    ]


def test_a_log_call_with_wrong_arguments_is_reported_and_does_not_raise(
    feed: Feed, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logging, "raiseExceptions", True)
    feed.emit(record(logging.WARNING, "too many"))
    assert "not all arguments converted" in capsys.readouterr().err


@pytest.mark.parametrize(("kind", "tasks"), [(Kind.TASK, 1), (Kind.SERVICE, 0)])
def test_an_actor_is_busy_during_a_handler_and_only_tasks_are_counted(
    feed: Feed, kind: Kind, tasks: int
) -> None:
    request = Request(kind, ("a", "x"), ("b", "y"), "work", None)
    assert feed.pace(lambda _, work: work(), request, feed.busy) == {"b"}
    assert (feed.busy(), feed.tasks_ended) == (set(), tasks)


def test_a_hurried_timeline_runs_its_actions_in_order_and_survives_their_errors() -> None:
    timeline, done, order = Timeline(), threading.Event(), list[str]()
    try:
        assert (timeline.runs, timeline.now_s) == (False, 0.0)
        timeline.begin()
        assert timeline.runs
        timeline.at(3e6, done.set)
        timeline.at(2e6, lambda: order.append("b"))
        timeline.at(2e6, lambda: order.append("c"))
        timeline.at(1e6, lambda: order.append("a"))
        timeline.at(1e6, lambda: 1 / 0)
        timeline.hurry()
        timeline.pause(1e6)
        assert done.wait(60)
    finally:
        timeline.stop()
    assert (order, timeline.runs) == (["a", "b", "c"], False)


def test_numpy_computes_in_one_thread_during_a_simulation(
    host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    limited: list[object] = []

    @contextmanager
    def threadpool_limits(limit: int, user_api: str) -> Iterator[None]:
        limited.append((limit, user_api))
        yield
        limited.clear()

    monkeypatch.delenv("OMP_NUM_THREADS")
    modules = {"threadpoolctl": SimpleNamespace(threadpool_limits=threadpool_limits)}
    monkeypatch.setattr("roleml.simulation.actors.host.sys", SimpleNamespace(modules=modules))
    host.begin(0.0)
    assert limited == [(1, "blas")]
    host.stop(30)
    assert limited == []


def test_torch_gets_its_threads_back_after_a_simulation(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    threads = [4]
    torch = SimpleNamespace(get_num_threads=lambda: threads[-1], set_num_threads=threads.append)
    monkeypatch.delenv("OMP_NUM_THREADS")
    monkeypatch.setattr("roleml.simulation.actors.restartable.imported_torch", lambda: torch)
    host.begin(0.0)
    host.stop(30)
    assert threads == [4, 1, 4]
