"""The sender of a `WorkerPool`: it calls a task for each job, and repeats a job whose member is lost."""

from __future__ import annotations

import contextvars
import itertools
import logging
import time
from collections.abc import Collection, Reversible
from dataclasses import dataclass, field
from functools import partial

from roleml.core.actor.senders.base import Send, Sender
from roleml.core.actor.senders.job_future import JobFuture
from roleml.core.actor.senders.job_queue import Affinity, JobQueue, QueuedJob
from roleml.core.actor.senders.outlet import Outcome, Outlet, TaskFailure, is_answer
from roleml.core.context import RoleInstanceID
from roleml.core.executions import executions_here
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import Message
from roleml.messaging.cancellation import Cancellation, current_cancellation
from roleml.messaging.exceptions import MessagingError
from roleml.messaging.requests import Pending, Restarts
from roleml.shared.clock import shared_clock
from roleml.shared.deadline import Deadline
from roleml.shared.executors import shared_pool
from roleml.shared.units import counted, some_of

logger = logging.getLogger("roleml.managers.task")

#: The time without an online member after which waiting jobs are logged. At the start, none is known yet.
STALL_WARNING_S = 3.0
#: After this many calls, the sender lets other threads run. In a simulation, each call wakes a thread of
#: its member. If hundreds compete for the GIL, a tiny job costs 50% more.
CALLS_BEFORE_YIELD = 24


@dataclass(eq=False)
class SessionState(Affinity):
    """A session, with the process that has its state."""

    #: the id of the process that has answered first, and the mark of its role; a member need not tell them
    process: str = ""
    role_mark: int = 0
    #: the one error of all its jobs after the loss of its member
    loss: TaskFailure | None = None


@dataclass(eq=False)
class _Attempt:
    """One call of a job's task. The request is missing while it is being sent."""

    member: RoleInstanceID
    task: Pending | None = None


@dataclass(eq=False, slots=True)
class _Job(QueuedJob):
    channel: str
    message: Message
    future: JobFuture
    #: the submitter's variables, for tracing and accounting, but without its task
    context: contextvars.Context
    #: the task that has submitted it, and whose cancellation cancels it
    submitter: Cancellation | None
    #: None while it waits, and after its end
    attempt: _Attempt | None = None
    #: the members whose loss has ended an attempt
    losses: tuple[RoleInstanceID, ...] = ()


@dataclass(eq=False)
class _SubmittedJobs:
    """The unfinished jobs of one task. It is also the callback for that task's cancellation."""

    futures: dict[JobFuture, None] = field(default_factory=dict)

    def __call__(self) -> None:
        """Cancel the jobs in another thread, which may run the futures' callbacks."""
        shared_pool().submit(partial(_cancel_all, list(self.futures)))


class JobSender(Sender):
    """The jobs of one `WorkerPool`. Futures are completed without the lock, since they run callbacks."""

    def __init__(self, outlet: Outlet, attribute: str, relationship: str, slots: int, attempts: int) -> None:
        super().__init__(outlet, attribute, relationship)
        self._attempts = attempts
        self._queue = JobQueue[_Job](slots)
        self._by_submitter: dict[Cancellation, _SubmittedJobs] = {}
        #: While its role stops, the pool only takes the jobs of handlers. Once closed, it takes none.
        self._is_stopping = self._is_closed = False
        #: the time for which jobs have waited without an online member
        self._stall: Deadline | None = None
        self._call_numbers = itertools.count(1)

    def submit(self, channel: str, message: Message, session: SessionState | None) -> JobFuture:
        """Queue a job. See `WorkerPool.submit`."""
        check_cancelled()
        message = self.outlet.copy(message, f"{self.title} ({channel})")
        context = contextvars.copy_context()
        submitter = current_cancellation.get()
        if submitter is not None:
            context.run(current_cancellation.set, None)
        future = JobFuture(self)
        job = _Job(session, channel, message, future, context, submitter)
        with self._lock:
            is_open = not self._is_closed and (not self._is_stopping or executions_here())
            is_accepted = is_open and not (session is not None and session.is_broken)
            if is_accepted:
                self._add(job)
        if is_accepted:
            try:
                self._send_one()
            except KeyboardInterrupt:  # the caller gets no future
                future.cancel()
                raise
        elif session is not None and session.is_broken:
            self._fail_in_session([job])
        else:
            future.cancel()
        return future

    def end_session(self, session: SessionState) -> None:
        with self._lock:
            self._queue.end_session(session)

    def _add(self, job: _Job) -> None:
        self._queue.add(job)
        job.future.withdraw = partial(self._withdraw, job)
        if job.submitter is None:
            return
        jobs = self._by_submitter.get(job.submitter)
        if jobs is None:
            jobs = self._by_submitter[job.submitter] = _SubmittedJobs({job.future: None})
            job.submitter.when_cancelled(jobs)
        elif job.submitter.cancelled:  # after the check, and perhaps after its other jobs were listed
            shared_pool().submit(job.future.cancel)
        jobs.futures[job.future] = None

    def _remove(self, job: _Job) -> None:
        self._queue.remove(job)
        job.attempt = job.future.withdraw = None
        if job.submitter is not None:
            jobs = self._by_submitter[job.submitter]
            del jobs.futures[job.future]
            if not jobs.futures:
                del self._by_submitter[job.submitter]
                job.submitter.remove_callback(jobs)

    def _withdraw(self, job: _Job) -> None:
        """Remove a job whose future was cancelled, and cancel its task."""
        with self._lock:
            if job.future.withdraw is None:
                return
            attempt = job.attempt
            self._remove(job)
            self._track_stall()
        if attempt is not None:
            self._cancel_tasks([attempt])
            self.continue_in_background()

    # attempts

    def _next_send(self) -> Send | None:
        while (job := self._queue.start_next()) is not None and job.future.cancelled():
            self._remove(job)
        self._track_stall()
        if job is None:
            return None
        assert job.member is not None
        job.attempt = _Attempt(job.member)
        return partial(job.context.run, self._send, job, job.attempt)

    def _send(self, job: _Job, attempt: _Attempt) -> None:
        restarts = Restarts.IGNORE if job.affinity is None else Restarts.IDENTIFY
        try:
            (task,) = self.outlet.post([attempt.member], job.channel, job.message, restarts)
        except KeyboardInterrupt:
            with self._lock:
                if job.attempt is attempt:
                    self._retry(job, attempt.member, counts=False)
            raise
        attempt.task = task
        if job.attempt is attempt:  # read after the change: whoever ends the attempt later sees the task
            self._when_ended(task, partial(self._handle_ended_task, job, attempt, task))
        else:
            self.outlet.cancel(task)
        if next(self._call_numbers) % CALLS_BEFORE_YIELD == 0:
            time.sleep(0)

    def _cancel_tasks(self, attempts: Collection[_Attempt]) -> None:
        for attempt in attempts:
            if attempt.task is not None:
                self.outlet.cancel(attempt.task)

    def _handle_ended_task(self, job: _Job, attempt: _Attempt, task: Pending) -> None:
        if job.attempt is not attempt:
            return
        outcome = self.outlet.outcome_of(task)
        with self._lock:
            if job.attempt is not attempt:
                return
            has_ended = outcome is Outcome.ABANDONED or (
                outcome is Outcome.ANSWERED and not self._is_from_other_instance(job, task)
            )
            if has_ended:
                self._remove(job)
            elif outcome is Outcome.ANSWERED:
                self._break_sessions(self._queue.break_session(_session_of(job)))
            else:
                self._pause(attempt.member)
                if job.attempt is attempt:  # otherwise, it has failed with its session
                    self._retry(job, attempt.member, counts=outcome is Outcome.LOST, cause=task.error)
        if outcome is Outcome.ABANDONED:
            job.future.cancel()
        elif has_ended:
            self._complete(job.future, task)

    @staticmethod
    def _is_from_other_instance(job: _Job, task: Pending) -> bool:
        """Return True if another process or role object has answered a session's earlier jobs."""
        if job.affinity is None or not task.process:
            return False
        session = _session_of(job)
        session.process = session.process or task.process
        session.role_mark = session.role_mark or task.role_mark
        return session.process != task.process or task.role_mark not in (0, session.role_mark)

    def _complete(self, future: JobFuture, task: Pending) -> None:
        if task.error is None:
            try:
                value = task.value()
            except MessagingError:  # it cannot be decoded, which is now the task's error
                pass
            else:
                future.succeed(value)
                return
        future.fail(self.outlet.failure_of(task))

    def _retry(
        self, job: _Job, member: RoleInstanceID, *, counts: bool, cause: BaseException | None = None
    ) -> None:
        """Requeue a running job, or let it fail if this loss `counts` as its last attempt."""
        if counts:
            job.losses += (member,)
        if len(job.losses) < self._attempts:
            text = f"{self.title} repeats a job of {job.channel!r}, since {member} has not finished it"
            shared_pool().submit(partial(self._log, logging.INFO, text))
            job.attempt = None
            self._queue.requeue(job)
        else:
            self._remove(job)
            shared_pool().submit(partial(self._give_up, job, cause))

    def _give_up(self, job: _Job, cause: BaseException | None) -> None:
        text = (
            f"{self.title} has given up a job of {job.channel!r} after {counted(self._attempts, 'attempt')}, "
            f"since it has lost {', '.join(map(str, job.losses))}. The job may crash its member; if it does "
            "not, raise 'attempts'"
        )
        if cause is not None:
            text += f". The last error was: {cause}"
        job.future.fail(self.outlet.loss(job.losses[-1], job.channel, text))

    # members

    def _open(self, member: RoleInstanceID) -> None:
        self._queue.open(member)

    def _suspend(self, member: RoleInstanceID) -> None:
        for job in self._queue.running_at(member):
            self._take_waiting_answer(job)
        self._break_sessions(self._queue.suspend(member))

    def _take_waiting_answer(self, job: _Job) -> None:
        """Complete a running job if its answer has arrived, since the news of a stop may overtake that."""
        task = None if job.attempt is None else job.attempt.task
        if task is not None and is_answer(task) and not self._is_from_other_instance(job, task):
            self._remove(job)
            shared_pool().submit(partial(self._complete, job.future, task))

    def _drop(self, member: RoleInstanceID, *, has_crashed: bool) -> None:
        self._suspend(member)
        jobs = self._queue.running_at(member)
        self._cancel_in_background(jobs)
        for job in jobs:
            self._retry(job, member, counts=has_crashed)
        self._queue.forget(member)

    def _cancel_in_background(self, jobs: Collection[_Job]) -> None:
        """End the attempts of these jobs, and cancel their tasks."""
        attempts = [job.attempt for job in jobs if job.attempt is not None]
        for job in jobs:
            job.attempt = None
        if attempts:
            shared_pool().submit(partial(self._cancel_tasks, attempts))

    def _break_sessions(self, jobs: Collection[_Job]) -> None:
        """Remove the jobs of broken sessions, and let them fail."""
        if jobs:
            self._cancel_in_background(jobs)
            for job in jobs:
                self._remove(job)
            shared_pool().submit(partial(self._fail_in_session, jobs))

    def _fail_in_session(self, jobs: Collection[_Job]) -> None:
        for job in jobs:
            session = _session_of(job)
            assert session.member is not None
            text = (
                f"a session of {self.title} has ended, since {session.member} was lost or has restarted; "
                "begin a new session"
            )
            with self._lock:
                session.loss = session.loss or self.outlet.loss(session.member, job.channel, text)
            job.future.fail(session.loss)

    # waits without an online member

    def _track_stall(self) -> None:
        if not self._queue.stalled_jobs:
            self._stall = None
        elif self._stall is None:
            self._stall = Deadline()
            shared_clock().after(STALL_WARNING_S, partial(self._warn_of_stall, self._stall))

    def _warn_of_stall(self, stall: Deadline) -> None:
        described = self.describe_stall()
        if described is not None and self._stall is stall:
            self._log(logging.WARNING, f"{self.title}: {described[0]}")

    def _log(self, level: int, text: str) -> None:
        with self.outlet.ctx.activate():
            logger.log(level, "%s", text)

    def describe_stall(self) -> tuple[str, float] | None:
        stall, jobs = self._stall, self._queue.stalled_jobs
        if stall is None or not jobs:
            return None
        members = self.outlet.ctx.relationships.optional_members(self.relationship)
        if members:
            cause = (
                f"no member of {self.relationship!r} is online; start {some_of(sorted(map(str, members)))}"
            )
        else:
            cause = f"the relationship {self.relationship!r} has no members"
        return f"{counted(jobs, 'job')} cannot start, since {cause}", stall.waited_s

    # the end of the role

    def stop_waits(self) -> None:
        with self._lock:
            self._is_stopping = True
            jobs = self._queue.jobs()
        self._cancel_at_stop([job for job in jobs if not job.context.copy().run(executions_here)])

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            self._pauses.clear()
            jobs = self._queue.jobs()
        self._cancel_at_stop(jobs)

    def _cancel_at_stop(self, jobs: Collection[_Job]) -> None:
        if jobs:
            self._log(logging.INFO, f"{self.title} cancels {counted(len(jobs), 'job')}, since its role stops")
            _cancel_all([job.future for job in jobs])


def _cancel_all(futures: Reversible[JobFuture]) -> None:
    for future in reversed(futures):  # the waiting ones first, or they would start
        future.cancel()


def _session_of(job: _Job) -> SessionState:
    assert isinstance(job.affinity, SessionState)
    return job.affinity
