"""The peers of an actor: one record for each, which says whether it is online, and which process it is.

An *incarnation* is one process of an actor, from its start to its end. Controls and their answers name the
incarnation of their sender, and the transport names the one that has ended. Subscriptions and answered
controls refer to an `Incarnation`, so news about another one does not affect them.

The protocol lets an actor name none in its messages. Its incarnations then have an empty id, and all news
about it counts for its current incarnation. Such an actor recognises a restarted subscriber by a number from
the clock.

The log shows each change of a record at the level DEBUG. News has these effects:

- A control, or the answer to one: its sender is the current incarnation. If that supersedes a subscriber, the
  actor asks which of the two is running.
- The announcement "down": that incarnation has stopped after all its events, unless the header `unsent` says
  otherwise. Only its own subscriptions end.
- A last will, unless its process returns: that incarnation is lost. Its subscribers are warned, unless an
  event's number proves that nothing is missing.
- A lost connection of this actor: each of its subscriptions is in doubt, until an event's number shows what
  it has missed.
- A returned ping: no incarnation is connected. The actor is down, and its pending services fail.

A source also checks a subscriber that may have ended before the source began to watch it.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

from roleml.messaging.transport import Presence, Transport

logger = logging.getLogger("roleml.messaging")


class End(Enum):
    """The ways in which an incarnation ends."""

    STOPPED = "has stopped after all its events"
    LOST = "was lost, or could not send all its events"
    SUPERSEDED = "is superseded by another process"


@dataclass(eq=False, slots=True)
class Incarnation:
    """One process of a peer. If it wrongly counted as ended, a new object with the same id follows."""

    id: str
    end: End | None = None
    #: true once it has asked for a subscription
    has_subscribed: bool = False


@dataclass(slots=True)
class Peer:
    """The record of a watched actor."""

    is_watched: bool = True
    is_down: bool = False
    #: true if its last end was not a complete stop, even that of a process which has sent no control
    was_lost: bool = False
    #: true if it was last down since it was killed or disconnected within a simulation
    was_cut_off: bool = False
    #: the sender of the latest control or answer to one, and the sender before it
    current: Incarnation | None = None
    previous: Incarnation | None = None
    #: false if the current incarnation may have ended unnoticed, for example before the watch began
    is_confirmed: bool = False

    def find(self, incarnation_id: str) -> Incarnation | None:
        """Return the current or the previous incarnation, if it has this id."""
        known = (each for each in (self.current, self.previous) if each and each.id == incarnation_id)
        return next(known, None)


class Peers:
    """The watched actors. Each one is watched until it is down and no longer needed.

    Code that needs an actor records this first, and then calls `watch`. So `unwatch` either sees the record,
    or is followed by a new `watch`.
    """

    def __init__(self, transport: Transport, on_superseded: Callable[[str, bool], None]) -> None:
        """``on_superseded(actor, was_wrong)`` is called if a message overtakes a subscriber's restart.

        It must not block. With ``was_wrong``, the message is from the process that counted as superseded.
        """
        self._transport = transport
        self._on_superseded = on_superseded
        #: held while a watch begins or ends, which waits for the broker
        self._watch_lock = threading.RLock()
        self._records_lock = threading.Lock()
        #: read only
        self.actors: dict[str, Peer] = {}

    def watch(self, actor: str) -> Peer:
        """Follow the presence of an actor. Raises ``MsgConnectionError`` if the broker refuses."""
        with self._watch_lock:
            if actor not in self.actors:
                self._transport.watch(actor)
                self.actors[actor] = Peer()
            return self.actors[actor]

    def unwatch(self, actor: str, is_needed: Callable[[str], bool]) -> None:
        """Stop following an actor that is down, unless it is needed."""
        with self._watch_lock:
            peer = self.actors.get(actor)
            if peer is None or not peer.is_down:
                return
            if peer.current is not None and peer.current.has_subscribed and peer.current.end is None:
                return  # a new process subscribes before it announces that it is ready
            peer.is_watched = False  # before the check: code that needs the actor later calls `watch`
            if is_needed(actor):
                peer.is_watched = True
            else:
                del self.actors[actor]
                self._transport.unwatch(actor)

    def watch_subscriber(self, actor: str, incarnation_id: str) -> Incarnation:
        """Watch the sender of a subscription, and return its incarnation, which may have ended meanwhile."""
        with self._watch_lock:
            peer = self.watch(actor)
            sender = peer.find(incarnation_id) or self._make_current(actor, peer, incarnation_id)
            sender.has_subscribed = True
        return sender

    def names_its_incarnation(self, actor: str) -> bool:
        """Return True if the running process of an actor is known to name its incarnation."""
        peer = self.actors.get(actor)
        current = None if peer is None else peer.current
        return current is not None and current.end is None and bool(current.id)

    def needs_confirmation(self, actor: str) -> bool:
        """Return True, once, if the current incarnation of an actor may have ended unnoticed."""
        with self._records_lock:
            peer = self.actors.get(actor)
            if peer is None or peer.is_confirmed or peer.current is None or not peer.current.has_subscribed:
                return False
            peer.is_confirmed = True
            return True

    # news, in the order of arrival; these methods do not block

    def record_sender(self, actor: str, incarnation_id: str, *, is_answer: bool) -> Incarnation | None:
        """Record the sender of a control, or of an answer to one. Return None if it is not watched."""
        peer = self.actors.get(actor)
        if peer is None:
            return None
        sender = self._make_current(actor, peer, incarnation_id)
        peer.is_confirmed |= is_answer  # the watch began before the request was sent
        return sender

    def _make_current(self, actor: str, peer: Peer, incarnation_id: str) -> Incarnation:
        with self._records_lock:
            old, older = peer.current, peer.previous
            running = old if old is not None and old.end is None else None
            if running is not None:
                if running.id == incarnation_id:
                    return running
                running.end = End.SUPERSEDED
            new = peer.current = Incarnation(incarnation_id)
            peer.previous = old
        self._log(actor, new, "is its current process")
        if older is not None and older.id == incarnation_id and older.end is End.SUPERSEDED:
            self._on_superseded(actor, True)
        elif running is not None and running.has_subscribed:
            self._on_superseded(actor, False)
        return new

    def record_end(self, actor: str, incarnation_id: str, end: End) -> None:
        """Record how an incarnation has ended. An empty id, in the news or in the record, matches any."""
        with self._records_lock:
            peer = self.actors.get(actor)
            if peer is not None and not peer.is_down:
                peer.was_lost = end is End.LOST
            if peer is None or peer.current is None:
                return
            ended = peer.find(incarnation_id) if incarnation_id and peer.current.id else peer.current
            if ended is None or ended.end not in (None, End.SUPERSEDED):
                return
            ended.end = end
            if not ended.id:  # a successor of the same release may have sent the latest controls
                peer.current = Incarnation("", has_subscribed=ended.has_subscribed)
        self._log(actor, ended, end.value)

    def record_presence(self, actor: str, state: Presence, *, is_cut_off: bool = False) -> None:
        """Record the new state of an actor. No process of an actor that is down is running."""
        with self._records_lock:
            peer = self.actors.get(actor)
            if peer is None:
                return
            peer.is_down = state is Presence.DOWN
            if peer.is_down:
                peer.was_cut_off = is_cut_off
            peer.is_confirmed &= state is Presence.READY
            if peer.is_down and peer.current is not None and peer.current.end is None:
                peer.current.end = End.STOPPED
        logger.debug("peer %s of %s is %s", actor, self._transport.name, state.value)

    def _log(self, actor: str, incarnation: Incarnation, text: str) -> None:
        name = incarnation.id[:8] or "without an id"
        logger.debug("peer %s of %s: incarnation %s %s", actor, self._transport.name, name, text)
