"""A caller's inquiries about requests whose replies are overdue.

The broker tells nobody if a message is purged, expires, or ends in an operator's queue. So the caller pings
the callee, and if that is connected, sends the ids of the requests to its inbox. The callee fails those that
are gone: see `lost_requests`. Nothing is sent while no reply is overdue.

An inquiry is also a question for the outcome of the request `PROBE`, which does not exist. Actors of all
releases answer that, which shows that they are alive. Earlier ones ignore the ids.
"""

from __future__ import annotations

import logging
import math
import time
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.headers import headers_of
from roleml.messaging.rabbitmq.large_bodies import has_transfer
from roleml.messaging.rabbitmq.operations import DOWNLOAD_BYTES
from roleml.messaging.rabbitmq.presence import PresenceMonitor
from roleml.messaging.rabbitmq.publisher import Outgoing, Publisher
from roleml.messaging.transport import Absence

logger = logging.getLogger("roleml.messaging.rabbitmq")

#: The interval at which a caller looks at its pending requests.
REVIEW_S = 2.0
#: The age of a request at its first inquiry. The pauses then double, up to the second value.
FIRST_PAUSE_S, LONGEST_PAUSE_S = 4.0, 60.0
#: An actor counts as absent after this silence, if the broker returns no pings. It gets the second time if
#: it has answered before, or if its answer may be behind a payload.
SILENCE_S, LONG_SILENCE_S = 20.0, 120.0
#: The number of ids that fit into the headers of an inquiry.
MOST_IDS = 100

PROBE = "@inquiry"
#: The headers with the ids of the requests, and with their kind.
OVERDUE, OVERDUE_KIND = "overdue", "overdue-kind"
#: The remarks on the failures with which a callee answers: the request is gone, or no role serves it.
GONE, NOT_SERVED = "@gone", "@not-served"


@dataclass
class _Callee:
    """An actor that owes replies."""

    #: request id -> when it was first seen here, and when its next inquiry is due
    schedule: dict[str, tuple[float, float]] = field(default_factory=dict)
    is_being_pinged: bool = False
    #: the time of the first inquiry without an answer
    silent_since_s: float = math.inf
    #: whether a foreign binding takes the messages for it that the broker would return
    has_catch_all: bool = False
    counts_as_absent: bool = False


class Inquiries:
    """The pending requests of one actor. All methods run in the consuming connection's thread."""

    def __init__(
        self,
        name: str,
        publisher: Publisher,
        monitor: PresenceMonitor,
        connection: Connection,
        fail: Callable[[Outgoing, Absence], None],
    ) -> None:
        self._name = name
        self._publisher = publisher
        self._monitor = monitor
        self._connection = connection
        self._fail = fail
        #: request id -> message. Any thread may add one, and must then have `set_timer` called.
        self.pending: dict[str, Outgoing] = {}
        self.has_timer = False
        #: called if a connected actor does not answer, since the binding of our own inbox may be missing
        self.on_silence: Callable[[], None] = lambda: None
        #: the ids of the requests that were pending when the broker lost its data
        self.older_than_broker: set[str] = set()
        self._callees: dict[str, _Callee] = {}
        self._received_bytes = 0
        self._last_download_s = -math.inf

    def set_timer(self) -> None:
        if self.pending and not self.has_timer:
            self.has_timer = True
            self._connection.after(REVIEW_S, self._review)

    def record_empty_broker(self) -> None:
        """Record that the broker has come back without its queues."""
        self.older_than_broker = set(self.pending.copy())

    def restart(self, actor: str | None = None) -> None:
        """Begin with short pauses again, since one callee has connected, or this actor itself."""
        if actor is None:
            self._callees.clear()
        else:
            self._callees.pop(actor, None)

    def record_answer(self, actor: str) -> None:
        callee = self._callees.get(actor)
        if callee is not None:
            callee.silent_since_s = math.inf
            if callee.counts_as_absent:
                self._monitor.heard(actor, "back", "")

    def _review(self) -> None:
        self.has_timer = False
        if self._connection.received_bytes - self._received_bytes > DOWNLOAD_BYTES:
            self._last_download_s = time.monotonic()
        self._received_bytes = self._connection.received_bytes
        by_callee: defaultdict[str, dict[str, Outgoing]] = defaultdict(dict)
        for request_id, message in self.pending.copy().items():
            request = _envelope_of(message)
            if request.kind is not Kind.TASK and not self._monitor.is_pending(self._name, request_id):
                self.pending.pop(request_id, None)
            elif message.confirmed and not message.returned:
                by_callee[request.target[0]][request_id] = message
        self.older_than_broker = {each for each in self.older_than_broker if each in self.pending}
        self._callees = {actor: self._callees.get(actor) or _Callee() for actor in by_callee}
        if self._connection.is_open:
            for actor, callee in self._callees.copy().items():
                self._review_callee(actor, callee, by_callee[actor])
        self.set_timer()

    def _review_callee(self, actor: str, callee: _Callee, requests: dict[str, Outgoing]) -> None:
        now = time.monotonic()
        callee.schedule = {each: callee.schedule.get(each, (now, now + FIRST_PAUSE_S)) for each in requests}
        if callee.is_being_pinged:  # the broker is away, or accepts nothing
            return
        messages = list(requests.values())
        if callee.has_catch_all and self._is_silent(actor, callee, messages):
            self._count_as_absent(actor, callee, messages)
        overdue = []
        for request_id, (seen_s, due_s) in callee.schedule.items():
            if due_s <= now:
                callee.schedule[request_id] = (seen_s, now + min(now - seen_s, LONGEST_PAUSE_S))
                overdue.append(requests[request_id])
        if overdue:
            callee.is_being_pinged = True
            self._ping(topology.process_key(actor), partial(self._inquire, actor, callee, overdue))

    def _ping(self, key: str, take_confirmed: Callable[[Outgoing], None]) -> None:
        ping = Outgoing(topology.CALL, key, {"kind": "ping"}, is_expendable=True)
        ping.on_unroutable = lambda _: None  # otherwise, the broker would drop it
        ping.on_confirm = partial(self._connection.post, take_confirmed, ping)
        self._publisher.publish(ping)

    def _inquire(self, actor: str, callee: _Callee, overdue: list[Outgoing], ping: Outgoing) -> None:
        """Ask for the outcomes of requests, if the ping of their callee has reached a queue."""
        callee.is_being_pinged = False
        if ping.returned:
            callee.silent_since_s = math.inf
            if ping.refused and ping.lacked_exchange:  # no reply can arrive
                for message in overdue:
                    self._fail(message, Absence.REFUSED)
            else:
                self._monitor.doubt(actor)
            return
        if callee.silent_since_s < math.inf:
            self.on_silence()
            self._ping(topology.unbound_key(actor), partial(_record_catch_all, callee))
        else:
            callee.silent_since_s = time.monotonic()
        by_route: defaultdict[tuple[Kind, Envelope], list[str]] = defaultdict(list)
        for request in map(_envelope_of, overdue):
            question = Envelope(Kind.CONTROL, "", request.source, request.target, request.channel)
            by_route[request.kind, question].append(request.id)
        for (kind, question), ids in by_route.items():
            for start in range(0, len(ids), MOST_IDS):
                self._publisher.publish(_inquiry(question, kind, ids[start : start + MOST_IDS]))

    def _is_silent(self, actor: str, callee: _Callee, requests: list[Outgoing]) -> bool:
        since_s = callee.silent_since_s
        alive_s = self._monitor.last_sign_of_life_s(actor)
        if self._monitor.has_will_of(actor):
            limit_s = SILENCE_S
        elif alive_s is not None:  # its answer may be behind a download of any length
            since_s, limit_s = max(since_s, alive_s, self._last_download_s), LONG_SILENCE_S
        elif self._last_download_s > since_s or any(has_transfer(each.headers) for each in requests):
            limit_s = LONG_SILENCE_S
        else:
            limit_s = SILENCE_S
        return time.monotonic() - since_s >= limit_s

    def _count_as_absent(self, actor: str, callee: _Callee, requests: list[Outgoing]) -> None:
        """Fail the requests to a silent actor. Its tasks may be in their queues, so they go on waiting."""
        for message in requests:
            if _envelope_of(message).kind is not Kind.TASK:
                self._fail(message, Absence.SILENT)
        if not callee.counts_as_absent:
            callee.counts_as_absent = True
            text = "%s cannot reach actor %s, whose tasks wait until it connects: %s"
            logger.warning(text, self._name, actor, Absence.SILENT.value)
            self._monitor.count_as_down(actor, "it does not answer")


def _record_catch_all(callee: _Callee, ping: Outgoing) -> None:
    callee.has_catch_all = not ping.returned


def _inquiry(question: Envelope, kind: Kind, ids: list[str]) -> Outgoing:
    headers = headers_of(question) | {"question": 1, OVERDUE: " ".join(ids), OVERDUE_KIND: kind.value}
    return Outgoing(
        topology.CALL,
        topology.call_key(question),
        headers,
        f"{PROBE} \n".encode(),
        expiration=str(int(LONG_SILENCE_S * 1000)),
        is_expendable=True,
    )


def _envelope_of(message: Outgoing) -> Envelope:
    assert message.envelope is not None
    return message.envelope
