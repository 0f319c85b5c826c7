"""The transport over RabbitMQ: what the contract asks for, in terms of queues and exchanges.

A message goes down through `outbound`, `publisher` and `connection`, and comes up through `consumer`,
`inbound` (`tasks`) and `handover`. `process` has what the actors of a process share.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterable, Sequence

from roleml.messaging.codec import Body
from roleml.messaging.envelope import Address, Envelope
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.filters import Filters, Stamps
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.consumer import Consumer
from roleml.messaging.rabbitmq.errors import login_refused
from roleml.messaging.rabbitmq.inbound import Inbound
from roleml.messaging.rabbitmq.operations import Operations
from roleml.messaging.rabbitmq.outbound import Outbound
from roleml.messaging.rabbitmq.process import Process, join, leave
from roleml.messaging.rabbitmq.redeliveries import Ledger
from roleml.messaging.rabbitmq.roll_call import RollCalls
from roleml.messaging.rabbitmq.topology import Endpoint
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.messaging.rabbitmq.validation import Validator
from roleml.messaging.transport import Absence, Arriving, Presence, Receiver, RollCall, Stats, Transport

logger = logging.getLogger("roleml.messaging.rabbitmq")


class RabbitTransport(Transport):
    """The connection of one actor to a RabbitMQ broker. `BrokerURL` describes the form of the URL."""

    keeps_tasks = True
    works_in_forks = False

    def __init__(self, name: str, url: str) -> None:
        super().__init__(name)
        self._url = BrokerURL.of_actor(url, name)
        self._parsed = BrokerURL.parse(url, name)
        self._validator = Validator(name, identity=self._parsed.identity_of(name))
        self.certificate_file = (
            self._parsed.options.get("certfile") if self._parsed.scheme == "amqps" else None
        )
        self._ledger = Ledger()
        self._started = False
        self._confirms = True
        self._is_killed = False
        # set by start()
        self._receiver: Receiver
        self._process: Process
        self._outbound: Outbound
        self._inbound: Inbound
        self._consumer: Consumer
        self._roll_calls: RollCalls

    @property
    def has_broker(self) -> bool:
        return self._started and self._process.publishing.is_open and self._consumer.ready

    @property
    def login_refused_s(self) -> float:
        return self._process.publishing.login_refused_s if self._started else 0.0

    @classmethod
    def check(cls, url: str, name: str) -> None:
        BrokerURL.check(url, name)

    def start(self, receiver: Receiver) -> None:
        name, ledger, stop = self.name, self._ledger, self.stop_deadline
        try:
            process = self._process = join(self._url, self._parsed, name, receiver, self.incarnation)
        except MsgConnectionError as refused:
            other = self._parsed.with_plain_user()
            if other is None or not login_refused(refused):
                raise
            try:
                process = self._process = join(self._url, other, name, receiver, self.incarnation)
            except MsgConnectionError:
                raise refused from refused.__cause__
            self._parsed, self._validator = other, Validator(name, identity=other.identity_of(name))
        consuming = process.consuming
        operations = Operations(process.channels, f"actor {name}")
        outbound = Outbound(
            name, process.publisher, process.monitor, ledger, receiver, consuming, process.uploads, stop
        )
        self._inbound = Inbound(
            name,
            self._validator,
            ledger,
            outbound,
            receiver,
            consuming,
            operations,
            process.chunks,
            process.line,
            process.trials,
            callers_repeat_tasks=self.callers_repeat_tasks,
        )
        self._consumer = Consumer(name, process, self._inbound, outbound.inquiries, operations, stop)
        is_provisioned = self._parsed.identity_of(name) is not None
        self._roll_calls = RollCalls(name, process, stop, is_provisioned=is_provisioned)
        self._receiver, self._outbound = receiver, outbound
        self._started = True  # first: requests may arrive, and be answered, while the queues are made
        try:
            self._consumer.start()
        except MsgConnectionError:
            self._started = False
            self._consumer.stop()
            leave(self._url, name, stop)
            raise
        process.monitor.listen(name, outbound.inquiries.restart)

    def mark_killed(self) -> None:
        self._is_killed = True

    def stop(self) -> None:
        if not self._started:
            return
        self._started = False
        name, process, consumer, stop = self.name, self._process, self._consumer, self.stop_deadline
        process.silence(name, stop)
        self._inbound.handover.stop()
        is_complete = self._drain() and not process.publisher.given_up
        consumer.leave()
        process.monitor.announce(name, "down", has_unsent=self._is_killed or not is_complete)
        announced = self._drain()
        if announced:
            process.consuming.post(process.wills.revoke, name)
        consumer.release_name()
        self._inbound.tasks.give_back()
        if not self._drain():
            why = process.publishing.blocked or "no answer in time"
            logger.warning("actor %s leaves before the broker has confirmed its last messages: %s", name, why)
        process.uploads.release_all(name)
        consumer.stop()
        leave(self._url, name, stop, announced=announced)

    def _drain(self) -> bool:
        """Wait until the messages of a leaving actor are confirmed, unless this was in vain before."""
        self._confirms = self._confirms and self._process.publisher.drain(self.stop_deadline)
        return self._confirms

    def bind(self, endpoint: str, services: Iterable[str], tasks: Iterable[str]) -> None:
        self._consumer.bind(endpoint, Endpoint(tuple(services), tuple(tasks)))
        self._roll_calls.has_no_followers = False

    def open(self, endpoint: str) -> None:
        self._roll_calls.has_no_followers = False
        self._consumer.open(endpoint)

    def forgive(self, tasks: Iterable[tuple[str, str]]) -> None:
        self._ledger.survive(tasks)

    def unbind(self, endpoint: str, *, keep_tasks: bool = False) -> None:
        if self._consumer.has_events(endpoint):
            self._process.publisher.drain(self.stop_deadline)  # its last events are on the other connection
        self._consumer.unbind(endpoint, keep_tasks=keep_tasks)
        if not keep_tasks and self._ledger.requeuing:  # a late copy of a task would reach the next role
            self._process.publisher.drain(self.stop_deadline)

    def send(self, envelopes: Sequence[Envelope], body: Body) -> None:
        if self._started:
            self._outbound.send(envelopes, body)
        else:
            for envelope in envelopes:
                self._receiver.returned(envelope, Absence.STOPPED)

    def complete_upload(self, task_id: str) -> None:
        if self._started:
            self._outbound.complete_upload(task_id)

    def offer(self, endpoint: str, channel: str) -> None:
        self._consumer.offer(endpoint, channel)
        self._roll_calls.look_for_exchange()

    def publish(self, envelope: Envelope, body: Body, stamps: Stamps | None = None) -> None:
        if self._started:
            self._consumer.offer(envelope.source[1], envelope.channel)
            self._outbound.publish(envelope, body, stamps or {})

    def subscribe(self, source: Address, channel: str, filters: Filters = None) -> bool:
        return not self._started or self._process.subscriptions.add(
            self.name, source, channel, filters, self.stop_deadline
        )

    def unsubscribe(self, source: Address, channel: str) -> None:
        self._process.subscriptions.remove(self.name, source, channel, self.stop_deadline)

    def follow(self, source: Address, channel: str, stream: int | None) -> None:
        if self._started:
            self._roll_calls.mark(source, channel, stream)

    def is_awaited(self, roll_call: RollCall) -> bool:
        return self.has_broker and self._roll_calls.is_awaited(roll_call)

    def watch(self, actor: str) -> None:
        if self._started:
            self._process.monitor.watch(self.name, actor)
            # The sessions of an observer share a binding.
            self._process.bindings.add(
                f"{self.name} {actor}", [topology.presence_binding(actor)], self.stop_deadline
            )

    def unwatch(self, actor: str) -> None:
        self._process.monitor.unwatch(self.name, actor)
        self._process.bindings.remove(
            f"{self.name} {actor}", [topology.presence_binding(actor)], self.stop_deadline
        )

    def announce(self, state: Presence) -> None:
        if self._started:
            if state is Presence.READY:
                self._consumer.is_in_service = True
            self._process.monitor.announce(self.name, state.value)

    def is_dormant(self, address: Address) -> bool:
        return False

    def stats(self) -> Stats:
        process = self._process
        rejected = Counter[str]()
        for validator in (self._validator, process.validator):
            rejected.update(
                {reason.name.lower(): count for reason, count in validator.rejected.copy().items()}
            )
        if process.publisher.given_up:
            rejected["refused_by_broker"] = process.publisher.given_up
        downloads = [*self._inbound.arriving(), *process.chunks.arriving()]
        return Stats(
            [Arriving(each.source, each.nbytes, each.total) for each in downloads],
            rejected,
            self._inbound.redelivered,
            self._outbound.leaving(),
            process.publisher.published_bytes,
            downloads,
        )
