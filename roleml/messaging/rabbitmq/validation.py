"""Validation of received messages, before their bodies are read. Pure: no sockets, no logs.

The broker vouches for the exchange, the routing key, the queues that dead-lettered a message, and the user
who published it, if it names one. Everything else is a claim of the sender, and is compared with that.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from enum import Enum
from functools import lru_cache
from typing import Any, NamedTuple

from roleml.messaging.budget import COUNTED_FROM_BYTES, within_budget
from roleml.messaging.codec import Body
from roleml.messaging.envelope import Address, Envelope, Kind
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.observers import owner_of
from roleml.messaging.progress import ACCOUNTED_S
from roleml.messaging.rabbitmq import large_bodies, topology
from roleml.messaging.rabbitmq.headers import PLAIN, MalformedError, envelope_of, wrong_type
from roleml.shared.accounting.notes import DOWNLOADING, UPLOADING, Step
from roleml.shared.printable import printable

#: The limit of RabbitMQ 4. With RabbitMQ 3, an attacker could send messages of eight times this size.
MAX_MESSAGE_BYTES = 16 << 20
MAX_HEADER_BYTES = 8 << 10
MAX_HEADERS = 64
#: The maximum number of characters from a message in a line of the log.
MAX_DETAIL = 300
#: Limit for the combinations of reason, user and header that are reported. Further ones are only counted.
REPORTED = 1000
#: Limit for the remembered kinds of accepted messages.
ROUTES = 1000

_DEATH = frozenset(("x-death", "x-first-death-queue", "x-first-death-exchange", "x-first-death-reason"))
#: headers that RoleML does not read, of any size that the broker accepts
_UNREAD = _DEATH | {"CC"}
_WILLS = re.compile(r"q\.(?P<actor>[^.]+)\.@wills\.[^.]+")


class Reason(Enum):
    """Why a message was rejected."""

    ANONYMOUS = "it has no broker user, so its sender cannot be verified"
    FORGED = "its sender claims to be another actor"
    EXCHANGE = "it came through an exchange that such messages do not use"
    MISDIRECTED = "it was sent to another actor"
    REDIRECTED = "it was redirected from another queue"
    TOO_LARGE = "it is larger than any that RoleML sends"
    MALFORMED = "its headers are not those of a RoleML message"
    DAMAGED = "its content is damaged or incomplete"


class RejectedError(MalformedError):
    """A message failed the validation."""

    def __init__(self, reason: Reason, detail: str) -> None:
        super().__init__(f"{reason.value}: {printable(detail[:MAX_DETAIL])}")
        self.reason = reason


class Delivery(NamedTuple):
    """The properties of a message, without its body."""

    exchange: str
    key: str
    user: str | None
    headers: Mapping[str, Any]
    body_bytes: int


class Incoming(NamedTuple):
    """A valid message on its way from a queue to its actor."""

    envelope: Envelope
    headers: Mapping[str, Any]
    #: a frame, which is empty if the headers refer to a large body; or a body that waits within the budget
    body: bytes | memoryview | Body

    @property
    def request(self) -> tuple[str, str]:
        """The sending actor and the id, which together identify a request."""
        return self.envelope.source[0], self.envelope.id

    def to_frame(self) -> bytes:
        """Return the content in one piece, for a copy of the message."""
        return self.body.to_frame() if isinstance(self.body, Body) else bytes(self.body)

    def to_body(self) -> Body:
        """Return the content for a receiver. Raises ``DecodeError`` if it is not a frame."""
        return self.body if isinstance(self.body, Body) else Body.from_frame(self.body)

    def within_budget(self) -> Incoming:
        """Return the message in the form in which it waits. A damaged one fails only when it is delivered."""
        if isinstance(self.body, Body) or len(self.body) < COUNTED_FROM_BYTES:
            return self
        try:
            return self._replace(body=within_budget(self.to_body()))
        except DecodeError:
            return self

    def with_body(self, body: memoryview | Body, seconds: float) -> Incoming:
        """Return the message with its large body, instead of the reference to it.

        Its note tells the account how many `seconds` the body took to arrive.
        """
        envelope = self.envelope
        if envelope.note is not None and seconds >= ACCOUNTED_S:
            if envelope.kind is Kind.RESULT:
                step = Step(envelope.source[0], UPLOADING, seconds, envelope.channel)
            else:
                step = Step(envelope.target[0], DOWNLOADING, seconds, envelope.channel)
            envelope = envelope._replace(
                note=envelope.note._replace(transfer=envelope.note.transfer or (step,))
            )
        return Incoming(envelope, {}, body)


class Validator:
    """Validates the messages for one actor.

    ``identity`` is the application, if each of its actors has its own broker user. With None, the sender is
    not verified, but all other checks are made.
    """

    def __init__(self, actor: str, *, identity: str | None) -> None:
        self._actor = actor
        self._identity = identity
        self._reported: set[tuple[Reason, str, str]] = set()
        self.rejected: Counter[Reason] = Counter()
        # Most messages differ from an earlier one only in their ids.
        self._route = lru_cache(ROUTES)(self._check_route)

    def check(self, delivery: Delivery) -> Envelope | None:
        """Return the envelope of a message, or None if it has none: presence, or a chunk.

        Raises:
            RejectedError: the message must not be used.
        """
        headers = delivery.headers
        plain = headers.keys() <= PLAIN and delivery.body_bytes <= MAX_MESSAGE_BYTES
        if plain or headers.get("kind") == "event":
            try:
                kind, source, target = self._route(
                    delivery.exchange, delivery.key, delivery.user,
                    headers["kind"], headers["from"], headers["to"], headers["channel"],
                )  # fmt: skip
            except KeyError, TypeError:
                pass  # a header is missing, or not text
            else:
                if not plain:  # an event has stamps
                    _check_not_dead(headers)
                    _check_size(delivery)
                return _envelope(headers, kind, source, target)
        return self._check(delivery)

    def _check_route(
        self, exchange: str, key: str, user: str | None, kind: Any, source: Any, target: Any, channel: Any
    ) -> tuple[Kind, Address, Address]:
        """Validate the properties that all messages of one kind, sender and channel share."""
        headers = {
            "kind": kind,
            "id": "",
            "from": source,
            "to": target,
            "channel": channel,
            "answer": "value",
        }
        envelope = self._check(Delivery(exchange, key, user, headers, 0))
        if envelope is None:
            raise KeyError(kind)
        return envelope.kind, envelope.source, envelope.target

    def _check(self, delivery: Delivery) -> Envelope | None:
        headers = delivery.headers
        kind = headers.get("kind")
        if type(kind) is not str:  # it decides which header names the sender
            kind = _text(headers, "kind")
        sender = _text(headers, "actor" if kind == "presence" else "from").partition("/")[0]
        self._check_user(delivery, sender)
        envelope = None
        if kind == "presence":
            self._check_presence(delivery, sender)
        elif kind == large_bodies.KIND:
            if delivery.exchange != topology.CALL and not delivery.exchange.startswith(f"x.{sender}."):
                raise RejectedError(Reason.EXCHANGE, f"a chunk from {delivery.exchange!r}")
            _check_not_dead(headers)
        else:
            envelope = _envelope(headers)
            self._check_address(delivery, envelope)
            _check_not_dead(headers)
        _check_size(delivery)
        return envelope

    def reject(self, error: BaseException, user: str | None) -> bool:
        """Count a rejection. Return true for the first with this reason, user and header, to log it."""
        reason = getattr(error, "reason", None)
        if not isinstance(reason, Reason):
            reason = Reason.MALFORMED if isinstance(error, MalformedError) else Reason.DAMAGED
        self.rejected[reason] += 1
        key = (reason, user or "", getattr(error.__cause__ or error, "header", ""))
        if key in self._reported or len(self._reported) >= REPORTED:
            return False
        self._reported.add(key)
        return True

    def _check_user(self, delivery: Delivery, sender: str) -> None:
        user = delivery.user
        if self._identity is None:
            return
        mine = topology.user_of(self._identity, self._actor)
        if user == mine and delivery.headers.get("kind") == Kind.TASK.value:
            return  # a task that this actor requeued
        if user is None:
            raise RejectedError(Reason.ANONYMOUS, f"it claims to be from {sender}")
        if user != topology.user_of(self._identity, sender):
            raise RejectedError(Reason.FORGED, f"broker user {user} claims to be {sender}")

    def _check_address(self, delivery: Delivery, envelope: Envelope) -> None:
        if envelope.kind is Kind.EVENT:
            if delivery.exchange != topology.event_exchange(envelope.source, envelope.channel):
                raise RejectedError(
                    Reason.EXCHANGE,
                    f"an event {envelope.channel} of {'/'.join(envelope.source)} from {delivery.exchange!r}",
                )
            return
        if delivery.exchange != topology.CALL:
            raise RejectedError(Reason.EXCHANGE, f"a {envelope.kind.value} from {delivery.exchange!r}")
        # The broker has checked the permissions for the key. Before RabbitMQ 4.0.3, it ignored a CC header.
        if envelope.target[0] != self._actor or delivery.key != topology.call_key(envelope):
            raise RejectedError(
                Reason.MISDIRECTED,
                f"a {envelope.kind.value} for {'/'.join(envelope.target)} came by {delivery.key!r}",
            )

    def _check_presence(self, delivery: Delivery, actor: str) -> None:
        """Accept presence from the actor itself, or once from the queue for its last will."""
        headers, state = delivery.headers, _text(delivery.headers, "state")
        if delivery.exchange != topology.PRESENCE:
            raise RejectedError(Reason.EXCHANGE, f"presence of {actor} from {delivery.exchange!r}")
        queue = str(headers.get("x-first-death-queue", ""))
        if delivery.key not in (topology.presence_key(actor, state), topology.wills_key(queue)):
            text = f"presence {state!r} of {actor} came by {delivery.key!r}"
            raise RejectedError(Reason.MISDIRECTED, text)
        if _DEATH.isdisjoint(headers):
            return
        wills = _WILLS.fullmatch(queue)
        # Actors without a broker user of their own share the queue of their process.
        own = wills is not None and (self._identity is None or wills["actor"] == owner_of(actor))
        if state != "lost" or not own or _deaths(headers) != 1:
            raise RejectedError(Reason.REDIRECTED, f"presence of {actor} out of the queue {queue!r}")


def _envelope(headers: Mapping[str, Any], *route: Any) -> Envelope:
    try:
        return envelope_of(headers, *route)
    except MalformedError as e:
        raise RejectedError(Reason.MALFORMED, str(e)) from e


def _text(headers: Mapping[str, Any], name: str) -> str:
    value = headers.get(name)
    if not isinstance(value, str):
        error = wrong_type(headers, **{name: str})
        raise RejectedError(Reason.MALFORMED, str(error)) from error
    return value


def _check_not_dead(headers: Mapping[str, Any]) -> None:
    if not _DEATH.isdisjoint(headers):
        raise RejectedError(Reason.REDIRECTED, f"out of the queue {headers.get('x-first-death-queue')!r}")


def _deaths(headers: Mapping[str, Any]) -> int:
    """Return the number of queues and reasons for which a message was dead-lettered."""
    deaths = headers.get("x-death")
    return len(deaths) if isinstance(deaths, list) else 0


def _check_size(delivery: Delivery) -> None:
    if delivery.body_bytes > MAX_MESSAGE_BYTES:
        raise RejectedError(Reason.TOO_LARGE, f"a body of {delivery.body_bytes} bytes in one message")
    if len(delivery.headers) > MAX_HEADERS:
        raise RejectedError(Reason.TOO_LARGE, f"{len(delivery.headers)} headers")
    size = 0
    for name, value in delivery.headers.items():
        if name not in _UNREAD:
            size += len(name) + (len(value) if isinstance(value, (str, bytes)) else 16)
    if size > MAX_HEADER_BYTES:
        raise RejectedError(Reason.TOO_LARGE, f"headers of {size} bytes")
