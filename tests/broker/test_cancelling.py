"""Cancelling tasks over RabbitMQ."""

from __future__ import annotations

import queue

import pytest

import roleml.essentials as rml
from roleml.core.context import ActorProfile, Context
from tests.actors import DEADLINE_S, wait_until
from tests.broker.broker import Broker
from tests.broker.test_recovery import messages_in
from tests.core.actor.test_cancelling import wait_for_cancellation

pytestmark = [pytest.mark.one_try("the order of starting"), pytest.mark.on_double]

WORKER = rml.RoleInstanceID("worker", "worker")


class Worker(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.log: queue.SimpleQueue[str] = queue.SimpleQueue()

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> bytes:
        self.log.put("began")
        wait_for_cancellation()
        self.log.put("cancelled")
        return bytes(5 << 20)

    def next(self) -> str:
        return self.log.get(timeout=DEADLINE_S)


def start(name: str, role: rml.Role, url: str) -> rml.Actor:
    actor = rml.Actor(Context.build(ActorProfile(name)), broker=url)
    actor.add_role(name, role)
    actor.start()
    return actor


@pytest.mark.parametrize("reconnected", [False, True])
def test_a_running_task_is_cancelled_and_its_result_is_not_sent(
    broker_node: Broker, broker_vhost: str, broker_url: str, reconnected: bool
) -> None:
    worker, caller = Worker(), rml.Role()
    with start("worker", worker, broker_url) as host, start("caller", caller, broker_url):
        task = caller.call_task(WORKER, "work")
        assert worker.next() == "began"
        if reconnected:
            broker_node.close_connections(broker_vhost)
        assert task.cancel()
        assert worker.next() == "cancelled"
        wait_until(lambda: messages_in(broker_node, broker_vhost, "q.worker.worker.tasks") == 0)
        control = host.role_status_manager.ctrl("worker")
        wait_until(lambda: control.executing == 0)
    assert host.sent.nbytes < 5 << 20, "the result was sent, though nobody waits for it"


def test_tasks_of_a_group_are_cancelled_even_if_members_are_offline(
    broker_node: Broker, broker_vhost: str, broker_url: str
) -> None:
    """The caller does not wait for offline members, and their next processes do not run the tasks."""
    workers = {name: Worker() for name in ("worker", "other")}
    caller = rml.Role()
    group = [rml.RoleInstanceID(name, name) for name in workers]
    start("other", workers["other"], broker_url).stop()
    with start("worker", workers["worker"], broker_url), start("caller", caller, broker_url):
        tasks = caller.call_task_group(group, "work", wait=False)
        assert workers["worker"].next() == "began"
        assert [task.cancel() for task in tasks.values()] == [True, True]
        # the task and its cancellation
        wait_until(lambda: messages_in(broker_node, broker_vhost, "q.other.other.tasks") == 2)
        workers["other"] = Worker()
        with start("other", workers["other"], broker_url):
            last = caller.call_task(group[1], "work")
            assert workers["other"].next() == "began"
            last.cancel()
            assert workers["other"].next() == "cancelled"
        assert workers["other"].log.empty()
