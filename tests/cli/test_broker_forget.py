"""`roleml broker forget`, with a management API in memory. tests/broker/test_forget.py has a real one."""

from __future__ import annotations

from typing import Any

import pytest

from roleml.cli.main import main
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.topology import process_key

TASKS, INBOX, EVENT = "q.a.trainer.tasks", "q.a.@inbox", "x.a.trainer.done"


class Broker:
    """A broker on which `a` has left two queues and an exchange, and `b` is connected."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys
        self.tasks: dict[str, int] = {}
        #: the tasks that the management API has counted
        self.lengths: dict[str, int] = {}
        self.asked_queues: list[str] = []
        self.deleted: dict[str, list[str]] = {}
        self.pages = {
            "queues": [{"name": TASKS}, {"name": INBOX}, {"name": "q.b.@inbox"}, {"name": "foreign"}],
            "exchanges": [{"name": EVENT}],
            "bindings": [{"routing_key": process_key("b")}],
        }

    def get(self, page: str, *_: str, columns: object = ()) -> Any:
        return self.pages[page]

    def queue_lengths(self, vhost: str) -> dict[str, int]:
        return self.lengths

    def count_messages(self, url: object, queues: list[str]) -> dict[str, int]:
        self.asked_queues += queues
        return self.tasks

    def delete(self, *path: str, **conditions: str) -> None:
        self.deleted[path[-1]] = sorted(conditions)

    def forget(self, *arguments: str) -> tuple[int, list[str]]:
        code = main(["broker", "forget", "--broker", "amqp://127.0.0.1:9", *arguments])
        return code, self._capsys.readouterr().out.splitlines()


@pytest.fixture
def broker(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Broker:
    broker, admin = Broker(capsys), "roleml.messaging.rabbitmq.admin"
    monkeypatch.setattr(f"{admin}.management.ManagementAPI.beside", lambda *_: broker)
    monkeypatch.setattr(f"{admin}.cleanup.count_messages", broker.count_messages)
    return broker


def test_the_queues_of_an_actor_are_deleted_unless_they_have_got_a_task(broker: Broker) -> None:
    assert broker.forget("a", "a", "c") == (0, ["a: deleted 2 queues and 1 exchange", "c: nothing to delete"])
    assert broker.deleted == {TASKS: ["if-empty", "if-unused"], INBOX: ["if-unused"], EVENT: []}


def test_replicated_queues_are_deleted_without_conditions(broker: Broker) -> None:
    broker.pages["queues"] = [{"name": TASKS, "type": "quorum"}]
    assert broker.forget("a")[0] == 0
    assert broker.deleted == {TASKS: [], EVENT: []}


def test_a_connected_actor_is_kept_and_the_others_are_not(broker: Broker) -> None:
    code, said = broker.forget("b", "a", "--force")
    assert (code, said[0]) == (1, "b: kept, as it is connected; stop it first")
    assert set(broker.deleted) == {TASKS, INBOX, EVENT}


def test_tasks_are_deleted_only_with_force(broker: Broker) -> None:
    broker.tasks = {TASKS: 3}
    assert broker.forget("a") == (1, [f"a: kept, as it has tasks: 3 in {TASKS}; delete them with --force"])
    assert broker.deleted == {}
    assert broker.forget("a", "--force")[0] == 0
    assert broker.deleted[TASKS] == ["if-unused"]


def test_a_queue_is_asked_and_so_kept_alive_only_just_before_its_deletion(broker: Broker) -> None:
    broker.lengths = {TASKS: 3, "q.b.trainer.tasks": 1}
    kept = (1, [f"a: kept, as it has tasks: 3 in {TASKS}; delete them with --force"])
    assert broker.forget("a") == broker.forget("a", "--dry-run") == kept
    broker.lengths[TASKS] = 0
    assert broker.forget("a", "--dry-run")[0] == 0
    assert broker.asked_queues == []
    assert broker.forget("a")[0] == 0
    assert broker.asked_queues == [TASKS]


def test_a_dry_run_deletes_nothing(broker: Broker) -> None:
    assert broker.forget("a", "--dry-run") == (0, [f"a: would delete {INBOX}, {TASKS}, {EVENT}"])
    broker.pages["exchanges"] = []
    assert broker.forget("a", "--dry-run") == (0, [f"a: would delete {INBOX}, {TASKS}"])
    assert broker.deleted == {}


def test_a_refusal_of_the_broker_is_told(broker: Broker, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: str, **__: str) -> None:
        raise MsgConnectionError("not empty")

    monkeypatch.setattr(broker, "delete", refuse)
    assert broker.forget("a") == (1, ["a: cannot delete everything: not empty"])
