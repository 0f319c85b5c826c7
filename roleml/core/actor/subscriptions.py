"""The records of subscriptions: decisions only, without I/O."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from roleml.core.actor.conditions import Condition, check_conditions
from roleml.core.actor.event_gaps import POSSIBLE_GAP, Certainty, Gap, Receipt
from roleml.core.context import RoleInstanceID
from roleml.core.role.types import EventSubscriptionMode, Message
from roleml.messaging.envelope import Address
from roleml.messaging.filters import Filters, filter_of
from roleml.messaging.presence import Incarnation


class ChannelID(NamedTuple):
    """One event channel of one role instance."""

    source: RoleInstanceID
    channel: str

    def __str__(self) -> str:
        return f"{self.source}.{self.channel}"

    @property
    def is_status(self) -> bool:
        """True for the heartbeat and the log of an actor. Nobody waits for these events, or misses them."""
        return self.source.instance_name == "actor" and self.channel in ("heartbeat", "log")


@dataclass(eq=False)
class Subscription:
    """One handler of role ``subscriber`` for one channel.

    ``tag`` distinguishes the handlers of one role: it is the attribute name of a declared handler, or empty
    for a handler that the role subscribed itself. A declared handler waits for a source that is absent.
    """

    subscriber: str
    origin: ChannelID
    tag: str
    handler: Callable[[RoleInstanceID, Mapping[str, Any], Mapping[str, Any]], Any]
    conditions: tuple[Condition, ...] = ()
    mode: EventSubscriptionMode = "forever"
    one_at_a_time: bool = False
    #: true from the answer of a source that lacks the event, until a later one has it
    is_refused: bool = False
    #: the number of earlier subscriptions of its role in a row that were ended by the next one
    replacements: int = 0
    #: the number of messages emitted before; ``None``: the source has not accepted the subscription (yet)
    since: int | None = field(default=None, init=False)
    #: true after the only message of a ``once`` subscription
    ended: bool = field(default=False, init=False)

    @property
    def active(self) -> bool:
        """True if the source has accepted the subscription, and it has not ended."""
        return self.since is not None and not self.ended

    @property
    def terms(self) -> tuple[object, ...]:
        """The handler with its options. Subscribing again with the same ones changes nothing."""
        return self.handler, self.conditions, self.mode, self.one_at_a_time

    def accept(self, sequence: int) -> None:
        """Begin with the messages after this number.

        If it had begun before, it continues: a new process of the source counts its messages from 0.
        """
        self.since = sequence if self.since is None else min(self.since, sequence)

    def take(self, sequence: int, read: Callable[[], Message | None]) -> Message | None:
        """Return a message if it is to be handled. A ``once`` subscription then ends.

        Call this for one message after the other. ``read`` returns None if the message cannot be read.
        """
        if self.ended or self.since is None or sequence <= self.since:
            return None
        message = read()
        if message is None or (self.conditions and not check_conditions(message.args, self.conditions)):
            return None
        self.ended = self.mode == "once"
        return message


class Position:
    """The place of one subscribing actor in the stream of a channel."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: the stream that has accepted the subscription last; None before the first
        self.stream: int | None = None
        #: the highest number of an event that has arrived, or that needs no further report
        self.last = 0
        #: true once the broker was told to leave out events, so that gaps in their numbers mean nothing
        self.is_filtered = False
        self._is_accepted = False
        self._was_interrupted = False
        #: true from an outage of either side until a stream has told how far it has got
        self._is_in_doubt = False
        #: the number of events that the stream had emitted at the end of the last outage
        self._expected = 0
        #: true if the broker has left out events since the last report, or if they were missed
        self._has_skipped = False
        #: the number of the event at which such a skip was reported since the last outage began, or 0
        self._skip_reported_at = 0
        #: the number of the latest event; events may overtake the answer to a subscription
        self._newest = 0

    @property
    def is_accepted(self) -> bool:
        """True from the answer of a source until its end."""
        return self._is_accepted

    @property
    def is_in_doubt(self) -> bool:
        """True if an outage may have cost events, and no number has shown yet whether it has."""
        return self._is_in_doubt

    def arrive(self, sequence: int) -> Gap | None:
        """Record an event, and return the missing ones just before it, if there are any."""
        with self._lock:
            self._newest = sequence
            if not self._is_accepted or sequence <= self.last:
                return None
            missing = sequence - self.last - 1
            self.last = sequence
            if not missing:
                return None
            if not self.is_filtered:
                return Gap(missing)
            self._has_skipped = True
            if not self._is_in_doubt or self._skip_reported_at:
                return None
            self._skip_reported_at = sequence
            return POSSIBLE_GAP

    def begin_outage(self) -> None:
        """Record that this actor has just lost its connection. Earlier skips were the filter's."""
        with self._lock:
            self._has_skipped, self._skip_reported_at = False, 0
        self.doubt()

    def doubt(self) -> None:
        """Record that this actor was disconnected, or that the source has ended without a proper stop."""
        with self._lock:
            self._is_in_doubt = self._is_accepted or self._was_interrupted

    def interrupt(self) -> bool:
        """Record that the source is absent or lost. Return True if its last events may be missing."""
        with self._lock:
            was_accepted, self._is_accepted = self._is_accepted, False
            self._was_interrupted = True
            self._newest = 0
            self._is_in_doubt |= self._expected > self.last
            return was_accepted and self._is_in_doubt

    def accept(
        self,
        stream: int,
        emitted: int,
        last_before: int,
        while_away: Gap,
        *,
        had_outage: bool = False,
        unsent: int = 0,
    ) -> Gap:
        """Record that a stream has accepted the subscription after `emitted` events. Return the missed ones.

        Args:
            last_before: the value of `last` when the request was sent.
            while_away: the events that this actor has missed before its process began.
            had_outage: True if this actor was disconnected, or if the source has counted it as lost.
            unsent: the number of the latest events that the source has not sent, since it counted this actor
                as lost.
        """
        with self._lock:
            was_in_doubt, self._is_in_doubt = self._is_in_doubt, False
            # A source that does not number its streams has only the stream 0.
            is_same_stream = stream == self.stream and (stream != 0 or emitted >= last_before)
            if self._is_accepted and is_same_stream:
                return self._resume_at(emitted, unsent) if was_in_doubt or had_outage else Gap()
            was_in_doubt |= self._expected > self.last
            self._expected = 0
            if self._is_accepted:  # the binding has outlived a killed source, so some may have arrived
                gap = POSSIBLE_GAP if emitted or was_in_doubt else Gap()
            elif is_same_stream:
                gap = Gap(emitted - self.last, Certainty.EXACT if stream else Certainty.AT_LEAST)
            elif was_in_doubt:  # an earlier stream may have had further events
                gap = Gap(emitted, Certainty.AT_LEAST) if emitted else POSSIBLE_GAP
            else:
                gap = Gap(emitted) if self._was_interrupted else while_away
            is_newest_of_old_stream = self._is_accepted and self._newest == last_before
            self.last = emitted if is_newest_of_old_stream else max(emitted, self._newest)
            self.stream = stream
            self._is_accepted = True
            self._has_skipped, self._skip_reported_at = False, 0
            return gap

    def _resume_at(self, emitted: int, unsent: int) -> Gap:
        """Expect the events of an outage. With a filter, any skipped number may be a missed event."""
        self._expected = emitted
        # A report that came before the unsent events does not cover them.
        last_sent = emitted - unsent if unsent else 0
        has_unreported_skip = self._has_skipped and self._skip_reported_at <= last_sent
        self._has_skipped, self._skip_reported_at = False, 0
        if not self.is_filtered or (emitted <= self.last and not has_unreported_skip):
            return Gap()
        self.last = max(self.last, emitted)
        return POSSIBLE_GAP

    def give_up_until(self, stream: int, sequence: int) -> Gap:
        """Return the events of a stream up to this number that have not arrived, and never will."""
        with self._lock:
            if stream != self.stream or sequence <= self.last:
                return Gap()
            gap = Gap(sequence - self.last)
            self.last = sequence
        return POSSIBLE_GAP if self.is_filtered else gap


class Inlet:
    """All subscriptions of this actor to one channel, in the order they were made.

    The source and the broker know the actor, not its subscriptions. Hold ``gate`` to add or remove one, and
    while they are told. So a concurrent subscription comes after that.
    """

    def __init__(self, origin: ChannelID, number: int) -> None:
        self.origin = origin
        #: later inlets of this actor have higher numbers
        self.number = number
        self.gate = threading.RLock()
        #: true if a source on another actor has accepted this actor as a subscriber
        self.registered = False
        #: true if the role of the source has ended; its successor needs a new subscription
        self.discontinued = False
        #: the process of the source that has accepted this actor, until the subscription is interrupted
        self.incarnation: Incarnation | None = None
        #: true while a warning about the last events of a lost source is due
        self.is_unproven = False
        #: by role that had not started at the source's first answer: that receipt, and its number of events
        self.unread_receipts: dict[str, tuple[Receipt, int]] = {}
        self.position = Position()
        self._subscriptions: dict[tuple[str, str], Subscription] = {}

    def all(self) -> tuple[Subscription, ...]:
        return tuple(self._subscriptions.values())

    def of(self, subscriber: str) -> list[Subscription]:
        return [subscription for subscription in self.all() if subscription.subscriber == subscriber]

    def add(self, new: Subscription) -> bool:
        """Add or replace a subscription. If an equal one exists, return False and change nothing."""
        key = new.subscriber, new.tag
        old = self._subscriptions.get(key)
        if old is not None and not old.ended:
            if old.terms == new.terms:
                return False
            new.replacements = old.replacements + 1
        self._subscriptions[key] = new
        return True

    def remove(self, subscriptions: Iterable[Subscription]) -> None:
        for each in subscriptions:
            if self._subscriptions.get((each.subscriber, each.tag)) is each:
                del self._subscriptions[each.subscriber, each.tag]

    def lose(self) -> None:
        """End all subscriptions, because the source is lost. What had arrived is still handled.

        Those of declared handlers are replaced by new ones, which wait for the source.
        """
        lost, self._subscriptions = self._subscriptions, {}
        for key, each in lost.items():
            if each.tag and not each.ended:
                self._subscriptions[key] = replace(each)

    def filters(self) -> Filters:
        """Return the filters that select the events needed here; ``None`` if all events are."""
        filters = frozenset(
            filter_of((each.name, each.value) for each in subscription.conditions if each.is_equality)
            for subscription in self.all()
        )
        return None if frozenset() in filters else filters


class Inlets:
    """The inlets of an actor that have subscriptions. ``lock`` is held while one is added or removed."""

    def __init__(self, lock: threading.Lock) -> None:
        self._lock = lock
        self._by_actor: dict[str, dict[tuple[Address, str], Inlet]] = {}
        #: the time, because a source that ignores incarnations recognises a restart by the higher numbers
        self._first_number = self._next_number = time.time_ns()

    def has_issued(self, number: int) -> bool:
        """Return True for the number of an inlet of this process. A clock may step back between processes."""
        return self._first_number <= number < self._next_number

    def all(self) -> list[Inlet]:
        return [inlet for actor in list(self._by_actor) for inlet in self.of(actor)]

    def of(self, actor: str) -> list[Inlet]:
        """Return the inlets for events of that actor."""
        return list(self._by_actor.get(actor, {}).values())

    def find(self, origin: tuple[Address, str]) -> Inlet | None:
        return self._by_actor.get(origin[0][0], {}).get(origin)

    def add(self, new: Subscription) -> tuple[Inlet, bool]:
        """Add a subscription to its inlet. Returns that, and False if there is an equal subscription."""
        while True:
            with self._lock:
                inlets = self._by_actor.setdefault(new.origin.source.actor_name, {})
                if new.origin not in inlets:
                    inlets[new.origin] = Inlet(new.origin, self._next_number)
                    self._next_number += 1
                inlet = inlets[new.origin]
            with inlet.gate:
                if self.find(new.origin) is inlet:  # otherwise, its last subscription has just ended
                    return inlet, inlet.add(new)

    def remove(self, inlet: Inlet) -> None:
        """Remove an inlet whose ``gate`` is held, and which has no more subscriptions."""
        actor = inlet.origin.source.actor_name
        with self._lock:
            del self._by_actor[actor][inlet.origin]
            if not self._by_actor[actor]:
                del self._by_actor[actor]
