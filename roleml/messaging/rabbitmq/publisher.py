"""The outgoing messages of a process, which are kept until the broker confirms them, in limited memory."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import takewhile
from typing import Any

import pika
import pika.channel

from roleml.messaging.envelope import Envelope
from roleml.messaging.progress import Gauge
from roleml.messaging.rabbitmq.connection import STEP_TIMEOUT_S, Connection, in_connection_thread
from roleml.messaging.rabbitmq.errors import explain_closing, missing_exchange, reply_code
from roleml.messaging.rabbitmq.large_bodies import KIND
from roleml.messaging.rabbitmq.properties import PropertiesToSend
from roleml.messaging.rabbitmq.topology import CALL, OWN_ENDPOINT, inbox_key
from roleml.shared.deadline import CHECK_S, Deadline, StopDeadline

logger = logging.getLogger("roleml.messaging.rabbitmq")


#: The limit for the bytes of large unconfirmed messages. Beyond it, senders wait.
WINDOW_BYTES = 16 << 20
#: Smaller messages are only counted.
LARGE_BYTES = 32 << 10
#: The same limit for the number of messages.
WINDOW_MESSAGES = 20_000
#: In each direction, large messages are sent ahead for about this time. Small ones wait behind them.
AHEAD_S = 2.0
#: After a cut, they are also limited to this share of what a connection carries. The next cut wastes them.
SHARE_AT_RISK = 1 / 16
#: The bytes that are sent ahead before anything is known about the line.
FIRST_AHEAD_BYTES = 128 << 10
#: The broker may refuse a message because its queue has failed or is full, or its exchange or a permission is
#: missing. It is sent again after this pause.
REFUSED_PAUSE_S = 1.0
MOST_REFUSALS = 10
#: For this time after a message was given up, others to its destination get only one try.
HOPELESS_S = 90.0
#: How long a leaving actor waits for a lost connection, unless that has interrupted an upload.
RECONNECT_S = 2.0


@dataclass(eq=False)
class Upload:
    """The chunks of a large body, and the messages that follow them. See `Publisher.withdraw`."""

    gauge: Gauge = field(default_factory=Gauge)
    #: whether a message that refers to the chunks has left, so that its receiver needs all of them
    is_promised: bool = False
    is_withdrawn: bool = False


@dataclass(eq=False, slots=True)
class Outgoing:
    """A message to the broker."""

    exchange: str
    key: str
    headers: dict[str, Any]
    body: bytes = b""
    envelope: Envelope | None = None
    persistent: bool = False
    #: how long it may wait for a consumer, in milliseconds; its sender has given up by then
    expiration: str | None = None
    on_confirm: Callable[[], Any] | None = None
    #: called before ``on_confirm`` if no queue takes the message; None if this does not matter
    on_unroutable: Callable[[Outgoing], Any] | None = None
    message_id: str = ""
    #: whether the publisher has it: no later message to its destination can overtake it
    published: bool = False
    #: whether its exchange may vanish at any time; the message then counts as returned
    may_lack_exchange: bool = False
    #: for a chunk, and for a message that refers to chunks
    upload: Upload | None = None
    #: whether it is dropped if a queue refuses it, since its sender repeats it anyway
    is_expendable: bool = False
    #: how often it was returned, and then sent again
    returns: int = 0
    # set by the publisher
    confirmed: bool = False
    returned: bool = False
    #: whether the broker has refused it since it was sent last
    refused: bool = False
    refusals: int = 0
    #: whether its exchange was missing at its last refusal
    lacked_exchange: bool = False
    #: for a large message: when it left the `Pacer`
    sent_s: float = 0.0

    def settle(self) -> None:
        """Call the callbacks, since the broker has handled the message."""
        if self.returned and self.on_unroutable is not None:
            self.on_unroutable(self)
        if self.on_confirm is not None:
            self.on_confirm()


class Pacer:
    """Large messages that wait until the line has room for them, and those that must not overtake them."""

    def __init__(self) -> None:
        self.waiting = deque[Outgoing]()
        self._lanes = Counter[str | None]()
        #: the unconfirmed bytes on the line, and the amount that the line confirms within `AHEAD_S`
        self._ahead_bytes = 0
        self._timely_bytes = FIRST_AHEAD_BYTES
        self._carried_bytes = 0
        #: what the last connection had carried, if it was lost during an upload
        self._bytes_until_cut = math.inf

    def hold(self, message: Outgoing) -> bool:
        """Keep a message for :meth:`take_due`. Return false if it may leave at once."""
        lane = _lane_of(message)
        must_follow = "transfer" in message.headers or (lane is not None and lane in self._lanes)
        if len(message.body) <= LARGE_BYTES and not must_follow:
            return False
        self.waiting.append(message)
        self._lanes[lane] += 1
        return True

    def take_due(self) -> Iterator[Outgoing]:
        """Yield the messages that may leave now. Two chunks always may, so that the line is never idle."""
        limit = min(self._timely_bytes, SHARE_AT_RISK * max(self._carried_bytes, self._bytes_until_cut))
        while self.waiting:
            message = self.waiting[0]
            if len(message.body) > LARGE_BYTES:
                if self._ahead_bytes > max(limit, len(message.body)):
                    return
                self._ahead_bytes += len(message.body)
                message.sent_s = time.monotonic()
            self._leave_lane(message)
            yield self.waiting.popleft()

    def remove(self, upload: Upload) -> list[Outgoing]:
        """Remove and return the waiting messages of an upload."""
        removed = [each for each in self.waiting if each.upload is upload]
        self.waiting = deque(each for each in self.waiting if each.upload is not upload)
        for message in removed:
            self._leave_lane(message)
        return removed

    def _leave_lane(self, message: Outgoing) -> None:
        lane = _lane_of(message)
        self._lanes[lane] -= 1
        if not self._lanes[lane]:
            del self._lanes[lane]

    def confirm(self, message: Outgoing) -> None:
        """Count a large message that the broker has handled, and adapt the limit to its delay."""
        nbytes = len(message.body)
        self._ahead_bytes -= nbytes
        self._carried_bytes += nbytes
        if time.monotonic() - message.sent_s < AHEAD_S:
            self._timely_bytes = min(WINDOW_BYTES, self._timely_bytes + nbytes)
        else:
            self._timely_bytes = min(self._timely_bytes, self._ahead_bytes)

    def restart(self) -> list[Outgoing]:
        """Prepare for a new channel. Remove and return the waiting messages."""
        if self._ahead_bytes:
            self._bytes_until_cut = self._carried_bytes
        self._ahead_bytes = self._carried_bytes = 0
        waiting = list(self.waiting)
        self.waiting.clear()
        self._lanes.clear()
        return waiting


def _lane_of(message: Outgoing) -> str | None:
    """Return a name for the messages that stay in order: all events, or those to one role or one inbox."""
    if message.headers.get("kind") in (KIND, "ping", "presence"):
        return None
    words = message.key.split(".")[:3]
    return inbox_key(words[1]) if words[2:] == [OWN_ENDPOINT] else ".".join(words)


class Publisher:
    """The session on the publishing connection.

    Messages leave in the order of :meth:`publish`, and are kept until the broker confirms them. After a lost
    connection, or a refusal, the unconfirmed ones are sent again, in order and under their old message ids.
    Only a small message for another destination overtakes an upload: see `Pacer`.
    """

    def __init__(self, connection: Connection, boot: str, user: str) -> None:
        """``boot`` makes message ids unique. ``user`` is the broker user, who vouches for each message."""
        self._connection = connection
        self._boot = boot
        self._user = user
        self._bytes = 0
        #: the total size of the confirmed large messages, which shows progress on a slow line
        self.confirmed_bytes = 0
        #: the total size of the messages that were given to a connection, each counted once
        self.published_bytes = 0
        #: the number of messages that were given up, since the broker kept refusing them
        self.given_up = 0
        #: called with the name of an exchange that a message needs. It must not block.
        self.on_missing_exchange: Callable[[str], None] = lambda _: None
        #: (exchange, key) -> the end of `HOPELESS_S`. The key is None if the exchange was missing.
        self._hopeless_until_s: dict[tuple[str, str | None], float] = {}
        self._room = threading.Condition()
        self._waiting = 0
        self._stopped = False
        # below: only in the connection's thread
        self._channel: pika.channel.Channel | None = None
        #: a channel on which a message was refused: nothing more is sent on it
        self._refusing: pika.channel.Channel | None = None
        self._queue: list[Outgoing] = []
        self._unconfirmed: dict[int, Outgoing] = {}
        self._tag = 0
        self._count = 0
        self._pacer = Pacer()
        #: for each thread that drains: the messages that it waits for
        self._drains: list[tuple[set[Outgoing], threading.Event]] = []

    # any thread

    def publish(self, *messages: Outgoing, stop: StopDeadline | None = None) -> None:
        """Publish messages. If too many are unconfirmed, this waits, but not beyond the sender's ``stop``.

        Without ``stop``, this never waits. That is for pings and other small notes of the transport itself.
        """
        large = _large_bytes(messages)
        if large or self._has_too_many():
            with self._room:
                if stop is not None:
                    self._wait_for_room(stop, self.is_full if large else self._has_too_many)
                self._bytes += large
        self._connection.post(self._publish, *messages)
        for message in messages:
            message.published = True

    def withdraw(self, upload: Upload, *notes: Outgoing) -> None:
        """Drop the messages of an upload that have not left, and later ones, and send ``notes`` instead.

        This does nothing if a receiver may already wait for the chunks.
        """
        self._connection.post(self._withdraw, upload, notes)

    def _wait_for_room(self, stop: StopDeadline, is_full: Callable[[], bool]) -> None:
        if in_connection_thread():  # it makes the room
            return
        deadline = Deadline()
        self._waiting += 1
        while is_full() and not self._stopped and not stop.exhausted:
            self._room.wait(CHECK_S)
            why = self._connection.blocked or "it has not confirmed earlier ones"
            deadline.report(logger, "waiting until the broker accepts messages: %s", why)
        self._waiting -= 1

    def is_full(self) -> bool:
        """Return true if the senders of large messages have to wait."""
        return self._bytes > WINDOW_BYTES or self._has_too_many()

    def _has_too_many(self) -> bool:
        return len(self._unconfirmed) + len(self._queue) + len(self._pacer.waiting) > WINDOW_MESSAGES

    def drain(self, stop: StopDeadline) -> bool:
        """Wait until the messages so far are confirmed. Return false if they are not.

        This waits as long as an upload makes progress, and only briefly if there is no connection.
        """
        connection, drained = self._connection, threading.Event()
        connection.post(self._begin_drain, set[Outgoing](), drained)
        stalled, confirmed = Deadline(STEP_TIMEOUT_S), self.confirmed_bytes

        def gives_up() -> bool:
            nonlocal stalled, confirmed
            if confirmed != self.confirmed_bytes:
                stalled, confirmed = Deadline(STEP_TIMEOUT_S), self.confirmed_bytes
            return stalled.exhausted or (
                not connection.is_open and not self._bytes and stalled.waited_s >= RECONNECT_S
            )

        return connection.wait(drained, stop, gives_up)

    def stop(self) -> None:
        """End the waits of all senders."""
        with self._room:
            self._stopped = True
            self._room.notify_all()

    # in the connection's thread

    def connected(self) -> None:
        self._connection.open_channel(self._opened)

    def disconnected(self) -> None:
        self._channel = self._refusing = None
        for upload in {each.upload for each in self._unconfirmed.values() if each.upload is not None}:
            upload.gauge.attempt += 1
        self._queue[:0] = [*self._unconfirmed.values(), *self._pacer.restart()]
        self._unconfirmed.clear()
        self._tag = 0

    def _opened(self, channel: pika.channel.Channel) -> None:
        channel.add_on_close_callback(self._closed)
        channel.add_on_return_callback(self._note_returned)
        channel.confirm_delivery(self._confirmed, callback=lambda _: self._begin(channel))

    def _begin(self, channel: pika.channel.Channel) -> None:
        self._channel = channel
        waiting, self._queue = self._queue, []
        self._publish(*waiting)

    def _closed(self, channel: pika.channel.Channel, reason: BaseException) -> None:
        current = channel in (self._channel, self._refusing) and not self._stopped
        if not current or not channel.connection.is_open:
            return
        self._channel = None
        needs_pause = False
        if not self._return_without_exchange(reason) and reply_code(reason):
            needs_pause = self._count_closing(reason)
        self.disconnected()
        if needs_pause:
            self._connection.later(REFUSED_PAUSE_S, self._reopen)
        else:
            self.connected()

    def _reopen(self) -> None:
        if self._connection.is_open:
            self.connected()

    def _count_closing(self, reason: BaseException) -> bool:
        """Count a refusal for the messages that have closed the channel. Return true if any are repeated."""
        exchange = missing_exchange(reason)
        if exchange:
            self.on_missing_exchange(exchange)
        tags, why = _culprits(self._unconfirmed, str(reason)), explain_closing(reason)
        hopeless = []
        for tag in tags:
            message = self._unconfirmed[tag]
            message.lacked_exchange = bool(exchange)
            if not self._count_refusal(message, why):
                hopeless.append(self._unconfirmed.pop(tag))
            elif message.refusals == 1 and tag == tags[0]:
                logger.warning("the broker closed the channel for sending: %s; trying again", why)
        self._finish(hopeless, refused=True)
        return len(hopeless) < len(tags)

    def _count_refusal(self, message: Outgoing, why: str) -> bool:
        """Return true if a refused message gets another try. Otherwise, count it, and log the first."""
        now = time.monotonic()
        destination = (message.exchange, None if message.lacked_exchange else message.key)
        is_hopeless = now < self._hopeless_until_s.get(destination, 0.0)
        message.refusals += 1
        if message.refusals <= MOST_REFUSALS and not is_hopeless:
            return True
        self.given_up += 1
        if not is_hopeless:
            text = "the broker keeps refusing messages for %s, so they fail or are dropped and counted: %s"
            logger.error(text, destination[1] or message.exchange, why)
            recent = {each: until_s for each, until_s in self._hopeless_until_s.items() if now < until_s}
            self._hopeless_until_s = recent | {destination: now + HOPELESS_S}
        return False

    def _return_without_exchange(self, reason: BaseException) -> bool:
        """Settle the messages that may lack the exchange which the broker names. False if there are none."""
        tags = [
            tag
            for tag, message in self._unconfirmed.items()
            if message.may_lack_exchange and message.exchange in str(reason)
        ]
        returned = [self._unconfirmed.pop(tag) for tag in tags]
        for message in returned:
            message.returned = True
            message.settle()
        self._advance_drains(returned)
        return bool(returned)

    def _publish(self, *messages: Outgoing) -> None:
        channel, pacer = self._channel, self._pacer
        if channel is None or not channel.is_open:
            self._queue.extend(messages)
            return
        for message in messages:
            if message.upload is not None and message.upload.is_withdrawn:
                self._drop([message])
            elif (pacer.waiting or len(message.body) > LARGE_BYTES) and pacer.hold(message):
                self._send(channel, pacer.take_due())
            else:
                self._send(channel, (message,))

    def _withdraw(self, upload: Upload, notes: Iterable[Outgoing]) -> None:
        if upload.is_promised or upload.is_withdrawn:
            return
        upload.is_withdrawn = True
        queued = [each for each in self._queue if each.upload is upload]
        self._queue = [each for each in self._queue if each.upload is not upload]
        self._drop([*self._pacer.remove(upload), *queued])
        self._publish(*notes)
        if self._channel is not None and self._channel.is_open:
            self._send(self._channel, self._pacer.take_due())

    def _drop(self, messages: list[Outgoing]) -> None:
        """Free the room of withdrawn messages."""
        with self._room:
            self._bytes -= _large_bytes(messages)
            self._room.notify_all()
        self._advance_drains(messages)

    def _send(self, channel: pika.channel.Channel, messages: Iterable[Outgoing]) -> None:
        for message in messages:
            message.returned = message.refused = False
            if not message.message_id:
                self._count += 1
                self.published_bytes += len(message.body)
                message.message_id = f"{self._boot}-{self._count}"
                if message.upload is not None and message.envelope is not None:
                    message.upload.is_promised = True
            self._tag += 1
            self._unconfirmed[self._tag] = message
            properties = PropertiesToSend(
                headers=message.headers,
                delivery_mode=2 if message.persistent else 1,
                expiration=message.expiration,
                message_id=message.message_id,
                user_id=self._user,
            )
            mandatory = message.on_unroutable is not None
            channel.basic_publish(message.exchange, message.key, message.body, properties, mandatory)

    def _confirmed(self, frame: Any) -> None:
        method = frame.method
        if method.multiple:  # some of the tags may have been confirmed one by one
            tags = list(takewhile(lambda tag: tag <= method.delivery_tag, self._unconfirmed))
        else:
            tags = [method.delivery_tag]
        refused, done = isinstance(method, pika.spec.Basic.Nack), []
        for tag in tags:
            message = self._unconfirmed.get(tag)
            # One that covers several may include a message that was refused before, and has to be sent again.
            if message is None or message.refused or (refused and self._retry(message)):
                continue
            del self._unconfirmed[tag]
            done.append(message)
        self._finish(done, refused=refused)

    def _finish(self, done: list[Outgoing], *, refused: bool) -> None:
        """Settle messages that the broker has confirmed, or has refused for the last time."""
        large = 0
        for message in done:
            message.confirmed = True
            if message.upload is not None and message.body:
                message.upload.gauge.advance(len(message.body))
            if len(message.body) > LARGE_BYTES:
                large += len(message.body)
                self._pacer.confirm(message)
            if refused:
                message.returned = message.refused = True
            if message.returned or message.on_confirm is not None:
                message.settle()
        if large and self._channel is not None and self._channel.is_open:
            self._send(self._channel, self._pacer.take_due())
        if large or self._waiting:
            self._make_room(large)
        if self._drains:
            self._advance_drains(done)

    def _advance_drains(self, done: list[Outgoing]) -> None:
        for drain in self._drains[:]:
            drain[0].difference_update(done)
            if not drain[0]:
                drain[1].set()
                self._drains.remove(drain)

    def _make_room(self, large: int) -> None:
        with self._room:
            self._bytes -= large
            self.confirmed_bytes += large
            self._room.notify_all()

    def _begin_drain(self, messages: set[Outgoing], event: threading.Event) -> None:
        messages.update(self._unconfirmed.values(), self._pacer.waiting, self._queue)
        if messages:
            self._drains.append((messages, event))
        else:
            event.set()

    def _note_returned(self, _: Any, method: Any, properties: Any, body: bytes) -> None:
        # It is among the first: the broker returns a message before it confirms it, in the order sent.
        for message in self._unconfirmed.values():
            if message.message_id == properties.message_id:
                message.returned = True  # the confirmation follows
                return

    def _retry(self, message: Outgoing) -> bool:
        """Send a refused message once more, after a pause, with the unconfirmed ones around it.

        On a cluster, the queue of a lost process may have refused it. Others have got it.
        """
        only_processes = message.exchange != CALL or message.key.endswith(".@process")
        message.lacked_exchange = False
        if (self._connection.on_cluster and only_processes) or message.returned or message.is_expendable:
            return False
        if not self._count_refusal(
            message, "a queue is full (max-length with reject-publish), or has failed"
        ):
            return False
        message.refused = True
        channel, self._channel = self._channel, None
        if channel is not None:
            self._refusing = channel
            # The broker may also refuse a message once because a receiver's process is just leaving.
            level = logging.INFO if only_processes and message.refusals == 1 else logging.WARNING
            logger.log(level, "the broker could not keep a message for %s; sending it again", message.key)
            self._connection.later(REFUSED_PAUSE_S, partial(_close, channel))
        return True


def _culprits(unconfirmed: dict[int, Outgoing], reason: str) -> list[int]:
    """Return the tags of the messages whose key, exchange or size the broker names, or else the first tag."""

    def is_named(message: Outgoing) -> bool:
        if "topic '" in reason:
            return any(f"topic '{key}'" in reason for key in (message.key, *message.headers.get("BCC", ())))
        return f"exchange '{message.exchange}'" in reason or f"message size {len(message.body)} " in reason

    return [tag for tag, message in unconfirmed.items() if is_named(message)] or list(unconfirmed)[:1]


def _close(channel: pika.channel.Channel) -> None:
    if channel.is_open:
        channel.close()


def _large_bytes(messages: Iterable[Outgoing]) -> int:
    """Return the size of the large bodies, which the window limits."""
    total = 0
    for message in messages:
        if len(message.body) > LARGE_BYTES:
            total += len(message.body)
    return total
