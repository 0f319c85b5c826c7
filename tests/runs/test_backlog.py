"""Tasks on the broker end with their run, unless it can be resumed."""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Any

import pytest

from roleml.messaging.exceptions import MsgConnectionError
from roleml.monitoring.backlog import RunTasks

URL = "amqp://127.0.0.1:9"
CLEANUP = "roleml.messaging.rabbitmq.admin.cleanup"
OLD = "deleted the backlog of an earlier run (2 tasks for a/trainer)"
OLD_KEPT = "running tasks from an earlier run (1 message for a/trainer)"
NEW = "deleted unfinished tasks of this run (2 tasks for a/trainer)"
NEW_KEPT = "tasks remain on the broker for the next run (1 message for a/trainer)"


@pytest.fixture(autouse=True)
def _broker(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each trainer has one message to count, or two tasks to delete."""

    def found(number: int, _: object, roles: Any, *__: str) -> Counter[str]:
        return Counter({f"{actor}/trainer": number for actor in roles if "trainer" in roles[actor]})

    monkeypatch.setattr(f"{CLEANUP}.count_tasks", partial(found, 1))
    monkeypatch.setattr(f"{CLEANUP}.give_up_tasks", partial(found, 2))


@pytest.mark.parametrize(
    ("config", "keep", "expected"),
    [
        ({}, False, [OLD, NEW]),
        ({"checkpoint": "saved"}, False, [OLD, NEW_KEPT]),
        ({"checkpoint": "saved", "resume": True}, False, [OLD_KEPT, NEW_KEPT]),
        ({}, True, [OLD_KEPT, NEW_KEPT]),
    ],
)
def test_tasks_are_deleted_or_kept_at_both_ends(config: Any, keep: bool, expected: list[str]) -> None:
    said: list[str] = []
    with RunTasks([({"name": "a", "roles": {"trainer": {}}, **config}, URL)], said.append, keep=keep):
        assert said == expected[:1]
    assert said == expected


def test_deployed_roles_count_on_each_broker_that_keeps_tasks() -> None:
    said: list[str] = []
    urls = {"a": URL, "b": f"{URL}/other", "c": "embedded://"}
    tasks = RunTasks([({"name": name}, url) for name, url in urls.items()], said.append)
    tasks.begin()
    tasks.end({name: ["trainer"] for name in "abcd"})
    assert said == ["deleted unfinished tasks of this run (2 tasks for a/trainer, 2 tasks for b/trainer)"]


def test_a_broker_that_cannot_be_asked_is_reported_once(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise MsgConnectionError("refused")

    monkeypatch.setattr(f"{CLEANUP}.give_up_tasks", refuse)
    said: list[str] = []
    with RunTasks([({"name": "a"}, URL)], said.append):
        pass
    assert said == ["cannot check the backlog on the broker: refused"]
