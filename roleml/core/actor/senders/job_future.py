"""The future of a `WorkerPool`'s job."""

from __future__ import annotations

import logging
from collections.abc import Callable
from concurrent.futures import CancelledError, Future, InvalidStateError
from contextlib import suppress
from functools import partial
from typing import Any

from roleml.core.actor.senders.base import Sender
from roleml.core.actor.senders.outlet import TaskFailure
from roleml.shared.deadline import Deadline
from roleml.shared.errors import RoleMLError
from roleml.shared.executors import waiting

logger = logging.getLogger("roleml.managers.task")


class PoolStoppedError(RoleMLError, CancelledError, RuntimeError):
    """The refusal of a job after the stop of the pool's role.

    Programs may catch it like a standard executor's refusal, or like the error of a cancelled job.
    """

    code = "RML-R023"


class JobFuture(Future[Any]):
    """A future whose waits count as `waiting`. It stays pending while its job runs, so `cancel` works."""

    def __init__(self, sender: Sender) -> None:
        super().__init__()
        self._sender = sender
        self._failure: TaskFailure | None = None
        #: removes the job from its pool after a cancellation; None once the job has left the pool
        self.withdraw: Callable[[], object] | None = None
        #: returns a text about the job for the log; None once the job has left the pool
        self.describe: Callable[[], str] | None = None
        self._withdraws_itself = True
        self.when_done(JobFuture._handle_cancellation)

    def result(self, timeout: float | None = None) -> Any:
        self._await_outcome(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        self._await_outcome(timeout)
        return super().exception()

    def _await_outcome(self, timeout_s: float | None) -> None:
        if not self.done():
            self._sender.require_own_process()
            deadline = Deadline(timeout_s)
            with waiting():
                while not self._ends_within(deadline.next_wait_s()):
                    self.continue_waiting(deadline)
        self.mark_as_read()

    def _ends_within(self, timeout_s: float) -> bool:
        try:
            super().exception(timeout_s)
        except TimeoutError:
            return False
        return True

    def _get_snapshot(self) -> Any:
        """Mark the outcome as read. From Python 3.15, asyncio calls this instead of `result`."""
        self.mark_as_read()
        return super()._get_snapshot()  # type: ignore[misc, unused-ignore]  # earlier versions lack it

    def add_done_callback(self, fn: Callable[[Future[Any]], object]) -> None:
        super().add_done_callback(partial(_run_callback, self._sender, fn))

    # for the pool

    def continue_waiting(self, deadline: Deadline) -> None:
        """Log a long wait for this job, if that is due. Raises TimeoutError at the deadline."""
        describe = self.describe
        job = "a job" if describe is None else describe()
        if deadline.exhausted:
            raise TimeoutError(f"the time has run out for {job}")
        deadline.report(logger, "waiting for %s", job)

    def when_done(self, callback: Callable[[Any], object]) -> None:
        """Work like `add_done_callback`, for a function that never waits for a job."""
        super().add_done_callback(callback)

    def succeed(self, value: Any) -> None:
        """Set the result, unless the future was cancelled meanwhile."""
        with suppress(InvalidStateError):
            self.set_result(value)

    def fail(self, failure: TaskFailure) -> None:
        """Set the error of a failed task, unless the future was cancelled meanwhile."""
        self._failure = failure
        try:
            self.set_exception(failure.error)
        except InvalidStateError:
            self.mark_as_read()

    def cancel_without_withdrawal(self) -> bool:
        """Work like `cancel`, but take no lock of the pool or its actor. Call `leave_pool` later."""
        self._withdraws_itself = False
        return self.cancel()

    def leave_pool(self) -> None:
        """Remove a cancelled job from its pool, and cancel its task."""
        if (withdraw := self.withdraw) is not None:
            withdraw()

    def mark_as_read(self) -> None:
        """Keep a failure of the job from being reported as unnoticed."""
        if self._failure is not None:
            self._failure.mark_as_read()

    def _handle_cancellation(self) -> None:
        if self.cancelled():
            self.set_running_or_notify_cancel()  # without this, `wait` and `as_completed` never see it
            if self._withdraws_itself:
                self.leave_pool()


def _run_callback(sender: Sender, callback: Callable[[Future[Any]], object], future: Future[Any]) -> None:
    sender.continue_in_background()  # the callback may wait for a job that this thread would handle
    with sender.outlet.ctx.activate():
        try:
            callback(future)
        except PoolStoppedError as error:  # it has tried to replace a job that the stop has cancelled
            logger.info("%s", error)
        except BaseException as error:  # such as a failed check of pytest; the pool must go on
            sender.outlet.failures.add(f"a callback of {sender.outlet.source}", sender.title, error)
            if isinstance(error, KeyboardInterrupt):
                raise
            logger.exception("a callback for a job of %s failed", sender.title)
