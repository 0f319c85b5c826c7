"""A survey of all actors of an application, based on the broker's data and the actors' own reports."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from roleml.core.actor.reports import Report
from roleml.messaging.exceptions import InvocationRefusedError, MessagingError, MsgConnectionError
from roleml.messaging.rabbitmq.admin.cleanup import connected_layouts
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.monitoring.logins import IgnoredLoginError, own_users
from roleml.monitoring.stored_tasks import awaited_tasks

_REQUESTS = re.compile(r"q\.(?P<actor>[\w-]+)\.(?P<role>[\w-]+)\.(?P<kind>services|tasks)", re.ASCII)
_DEAD = re.compile(r"q\.(?P<actor>[\w-]+)\.@(?P<kind>dead)", re.ASCII)
_COLUMNS = ["name", "messages_ready", "messages_unacknowledged"]
#: The shortest interval between two checks of certificates. Each check connects to all nodes.
CERTIFICATES_S = 300.0

#: Requests reports from actors, with a timeout in seconds: see `BaseActor.reports_of`.
Ask = Callable[[Collection[str], float], Mapping[str, Report | MessagingError | None]]


@dataclass
class Backlog:
    """The messages that the broker holds for one role. A number is None if the broker does not tell it."""

    #: waiting requests, by kind
    services: int | None = 0
    tasks: int | None = 0
    #: tasks that were delivered, but are not completed
    running: int | None = 0
    #: the messages for an absent role that are not among `tasks`, since no running caller awaits them
    unawaited: int = 0


@dataclass
class Sight:
    """The known state of one actor."""

    name: str
    #: ``online``, ``silent`` (connected without an answer), ``connected`` (cannot be asked), or ``offline``
    presence: str
    report: Mapping[str, Any] | None = None
    backlogs: dict[str, Backlog] = field(default_factory=dict)
    #: dead-lettered tasks, which killed the actor three times; None if the broker does not tell their number
    dead_lettered: int | None = 0
    #: seconds since the surveyor noticed that the actor went offline, if it did
    gone_s: float | None = None
    #: the reason why there is no report, although the actor is connected
    unreadable: str | None = None

    @property
    def tasks_waiting(self) -> int:
        """The number of waiting tasks that are known. See also `is_uncounted`."""
        return sum(backlog.tasks or 0 for backlog in self.backlogs.values())

    @property
    def is_uncounted(self) -> bool:
        """Whether the actor may have more tasks than the broker tells."""
        return None in (self.dead_lettered, *(backlog.tasks for backlog in self.backlogs.values()))


@dataclass(frozen=True)
class Survey:
    """The state of all actors, by name, at one time."""

    actors: Mapping[str, Sight]
    #: the reason why there is no data about queues, if it is missing
    without_queues: str | None
    #: the time of the survey, by a monotonic clock
    at_s: float
    #: the resources that the broker lacks, such as ``memory``; it then accepts no messages, so no actor is
    #: asked
    short_of: Sequence[str] = ()
    #: the ends of the certificates that the observer's connection depends on: see `certificate_ends`
    certificates: Mapping[str, float] = field(default_factory=dict)
    #: the connected actors that ignore the observer's login
    ignoring: Sequence[str] = ()
    #: each `Backlog.unawaited` above 0 by ``actor/role``, also of stopped actors, which `actors` omits
    unawaited: Mapping[str, int] = field(default_factory=dict)

    @property
    def reports(self) -> dict[str, Mapping[str, Any]]:
        """The reports of the actors that have answered."""
        return {name: sight.report for name, sight in self.actors.items() if sight.report is not None}


class Surveyor:
    """An observer that surveys an application, as often as needed.

    Args:
        name: the name of the actor that asks the others. It is not included itself.
        ask: requests reports from actors. It is not called if no actor could answer.
        api: the broker's management API, which provides the queues and the connected actors.
        expected: the actors that should be online.
        certificates: returns the value for `Survey.certificates`.
        has_own_user: False if the observer logs in as another broker user than that of its name.
    """

    def __init__(
        self,
        name: str,
        ask: Ask,
        api: ManagementAPI,
        vhost: str,
        expected: Collection[str] = (),
        certificates: Callable[[], Mapping[str, float]] = dict,
        *,
        has_own_user: bool = True,
    ) -> None:
        self._name = name
        self._reports_of = ask
        self._api = api
        self._vhost = vhost
        self._expected = list(expected)
        self._read_certificates = certificates
        self._certificates: Mapping[str, float] = {}
        self._certificates_due_s = time.monotonic()
        self._online: set[str] = set()
        self._gone_s: dict[str, float] = {}
        self._has_own_user = has_own_user
        #: the actors that had service queues in the last survey
        self._lost: set[str] = set()

    def connected(self) -> list[str]:
        """Return the connected actors, or the expected ones if the API is missing. Raises like `look`."""
        try:
            return sorted(self._queues({}))
        except MsgConnectionError:
            if not self._expected:
                raise
            return self._expected

    def look(self, timeout_s: float) -> Survey:
        """Return the current state of all actors. ``timeout_s`` is the time that they have to answer.

        Raises:
            MsgConnectionError: there is no information, because the management API is not available, and no
                actors are expected.
            IgnoredLoginError: all connected actors ignore the observer's login.
        """
        sights = {name: Sight(name, "offline") for name in self._expected}
        failure: str | None = None
        short_of: Sequence[str] = ()
        ignoring: Sequence[str] = ()
        try:
            short_of, connected = self._api.alarms(), self._queues(sights)
        except MsgConnectionError as e:
            if not self._expected:
                raise
            failure, connected = str(e), set(self._expected)
        if short_of:
            for name in connected:
                sights[name].presence = "connected"
        elif failure or self._has_own_user:
            self._ask(sights, connected, timeout_s)
        else:
            ignoring = self._ask_those_who_listen(sights, connected, timeout_s)
        unawaited = {} if short_of else _discount_unawaited(sights)  # during an alarm, no caller was asked
        self._drop_stopped(sights, connected)
        for name in connected.difference(self._expected):
            sight = sights[name]
            if sight.presence == "offline" and not sight.backlogs and sight.dead_lettered == 0:
                del sights[name]  # it has just left, as other observers do
        self._remember(sights)
        at_s = time.monotonic()
        if at_s >= self._certificates_due_s:
            self._certificates, self._certificates_due_s = self._read_certificates(), at_s + CERTIFICATES_S
        return Survey(
            dict(sorted(sights.items())), failure, at_s, short_of, self._certificates, ignoring, unawaited
        )

    def _queues(self, sights: dict[str, Sight]) -> set[str]:
        """Add the broker's data, and return the connected actors that can be asked.

        Numbers may be missing: a broker counts new queues late, and without statistics it counts none.
        """
        self._lost = set()
        layouts = connected_layouts(self._api, self._vhost)
        connected = set(layouts) - {self._name}
        for name in connected:
            sight = sights.setdefault(name, Sight(name, "offline"))
            if not layouts[name]:
                sight.presence = "connected"
                sight.unreadable = f"{name} runs an earlier version of RoleML, which this one cannot call"
        for queue in self._api.get("queues", self._vhost, columns=_COLUMNS):
            match = _REQUESTS.fullmatch(queue["name"]) or _DEAD.fullmatch(queue["name"])
            if match is None or match["actor"] == self._name:
                continue
            sight = sights.setdefault(match["actor"], Sight(match["actor"], "offline"))
            ready = queue.get("messages_ready")
            if match["kind"] == "dead":
                sight.dead_lettered = ready
            else:
                backlog = sight.backlogs.setdefault(match["role"], Backlog())
                setattr(backlog, match["kind"], ready)
                if match["kind"] == "tasks":
                    backlog.running = queue.get("messages_unacknowledged")
                else:
                    self._lost.add(sight.name)
        return {name for name in connected if layouts[name]}

    def _drop_stopped(self, sights: dict[str, Sight], connected: set[str]) -> None:
        """Remove the actors that were stopped, unless they are expected, have tasks, or were seen online.

        Such an actor leaves its task queues for its return. An actor that was lost also leaves its service
        queues, for ten minutes, and stays listed. One that a server has removed counts as stopped and unseen.
        """
        for name in _removed_actors(sights) - connected:
            self._lost.discard(name)
            self._online.discard(name)
            self._gone_s.pop(name, None)
        for name in sights.keys() - connected - self._lost - set(self._expected) - self._online:
            sight = sights[name]
            has_tasks = sight.tasks_waiting or sight.dead_lettered or sight.is_uncounted
            if sight.presence == "offline" and not has_tasks:
                del sights[name]

    def _ask_those_who_listen(
        self, sights: Mapping[str, Sight], connected: set[str], timeout_s: float
    ) -> list[str]:
        """Ask for reports, and return the actors that ignore our login. Raises IgnoredLoginError if all do.

        An actor would log our request as a forgery, so it is not asked if we know that it verifies senders.
        """
        ignoring = set(own_users(self._api, self._vhost, connected).verifying)
        self._ask(sights, connected - ignoring, timeout_s)
        silent = own_users(
            self._api, self._vhost, [name for name in connected if sights[name].presence == "silent"]
        )
        ignoring.update(silent.verifying, silent.unknown)
        for name in ignoring:
            sights[name].presence = "connected"
        if ignoring and all(sights[name].presence == "offline" for name in connected - ignoring):
            raise IgnoredLoginError(ignoring)
        return sorted(ignoring)

    def _ask(self, sights: Mapping[str, Sight], connected: set[str], timeout_s: float) -> None:
        answers = self._reports_of(sorted(connected), timeout_s) if connected else {}
        for name, answer in answers.items():
            sight = sights[name]
            if isinstance(answer, MsgConnectionError):
                sight.presence = "offline"
            elif isinstance(answer, InvocationRefusedError):  # another implementation may omit reports
                sight.presence = "online"
            elif isinstance(answer, MessagingError):
                sight.presence, sight.unreadable = "online", str(answer)
            elif answer is None:
                sight.presence = "silent"
            else:
                sight.presence, sight.report = "online", answer

    def _remember(self, sights: Mapping[str, Sight]) -> None:
        now = time.monotonic()
        there = {name for name, sight in sights.items() if sight.presence in ("online", "connected")}
        for name in self._online - there:
            self._gone_s.setdefault(name, now)
        for name in there:
            self._gone_s.pop(name, None)
        self._online |= there
        for name in sights.keys() & self._gone_s:
            sights[name].gone_s = now - self._gone_s[name]


def _discount_unawaited(sights: Mapping[str, Sight]) -> dict[str, int]:
    """Count only awaited tasks in the backlogs of absent roles. Return the value for `Survey.unawaited`."""
    reports = {name: sight.report for name, sight in sights.items() if sight.report}
    awaited = awaited_tasks(reports)
    unawaited = {}
    for actor, sight in sights.items():
        for role, backlog in sight.backlogs.items():
            target, messages = f"{actor}/{role}", backlog.tasks or 0
            if messages <= awaited[target]:
                continue
            is_missing = actor in reports and role not in reports[actor]["roles"]
            if is_missing or sight.presence == "offline":
                backlog.tasks = awaited[target]
                backlog.unawaited = unawaited[target] = messages - awaited[target]
    return unawaited


def _removed_actors(sights: Mapping[str, Sight]) -> set[str]:
    """Return the actors that a report names as removed, unless any report still has them as members."""
    reports = [sight.report for sight in sights.values() if sight.report]
    removed = {name for report in reports for name in report.get("removed", ())}
    for report in reports:
        for members in report.get("relationships", {}).values():
            removed.difference_update(member.partition("/")[0] for member in members)
    return removed
