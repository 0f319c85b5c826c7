"""The declaration `WorkerPool`, and its sessions."""

from __future__ import annotations

import _thread
import queue
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import suppress
from numbers import Integral
from types import TracebackType
from typing import Any

from roleml.core.actor.senders.declaration import SenderDeclaration
from roleml.core.actor.senders.job_future import JobFuture
from roleml.core.actor.senders.job_sender import JobSender, SessionState
from roleml.core.actor.senders.outlet import Outlet
from roleml.core.context import RoleInstanceID
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import Args, Message, Payloads
from roleml.shared.executors import waiting
from roleml.shared.waiting import take

#: For each slot of the relationship, `map` has at most this many unfinished jobs.
UNFINISHED_PER_SLOT = 2
#: The same for jobs whose results it has not yielded. So fast members stay busy behind a slow job.
UNYIELDED_PER_SLOT = 32

_EXAMPLE = "workers = rml.WorkerPool('worker')"


class WorkerPool(SenderDeclaration[JobSender]):
    """Declare a queue of jobs for the members of a relationship: ``workers = rml.WorkerPool("worker")``.

    A job is a call of a task. It waits here until an online member has a free slot, and jobs start in the
    order of their submission. A job runs at least once: if its member is lost, it goes to the head of the
    queue. An error of the handler is never retried.

    The queue is in no checkpoint. When the role stops, its unfinished jobs are cancelled.

    Args:
        relationship: the relationship whose members run the jobs.
        slots: the number of this pool's jobs that each member has at a time.
        attempts: the number of lost members after which a job fails. A member's clean stop does not count.
    """

    def __init__(self, relationship: str, *, slots: int = 1, attempts: int = 3) -> None:
        super().__init__(relationship, _EXAMPLE)
        self._slots = _checked_count("slots", slots)
        self._attempts = _checked_count("attempts", attempts)

    def _make_sender(self, outlet: Outlet, attribute: str) -> JobSender:
        return JobSender(outlet, attribute, self.relationship, self._slots, self._attempts)

    def submit(
        self,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
    ) -> Future[Any]:
        """Queue a call of a task, and return its future. The content is copied, so you may change it.

        The future has the errors of `Role.call_task`. After the last attempt, it has a `HandlerError` whose
        ``lost`` is True. Cancelling it also cancels a running task. If the submitting task is cancelled, so
        is the job.

        Raises:
            CallerError: the content cannot be sent.
            RuntimeError: the role was not added to an actor.
        """
        return _submit(self._sender, channel_name, message or Message(args or {}, payloads or {}))

    def map(self, channel_name: str, jobs: Iterable[Args | Message]) -> Iterator[Any]:
        """Yield the result of each job, in order. A job is given by its args, or by a `Message`.

        This reads `jobs` at most 32 items ahead for each slot of the relationship, so they may be endless.
        The first error ends the loop. If the loop is left, the remaining jobs are cancelled.
        """
        if isinstance(jobs, Mapping | Message | str):
            raise TypeError(
                f"map needs one item for each job, as in [{{'seed': 1}}], not a {type(jobs).__name__}"
            )
        return self._results(self._sender, to_standardized_name(channel_name), iter(jobs))

    def _results(self, sender: JobSender, channel: str, jobs: Iterator[Args | Message]) -> Iterator[Any]:
        window = _Window(sender, channel, jobs)
        try:
            while True:
                members = sender.outlet.ctx.relationships.optional_members(self.relationship)
                window.fill(self._slots * max(len(members), 1))
                if not window.futures:
                    break
                if window.futures[0].done():
                    yield window.futures.popleft().result()
                else:
                    window.await_any_job()
        finally:
            window.cancel()
        if window.error is not None:
            raise window.error

    def session(self) -> WorkerSession:
        """Return a context manager whose jobs all go to one process, which may keep state for them."""
        return WorkerSession(self._sender)


class WorkerSession:
    """Jobs of a `WorkerPool` that go to one member. An idle session holds no slot.

    The first job chooses the online member with the fewest sessions. If that member is lost or has restarted,
    all unfinished and later jobs fail with a `HandlerError` whose ``lost`` is True: begin a new session then.
    Jobs that are unfinished at the end of the block still run.
    """

    def __init__(self, sender: JobSender) -> None:
        self._sender = sender
        self._state = SessionState()

    def __enter__(self) -> WorkerSession:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._sender.end_session(self._state)

    @property
    def member(self) -> RoleInstanceID | None:
        """The member of this session, or None until it is chosen."""
        return self._state.member

    def submit(
        self,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
    ) -> Future[Any]:
        """Work like `WorkerPool.submit`, but never repeat the job. Raises RuntimeError after the block."""
        self._sender.require_own_process()
        if not self._state.is_open:
            raise RuntimeError(f"this session of {self._sender.title} has ended; submit within its block")
        return _submit(
            self._sender, channel_name, message or Message(args or {}, payloads or {}), self._state
        )


class _Window:
    """The jobs of one `map` whose results it has not yielded."""

    def __init__(self, sender: JobSender, channel: str, jobs: Iterator[Args | Message]) -> None:
        self._sender = sender
        self._channel = channel
        self._jobs: Iterator[Args | Message] | None = jobs
        self.futures: deque[JobFuture] = deque()
        #: the error that has ended the input; the results before it come first
        self.error: Exception | None = None
        self._unfinished = 0
        #: has an item for each job that has finished
        self._finished: queue.SimpleQueue[None] = queue.SimpleQueue()

    def fill(self, slots: int) -> None:
        """Submit further jobs, as far as the limits for this number of slots allow."""
        while not self._finished.empty():
            self._finished.get()
            self._unfinished -= 1
        while self._jobs is not None:
            if (
                self._unfinished >= UNFINISHED_PER_SLOT * slots
                or len(self.futures) >= UNYIELDED_PER_SLOT * slots
            ):
                return
            try:
                self._add(next(self._jobs))
            except StopIteration:
                self._jobs = None
            except Exception as error:  # noqa: BLE001  # `map` raises it in its place
                self._jobs = None
                self.error = error

    def _add(self, job: Args | Message) -> None:
        future = _submit(self._sender, self._channel, job if isinstance(job, Message) else Message(job, {}))
        self.futures.append(future)
        self._unfinished += 1
        finished = self._finished
        future.when_done(lambda _: finished.put(None))

    def await_any_job(self) -> None:
        self._sender.require_own_process()
        with waiting():
            take(self._finished)
        self._unfinished -= 1

    def cancel(self) -> None:
        """Cancel the remaining jobs. Their failures no longer matter.

        The garbage collector may call this in a thread that holds any lock, so a bare thread does the rest.
        """
        cancelled = [future for future in self.futures if future.cancel_without_withdrawal()]
        for future in self.futures:
            future.mark_as_read()
        if cancelled:
            with suppress(RuntimeError):  # the interpreter is ending
                _thread.start_new_thread(_leave_pool, (cancelled,))


def _leave_pool(futures: list[JobFuture]) -> None:
    for future in futures:
        future.leave_pool()


def _submit(
    sender: JobSender, channel_name: str, message: Message, session: SessionState | None = None
) -> JobFuture:
    return sender.submit(to_standardized_name(channel_name), message, session)


def _checked_count(name: str, value: Any) -> int:
    text = f"{name!r} of a WorkerPool is {value!r}; write a whole number from 1"
    if isinstance(value, bool) or not isinstance(value, Integral):
        raise TypeError(text)
    if value < 1:
        raise ValueError(text)
    return int(value)
