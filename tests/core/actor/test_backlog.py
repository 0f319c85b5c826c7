"""Event handlers that are slower than their events."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

from roleml.core.actor import event_dispatch
from roleml.core.actor.event_dispatch import BoundedThreads, EventJob
from roleml.core.role.base import Role
from roleml.core.role.channels import EventHandler
from roleml.shared.deadline import Deadline
from tests.actors import DEADLINE_S, Actors, Emitter, Gate, in_thread, wait_until

LIMIT = 4


class Slow(Role):
    def __init__(self, wait: Callable[[], object]) -> None:
        super().__init__()
        self.wait, self.begun, self.ended = wait, list[int](), list[int]()

    @EventHandler("emitter", "news", expand=True)
    def on_news(self, _: Any, n: int) -> None:
        self.begun.append(n)
        self.wait()
        self.ended.append(n)


@pytest.fixture(autouse=True)
def _few_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"LIMIT": LIMIT, "CHECK_S": 0.01, "FULL_S": 0.05, "STALLED_S": 10**6}.items():
        monkeypatch.setattr(event_dispatch, name, value)


def flooded(actors: Actors, role: Slow, events: int, sources: int = 1) -> Any:
    emitters = {f"emitter{number}": Emitter() for number in range(sources)}
    actor = actors.start(
        "A", {**emitters, "slow": role}, relationships={"emitter": [f"A/{each}" for each in emitters]}
    )
    wait_until(lambda: all(actor.has_subscribers(name, "news") for name in emitters))
    for n in range(events):
        emitters[f"emitter{n % sources}"].news.emit({"n": n})
    return actor


def backlog(actor: Any) -> int:
    return len(actor._mailbox.executor.backlog(lambda job: isinstance(job, EventJob)))


def is_awaited(actor: Any) -> bool:
    """Tell whether a stop has put its mark behind the backlog."""
    return bool(actor._mailbox.executor.backlog(lambda job: not isinstance(job, EventJob)))


@pytest.mark.parametrize("sources", [1, 20])
def test_a_backlog_needs_no_threads_is_reported_and_is_handled_before_a_stop(
    actors: Actors, caplog: pytest.LogCaptureFixture, sources: int
) -> None:
    gate = threading.Event()
    role = Slow(lambda: gate.wait(DEADLINE_S))
    actor = flooded(actors, role, 200, sources)
    wait_until(lambda: "A/slow handles events more slowly than they arrive" in caplog.text)
    wait_until(lambda: len(role.begun) >= LIMIT)
    assert len(role.begun) == LIMIT
    gate.set()
    assert actor.stop()
    assert sorted(role.ended) == list(range(200))
    assert "drops" not in caplog.text


def test_a_role_that_is_stopped_handles_its_backlog_first(actors: Actors) -> None:
    gate = threading.Event()
    role = Slow(lambda: gate.wait(DEADLINE_S))
    actor = flooded(actors, role, 50)
    wait_until(lambda: actor._parts.event_dispatch.is_behind("slow"))
    stopped = in_thread(actor.stop_role, "slow")
    wait_until(lambda: is_awaited(actor))
    gate.set()
    stopped.result(DEADLINE_S)
    assert len(role.ended) == 50


def test_a_stop_reports_the_events_that_it_drops(actors: Actors, caplog: pytest.LogCaptureFixture) -> None:
    gate = threading.Event()
    role = Slow(lambda: gate.wait(DEADLINE_S))
    actor = flooded(actors, role, 50)
    wait_until(lambda: len(role.begun) == LIMIT)
    assert not actor.stop(0.05)
    gate.set()
    assert caplog.text.count("drops") == 1
    assert "A/slow stops, and drops 46 events that it has not handled (news: 46)" in caplog.text


@pytest.mark.parametrize("sources", [1, 30])
def test_handlers_that_wait_for_each_other_get_more_threads(
    actors: Actors, monkeypatch: pytest.MonkeyPatch, sources: int
) -> None:
    monkeypatch.setattr(event_dispatch, "STALLED_S", 0.02)
    barrier = threading.Barrier(30)
    role = Slow(lambda: barrier.wait(DEADLINE_S))
    flooded(actors, role, 60, sources)
    wait_until(lambda: len(role.ended) == 60)


def test_slow_jobs_do_not_raise_the_limit_once_their_pace_is_known(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_dispatch, "CHECK_S", 1)
    monkeypatch.setattr(event_dispatch, "STALLED_S", 4)
    running, checks = list[Any](), list[Any]()
    pool: Any = type("Pool", (), {"submit": staticmethod(running.append)})
    threads = BoundedThreads(pool, lambda _, check: checks.append(check), lambda: None)
    for _ in range(100):
        threads.submit(lambda: None)
    for seconds in (3, 5, 9):  # each is less than twice the one before
        for _ in range(seconds - 1):
            checks.pop()()
        running.pop()()
        checks.pop()()
    assert len(running) == LIMIT
    for _ in range(18):
        checks.pop()()
    assert len(running) == 2 * LIMIT


def test_a_role_that_a_handler_of_another_stops_handles_its_backlog_first(actors: Actors) -> None:
    gate = threading.Event()
    role = Slow(lambda: gate.wait(DEADLINE_S))
    actor = flooded(actors, role, 50)
    wait_until(lambda: actor._parts.event_dispatch.is_behind("slow"))

    def stop_as_the_native_role_does() -> None:
        with actor.role_status_manager.ctrl("emitter0").acquire_execution():
            actor.stop_role("slow")

    stopped = in_thread(stop_as_the_native_role_does)
    wait_until(lambda: is_awaited(actor) or not actor.role_status_manager.ctrl("slow").is_ready)
    gate.set()
    stopped.result(DEADLINE_S)
    assert len(role.ended) == 50


def test_a_role_that_is_stopped_reports_the_later_events_that_it_drops(
    actors: Actors, caplog: pytest.LogCaptureFixture
) -> None:
    permits = threading.Semaphore(0)
    role = Slow(lambda: permits.acquire(timeout=DEADLINE_S))
    actor = flooded(actors, role, 10)
    wait_until(lambda: actor._parts.event_dispatch.is_behind("slow") and backlog(actor) == 10 - LIMIT)
    stopped = in_thread(actor.stop_role, "slow")
    wait_until(lambda: is_awaited(actor))
    for n in range(40):
        actor.roles["emitter0"].news.emit({"n": n})
    permits.release(10)
    wait_until(lambda: "A/slow stops, and drops" in caplog.text)
    permits.release(LIMIT)
    stopped.result(DEADLINE_S)
    assert len(role.ended) >= 10


def test_a_second_stop_shortens_the_wait_for_a_backlog(actors: Actors) -> None:
    gate = threading.Event()
    role = Slow(lambda: gate.wait(10 * DEADLINE_S))
    actor = flooded(actors, role, 50)
    wait_until(lambda: actor._parts.event_dispatch.is_behind("slow"))
    deadline = Deadline(waited_s=-10 * DEADLINE_S)  # no report is due that would wake the thread
    awaited = in_thread(actor._parts.events.await_handlers, deadline)
    try:
        wait_until(lambda: is_awaited(actor))
        deadline.shorten(0)
        awaited.result(DEADLINE_S)
    finally:
        gate.set()


class Adopter(Role):
    """A role whose handler of `news` takes one event at a time."""

    def __init__(self) -> None:
        super().__init__()
        self.gate = Gate()

    @EventHandler("emitter", "news", one_at_a_time=True)
    def adopt(self, *_: Any) -> None:
        self.gate.pass_through()

    @EventHandler("emitter", "other-news")
    def note(self, *_: Any) -> None: ...


@pytest.mark.parametrize("channel", ["news", "other_news"])
def test_an_event_that_waits_long_for_its_turn_is_reported_once(
    actors: Actors, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, channel: str
) -> None:
    monkeypatch.setattr(event_dispatch, "STALE_S", 0.3)  # several looks at the backlog, without a new event
    emitter, adopter = Emitter(), Adopter()
    actor = actors.start("A", {"emitter": emitter, "adopter": adopter})
    emitter.news.emit()
    adopter.gate.entered()
    for _ in range(3):
        getattr(emitter, channel).emit()
    wait_until(lambda: "has waited" in caplog.text)
    adopter.gate.open()
    actor.stop()
    (warning,) = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
    assert f"an event of A/emitter.{channel.replace('_', '-')} has waited" in warning
    assert "handler of 'news' at A/adopter" in warning
    assert "rml.LatestValue" in warning
