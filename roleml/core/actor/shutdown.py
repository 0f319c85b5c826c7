"""The steps by which an actor stops, and what it does when they take too long."""

from __future__ import annotations

import logging
import time

from roleml.core.actor.parts import Parts
from roleml.core.context import Context
from roleml.core.status import StatusControl
from roleml.shared.clock import shared_clock
from roleml.shared.deadline import CHECK_S, Deadline
from roleml.shared.waiting import LOOK_S, Milestone

logger = logging.getLogger("roleml.actor")

#: After the timeout of `stop`, the time for everything that only needs to notice that the actor is stopping.
LAST_MOMENT_S = 0.5


class Shutdown:
    """The end of one actor. `BaseActor.stop` states the promises."""

    def __init__(self, ctx: Context, parts: Parts) -> None:
        self._ctx = ctx
        self._parts = parts
        self._mailbox = parts.mailbox
        self.has_left = False
        self.deadline = Deadline()
        self.killed = False
        #: false once something exceeds the deadline
        self.in_time = True
        self.ended = Milestone()

    def run(self) -> None:
        """Wait for handlers and runnables until the deadline, end all roles, and disconnect."""
        deadline = self.deadline
        try:
            for finish in (
                self._await_handlers,
                self._parts.runnables.stop_all,
                self._finish_events,
                self._parts.senders.finish_uploads,
            ):
                if not finish(deadline) and deadline is self.deadline:
                    self._leave_behind()
                    deadline = Deadline(LAST_MOMENT_S)
            if self.deadline.exhausted:
                self._parts.event_dispatch.drop_backlog(report=not self.killed)
            for name, control in reversed(list(self._parts.statuses.ctrls.items())):
                try:
                    if not control.terminate_within(LAST_MOMENT_S if self.in_time else 0.0):
                        logger.warning("cannot end role %s: another thread is changing its status", name)
                except Exception:
                    logger.exception("role %s ended with an error", name)
            self._parts.handshakes.handwave_all(self._ctx.handwaves)
        finally:  # also when interrupted, by another Ctrl-C
            self.has_left = True
            self._mailbox.stop()
            logger.info("actor now stopped")
            self.ended.reach()  # last: the process may end right after this

    def _finish_events(self, deadline: Deadline) -> bool:
        """Take leave of the sources when no handler needs them, and handle the events that came meanwhile."""
        if not self._await_handlers(deadline):
            return False
        if self.killed or not self.in_time or not self._parts.events.take_leave(deadline):
            return True
        return self._await_handlers(deadline)

    def _await_handlers(self, deadline: Deadline) -> bool:
        """Wait for all handlers, and for the events that they emit. False if the deadline passed first."""
        controls = list(self._parts.statuses.ctrls.values())
        for _ in controls:  # an event may go from role to role
            if not all(self._await_executions(control, deadline) for control in controls):
                return False
            self._parts.events.await_handlers(deadline)
        return all(self._await_executions(control, deadline) for control in controls)

    def _await_executions(self, control: StatusControl, deadline: Deadline) -> bool:
        while control.executing and not control.await_executions(
            Deadline(min(LOOK_S, deadline.next_wait_s()))
        ):
            if deadline.exhausted:
                return False
            deadline.report(logger, "stopping; waiting for handlers of %s", control.name)
        return True

    def end_late_calls(self) -> None:
        """After the deadline, end the calls that delay the stop: handwaves, or those of a role's stop()."""
        if self.has_left:
            return
        before_s = time.monotonic() - LAST_MOMENT_S
        if any(pending.since < before_s for pending in self._mailbox.unanswered):
            self._leave_behind()  # first: no handler may pass on such a failure as its result
            self._mailbox.give_up(before_s)
        shared_clock().after(CHECK_S, self.end_late_calls)

    def _leave_behind(self) -> None:
        """Abandon the handlers that still run: from now on, they have no effect outside of this process."""
        self._mailbox.server.fall_silent()
        self._parts.checkpoints.close()
        self._parts.event_dispatch.drop_backlog(report=not self.killed)
        first, self.in_time = self.in_time, False
        if self.killed or not first:
            return
        roles = [name for name, control in self._parts.statuses.ctrls.items() if control.executing]
        calls = [str(pending) for pending in self._mailbox.unanswered]
        logger.warning(
            "actor %s stopped after waiting %.3g s, and abandoned the work that was still running; "
            "roles: %s; pending calls: %s",
            self._ctx.profile.name,
            self.deadline.timeout_s or 0,
            ", ".join(roles) or "none",
            ", ".join(calls) or "none",
        )
