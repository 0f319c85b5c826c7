"""The waits of roles for members that start after them.

With ``wait_for_members_s``, a role is *held*: it is in service, but its ``run()``, its calls and its events
wait until all members have been in service. Without that key, only a task of ``run()`` waits for its callee.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import filterfalse
from typing import Any, NamedTuple

from roleml.core.actor.status import RoleStatusManager
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.helpers import check_cancelled
from roleml.messaging.cancellation import current_cancellation
from roleml.messaging.envelope import IN_SERVICE, Kind
from roleml.messaging.mailbox import Mailbox, roles_in_service
from roleml.messaging.requests import Pending
from roleml.messaging.server import Request
from roleml.messaging.transport import Presence
from roleml.shared.clock import shared_clock
from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting
from roleml.shared.units import some_of

logger = logging.getLogger("roleml.actor")

WAIT_KEY = "wait_for_members_s"
LISTENERS_KEY = "also_wait_for"
#: For this time after its role's start, a task of ``run()`` waits for a member that has not started.
FIRST_TASK_S = 60.0
#: The number of missing members that a line of the log names.
MOST_NAMES = 10
#: The members of these relationships only have the right to manage the actor.
NOT_AWAITED = ("/", "manager")
#: In the question for roles in service, this prefix marks those of the asking actor. No name has it.
_OWN = "/"

_is_starting_role: ContextVar[bool] = ContextVar("is_starting_role", default=False)


class MemberWait(NamedTuple):
    """The keys ``wait_for_members_s`` and ``also_wait_for`` of an actor."""

    timeout_s: float | None = None
    others: Collection[RoleInstanceID] = ()


def listeners_by_actor(
    actors: Iterable[tuple[str, Collection[str], Mapping[str, Iterable[RoleInstanceID]]]],
) -> dict[str, list[RoleInstanceID]]:
    """Return for each actor the roles of all others whose relationships name it.

    `actors` has the name, the roles and the relationships of each. A source cannot tell a subscriber that is
    late from none, so it has to know of these roles.
    """
    listeners: dict[str, list[RoleInstanceID]] = {}
    for name, roles, relationships in actors:
        for named in {member.actor_name for member in _awaited_in(relationships)} - {name}:
            listeners.setdefault(named, []).extend(RoleInstanceID(name, role) for role in roles)
    return listeners


def with_listeners(config: Mapping[str, Any], listeners: Collection[RoleInstanceID]) -> Mapping[str, Any]:
    """Return an actor's configuration that also waits for these roles, if it waits for its members."""
    if not listeners or config.get(WAIT_KEY) is None:
        return config
    others = [*(config.get(LISTENERS_KEY) or ()), *map(str, listeners)]
    return {**config, LISTENERS_KEY: list(dict.fromkeys(others))}


def is_member(ctx: Context, instance: RoleInstanceID) -> bool:
    """Return True if ``wait_for_members_s`` would make this actor wait for that role instance."""
    relationships = ctx.relationships.all_relationships()
    return any(instance in members for name, members in relationships.items() if name not in NOT_AWAITED)


def _awaited_in(relationships: Mapping[str, Iterable[RoleInstanceID]]) -> Iterator[RoleInstanceID]:
    for name, members in relationships.items():
        if name not in NOT_AWAITED:
            yield from members


class Starting:
    """The part of an actor that lets its roles wait for their members."""

    def __init__(self, ctx: Context, mailbox: Mailbox, statuses: RoleStatusManager) -> None:
        self._ctx = ctx
        self._mailbox = mailbox
        self._statuses = statuses
        self.configured = MemberWait()
        #: the wait of the current deployment; the actor's own time takes precedence
        self.deployed = MemberWait()
        self._changed = threading.Condition()
        #: the roles whose work waits; read only
        self.held: set[str] = set()
        #: by actor: its awaited roles
        self._missing: dict[str, set[str]] = {}
        #: the awaited roles of other actors that have been in service; a new deployment forgets them
        self.seen: set[RoleInstanceID] = set()
        self._cancel_deadline: Callable[[], None] = lambda: None
        #: for each role that has started, and is not ending
        self._first_task_deadlines: dict[str, Deadline] = {}
        #: by actor that a first task is sent to: the number of such tasks, and of its announcements meanwhile
        self._first_tasks = Counter[str]()
        self._announcements = Counter[str]()
        mailbox.watched_while(lambda actor: actor in self._missing or actor in self._first_tasks)

    @property
    def timeout_s(self) -> float | None:
        """The value of ``wait_for_members_s``, if the actor or its deployment has that key."""
        own_s = self.configured.timeout_s
        return self.deployed.timeout_s if own_s is None else own_s

    def missing(self) -> list[str]:
        """Return the members for which roles are waiting."""
        with self._changed:
            return sorted(f"{actor}/{role}" for actor, roles in self._missing.items() for role in roles)

    # the start and the end of roles

    @contextmanager
    def roles(self, names: Collection[str]) -> Iterator[None]:
        """Start these roles in the block. Its own calls never wait, since members may wait for its end."""
        timeout_s = self.timeout_s
        for name in names:
            self._first_task_deadlines[name] = Deadline(FIRST_TASK_S if timeout_s is None else 0)
        if timeout_s and names:
            self._hold(names)
            self._set_deadline(timeout_s)  # the start itself may wait for a held role
        token = _is_starting_role.set(True)
        try:
            yield
        finally:
            _is_starting_role.reset(token)
            self._note_announcement(self._ctx.profile.name)
            if self.held:
                self._mailbox.executor.submit(("starting",), lambda _: self._ask_all())

    def _hold(self, names: Collection[str]) -> None:
        ctx = self._ctx
        members = [
            *_awaited_in(ctx.relationships.all_relationships()),
            *self.configured.others,
            *self.deployed.others,
        ]
        is_dormant = self._mailbox.transport.is_dormant
        with self._changed:
            self.held.update(names)
            self._missing.setdefault(ctx.profile.name, set()).update(names)
            for member in filterfalse(self.seen.__contains__, members):
                if member.actor_name not in ctx.group_trainers and not is_dormant(member):
                    self._missing.setdefault(member.actor_name, set()).add(member.instance_name)

    def _set_deadline(self, timeout_s: float) -> None:
        with self._changed:
            self._cancel_deadline()
            if self.held and timeout_s < threading.TIMEOUT_MAX:
                self._cancel_deadline = shared_clock().after(timeout_s, partial(self._give_up, timeout_s))

    def reset_after_fork(self) -> None:
        """End all waits, since a forked child hears of no member."""
        self._changed = threading.Condition()
        self.held.clear()
        self._missing.clear()

    def release(self, names: Iterable[str]) -> None:
        """End all waits of roles that are about to end."""
        with self._changed:
            for name in names:
                self._first_task_deadlines.pop(name, None)
                self.held.discard(name)
            if not self.held:
                self._open()
            self._changed.notify_all()

    def wait(self, name: str) -> bool:
        """Wait while a role is held. Return False if it is ending instead."""
        if name not in self.held or _is_starting_role.get():
            return True
        task = current_cancellation.get()
        if task is not None:
            task.when_cancelled(self._wake)
        with waiting(), self._changed:
            self._changed.wait_for(lambda: name not in self.held or (task is not None and task.cancelled))
        check_cancelled()
        return name in self._first_task_deadlines

    def _wake(self) -> None:
        with self._changed:
            self._changed.notify_all()

    # news of members

    def presence_changed(self, actor: str, state: Presence) -> None:
        """Ask an actor that has started roles. After a reconnection of this actor, ask all of them."""
        if state is Presence.DOWN:
            return
        is_reconnection = actor == self._ctx.profile.name
        for each in list(self._first_tasks) if is_reconnection else [actor]:
            self._note_announcement(each)
        self._ask(list(self._missing) if is_reconnection else [actor])

    def relationship_changed(self, name: str, change: str, members: Collection[RoleInstanceID]) -> None:
        """Wait no longer for roles that have been removed from all relationships."""
        for member in members if change == "remove" and self._missing else ():
            if not is_member(self._ctx, member):
                self._found(member.actor_name, [member.instance_name])

    def answer(self, request: Request) -> list[str]:
        """Return those of the requested roles that are in service, and learn those of the asking actor.

        That actor may have done its work and left before this one could ask it.
        """
        if self._missing:
            theirs = [name.removeprefix(_OWN) for name in request.content if name.startswith(_OWN)]
            self._found(request.source[0], theirs)
        return list(filter(self._statuses.is_in_service, request.content))

    def _ask_all(self) -> None:
        me = self._ctx.profile.name
        self._found(me, list(filter(self._statuses.is_in_service, self._statuses.ctrls)))
        if missing := self.missing():
            with self._ctx.activate():
                logger.info(
                    "%s will wait up to %g s for %s", me, self.timeout_s or 0, some_of(missing, MOST_NAMES)
                )
        self._ask([actor for actor in list(self._missing) if actor != me])

    def _ask(self, actors: Iterable[str]) -> None:
        me = (self._ctx.profile.name, "")
        for actor in actors:
            with self._changed:
                names = sorted(self._missing.get(actor, ()))
            if names:
                own = [_OWN + name for name in filter(self._statuses.is_in_service, self._statuses.ctrls)]
                (pending,) = self._mailbox.post(Kind.CONTROL, me, [(actor, "")], IN_SERVICE, names + own)
                self._mailbox.when_done(pending, partial(self._take_answer, pending))

    def _take_answer(self, pending: Pending) -> None:
        if pending.error is None:  # otherwise, the actor announces itself when it is there
            self._found(pending.target[0], roles_in_service(pending))

    def _found(self, actor: str, roles: Collection[str]) -> None:
        with self._changed:
            if actor not in self._missing:
                return
            if actor != self._ctx.profile.name:
                self.seen.update(
                    RoleInstanceID(actor, role) for role in self._missing[actor].intersection(roles)
                )
            self._missing[actor].difference_update(roles)
            if not self._missing[actor]:
                del self._missing[actor]
            if self._missing:
                return
            self._open()
        with self._ctx.activate():
            logger.info("all members of %s are there", self._ctx.profile.name)

    def _give_up(self, timeout_s: float) -> None:
        if missing := self.missing():
            with self._ctx.activate():
                logger.warning(
                    "%s waited %g s for %s, and is starting without them; start them, or raise %r",
                    self._ctx.profile.name,
                    timeout_s,
                    some_of(missing, MOST_NAMES),
                    WAIT_KEY,
                )
        with self._changed:
            self._open()

    def _open(self) -> None:
        """Let all held roles work. Needs the lock."""
        self._cancel_deadline()
        self._missing.clear()
        self.held.clear()
        self._changed.notify_all()

    # the first tasks of run()

    def is_new(self, name: str) -> bool:
        """Return True while the tasks of a role's ``run()`` wait for members that have not started."""
        deadline = self._first_task_deadlines.get(name)
        return deadline is not None and not deadline.exhausted

    def repeat_until_started(
        self,
        name: str,
        member: RoleInstanceID,
        send: Callable[[], Pending],
        is_early: Callable[[Pending], bool],
    ) -> Pending:
        """Send a task of the role `name`, and while it is early, again after each announcement."""
        actor = member.actor_name
        with self._changed:
            self._first_tasks[actor] += 1
        try:
            while True:
                announcements = self._announcements[actor]
                pending = send()
                if pending.error is None or not is_member(self._ctx, member) or not is_early(pending):
                    return pending
                if not self._await_announcement(name, member, announcements):
                    return pending
        finally:
            with self._changed:
                self._first_tasks[actor] -= 1
                if not self._first_tasks[actor]:
                    del self._first_tasks[actor], self._announcements[actor]

    def _await_announcement(self, name: str, member: RoleInstanceID, before: int) -> bool:
        deadline = self._first_task_deadlines.get(name)
        if deadline is None:
            return False
        left_s = FIRST_TASK_S - deadline.waited_s
        who = RoleInstanceID(self._ctx.profile.name, name)
        logger.info("%s will wait up to %.0f s for %s, which has not started yet", who, left_s, member)

        def is_announced() -> bool:
            return self._announcements[member.actor_name] != before

        with waiting(), self._changed:
            self._changed.wait_for(lambda: is_announced() or not self.is_new(name), left_s)
            return is_announced()

    def _note_announcement(self, actor: str) -> None:
        with self._changed:
            if actor in self._first_tasks:
                self._announcements[actor] += 1
                self._changed.notify_all()
