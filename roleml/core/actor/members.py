"""The members of an actor's relationships, which its roles follow: they join, leave, are lost and come back.

A role has a queue for each member (see `EventDispatch`), with the member's events and changes:

- "joined" and "back" are queued before the role subscribes, so they come before the events. They block the
  queue until it has subscribed, so their handlers may cause events.
- "left" and "lost" are queued after the subscriptions have ended, so no event comes after them.

The rosters of `WorkerPool` and `LatestValue` are told directly, not through these queues. Otherwise, a
handler that waits for a job would block the news that the job's member is lost.

Asking and subscribing wait for other actors. For changes of relationships, one background thread for each
role does both, however many members there are.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from types import MappingProxyType

from roleml.core.actor.auto_subscribe import AutoSubscription, auto_subscriptions
from roleml.core.actor.event_dispatch import EventDispatch
from roleml.core.actor.event_sources import EventSources
from roleml.core.actor.event_subscribers import Events
from roleml.core.actor.senders.declaration import Senders
from roleml.core.actor.senders.roster import Roster
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange, MemberHandlerProperties
from roleml.core.role.declarations import declarations_of
from roleml.core.role.types import Message
from roleml.messaging.envelope import IN_SERVICE, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.mailbox import Mailbox, roles_in_service
from roleml.messaging.requests import Pending
from roleml.messaging.transport import Presence
from roleml.shared.deadline import Deadline
from roleml.shared.executors import Started

#: How long the roles of an actor wait for the answers of new members before they are told of any.
ANSWERS_S = 1.0

_NONE_HELD: Mapping[str, threading.Event] = MappingProxyType({})
_KNOWN = threading.Event()
_KNOWN.set()


@dataclass(eq=False)
class _Handler:
    """One ``@MemberHandler`` of the hosted role `name`, or one of its rosters."""

    name: str
    wanted: MemberHandlerProperties
    initial: bool
    method: Callable[[RoleInstanceID, MemberChange], object] | None = None
    roster: Roster | None = None
    ended: bool = False
    members: set[RoleInstanceID] = field(default_factory=set)
    #: those that are about to be added
    joining: set[RoleInstanceID] = field(default_factory=set)

    @staticmethod
    def of_method(name: str, attribute: str, role: Role, wanted: MemberHandlerProperties) -> _Handler:
        # a method that overrides the declared one is told of all members
        initial = wanted.initial or declarations_of(type(role)).of(attribute).initial
        return _Handler(name, wanted, initial, getattr(role, attribute))

    @staticmethod
    def of_roster(name: str, roster: Roster) -> _Handler:
        wanted = MemberHandlerProperties(roster.relationship, frozenset(), reconnections=True)
        return _Handler(name, wanted, initial=True, roster=roster)


class _Follower:
    """A hosted role, with its declared handlers."""

    def __init__(
        self, name: str, role: Role, events: Events, rosters: list[Roster], *, overlaps: bool
    ) -> None:
        self.name = name
        self.started = False
        declared = role.member_handlers.items()  # an instance may have more than its class
        self.handlers = [_Handler.of_method(name, attribute, role, wanted) for attribute, wanted in declared]
        self.handlers += [_Handler.of_roster(name, roster) for roster in rosters]
        self.subscriptions = auto_subscriptions(name, role, events, overlaps=overlaps)

    def handlers_of(self, relationship: str) -> list[_Handler]:
        return [each for each in self.handlers if each.wanted.relationship == relationship]

    def subscriptions_to(self, relationship: str) -> list[AutoSubscription]:
        return [each for each in self.subscriptions if each.properties.relationship == relationship]


class _Member:
    """A role of another actor that is a member here. It counts as in service until known otherwise."""

    __slots__ = ("asked", "in_service", "known", "known_from", "subscribed")

    def __init__(self, *, dormant: bool) -> None:
        self.in_service = True
        #: the number of the query, or of the loss, that this state is based on
        self.known_from = 0
        #: the number of the last query; answers to earlier ones may be out of date
        self.asked = 0
        #: set when the first query is answered; ``"joined"`` is told then, so that its handler can call the
        #: member, or is told next that it is lost
        self.known = _KNOWN if dormant else threading.Event()
        #: if it started meanwhile: for each role, set when it is subscribed to the member's events
        self.subscribed: Mapping[str, threading.Event] = _NONE_HELD

    @property
    def is_confirmed(self) -> bool:
        """True if it is known to be in service."""
        return self.known.is_set() and self.in_service

    def wait(self, name: str) -> None:
        """Wait until the role ``name`` may be told that this member has joined."""
        self.known.wait()
        if name in self.subscribed:
            self.subscribed[name].wait()


class Members:
    """The part of an actor that subscribes its roles to members, and tells them of changes."""

    def __init__(
        self,
        ctx: Context,
        mailbox: Mailbox,
        dispatch: EventDispatch,
        events: Events,
        sources: EventSources,
        senders: Senders,
    ) -> None:
        self._senders = senders
        self._ctx = ctx
        self._mailbox = mailbox
        self._event_dispatch = dispatch
        self._events = events
        self._event_sources = sources
        #: protects the tables below, and the order in which changes are queued
        self._lock = threading.Lock()
        self._followers: dict[str, _Follower] = {}
        self._members: dict[RoleInstanceID, _Member] = {}
        self._by_actor: dict[str, list[RoleInstanceID]] = {}
        self._numbers = count(1)
        mailbox.watched_while(self._has_member_of)
        mailbox.on_end(self._incarnation_ended)

    # roles of this actor

    def add_role(self, name: str, role: Role) -> None:
        rosters = self._senders.add_role(name, role)
        overlaps = self._mailbox.transport.connects_processes
        follower = _Follower(name, role, self._events, rosters, overlaps=overlaps)
        if any(handler.wanted.reconnections for handler in follower.handlers):
            self._mailbox.transport.needs_reconnections = True
        with self._lock:
            self._followers[name] = follower

    def declared(self, name: str) -> None:
        """Subscribe those that wait for this new role, or follow an empty relationship of its name."""
        self._events.ask_again(self._ctx.profile.name, name)
        if not self._ctx.relationships.optional_members(name):
            for follower in self._started():
                for subscription in follower.subscriptions_to(name):
                    self._subscribe_to_all(subscription)

    def start(self, name: str) -> None:
        """Let the current members join a starting role, and wait until it has subscribed to them.

        Its queues do not run before it is ready.
        """
        follower = self._followers.get(name)
        if follower is None:
            return
        with self._lock:
            self._tell_rosters_of_online([RoleInstanceID(self._ctx.profile.name, name)])
        with self._ctx.relationships:  # later changes are queued after these
            follower.started = True
            for handler in follower.handlers:
                members = self._ctx.relationships.get_relationship_view(handler.wanted.relationship)
                self._in_background(name, partial(self._add, handler, members, tells_all=handler.initial))
            for subscription in follower.subscriptions:
                self._subscribe_to_all(subscription)
        if follower.subscriptions:
            subscribed = threading.Event()
            self._in_background(name, subscribed.set)
            subscribed.wait()

    def remove_role(self, name: str) -> None:
        self._senders.remove_role(name)
        with self._lock:
            follower = self._followers.pop(name, None)
            if follower is None:
                return
            self._tell_rosters_of_loss(RoleInstanceID(self._ctx.profile.name, name))
            for subscription in follower.subscriptions:
                subscription.ended = True
            for handler in follower.handlers:
                handler.ended = True
                handler.members.clear()
            self._forget_members()

    def unconfirmed(self, name: str, relationship: str) -> set[RoleInstanceID]:
        """Return the members that the role ``name`` follows, and that are not known to be in service.

        Its handlers learn of a member's absence only a moment later.
        """
        members = self._ctx.relationships.get_relationship_view(relationship)
        with self._lock:
            if name not in self._followers or not self._followers[name].handlers_of(relationship):
                return set()
            return {
                member
                for member in members
                if member.actor_name not in self._ctx.group_trainers
                and member.actor_name != self._ctx.profile.name
                and not ((state := self._members.get(member)) and state.is_confirmed)
            }

    def await_handlers(self, deadline: Deadline) -> None:
        """Wait until the member handlers have returned for all changes so far, or until the deadline."""
        for follower in self._started():
            if not follower.handlers:
                continue
            followed = threading.Event()
            self._in_background(follower.name, followed.set)
            followed.wait(deadline.next_wait_s())
            with self._lock:
                members = {member for handler in follower.handlers for member in handler.members}
            reached = threading.Semaphore(0)
            for member in members:
                self._event_dispatch.schedule(follower.name, member, partial(_release, reached))
            for _ in members:
                reached.acquire(timeout=deadline.next_wait_s())

    # the four changes

    def relationship_changed(self, name: str, change: str, members: Collection[RoleInstanceID]) -> None:
        """Follow the change. Added members may have been members before, and removed ones may not."""
        if change == "add":
            for member in members:
                self._mailbox.removals.discard(member.actor_name)
        follow = self._joined if change == "add" else self._left
        for follower in self._started():
            follow(follower, name, members)

    def presence_changed(self, actor: str, state: Presence) -> None:
        if state is Presence.DOWN:
            self._event_sources.drop_ended(actor, is_down=True)
            self._events.forget_actor(actor)
            self._mailbox.unwatch(actor)
            self._lost(actor)
        elif state is Presence.REPLACED:
            self._lost(actor)
            self._back([actor], [actor])
        elif actor == self._ctx.profile.name:
            self._reconnected()
        else:
            with self._lock:  # it may have started a new role under an old name
                self._tell_rosters_of_online(self._by_actor.get(actor, ()))
            self._back([actor], [actor])

    def _incarnation_ended(self, actor: str) -> None:
        self._event_sources.drop_ended(actor, is_down=False)
        self._events.drop_stopped(actor)

    def _joined(self, follower: _Follower, relationship: str, members: Collection[RoleInstanceID]) -> None:
        handlers, subscribed = follower.handlers_of(relationship), threading.Event()
        for handler in handlers:
            self._in_background(follower.name, partial(self._add, handler, members, subscribed))
        for subscription in follower.subscriptions_to(relationship):
            self._in_background(follower.name, partial(subscription.subscribe, members))
        if handlers:
            self._in_background(follower.name, subscribed.set)

    def _left(self, follower: _Follower, relationship: str, members: Collection[RoleInstanceID]) -> None:
        for subscription in follower.subscriptions_to(relationship):
            self._in_background(follower.name, partial(subscription.unsubscribe, members))
        for handler in follower.handlers_of(relationship):
            self._in_background(follower.name, partial(self._remove, handler, members))

    def _lost(self, actor: str) -> None:
        """Handle a lost actor. Its last events are already queued."""
        with self._lock:
            number = next(self._numbers)
            for member in self._by_actor.get(actor, ()):
                self._learn(member, number, in_service=False)

    def _reconnected(self) -> None:
        """Check all members and sources, since this actor may have missed their announcements.

        Across a network, each actor is checked by itself, so that an offline one delays no other.
        """
        sources = self._events.record_outage()
        with self._lock:
            actors = list(dict.fromkeys([*self._by_actor, *sources]))
            self._tell_of_reconnection()
        if not self._mailbox.transport.connects_processes:
            self._back(actors, sources, has_reconnected=True)
            return
        for actor in actors:
            if self._mailbox.is_down(actor):  # no thread waits for it
                probe = self._mailbox.probe(actor)
                self._mailbox.when_done(probe, partial(self._check_again, actor, probe))
            else:
                self._check_again(actor)

    def _tell_of_reconnection(self) -> None:
        """Report "back" to the handlers with `reconnections`. A lost member is reported when it returns."""
        self._tell_rosters_of_online(self._members)  # each may have restarted meanwhile
        for handler in self._handlers():
            if handler.wanted.reconnections:
                for member in sorted(handler.members & self._members.keys()):
                    if self._members[member].in_service:
                        self._tell(handler, member, "back")

    def _check_again(self, actor: str, probe: Pending | None = None) -> None:
        if probe is None or probe.error is None:
            check = partial(self._back, [actor], [actor], has_reconnected=True)
            self._mailbox.in_order_with_news(actor, check)

    def _back(self, actors: Iterable[str], sources: Iterable[str], *, has_reconnected: bool = False) -> None:
        """Find out which members of some `actors` are in service again, and subscribe to `sources` again."""
        with self._lock:
            lost = [
                member
                for actor in actors
                for member in self._by_actor.get(actor, ())
                # or a query is still pending, which is older than this announcement
                if not (state := self._members[member]).in_service or state.known_from < state.asked
            ]
            subscribed = {name: threading.Event() for name in self._followers if lost}
        try:
            for pending, answered in self._ask(lost):
                pending.wait()
                answered(subscribed)
            for actor in sources:
                self._events.ask_again(actor, has_reconnected=has_reconnected)
        finally:
            for name, event in subscribed.items():
                self._in_background(name, event.set)

    # their steps

    def _started(self) -> list[_Follower]:
        with self._lock:
            return [follower for follower in self._followers.values() if follower.started]

    def _handlers(self) -> list[_Handler]:
        return [handler for follower in self._followers.values() for handler in follower.handlers]

    def _in_background(self, name: str, step: Callable[[], None]) -> None:
        """Run a step for the role ``name`` when its earlier ones have returned or failed."""
        self._mailbox.executor.submit(("follow", name), lambda _: step())

    def _subscribe_to_all(self, subscription: AutoSubscription) -> None:
        """Subscribe to the members of the relationship, or without any to the local role of that name."""
        relationship = subscription.properties.relationship
        table = self._ctx.relationships
        may_be_local_role = relationship in self._followers
        get_members = table.optional_members if may_be_local_role else table.get_relationship_view
        members: Collection[RoleInstanceID] = get_members(relationship)
        if not members and self._event_sources.has(relationship, subscription.properties.channel_name):
            subscription.namesake = RoleInstanceID(self._ctx.profile.name, relationship)
            members = [subscription.namesake]
        self._in_background(subscription.name, partial(subscription.subscribe, members))

    def _add(
        self,
        handler: _Handler,
        instances: Iterable[RoleInstanceID],
        subscribed: threading.Event | None = None,
        *,
        tells_all: bool = True,
    ) -> None:
        is_dormant, grouped = self._mailbox.transport.is_dormant, self._ctx.group_trainers
        actors = (each for each in instances if each.actor_name not in grouped)  # the others never change
        with self._lock:
            new = [
                member
                for member in dict.fromkeys(actors)
                if not handler.ended and member not in handler.members
            ]
            remote = [member for member in new if member.actor_name != self._ctx.profile.name]
            unknown = [member for member in remote if member not in self._members]
            for member in unknown:
                self._members[member] = _Member(dormant=is_dormant(member))
                self._by_actor.setdefault(member.actor_name, []).append(member)
            handler.joining = set(remote)
        try:
            self._ask_new(unknown)
        finally:
            with self._lock:
                handler.joining = set()
                for member in () if handler.ended else new:
                    handler.members.add(member)
                    state = self._members.get(member)
                    if tells_all or not is_dormant(member):
                        self._tell(handler, member, "joined", subscribed, state)
                    if state is not None and not state.in_service:
                        self._tell(handler, member, "lost")
                if handler.roster is not None and not handler.ended:
                    handler.roster.add_members(list(filter(self._is_online, new)))

    def _ask_new(self, unknown: Collection[RoleInstanceID]) -> None:
        """Ask for the state of new members, and wait a little for the answers.

        So only this thread waits for them, instead of one thread for each member. A question would wake a
        dormant member, so that is only watched.
        """
        deadline, is_dormant = Deadline(ANSWERS_S), self._mailbox.transport.is_dormant
        try:
            for member in filter(is_dormant, unknown):
                self._mailbox.watch(member.actor_name)
            for pending, answered in list(self._ask([each for each in unknown if not is_dormant(each)])):
                if pending.wait(deadline.next_wait_s()):
                    answered()
                else:
                    self._mailbox.when_done(pending, answered)
        except MsgConnectionError:
            with self._lock:
                for member in unknown:
                    self._learn(member, next(self._numbers), in_service=False)
            raise

    def _remove(self, handler: _Handler, instances: Iterable[RoleInstanceID]) -> None:
        actors = set()
        with self._lock:
            for member in instances:
                if member in handler.members:
                    handler.members.discard(member)
                    self._tell(handler, member, "left")
                    if handler.roster is not None:
                        handler.roster.remove_member(member, has_crashed=False)
                    actors.add(member.actor_name)
            self._forget_members()
        for actor in sorted(actors):  # one that is down already causes no further news
            self._mailbox.unwatch(actor)

    def _tell(
        self,
        handler: _Handler,
        member: RoleInstanceID,
        change: MemberChange,
        subscribed: threading.Event | None = None,
        state: _Member | None = None,
    ) -> None:
        """Call the handler if it wants this change, once it is subscribed and the state is known.

        It is called in order with the events of the member.
        """

        def job(_: Started) -> None:
            if subscribed is not None:
                subscribed.wait()
            if state is not None:
                state.wait(handler.name)
            assert handler.method is not None
            work = partial(handler.method, member, change)
            # `started` is never called, so the next job waits until this one has finished
            self._event_dispatch.run(handler.name, member, change, Message({}, {}), work, lambda: None)

        if change in handler.wanted.changes:
            self._event_dispatch.schedule(handler.name, member, job)

    def _is_online(self, member: RoleInstanceID) -> bool:
        """Return True if a member is known to be in service. A role of this actor always counts as that."""
        state = self._members.get(member)
        return state is None or state.is_confirmed

    def _tell_rosters_of_online(self, members: Collection[RoleInstanceID]) -> None:
        """Tell each roster which of these members are online, even if it knows that."""
        for handler in self._handlers():
            if handler.roster is not None:
                online = [each for each in members if each in handler.members and self._is_online(each)]
                if online:
                    handler.roster.add_members(online)

    def _tell_rosters_of_loss(self, member: RoleInstanceID) -> None:
        for handler in self._handlers():
            if handler.roster is not None and member in handler.members:
                has_crashed = self._mailbox.has_crashed(member.actor_name)
                handler.roster.remove_member(member, has_crashed=has_crashed)

    # queries for the roles in service

    def _ask(self, members: Collection[RoleInstanceID]) -> Iterator[tuple[Pending, Callable[..., None]]]:
        """Ask the actors of these members.

        Yields each request with the function to call once it is answered.
        """
        if not members:
            return
        actors: dict[str, list[RoleInstanceID]] = {}
        for member in members:
            actors.setdefault(member.actor_name, []).append(member)
        for actor in actors:
            self._mailbox.watch(actor)  # before the query, so that no later change is missed
        with self._lock:
            number = next(self._numbers)
            for member in members:
                if member in self._members:
                    self._members[member].asked = number
        names = sorted({member.instance_name for member in members})
        me, targets = (self._ctx.profile.name, ""), [(actor, "") for actor in actors]
        for pending in self._mailbox.post(Kind.CONTROL, me, targets, IN_SERVICE, names):
            yield pending, partial(self._answered, actors[pending.target[0]], number, pending)

    def _answered(
        self,
        members: Iterable[RoleInstanceID],
        number: int,
        pending: Pending,
        subscribed: Mapping[str, threading.Event] = _NONE_HELD,
    ) -> None:
        if pending.forsaken:  # this actor has left, and `remove_role` forgets the members
            return
        names = roles_in_service(pending)
        with self._lock:
            for member in members:
                self._learn(member, number, subscribed, in_service=member.instance_name in names)

    def _learn(
        self,
        member: RoleInstanceID,
        number: int,
        subscribed: Mapping[str, threading.Event] = _NONE_HELD,
        *,
        in_service: bool,
    ) -> None:
        state = self._members.get(member)
        if state is None or number < max(state.known_from, state.asked):  # there is, or will be, a newer one
            return
        state.known_from = number
        was_confirmed, has_changed = state.is_confirmed, state.in_service != in_service
        state.in_service = in_service
        if not state.known.is_set():
            state.subscribed = subscribed
            state.known.set()
        if in_service and not was_confirmed:
            self._tell_rosters_of_online([member])
        elif was_confirmed and not in_service:
            self._tell_rosters_of_loss(member)
        if not has_changed:
            return
        for handler in self._handlers():
            if member in handler.members:
                if in_service:
                    self._tell(handler, member, "back", subscribed.get(handler.name))
                else:
                    self._tell(handler, member, "lost")

    def _has_member_of(self, actor: str) -> bool:
        return actor in self._by_actor

    def _forget_members(self) -> None:
        """Stop tracking roles that are no longer a member for any handler."""
        wanted = {member for handler in self._handlers() for member in handler.members | handler.joining}
        for member in self._members.keys() - wanted:
            if not (known := self._members.pop(member).known).is_set():
                known.set()
            members = self._by_actor[member.actor_name]
            members.remove(member)
            if not members:
                del self._by_actor[member.actor_name]


def _release(semaphore: threading.Semaphore, _: Started) -> None:
    semaphore.release()
