"""The outgoing and incoming path of one actor, with a list instead of a broker."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Envelope
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.chunks import Chunks
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.headers import headers_of
from roleml.messaging.rabbitmq.inbound import Inbound
from roleml.messaging.rabbitmq.operations import Operations
from roleml.messaging.rabbitmq.outbound import Outbound
from roleml.messaging.rabbitmq.presence import PresenceMonitor
from roleml.messaging.rabbitmq.publisher import Outgoing, Publisher, Upload
from roleml.messaging.rabbitmq.redeliveries import Acks, Ledger, Line
from roleml.messaging.rabbitmq.trials import Trials
from roleml.messaging.rabbitmq.uploads import Uploads
from roleml.messaging.rabbitmq.validation import Validator
from roleml.messaging.transport import Absence, Presence
from roleml.shared.deadline import StopDeadline

__all__ = ["Place"]


class Place:
    """An actor without a connection, in a single thread. Timers run when the test calls `wait`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.sent: list[Outgoing] = []
        #: called before each message is sent, to simulate another thread
        self.meanwhile: Callable[[], Any] = list
        self.planned: list[Callable[[], Any]] = []
        self.delivered: list[tuple[Envelope, Body]] = []
        self.returned_: list[Envelope] = []
        self.news: list[tuple[str, Presence]] = []
        #: the incarnations that have ended, and whether each has sent all its events
        self.ends: list[tuple[str, bool]] = []
        self.acked: list[int] = []
        self.ledger = Ledger()
        self.chunks = Chunks({name})
        connection, publisher = cast(Connection, self), cast(Publisher, self)
        self.monitor = PresenceMonitor(publisher, connection, {name: self}, {name: "boot"})
        self.uploads = Uploads(publisher, connection)
        self.outbound = Outbound(
            name, publisher, self.monitor, self.ledger, self, connection, self.uploads, StopDeadline()
        )
        self.inbound = Inbound(
            name, Validator(name, identity=None), self.ledger, self.outbound, self, connection,
            cast(Operations, self), self.chunks, Line(), Trials(connection),
        )  # fmt: skip
        self.acks = Acks(connection, cast(Any, self))
        self._tags = 0

    # replaces the connection, its channel, and the publisher

    is_open = True
    on_cluster = False
    received_bytes = 0

    def post(self, action: Callable[..., Any], *arguments: Any) -> None:
        action(*arguments)

    def after(self, delay_s: float, action: Callable[[], Any]) -> None:
        self.planned.append(action)

    later = after

    def basic_ack(self, tag: int, multiple: bool = False) -> None:
        self.acked.append(tag)

    def publish(self, *messages: Outgoing, stop: StopDeadline | None = None) -> None:
        for message in messages:
            if "question" not in message.headers:
                self.meanwhile()
            self.sent.append(message)
            message.published = True

    def withdraw(self, upload: Upload, *notes: Outgoing) -> None:
        upload.is_withdrawn = True
        self.publish(*notes)

    def is_full(self) -> bool:
        return False

    # replaces the mailbox

    def deliver(self, envelope: Envelope, body: Body) -> None:
        self.delivered.append((envelope, body))

    def returned(self, envelope: Envelope, absence: Absence) -> None:
        self.returned_.append(envelope)

    def kept(self, envelope: Envelope) -> None: ...

    def presence(self, actor: str, state: Presence) -> None:
        self.news.append((actor, state))

    def ended(self, actor: str, incarnation: str, *, is_complete: bool) -> None:
        self.ends.append((incarnation, is_complete))

    # for tests

    def return_pings(self) -> None:
        """Return the pings that the broker has not handled yet."""
        for ping in [each for each in self.pings if not each.confirmed]:
            ping.confirmed = ping.returned = True
            ping.settle()

    @property
    def ids(self) -> list[str]:
        """The ids of the delivered messages."""
        return [envelope.id for envelope, _ in self.delivered]

    @property
    def questions(self) -> list[Outgoing]:
        return [message for message in self.sent if "question" in message.headers]

    @property
    def pings(self) -> list[Outgoing]:
        return [message for message in self.sent if message.headers["kind"] == "ping"]

    def wait(self) -> None:
        """Run all timers."""
        planned, self.planned = self.planned, []
        for action in planned:
            action()

    def receive(self, envelope: Envelope, body: bytes | None = None, consumer: str = "c", **more: Any) -> int:
        """Deliver a message, as if from the broker. Return its delivery tag."""
        self._tags += 1
        method = SimpleNamespace(
            exchange=topology.CALL,
            routing_key=topology.call_key(envelope),
            delivery_tag=self._tags,
            consumer_tag=consumer,
            redelivered=more.pop("redelivered", False),
        )
        properties = SimpleNamespace(headers=headers_of(envelope) | more, user_id=None, message_id=None)
        frame = Codec().encode(None).to_frame() if body is None else body
        self.inbound.take(self.acks, None, method, properties, frame)
        return self._tags
