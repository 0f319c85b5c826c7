"""The declaration `WorkerPool`, and its sessions."""

from __future__ import annotations

import _thread
import queue
import weakref
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sized
from concurrent.futures import Future
from contextlib import suppress
from numbers import Integral
from types import TracebackType
from typing import Any

from roleml.core.actor.senders.declaration import SenderDeclaration
from roleml.core.actor.senders.job_future import JobFuture
from roleml.core.actor.senders.job_sender import JobSender, SessionState
from roleml.core.actor.senders.roster import Roster
from roleml.core.context import RoleInstanceID
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import Args, Message, Payloads
from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting
from roleml.shared.waiting import LOOK_S, poll_s

#: For each slot of the relationship, `map` has at most this many unfinished jobs.
UNFINISHED_PER_SLOT = 2
#: The same for jobs whose results it has not yielded. So fast members stay busy behind a slow job.
UNYIELDED_PER_SLOT = 32

_EXAMPLE = "workers = rml.WorkerPool('worker')"


class WorkerPool(SenderDeclaration[JobSender]):
    """Declare a queue of jobs for the members of a relationship: ``workers = rml.WorkerPool("worker")``.

    A job is a call of a task. It waits here until an online member has a free slot, and jobs start in the
    order of their submission. A job runs at least once: if its member is lost, it goes to the head of the
    queue. It also stays at that member, which may only be cut off, and the first answer counts. An error of
    the handler is not retried, unless such a cut may have caused it.

    The queue is in no checkpoint. When the role stops, its unfinished jobs are cancelled.

    Args:
        relationship: the relationship whose members run the jobs.
        slots: the number of this pool's jobs that each member has at a time.
        attempts: a job fails once this many processes were lost while they had it, and have not returned.
            A member's clean stop does not count.
        rest_after: the number of failed jobs in a row after which a member gets none for a growing time,
            unless all members fail. With None, no member rests.
    """

    def __init__(
        self, relationship: str, *, slots: int = 1, attempts: int = 3, rest_after: int | None = 3
    ) -> None:
        super().__init__(relationship, _EXAMPLE)
        self._slots = _checked_count("slots", slots)
        self._attempts = _checked_count("attempts", attempts)
        self.__rest_after = None if rest_after is None else _checked_count("rest_after", rest_after)

    def _make_sender(self, roster: Roster, attribute: str) -> JobSender:
        return JobSender(
            roster, attribute, slots=self._slots, attempts=self._attempts, rest_after=self.__rest_after
        )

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
        ``lost`` is True. If no member can take a `LatestValue` of the role, it has that handler's error.
        Cancelling it also cancels a running task. If the submitting task is cancelled, so is the job.

        Raises:
            CallerError: the content cannot be sent.
            RuntimeError: the role was not added to an actor, or has been stopped. A handler that is still
                running during the stop may submit jobs.
        """
        return _submit(self._sender, channel_name, message or Message(args or {}, payloads or {}))

    def map(
        self, channel_name: str, jobs: Iterable[Args | Message], *, timeout: float | None = None
    ) -> Iterator[Any]:
        """Yield the result of each job, in order. A job is given by its args, or by a `Message`.

        This reads `jobs` at most 32 items ahead for each slot of the relationship, so they may be endless.
        For the same reason, `jobs` must not wait for the results of earlier jobs.
        No job starts before the loop does. The first error ends the loop. If the loop is left, the remaining
        jobs are cancelled.

        Raises:
            TimeoutError: in the loop, if the next result is still missing `timeout`
                seconds after this call.
        """
        if isinstance(jobs, Mapping | Message | str):
            raise TypeError(
                f"map needs one item for each job, as in [{{'seed': 1}}], not a {type(jobs).__name__}"
            )
        sender, channel = self._sender, to_standardized_name(channel_name)
        key = object()
        results = self._results(sender, _Window(sender, channel, iter(jobs), Deadline(timeout)), key)
        is_empty = isinstance(jobs, Sized) and len(jobs) == 0
        if not is_empty:
            sender.unread_maps[key] = channel
            weakref.finalize(results, sender.warn_of_unread_map, key).atexit = False
        return results

    def _results(self, sender: JobSender, window: _Window, key: object) -> Iterator[Any]:
        sender.unread_maps.pop(key, None)
        try:
            while True:
                members = sender.outlet.ctx.relationships.optional_members(self.relationship)
                window.fill(self._slots * max(len(members), 1))
                if window.is_exhausted:
                    break
                if window.has_result:
                    yield window.pop_result()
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

    The first job chooses the online member with the fewest sessions. If that member is lost, has restarted or
    cannot take a `LatestValue`, all unfinished and later jobs fail with a `HandlerError` whose ``lost`` is
    True: begin a new session then. Jobs that are unfinished at the end of the block still run.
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

    def __init__(
        self, sender: JobSender, channel: str, jobs: Iterator[Args | Message], deadline: Deadline
    ) -> None:
        self._sender = sender
        self._channel = channel
        self._jobs: Iterator[Args | Message] | None = jobs
        self._deadline = deadline
        #: the wait for the oldest job, once it has begun
        self._wait: Deadline | None = None
        self.futures: deque[JobFuture] = deque()
        #: the error that has ended the input; the results before it come first
        self.error: Exception | None = None
        self._unfinished = 0
        #: has an item for each job that has finished
        self._finished: queue.SimpleQueue[None] = queue.SimpleQueue()

    @property
    def is_exhausted(self) -> bool:
        return self._jobs is None and not self.futures

    @property
    def has_result(self) -> bool:
        return bool(self.futures) and self.futures[0].done()

    def pop_result(self) -> Any:
        self._wait = None
        return self.futures.popleft().result()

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
        """Wait until a job has finished. Raises TimeoutError at the deadline, unless the oldest one has."""
        self._sender.require_own_process()
        if self._wait is None:
            timeout_s = self._deadline.timeout_s
            self._wait = Deadline(None if timeout_s is None else timeout_s - self._deadline.waited_s)
        with waiting():
            while not self._any_job_ends_within(min(poll_s(LOOK_S), self._wait.next_wait_s())):
                if self.futures and not self.has_result:
                    self.futures[0].continue_waiting(self._wait)

    def _any_job_ends_within(self, timeout_s: float) -> bool:
        try:
            self._finished.get(timeout=timeout_s)
        except queue.Empty:
            return False
        self._unfinished -= 1
        return True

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
