"""No handler reads a context variable that another handler has set."""

from __future__ import annotations

import queue
from contextvars import ContextVar

import pytest

from roleml.core.role.base import Role
from roleml.core.role.channels import Event, EventHandler, Service, Task
from tests.actors import DEADLINE_S, Actors, Probe

user: ContextVar[str] = ContextVar("user", default="nobody")
REPETITIONS = 20


def swap(*_: object) -> str:
    earlier = user.get()
    user.set("somebody")
    return earlier


class Setter(Role):
    news = Event()

    def __init__(self) -> None:
        self.seen: queue.SimpleQueue[str] = queue.SimpleQueue()

    @Service(expand=True)
    def ask(self, caller):
        return swap()

    @Task(expand=True)
    def work(self, caller):
        return swap()

    @Task(expand=True, concurrency=1)
    def work_alone(self, caller):
        return swap()

    @EventHandler("setter", "news", expand=True)
    def hear(self, source):
        self.seen.put(swap())


@pytest.mark.parametrize("is_local", [False, True], ids=["two actors", "one actor"])
def test_each_handler_begins_with_the_default(actors: Actors, is_local: bool) -> None:
    setter, probe = Setter(), Probe()
    actors.start("S", {"setter": setter, "probe": probe} if is_local else {"setter": setter})
    if not is_local:
        actors.start("P", {"probe": probe})
    seen = [probe.call(setter.id, "ask") for _ in range(REPETITIONS)]
    for channel in ("work", "work-alone"):
        tasks = [probe.call_task(setter.id, channel) for _ in range(REPETITIONS)]
        seen += [task.result(DEADLINE_S) for task in tasks]
    for _ in range(REPETITIONS):
        setter.news.emit()
    seen += [setter.seen.get(timeout=DEADLINE_S) for _ in range(REPETITIONS)]
    assert {*seen, user.get()} == {"nobody"}
