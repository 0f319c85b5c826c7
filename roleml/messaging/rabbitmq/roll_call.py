"""The roll call, by which the source of an event learns that an actor still has to subscribe.

A follower keeps a *mark*: a binding of its process's queue to the headers exchange of the source. The source
pings that exchange with the bits of its stream's number. A mark has the inverted bits of the stream to which
the follower has subscribed, and matches if any bit is equal. So it takes the pings of all other streams, and
a returned ping means that all followers have subscribed. The mark is thus in place for the source's next
start, however quickly that comes, and the broker deletes it with the follower's connection.
"""

from __future__ import annotations

import hashlib
import logging
import threading
from collections.abc import Callable

from roleml.messaging.envelope import Address
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.errors import NOT_FOUND, reply_code
from roleml.messaging.rabbitmq.process import Process
from roleml.messaging.rabbitmq.publisher import Outgoing
from roleml.messaging.rabbitmq.steps import ChannelSteps, one
from roleml.messaging.rabbitmq.topology import Binding
from roleml.messaging.transport import STREAM_BITS, RollCall
from roleml.shared.deadline import Deadline, StopDeadline

logger = logging.getLogger("roleml.messaging.rabbitmq")

#: The time for the broker to answer. A broker that is silent for longer does not hold up local events.
ANSWER_S = 15.0
#: RabbitMQ 4 keeps the marks of a lost node, and refuses each ping. Other followers then get this time.
REFUSED_S = 3.0


class RollCalls:
    """The marks of one actor, and its own roll calls."""

    def __init__(self, name: str, process: Process, stop: StopDeadline, *, is_provisioned: bool) -> None:
        self._name = name
        self._process = process
        self._stop = stop
        self._is_provisioned = is_provisioned
        self._marks: dict[tuple[Address, str], Binding] = {}
        #: true if the actor's exchange was missing after its last role had started, so nobody follows it
        self.has_no_followers = False
        self._had_exchange = False

    def mark(self, source: Address, channel: str, stream: int | None) -> None:
        """See `Transport.follow`. The new mark is made before the old one is deleted."""
        old = self._marks.pop((source, channel), None)
        new = None
        if stream is not None:
            new = self._marks[source, channel] = _mark_of(source, channel, stream)
            try:
                self._process.bindings.add(self._name, [new], self._stop)
            except MsgConnectionError as error:
                logger.warning("%s may miss the first events of %s: %s", self._name, source[0], error)
        if old is not None and old != new:
            self._process.bindings.remove(self._name, [old], self._stop)

    def look_for_exchange(self) -> None:
        """Ask early for a permanent exchange, without waiting. That saves the first event a round trip."""

        def take_answer(error: BaseException | None) -> None:
            if error is None:
                self._had_exchange = True

        if self._is_provisioned and not self._had_exchange:
            exchange = topology.waiting_exchange(self._name)
            self._begin(one("exchange_declare", exchange, passive=True), take_answer)

    def is_awaited(self, roll_call: RollCall) -> bool:
        """See `Transport.is_awaited`."""
        if self.has_no_followers:
            return False
        if not (self._is_provisioned and self._had_exchange):  # only then is the exchange permanent
            self._had_exchange = self._has_exchange()
        if not self._had_exchange:
            return False
        bits = _bits_of((self._name, roll_call.endpoint), roll_call.channel, roll_call.stream)
        ping = Outgoing(topology.waiting_exchange(self._name), "", {"kind": "ping", **bits})
        ping.may_lack_exchange = True
        ping.on_unroutable = lambda _: None  # otherwise, the broker would drop it
        confirmed = threading.Event()
        ping.on_confirm = confirmed.set
        self._process.publisher.publish(ping)
        if not self._await_broker(confirmed):
            return False
        if ping.refused:
            return roll_call.waited_s < REFUSED_S
        return not ping.returned

    def _has_exchange(self) -> bool:
        """Ask for the actor's exchange. A ping to a missing one would close the channel of all messages."""
        exchange = topology.waiting_exchange(self._name)
        errors: list[BaseException | None] = []
        answered = threading.Event()

        def take_answer(error: BaseException | None) -> None:
            errors.append(error)
            answered.set()

        self._begin(one("exchange_declare", exchange, passive=True), take_answer)
        if not self._await_broker(answered):
            return False
        (error,) = errors
        if error is not None and reply_code(error) == NOT_FOUND:
            self.has_no_followers = True
        return error is None

    def _begin(self, steps: ChannelSteps, done: Callable[[BaseException | None], None]) -> None:
        self._process.consuming.post(self._process.channels.run, steps, done)

    def _await_broker(self, answered: threading.Event) -> bool:
        """Wait for an answer of the broker. Return false if the broker is lost, full or silent."""
        process = self._process
        silence, moved_bytes = Deadline(ANSWER_S), 0

        def gives_up() -> object:
            nonlocal silence, moved_bytes
            nbytes = process.publisher.confirmed_bytes + process.line.chunk_bytes
            if nbytes != moved_bytes:  # the question or its answer may be behind chunks
                silence, moved_bytes = Deadline(ANSWER_S), nbytes
            return silence.exhausted or process.publishing.blocked or not process.publishing.is_open

        return self._stop.wait(answered, gives_up)


def _mark_of(source: Address, channel: str, stream: int) -> Binding:
    """Return the binding that takes the pings of all streams of a channel but this one."""
    arguments = {
        "x-match": "any",
        "x-rml-event": f"{'/'.join(source)}.{channel}",  # for the management pages
        **_bits_of(source, channel, ~stream),
    }
    return Binding(topology.waiting_exchange(source[0]), "", tuple(arguments.items()))


def _bits_of(source: Address, channel: str, number: int) -> dict[str, str]:
    """Return a header for each bit of a number. The names of the headers belong to this channel alone."""
    prefix = hashlib.sha256(topology.event_exchange(source, channel).encode()).hexdigest()[:10]
    return {f"{prefix}.{position}": str(number >> position & 1) for position in range(STREAM_BITS)}
