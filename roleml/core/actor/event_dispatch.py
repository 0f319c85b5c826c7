"""The execution of event handlers, and of handlers for changes of members.

For each pair of role and source, they start in order. Events that arrive before a role is ready wait for it.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Hashable
from functools import partial
from typing import Any

from roleml.core.actor.handler_stats import HandlerStats
from roleml.core.actor.status import RoleStatusManager
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.types import Message
from roleml.core.status import StatusControl, StatusError
from roleml.messaging.envelope import Address, Kind
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.server import Request
from roleml.shared.executors import Job, Started

__all__ = ["EventDispatch"]

logger = logging.getLogger("roleml.managers.event")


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

    def add_role(self, name: str) -> None:
        self._controls[name] = self._statuses.ctrl(name)
        self._held[name] = []

    def open(self, name: str) -> None:
        """Start the waiting handlers of a role that is now ready, in order, and later ones at once."""
        with self.lock:
            for key, job in self._held.pop(name):
                self._mailbox.executor.submit(key, job)

    def remove_role(self, name: str) -> None:
        self._held.pop(name, None)
        self._controls.pop(name, None)

    def schedule(self, name: str, source: Address, job: Job) -> None:
        """Run a job for a role after earlier ones about the same source. It calls :meth:`run`."""
        key = ("event", name, source)
        with self.lock:
            held = self._held.get(name)
            if held is not None:
                held.append((key, job))
                return
        self._mailbox.executor.submit(key, job)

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


def _begin(work: Callable[[], Any], started: Started) -> None:
    started()
    work()
