"""Presence: which actors are online, which ones were lost, and the outcome of requests to them.

Actors announce when they start and stop. A last will announces that an actor was lost. A ping is returned if
its target is not connected. None of this shows whether a request was lost with a broker or a process. So
callers ask for the outcome when an actor returns, along the same route as the requests. `inquiries` has the
schedule for requests that are merely overdue.

Announcements can be late: they wait behind the chunks in the queue of this process, while a successor's
controls pass them. So a "down" counts immediately only if nothing may depend on a successor: no request to
that actor is pending, and no other incarnation has sent a control. Otherwise, a ping decides, as it does
after a last will.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

import pika
import pika.channel

from roleml.messaging.envelope import Address, Envelope, Kind
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.connection import Connection, Timer
from roleml.messaging.rabbitmq.headers import headers_of
from roleml.messaging.rabbitmq.publisher import Outgoing, Publisher
from roleml.messaging.rabbitmq.steps import at_once
from roleml.messaging.transport import Absence, Presence, Receiver, report_end

logger = logging.getLogger("roleml.messaging.rabbitmq")

#: Delays of further pings after a last will. A frozen process is connected until it misses its heartbeats.
PING_AGAIN_S = (1.0, 5.0, 15.0, 30.0, 60.0)
#: The maximum number of requests in a question.
MOST_QUESTIONS = 1000
#: The time for an actor to reconnect before it counts as down.
GRACE_S = 0.8
#: The same time after this process was disconnected, since the broker may have been down for all actors.
RETURN_S = 15.0
#: On a cluster, an actor and its last will may be lost with the same node. So others ping the actor at this
#: interval. If the ping is returned, the actor has the second time to reconnect.
WATCH_S, MOVE_S = 15.0, 5.0
#: Before RabbitMQ 4.3, a will is requeued after the consumer_timeout, by default 30 minutes.
RENEWED_S = 300.0
#: The header of a "down" whose sender may not have published all its events.
UNSENT = "unsent"


def wants_reply(envelope: Envelope) -> bool:
    """Return true for requests other than tasks. A killed broker may lose them."""
    return bool(envelope.id) and (envelope.kind is Kind.SERVICE or envelope.kind is Kind.CONTROL)


def announcement(actor: str, state: str, boot: str) -> dict[str, Any]:
    """Return the headers of a message about the presence of an actor."""
    return {"kind": "presence", "actor": actor, "state": state, "boot": boot}


@dataclass(slots=True)
class _Contact:
    """The evidence about another actor. It is kept while the actor is watched or counts as connected."""

    #: replaced, never changed
    watchers: frozenset[str] = frozenset()
    is_reachable: bool = False
    #: true if it has announced itself or sent a control after the last ping, which may still be returned
    is_heard_of: bool = False
    #: the incarnation that has sent the latest control or answer to one; empty if it names none
    speaker: str | None = None
    #: the time of its last answer or chunk
    sign_of_life_s: float | None = None
    #: the incarnation of its last will or its "down", until the actor is ready or down
    will: str | None = None
    #: true if that was a "down"
    has_stopped: bool = False
    #: the incarnation that has time to reconnect, and the end of that time
    grace: tuple[str, Timer] | None = None


class PresenceMonitor:
    """The presence of other actors, for the actors of this process.

    ``receivers`` are the actors of this process. ``boots`` has the incarnation of each.
    """

    def __init__(
        self,
        publisher: Publisher,
        consuming: Connection,
        receivers: Mapping[str, Receiver],
        boots: Mapping[str, str],
    ) -> None:
        self._publisher = publisher
        self._consuming = consuming
        self._receivers = receivers
        self._boots = boots
        self._lock = threading.Lock()
        self._contacts: dict[str, _Contact] = {}
        #: (caller, id) -> request without a reply
        self._pending: dict[tuple[str, str], Outgoing] = {}
        self._listeners: dict[str, Callable[[str], None]] = {}
        # below: only in the consuming connection's thread
        self._patient_until_s = 0.0

    # any thread

    def _contact(self, actor: str) -> _Contact:
        with self._lock:
            return self._contacts.setdefault(actor, _Contact())

    def _is_reachable(self, actor: str) -> bool:
        contact = self._contacts.get(actor)
        return contact is not None and contact.is_reachable

    def watch(self, watcher: str, actor: str) -> None:
        with self._lock:
            self._contacts.setdefault(actor, _Contact()).watchers |= {watcher}

    def unwatch(self, watcher: str, actor: str) -> None:
        with self._lock:
            contact = self._contacts.get(actor)
            if contact is not None:
                contact.watchers -= {watcher}
                if not contact.watchers and not contact.is_reachable:
                    del self._contacts[actor]

    def listen(self, member: str, listener: Callable[[str], None]) -> None:
        """Call back with each actor that a member watches, when it has connected or its last will arrives."""
        self._listeners[member] = listener

    def forget(self, member: str) -> None:
        """Forget an actor of this process that is leaving."""
        self._listeners.pop(member, None)
        for actor, contact in self._contacts.copy().items():
            if member in contact.watchers:
                self.unwatch(member, actor)
        for key in [key for key in list(self._pending) if key[0] == member]:
            self._pending.pop(key, None)

    def announce(self, member: str, state: str, *, has_unsent: bool = False) -> None:
        """Announce the state of an actor of this process to its watchers."""
        headers = announcement(member, state, self._boots[member])
        if has_unsent:
            headers[UNSENT] = 1
        self._publisher.publish(Outgoing(topology.PRESENCE, topology.presence_key(member, state), headers))

    def expect_replies(self, messages: Iterable[Outgoing]) -> None:
        """Record requests that are about to be published."""
        for message in messages:
            envelope = message.envelope
            assert envelope is not None
            self._pending[envelope.source[0], envelope.id] = message
            if not self._is_reachable(envelope.target[0]):
                self._ping(envelope.target[0], first=True)

    def settle(self, member: str, request_id: str) -> bool:
        """Forget a request that has its reply, or will never have one. Return false if it is unknown."""
        return self._pending.pop((member, request_id), None) is not None

    def is_pending(self, member: str, request_id: str) -> bool:
        return (member, request_id) in self._pending

    def look_for(self, actor: str) -> None:
        """Check whether an actor is connected, since a reply to it was returned.

        If it is not, records for it are deleted, such as a subscription. It may never have existed.
        """
        if not self._is_reachable(actor):
            self._ping(actor)

    def _ping(self, actor: str, *, first: bool = False, patient_until_s: float = 0.0) -> None:
        """Send a message that is returned if the actor is not connected."""
        with self._lock:
            contact = self._contacts.setdefault(actor, _Contact())
            contact.is_reachable, contact.is_heard_of = True, False
        ping = Outgoing(topology.CALL, topology.process_key(actor), {"kind": "ping"})

        def take_returned(_: Outgoing) -> None:
            if not (ping.refused and ping.refusals):  # that would say nothing about the actor
                self._consuming.post(self._ping_returned, actor, first, patient_until_s)

        ping.on_unroutable = take_returned
        self._publisher.publish(ping)

    def ask_for(self, actor: str) -> Callable[..., None]:
        """Return a step that checks whether an actor of that name is connected."""

        def begin(*, callback: Callable[[bool], Any]) -> None:
            ping = Outgoing(topology.CALL, topology.process_key(actor), {"kind": "ping"})
            ping.on_unroutable = lambda _: None  # otherwise, the broker would drop it
            ping.on_confirm = lambda: self._consuming.post(callback, not ping.returned)
            self._publisher.publish(ping)

        return begin

    # in the consuming connection's thread

    @property
    def is_patient(self) -> bool:
        """True during an outage and shortly after it, while other actors may still be reconnecting."""
        return time.monotonic() < self._patient_until_s

    def record_sign_of_life(self, actor: str) -> None:
        contact = self._contacts.get(actor)
        if contact is not None:
            contact.sign_of_life_s = time.monotonic()

    def last_sign_of_life_s(self, actor: str) -> float | None:
        """Return the time of an actor's last answer or chunk, unless it has been down since."""
        contact = self._contacts.get(actor)
        return None if contact is None else contact.sign_of_life_s

    def record_speaker(self, actor: str, incarnation: str) -> None:
        """Record the sender of a control, or of an answer to one."""
        contact = self._contacts.get(actor)
        if contact is not None:
            contact.speaker, contact.is_heard_of = incarnation, True

    def has_will_of(self, actor: str) -> bool:
        contact = self._contacts.get(actor)
        return contact is not None and contact.will is not None

    def doubt(self, actor: str) -> None:
        """Check an actor that counts as connected, although a ping was returned. Its will may be lost."""
        if self._is_reachable(actor):
            self._ping(actor, patient_until_s=time.monotonic() + MOVE_S)

    def disconnected(self) -> None:
        """Let no actor count as down while this process is disconnected."""
        self._patient_until_s = float("inf")
        for member, receiver in dict(self._receivers).items():
            report_end(receiver, member, "", is_complete=False)

    def connected_again(self) -> None:
        """Check which actors have left. Others may have lost the same broker, and get time to reconnect."""
        self._patient_until_s = time.monotonic() + RETURN_S
        for actor, contact in self._contacts.copy().items():
            if contact.watchers:
                self._ping(actor)

    def returned(self, member: str) -> None:
        """Announce that a member is back, since others may have counted it as lost. It is also informed."""
        self.announce(member, "back")
        self._ask_for_outcomes(caller=member)  # not earlier: the answers need its inbox
        if member in self._receivers:
            self._receivers[member].presence(member, Presence.READY)

    def _ask_for_outcomes(self, actor: str | None = None, *, caller: str | None = None) -> None:
        """Ask one or all of the called actors for the outcomes of the requests of one or all callers.

        A killed broker loses requests and replies. A killed process loses requests that it has acknowledged.
        The question takes the route of the requests, so it arrives after all earlier ones.
        """
        questions: defaultdict[tuple[str, Kind, Address, str], list[str]] = defaultdict(list)
        for message in list(self._pending.values()):
            envelope = message.envelope
            if envelope is None or not message.published or actor not in (None, envelope.target[0]):
                continue  # the question would overtake a request that is not published yet
            if caller not in (None, envelope.source[0]):
                continue
            key = (envelope.source[0], envelope.kind, envelope.target, envelope.channel)
            questions[key].append(f"{envelope.id} {envelope.source[1]}\n")
        for (member, kind, target, channel), lines in questions.items():
            question = Envelope(kind, "", (member, ""), target, channel)
            headers = headers_of(question) | {"question": 1}
            for start in range(0, len(lines), MOST_QUESTIONS):
                body = "".join(lines[start : start + MOST_QUESTIONS]).encode()
                self._publisher.publish(Outgoing(topology.CALL, topology.call_key(question), headers, body))

    def keep_watch(self) -> None:
        """Ping the reachable actors regularly."""
        patient_until_s = time.monotonic() + MOVE_S
        for actor, contact in self._contacts.copy().items():
            if contact.watchers and contact.is_reachable:
                self._ping(actor, patient_until_s=patient_until_s)
        self._consuming.after(WATCH_S, self.keep_watch)

    def _ping_returned(self, actor: str, first: bool, patient_until_s: float) -> None:
        contact = self._contact(actor)
        if not first and contact.will is not None and contact.grace is not None:
            return  # it may be reconnecting, and is pinged again after `GRACE_S`
        if contact.is_heard_of:
            self._ping(actor, patient_until_s=patient_until_s)
        elif not contact.has_stopped and time.monotonic() < max(self._patient_until_s, patient_until_s):
            ping = partial(self._ping, actor, first=first, patient_until_s=patient_until_s)
            self._consuming.after(GRACE_S, ping)
        else:
            self.count_as_down(actor, "no actor of that name is connected", unroutable=first)

    def heard(self, actor: str, state: str, boot: str, *, has_unsent: bool = False) -> None:
        """Handle an announcement. Actors send ``ready``, ``down`` and ``back``. Last wills have ``lost``.

        An actor that has lost only its connection returns within a moment, with its replies. So a last will
        counts only after this moment.
        """
        if state not in ("lost", "down", "ready", "back"):
            return
        logger.debug("actor %s, incarnation %s, announces %r", actor, boot[:8], state)
        contact = self._contact(actor)
        if state != "down":
            for listener in filter(None, map(self._listeners.get, contact.watchers)):
                listener(actor)
        # A full broker may have held a "ready" back, which is then older than the will.
        if contact.grace is not None and (state == "lost" or (state != "ready" and contact.grace[0] == boot)):
            self._consuming.forget(contact.grace[1])
            contact.grace = None
        is_successor = contact.will not in (None, boot)
        if contact.will is not None and is_successor and not contact.has_stopped:
            self._tell_end(actor, contact.will, is_complete=False)
        if state == "lost":
            contact.will, contact.has_stopped = boot, False
            contact.grace = boot, self._consuming.after(GRACE_S, partial(self._end_grace, actor, contact))
        elif state == "down":
            contact.will, contact.has_stopped = boot, True
            self._tell_end(actor, boot, is_complete=not has_unsent)
            self._check_stop(actor, contact)
        else:
            contact.will, contact.has_stopped = None, False
            contact.is_reachable = contact.is_heard_of = True
            self._tell(actor, Presence.REPLACED if is_successor else Presence.READY)
            # Messages may have been lost with the node of its queues, or with an earlier process.
            self._ask_for_outcomes(actor)

    def _check_stop(self, actor: str, contact: _Contact) -> None:
        """Count a stopped actor as down, unless a successor may have sent a control, or taken a request."""
        if contact.speaker in (None, contact.will) and not self._requests_to(actor):
            self.count_as_down(actor, "it has announced this")
            return

        def take_confirmed() -> None:
            if not contact.has_stopped:  # it is down, or its successor is ready
                return
            if decoy.returned:  # so the other ping has reached a successor
                self._ask_for_outcomes(actor)
            else:  # a foreign binding takes all pings
                self.count_as_down(actor, "it has announced this")

        self._ping(actor)
        decoy = Outgoing(topology.CALL, topology.unbound_key(actor), {"kind": "ping"})
        decoy.on_unroutable = lambda _: None  # otherwise, the broker would drop it
        decoy.on_confirm = partial(self._consuming.post, take_confirmed)
        self._publisher.publish(decoy)

    def _end_grace(self, actor: str, contact: _Contact) -> None:
        def ping_again() -> None:
            if self._is_reachable(actor):
                self._ping(actor)

        contact.grace = None
        self._ping(actor)
        for delay_s in PING_AGAIN_S:
            self._consuming.after(delay_s, ping_again)
        self._ask_for_outcomes(actor)  # a new process may be online, which does not know earlier requests

    def _requests_to(self, actor: str) -> list[Envelope]:
        requests = (message.envelope for message in list(self._pending.values()))
        return [each for each in requests if each is not None and each.target[0] == actor]

    def count_as_down(self, actor: str, reason: str, *, unroutable: bool = False) -> None:
        """Record that no process of an actor is connected. Requests to an unknown one are ``unroutable``."""
        logger.debug("actor %s is down: %s", actor, reason)
        contact = self._contact(actor)
        if not contact.has_stopped:
            self._tell_end(actor, "", is_complete=False)
        with self._lock:
            contact.has_stopped = False
            if contact.watchers:
                self._contacts[actor] = _Contact(contact.watchers)
            else:
                self._contacts.pop(actor, None)
        callers = set()
        for request in self._requests_to(actor):
            member = request.source[0]
            if self.settle(member, request.id):
                callers.add(member)
                if unroutable and member in self._receivers:
                    self._receivers[member].returned(request, Absence.NO_ACTOR)
        self._tell(actor, Presence.DOWN, callers)

    def _tell(self, actor: str, state: Presence, callers: Iterable[str] = ()) -> None:
        for receiver in self._audience(actor, callers):
            receiver.presence(actor, state)

    def _tell_end(self, actor: str, boot: str, *, is_complete: bool) -> None:
        for receiver in self._audience(actor):
            report_end(receiver, actor, boot, is_complete=is_complete)

    def _audience(self, actor: str, callers: Iterable[str] = ()) -> list[Receiver]:
        """Return the actors of this process that watch another one, or are among its `callers`."""
        contact = self._contacts.get(actor)
        members = {*(contact.watchers if contact else ()), *callers} - {actor}
        return [each for each in map(self._receivers.get, members) if each is not None]


class LastWills:
    """Last wills: messages that the broker publishes when it loses this process, one for each actor.

    They are in a queue of the process, delivered but never acknowledged. If the connection breaks, the broker
    requeues them. Then they expire at once, and are dead-lettered to the watchers of the actor.
    """

    def __init__(self, connection: Connection, user: str, boots: Mapping[str, str]) -> None:
        self._connection = connection
        self._user = user
        self._boots = boots
        self._queue = self._key = ""
        self._consumer_tag = topology.labelled_tag("wills", connection.label)
        self._channel: pika.channel.Channel | None = None
        self._held: dict[str, int] = {}

    def declare(self, admin: pika.channel.Channel, queue: str) -> Callable[..., Any]:
        """Return the operation that declares the queue of a new connection."""
        self._queue, self._key = queue, topology.wills_key(queue)
        arguments = topology.labelled(topology.wills_arguments(), self._connection.label)
        return partial(admin.queue_declare, queue, durable=True, arguments=arguments)

    def consume(self, admin: pika.channel.Channel, channel: pika.channel.Channel) -> Callable[..., Any]:
        """Return the step that binds the declared queue, and consumes it on a separate channel."""
        self._channel, self._held = channel, {}
        self._connection.later(RENEWED_S, partial(self._renew, channel))
        return at_once(
            partial(admin.queue_bind, self._queue, topology.CALL, self._key),
            partial(channel.basic_consume, self._queue, self._take, consumer_tag=self._consumer_tag),
        )

    def delete(self) -> None:
        """Delete the queue after all actors have left. The broker does this before it closes the channel."""
        channel, self._channel = self._channel, None
        if channel is not None and channel.is_open:
            channel.basic_cancel(self._consumer_tag)  # or the broker reports the deletion
            channel.queue_delete(self._queue)

    def write(self, actor: str) -> None:
        """Publish a will for an actor, which replaces an earlier one."""
        if self._channel is not None and self._channel.is_open and actor in self._boots:
            headers = announcement(actor, "lost", self._boots[actor])
            # This key has no effect until the broker publishes the will to the presence exchange.
            headers |= {"CC": [topology.presence_key(actor, "lost")]}
            properties = pika.BasicProperties(headers=headers, user_id=self._user)
            self._channel.basic_publish(topology.CALL, self._key, b"", properties)

    def revoke(self, actor: str) -> None:
        """Delete the will of an actor that leaves."""
        tag = self._held.pop(actor, None)
        if tag is not None and self._channel is not None and self._channel.is_open:
            self._channel.basic_ack(tag)

    def _renew(self, channel: pika.channel.Channel) -> None:
        """Replace the unacknowledged messages before the broker requeues them."""
        if channel is self._channel:
            for actor in list(self._held):
                if actor in self._boots:
                    self.write(actor)
                else:  # it has left before the broker confirmed its announcement
                    self.revoke(actor)
            self._connection.later(RENEWED_S, partial(self._renew, channel))

    def _take(self, channel: pika.channel.Channel, method: Any, properties: Any, _: bytes) -> None:
        headers = properties.headers or {}
        actor, boot = headers.get("actor"), headers.get("boot")
        mine = isinstance(actor, str) and boot is not None and boot == self._boots.get(actor)
        if not mine or channel is not self._channel or properties.user_id != self._user:
            channel.basic_ack(method.delivery_tag)  # the actor has left, or is not of this process
            return
        old, self._held[str(actor)] = self._held.get(str(actor)), method.delivery_tag
        if old is not None:
            channel.basic_ack(old)
