"""The execution of event handlers, and of handlers for changes of members.

For each pair of role and source, they start in order. Events that arrive before a role is ready wait for it.
The handlers of a role share a bounded number of threads: see `BoundedThreads`.
"""

from __future__ import annotations

import logging
import threading
from collections import Counter
from collections.abc import Callable, Hashable, Iterable
from functools import partial
from typing import Any, NamedTuple, cast

from roleml.core.actor.handler_stats import HandlerStats
from roleml.core.actor.status import RoleStatusManager
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.types import Message
from roleml.core.status import StatusControl, StatusError
from roleml.messaging.envelope import Address, Kind
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.server import Request
from roleml.shared.bounded import BoundedThreads
from roleml.shared.clock import shared_clock
from roleml.shared.executors import Job, Started, shared_pool

__all__ = ["EventDispatch", "EventJob"]

logger = logging.getLogger("roleml.managers.event")

#: A backlog is reported again when it has grown by this factor.
GROWTH = 4


class EventJob(NamedTuple):
    """A job that handles one event. It counts for the backlog of its role."""

    role: str
    channel: str
    job: Job

    def __call__(self, started: Started) -> None:
        self.job(started)


class EventDispatch:
    """The execution of the event handlers of one actor."""

    def __init__(
        self, ctx: Context, mailbox: Mailbox, statuses: RoleStatusManager, stats: HandlerStats
    ) -> None:
        self._ctx = ctx
        self._mailbox = mailbox
        self._statuses = statuses
        self._stats = stats
        #: protects all tables of events in this actor
        self.lock = threading.Lock()
        #: role that is not ready yet -> waiting events
        self._held: dict[str, list[tuple[Hashable, Job]]] = {}
        self._controls: dict[str, StatusControl] = {}
        #: by role, from its first job on
        self._threads: dict[str, BoundedThreads] = {}
        #: by role: the size of its backlog at the last warning
        self._warned: dict[str, int] = {}

    def add_role(self, name: str) -> None:
        self._controls[name] = self._statuses.ctrl(name)
        self._held[name] = []

    def open(self, name: str) -> None:
        """Start the waiting handlers of a role that is now ready, in order, and later ones at once."""
        with self.lock:
            for key, job in self._held.pop(name):
                self._mailbox.executor.submit(key, job, run=self._threads_of(name).submit)

    def remove_role(self, name: str) -> None:
        for table in (self._held, self._controls, self._threads, self._warned):
            table.pop(name, None)

    def schedule(self, name: str, source: Address, job: Job) -> None:
        """Run a job for a role after earlier ones about the same source. It calls :meth:`run`."""
        key = ("event", name, source)
        with self.lock:
            held = self._held.get(name)
            if held is not None:
                held.append((key, job))
                return
            threads = self._threads_of(name)
        self._mailbox.executor.submit(key, job, run=threads.submit)

    def is_behind(self, name: str) -> bool:
        """Tell whether events wait because all threads of a role are in use."""
        threads = self._threads.get(name)
        return threads is not None and threads.is_full

    def drop_backlog(self, *, report: bool) -> None:
        """Drop the events whose handlers have not begun, since the actor stops."""
        dropped = self._mailbox.executor.backlog(lambda job: isinstance(job, EventJob), remove=True)
        by_role: dict[str, list[EventJob]] = {}
        for job in cast("list[EventJob]", dropped if report else ()):
            by_role.setdefault(job.role, []).append(job)
        for name, jobs in by_role.items():
            logger.warning(
                "%s stops, and drops %d events that it has not handled (%s); make its handlers faster, or "
                "emit fewer events",
                self._address(name),
                len(jobs),
                _by_channel(jobs),
            )

    def _threads_of(self, name: str) -> BoundedThreads:
        """Return the threads of a role. Needs the lock."""
        if (threads := self._threads.get(name)) is None:
            warn = partial(self._warn_of_backlog, name)
            threads = self._threads[name] = BoundedThreads(shared_pool(), shared_clock().after, warn)
        return threads

    def _warn_of_backlog(self, name: str) -> None:
        jobs = self._mailbox.executor.backlog(lambda job: isinstance(job, EventJob) and job.role == name)
        if len(jobs) > GROWTH * self._warned.get(name, 0):
            self._warned[name] = len(jobs)
            with self._ctx.activate():
                logger.warning(
                    "%s handles events more slowly than they arrive, and has a backlog of %d (%s); make its "
                    "handlers faster, or emit fewer events",
                    self._address(name),
                    len(jobs),
                    _by_channel(cast("list[EventJob]", jobs)),
                )

    def run(
        self,
        name: str,
        source: RoleInstanceID,
        channel: str,
        message: Message,
        work: Callable[[], Any],
        started: Started,
    ) -> None:
        """Run a handler of a role, unless the role is ending."""
        control = self._controls.get(name)
        if control is None:
            return
        try:
            ticket = control.acquire_execution()
        except StatusError:
            return
        with ticket, self._stats.handling(name, channel) as began_s:
            try:
                if (pace := self._mailbox.server.pace) is None:
                    _begin(work, started)
                else:
                    request = Request(Kind.EVENT, source, self._address(name), channel, message)
                    pace(request, partial(_begin, work, started))
                self._stats.done(name, channel, began_s)
            except Exception as e:
                me = self._address(name)
                self._stats.failed(name, f"{me} on {source}.{channel}", e)
                logger.exception("%s failed to handle %s.%s", me, source, channel)

    def _address(self, name: str) -> RoleInstanceID:
        return RoleInstanceID(self._ctx.profile.name, name)


def _by_channel(jobs: Iterable[EventJob]) -> str:
    numbers = Counter(job.channel for job in jobs)
    return ", ".join(f"{channel}: {number}" for channel, number in numbers.most_common())


def _begin(work: Callable[[], Any], started: Started) -> None:
    started()
    work()
