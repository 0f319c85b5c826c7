"""The queues that an actor consumes and deletes, and the order of its leave, without a broker."""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pytest

from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import consumer as module
from roleml.messaging.rabbitmq import transport
from roleml.messaging.rabbitmq.consumer import Consumer
from roleml.messaging.rabbitmq.topology import Endpoint
from roleml.messaging.transport import Presence
from roleml.shared.deadline import StopDeadline

ROLE, INBOX, SERVICES, TASKS = Endpoint(("s",), ("t",)), "q.a.@inbox", "q.a.r.services", "q.a.r.tasks"


class Broker:
    """A broker that answers each operation at once, and knows which queues are consumed."""

    def __init__(self) -> None:
        #: the queue of each tag
        self.consumer_tags: dict[str, str] = {}
        self.deleted: list[tuple[str, bool]] = []
        self.consumers, self.is_up = 1, True
        self.messages = 3
        self.process, self.inbound = Mock(queue="q", declared_inboxes={}, boots={"a": "1"}), Mock()
        self.process.consuming.on_cluster = self.process.line.is_unsteady = False
        self.operations = Mock(again=False, leaving=False, old_queues=set())
        self.operations.open_channel = lambda callback: callback(self)
        self.operations.channels.aside = lambda steps: lambda callback: callback(self.run(steps))
        self.operations.run = self.operations.run_if_ready = self.run
        self.consumer = Consumer("a", self.process, self.inbound, Mock(), self.operations, StopDeadline())

    def run(self, make_steps: Any, _: object = None) -> None:
        steps, answers = make_steps(self), [None]
        with suppress(StopIteration):
            while self.is_up:
                steps.send(answers.pop())(callback=answers.append)

    def connect(self) -> list[str]:
        self.consumer_tags, self.is_up = {}, True
        self.run(self.consumer.make_queues)
        self.operations.again = True
        return self.consumed

    @property
    def consumed(self) -> list[str]:
        return list(self.consumer_tags.values())

    def __getattr__(self, operation: str) -> Any:
        def begin(*arguments: Any, callback: Any = id, **options: Any) -> None:
            if operation == "basic_consume":
                assert options["consumer_tag"] not in self.consumer_tags
                self.consumer_tags[options["consumer_tag"]] = arguments[0]
            elif operation == "basic_cancel":
                del self.consumer_tags[arguments[0]]
            elif operation == "queue_delete":
                self.deleted.append((arguments[0], options.get("if_empty", False)))
            callback(Mock(method=Mock(message_count=self.messages, consumer_count=self.consumers)))

        return begin


@pytest.fixture
def broker(monkeypatch: pytest.MonkeyPatch) -> Broker:
    monkeypatch.setattr(module, "Acks", Mock())
    broker = Broker()
    broker.connect()
    broker.consumer.bind("r", ROLE)
    return broker


def test_tasks_are_consumed_only_while_their_role_is_open_also_after_a_reconnection(broker: Broker) -> None:
    assert broker.consumed == broker.connect() == [INBOX, SERVICES]
    for _ in range(2):
        broker.consumer.open("r")
    assert broker.inbound.tasks.expect.call_args.args[1] == 3
    assert broker.consumed == broker.connect() == [INBOX, SERVICES, TASKS]
    assert (broker.process.wills.write.call_count, broker.inbound.reconnected.call_count) == (3, 3)


@pytest.mark.parametrize(
    ("is_open", "keep_tasks", "deleted"),
    [(True, False, [(TASKS, False)]), (False, False, [(TASKS, True)]), (True, True, [])],
)
def test_waiting_tasks_are_deleted_only_with_a_role_that_was_in_service(
    broker: Broker, is_open: bool, keep_tasks: bool, deleted: Any
) -> None:
    if is_open:
        broker.consumer.open("r")
    broker.consumer.offer("r", "news")
    assert (broker.consumer.has_events("r"), broker.consumer.has_events("other")) == (True, False)
    for _ in range(2):
        broker.consumer.unbind("r", keep_tasks=keep_tasks)
    assert (broker.deleted, broker.consumer.has_events("r")) == ([(SERVICES, False), *deleted], False)
    assert broker.consumed == broker.connect() == [INBOX]
    assert broker.inbound.tasks.close.call_args.kwargs == {"keep_tasks": keep_tasks}


def test_the_tasks_of_a_role_that_left_without_a_connection_are_drained_until_a_new_one_comes(
    broker: Broker,
) -> None:
    broker.consumer.open("r")
    broker.is_up = False
    broker.consumer.unbind("r", keep_tasks=False)
    assert broker.connect() == [INBOX, TASKS]
    broker.consumer.bind("r", ROLE)
    assert broker.consumed == broker.connect() == [INBOX, SERVICES]


def test_a_reconnection_fails_if_the_broker_has_lost_a_consumer(broker: Broker) -> None:
    broker.consumers = 0
    with pytest.raises(MsgConnectionError, match="the broker has no consumer for"):
        broker.connect()


@pytest.mark.parametrize(("again", "leaving", "told"), [(1, 0, True), (0, 0, False), (1, 1, False)])
def test_only_an_actor_that_returns_and_stays_says_so(
    broker: Broker, again: int, leaving: int, told: bool
) -> None:
    broker.operations.again, broker.operations.leaving = again, leaving
    broker.consumer.queues_ready()
    assert broker.process.monitor.returned.called == told


@pytest.fixture
def parts(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The parts of a transport, whose calls are in one list."""
    parts = Mock()
    for name, part in {
        "join": "process",
        "Consumer": "consumer",
        "Inbound": "inbound",
        "Outbound": "out",
    }.items():
        monkeypatch.setattr(
            transport, name, Mock(side_effect=lambda *_, part=part, **__: getattr(parts, part))
        )
    monkeypatch.setattr(transport, "leave", parts.leave)
    return parts


def started(parts: Mock) -> transport.RabbitTransport:
    made = transport.RabbitTransport("a", "amqp://127.0.0.1:1")
    made.start(parts.receiver)
    parts.reset_mock()
    return made


def called(parts: Mock) -> str:
    return " ".join(name.rpartition(".")[2] for name, *_ in parts.mock_calls)


@pytest.mark.parametrize(
    ("confirms", "steps"),
    [
        (
            True,
            "silence stop drain leave announce drain post release_name give_back drain "
            "release_all stop leave",
        ),
        (False, "silence stop drain leave announce release_name give_back release_all stop leave"),
    ],
)
def test_an_actor_leaves_in_order_and_keeps_its_will_unless_its_end_is_confirmed(
    parts: Mock, confirms: bool, steps: str, caplog: pytest.LogCaptureFixture
) -> None:
    actor = started(parts)
    parts.process.publisher.drain.return_value = confirms
    actor.stop()
    actor.stop()
    assert (called(parts), parts.leave.call_args.kwargs) == (steps, {"announced": confirms})
    assert ("leaves before the broker has confirmed" in caplog.text, actor.has_broker) == (
        not confirms,
        False,
    )


def test_a_stopped_transport_returns_requests_and_does_nothing_else(parts: Mock) -> None:
    actor, event = started(parts), Envelope(Kind.EVENT, "", ("a", "r"), ("", ""))
    for steps in ("send offer publish add watch add announce", "returned"):
        actor.send([event], Mock())
        actor.publish(event, Mock())
        assert actor.subscribe(("b", "r"), "news")
        actor.watch("b")
        actor.announce(Presence.READY)
        assert called(parts) == steps
        actor.stop()
        parts.reset_mock()


def test_the_last_events_of_a_role_are_confirmed_before_its_channels_go(parts: Mock) -> None:
    actor = started(parts)
    parts.consumer.has_events.side_effect = [True, False]
    actor.unbind("r")
    actor.unbind("other")
    actor.unwatch("b")
    assert called(parts) == "has_events drain unbind has_events unbind unwatch remove"


def test_an_actor_whose_queues_are_refused_leaves_its_process(parts: Mock) -> None:
    actor = transport.RabbitTransport("a", "amqp://127.0.0.1:1")
    parts.consumer.start.side_effect = MsgConnectionError("refused")
    with pytest.raises(MsgConnectionError, match="refused"):
        actor.start(parts.receiver)
    assert (called(parts), actor.has_broker) == ("start stop leave", False)


@pytest.mark.parametrize(
    ("on_cluster", "is_open", "is_drained"), [(False, False, True), (True, True, True), (True, False, False)]
)
def test_a_replicated_queue_that_reports_only_zeros_may_still_have_tasks(
    broker: Broker, on_cluster: bool, is_open: bool, is_drained: bool
) -> None:
    broker.process.consuming.on_cluster = on_cluster
    if is_open:
        broker.consumer.open("r")
    broker.messages, broker.consumers = 0, int(is_open)
    broker.operations.channels.run = lambda steps, done: done(broker.run(steps))
    answers: list[bool] = []
    broker.consumer.check_drained(Envelope(Kind.TASK, "1", ("b", "r"), ("a", "r"), "t"), answers.append)
    assert answers == [is_drained]
