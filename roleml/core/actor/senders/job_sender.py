"""The sender of a `WorkerPool`: it calls a task for each job, and repeats a job whose member is lost."""

from __future__ import annotations

import contextvars
import itertools
import logging
import time
from collections import deque
from collections.abc import Collection, Reversible
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from roleml.core.actor.senders.base import Send, Sender
from roleml.core.actor.senders.job_future import JobFuture, PoolStoppedError
from roleml.core.actor.senders.job_queue import Affinity, JobQueue, QueuedJob, Standing, without
from roleml.core.actor.senders.member import Member
from roleml.core.actor.senders.outlet import (
    Identity,
    Outcome,
    TaskFailure,
    has_failed_in_call,
    is_answer,
    is_from_successor,
)
from roleml.core.actor.senders.roster import RESTS_S, Pool, Roster
from roleml.core.context import RoleInstanceID
from roleml.core.executions import executions_here
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import Message
from roleml.messaging.cancellation import Cancellation, current_cancellation
from roleml.messaging.exceptions import MessagingError
from roleml.messaging.requests import Pending
from roleml.shared.deadline import Deadline
from roleml.shared.executors import shared_pool
from roleml.shared.interruptions import is_interrupted
from roleml.shared.units import counted, some_of

logger = logging.getLogger("roleml.managers.task")

#: The time without an online member after which waiting jobs are logged. At the start, none is known yet.
STALL_WARNING_S = 3.0
#: The further time if members are online, but have yet to answer. Loading a model takes a while.
HELD_WARNING_S = 27.0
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


@dataclass(eq=False, slots=True)
class _Attempt:
    """One call of a job's task. The request is missing while it is being sent."""

    member: RoleInstanceID
    addressee: Identity
    task: Pending | None = None
    #: true from the loss of its member until the return of the same process
    is_cut_off: bool = False
    was_cut_off: bool = False


@dataclass(eq=False, slots=True)
class _Job(QueuedJob):
    channel: str
    message: Message
    future: JobFuture
    #: the submitter's variables, for tracing and accounting, but without its task
    context: contextvars.Context
    #: the task that has submitted it, and whose cancellation cancels it
    submitter: Cancellation | None
    #: one for each of its `members`; the first answer counts
    attempts: tuple[_Attempt, ...] = ()
    #: the members that were lost during an attempt, and whose process has not returned
    losses: tuple[RoleInstanceID, ...] = ()


@dataclass(eq=False)
class _SubmittedJobs:
    """The unfinished jobs of one task. It is also the callback for that task's cancellation."""

    futures: dict[JobFuture, None] = field(default_factory=dict)

    def __call__(self) -> None:
        """Cancel the jobs in another thread, which may run the futures' callbacks."""
        shared_pool().submit(partial(_cancel_all, list(self.futures)))


class JobSender(Sender, Pool):
    """The jobs of one `WorkerPool`. Futures are completed without the lock, since they run callbacks."""

    def __init__(
        self, roster: Roster, attribute: str, *, slots: int, attempts: int, rest_after: int | None
    ) -> None:
        super().__init__(roster, attribute)
        roster.pools.append(self)
        self.rest_after = rest_after
        self._attempts = attempts
        self._queue = JobQueue[_Job](slots)
        #: the calls that `fill_slots` has decided on
        self._decided: deque[Send] = deque()
        self._by_submitter: dict[Cancellation, _SubmittedJobs] = {}
        #: While its role stops, the pool only takes the jobs of handlers. Once closed, it takes none.
        self._is_stopping = self._is_closed = False
        #: the number of the newest job that was unfinished when ``run()`` returned, or 0
        self._last_left_job = 0
        #: the channel of each `map` whose results nobody has begun to read
        self.unread_maps: dict[object, str] = {}
        self._has_run_returned = False
        #: the time for which jobs have waited without a ready member
        self._stall: Deadline | None = None
        self._call_numbers = itertools.count(1)

    def submit(self, channel: str, message: Message, session: SessionState | None) -> JobFuture:
        """Queue a job. See `WorkerPool.submit`."""
        check_cancelled()
        message, _ = self.outlet.copy(message, f"{self.title} ({channel})")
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
            raise PoolStoppedError(f"{self.title} takes no more jobs, since its role has been stopped")
        return future

    def end_session(self, session: SessionState) -> None:
        with self._lock:
            self._queue.end_session(session)

    def _add(self, job: _Job) -> None:
        self._queue.add(job)
        job.future.withdraw = partial(self._withdraw, job)
        job.future.describe = partial(self._describe_job, job)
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
        job.attempts = ()
        job.future.withdraw = job.future.describe = None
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
            attempts = job.attempts
            self._remove(job)
            for attempt in attempts:
                self._roster.record_cancellation(attempt.member, self)
            self._track_stall()
        if attempts:
            self._cancel_tasks(attempts)
            self.continue_in_background()

    def _abort(self, job: _Job) -> None:
        """Remove a job, and cancel its unfinished tasks."""
        for attempt in job.attempts:
            self._end_attempt(job, attempt)
        self._remove(job)

    def _has_work(self) -> bool:
        return self._queue.open_members > 0 and bool(self._queue.jobs())

    # attempts

    def _next_send(self) -> Send | None:
        return self._send_decided if self._decided else self._begin_attempt()

    def fill_slots(self) -> None:
        self._decided.extend(iter(self._begin_attempt, None))

    def send_filled_slots(self) -> None:
        if self._decided:
            self._send_one()

    def _send_decided(self) -> None:
        while self._decided:
            self._decided.popleft()()

    def _begin_attempt(self) -> Send | None:
        job = self._start_next_job()
        if job is None and self._queue.stalled_jobs:
            self._fail_jobs_without_value()
        self._track_stall()
        if job is None:
            return None
        member = job.members[-1]
        attempt = _Attempt(member, self._roster.members[member].identity)
        job.attempts += (attempt,)
        return partial(job.context.run, self._send, job, attempt)

    def _start_next_job(self) -> _Job | None:
        while (job := self._queue.start_next()) is not None:
            member = job.members[-1]
            if job.future.cancelled():
                self._abort(job)
            elif job.losses and self._roster.ask_if_unheard(member):
                self._queue.release_slot(job, member)
                self._queue.requeue(job)
            else:
                break
        return job

    def _fail_jobs_without_value(self) -> None:
        """Give the waiting jobs the error of a value's handler, if no member can take that value."""
        if self._roster.departed or not self._queue.has_only_unable_members:
            return
        _, task = next(filter(None, map(Member.inability, self._roster.members.values())))
        jobs = self._queue.waiting_jobs()
        for job in jobs:
            self._abort(job)
        self._in_background(partial(self._fail_like, task, jobs))

    def _fail_like(self, task: Pending, jobs: Collection[_Job]) -> None:
        assert task.error is not None
        unread = self.outlet.failed_task(RoleInstanceID(*task.target), task.channel, task.error)
        failure = self.outlet.failure_of(unread)
        for job in jobs:
            job.future.fail(failure)

    def _send(self, job: _Job, attempt: _Attempt) -> None:
        try:
            (task,) = self.outlet.post([attempt.member], job.channel, job.message, attempt.addressee)
        except KeyboardInterrupt:
            with self._lock:
                if attempt in job.attempts:
                    self._repeat(job, attempt, is_lost=False)
            raise
        attempt.task = task
        if attempt in job.attempts:  # read after the change: whoever ends the attempt later sees the task
            self._when_ended(task, partial(self._handle_ended_task, job, attempt, task))
        else:
            self.outlet.cancel(task)
        if next(self._call_numbers) % CALLS_BEFORE_YIELD == 0:
            time.sleep(0)

    def _end_attempt(self, job: _Job, attempt: _Attempt) -> None:
        """Free the slot of an attempt, and cancel its task if that is unfinished."""
        job.attempts = without(job.attempts, attempt)
        self._queue.release_slot(job, attempt.member)
        if attempt.task is None or not attempt.task.done:
            self._in_background(partial(self._cancel_tasks, [attempt]))

    def _cancel_tasks(self, attempts: Collection[_Attempt]) -> None:
        for attempt in attempts:
            if attempt.task is not None:
                self.outlet.cancel(attempt.task)

    def _handle_ended_task(self, job: _Job, attempt: _Attempt, task: Pending) -> None:
        if attempt not in job.attempts:
            return
        outcome = self.outlet.outcome_of(task, attempt.addressee.process)
        with self._lock:
            if attempt not in job.attempts:
                return
            if outcome is Outcome.ABANDONED:
                self._abort(job)
            elif outcome is not Outcome.ANSWERED:
                self._roster.pause(attempt.member)
                if attempt in job.attempts:  # otherwise, it has failed with its session
                    self._repeat(job, attempt, is_lost=outcome is Outcome.LOST)
                return
            elif self._is_from_other_instance(job, task):
                self._break_sessions(self._queue.break_session(_session_of(job)))
                return
            elif not self._take_answer(job, attempt, task):
                return
        if outcome is Outcome.ABANDONED:
            job.future.cancel()
        else:
            self._complete(job.future, task)

    def _take_answer(self, job: _Job, attempt: _Attempt, task: Pending) -> bool:
        """Remove an answered job, and cancel its other attempts. Its future has yet to be completed.

        Returns False if the job goes on instead, since a cut may have caused the error of this attempt.
        """
        if attempt.was_cut_off and task.error is not None:
            runs_elsewhere = any(not each.is_cut_off for each in job.attempts if each is not attempt)
            if runs_elsewhere or has_failed_in_call(task):
                self._resume(job, attempt)
                self._repeat(job, attempt, is_lost=False)
                return False
        for other in job.attempts:
            if other is not attempt:
                self._end_attempt(job, other)
                self._roster.record_cancellation(other.member, self)
        self._remove(job)
        if task.error is None:
            self._roster.record_success(attempt.member, self)
        elif rest_s := self._roster.record_failure(attempt.member, self):
            text = f"{self.title} lets {attempt.member} rest for {rest_s:g} s, since its jobs keep failing"
            is_first = rest_s == RESTS_S[0]  # that one also begins if all members are about to fail
            self._in_background(partial(self._log, logging.INFO if is_first else logging.WARNING, text))
        return True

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

    def _repeat(self, job: _Job, attempt: _Attempt, *, is_lost: bool) -> None:
        """End an attempt that will get no answer, and offer its job to other members."""
        self._end_attempt(job, attempt)
        if not attempt.is_cut_off:  # otherwise, its loss has been handled
            self._offer_again(job, attempt, is_lost=is_lost)

    def _offer_again(self, job: _Job, attempt: _Attempt, *, is_lost: bool) -> None:
        """Requeue a job unless it runs at an online member, or let it fail after too many losses."""
        if is_lost:
            job.losses += (attempt.member,)
            self._roster.record_loss()
        if not all(each.is_cut_off for each in job.attempts):
            return
        if len(job.losses) < self._attempts:
            text = (
                f"{self.title} repeats a job of {job.channel!r}, since {attempt.member} has not finished it"
            )
            self._in_background(partial(self._log, logging.INFO, text))
            self._queue.requeue(job)
        else:
            cause = None if attempt.task is None else attempt.task.error
            self._abort(job)
            self._in_background(partial(self._give_up, job, cause))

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

    def admit(self, member: Member) -> None:
        self.rank(member)
        for job, attempt in self._attempts_at(member):
            is_addressed = attempt.addressee.process != ""
            if is_addressed and attempt.addressee.process == member.identity.process:
                self._resume(job, attempt)
            elif is_addressed or attempt.is_cut_off:
                self._repeat(job, attempt, is_lost=False)

    def _resume(self, job: _Job, attempt: _Attempt) -> None:
        """Take back the loss of an attempt, if there was one, since its process is online."""
        if attempt.is_cut_off:
            attempt.is_cut_off = False
            job.losses = without(job.losses, attempt.member)
            self._queue.resume(job)

    def rank(self, member: Member) -> None:
        standing = member.standing(self.title)
        if self._queue.rank(member.id, standing):
            if standing is Standing.UNABLE:
                self._break_sessions(self._queue.break_sessions_at(member.id))
            self.continue_in_background()

    def standing_of(self, member: RoleInstanceID) -> Standing | None:
        return self._queue.standing_of(member)

    def suspend(self, member: Member) -> None:
        for job, attempt in self._attempts_at(member):
            self._take_waiting_answer(job, attempt)
        self._queue.suspend(member.id)
        self._break_sessions(self._queue.break_sessions_at(member.id))

    def _take_waiting_answer(self, job: _Job, attempt: _Attempt) -> None:
        """Complete a running job if its answer has arrived, since the news of a stop may overtake that."""
        task = attempt.task
        if task is None or not is_answer(task) or is_from_successor(task, attempt.addressee.process):
            return
        if not self._is_from_other_instance(job, task) and self._take_answer(job, attempt, task):
            self._in_background(partial(self._complete, job.future, task))

    def cut_off(self, member: Member) -> None:
        for job, attempt in self._attempts_at(member):
            if not attempt.is_cut_off:
                attempt.is_cut_off = attempt.was_cut_off = True
                self._offer_again(job, attempt, is_lost=True)

    def drop(self, member: Member) -> None:
        for job, attempt in self._attempts_at(member):
            self._repeat(job, attempt, is_lost=False)
        self._queue.forget(member.id)

    def _attempts_at(self, member: Member) -> list[tuple[_Job, _Attempt]]:
        jobs = self._queue.running_at(member.id)
        return [(job, attempt) for job in jobs for attempt in job.attempts if attempt.member == member.id]

    def _break_sessions(self, jobs: Collection[_Job]) -> None:
        """Remove the jobs of broken sessions, and let them fail."""
        if jobs:
            for job in jobs:
                self._abort(job)
            self._in_background(partial(self._fail_in_session, jobs))

    def _fail_in_session(self, jobs: Collection[_Job]) -> None:
        for job in jobs:
            session = _session_of(job)
            assert session.member is not None
            with self._lock:
                session.loss = session.loss or self._loss_of_session(session.member, job.channel)
            job.future.fail(session.loss)

    def _loss_of_session(self, member_id: RoleInstanceID, channel: str) -> TaskFailure:
        member = self._roster.members.get(member_id)
        cause = "was lost or has restarted"
        if member is not None and (inability := member.inability()):
            title, task = inability
            cause = f"cannot take the value of {title} ({task.error})"
        text = f"a session of {self.title} has ended, since {member_id} {cause}; begin a new session"
        return self.outlet.loss(member_id, channel, text)

    # waits

    def _describe_job(self, job: _Job) -> str:
        members = [str(attempt.member) for attempt in job.attempts if not attempt.is_cut_off]
        state = f"is at {some_of(members)}" if members else "has no free member yet"
        return f"a job of {job.channel!r} in {self.title}, which {state}"

    def _track_stall(self) -> None:
        if not self._queue.stalled_jobs:
            self._stall = None
        elif self._stall is None:
            self._stall = Deadline()
            self.outlet.after(STALL_WARNING_S, partial(self._warn_of_stall, self._stall))

    def _warn_of_stall(self, stall: Deadline, *, spares_held_members: bool = True) -> None:
        described = self.describe_stall()
        if described is None or self._stall is not stall:
            return
        if spares_held_members and not described["lacks_quorum"]:
            self.outlet.after(HELD_WARNING_S, partial(self._warn_of_stall, stall, spares_held_members=False))
        else:
            self._log(logging.WARNING, f"{self.title}: {described['reason']}")

    def _log(self, level: int, text: str) -> None:
        with self.outlet.ctx.activate():
            logger.log(level, "%s", text)

    def describe_stall(self) -> dict[str, object] | None:
        with self._lock:
            stall, jobs = self._stall, self._queue.stalled_jobs
            if stall is None or not jobs:
                return None
            admitted = [member for member in self._roster.members.values() if member.is_admitted]
            holds = [hold for member in admitted if (hold := member.describe_hold(self.title))]
        cause = some_of(holds) if holds else self._describe_absence()
        reason = f"{counted(jobs, 'job')} cannot start, since {cause}"
        return {"reason": reason, "for_s": stall.waited_s, "lacks_quorum": not holds}

    def _describe_absence(self) -> str:
        members = self.outlet.ctx.relationships.optional_members(self.relationship)
        if not members:
            return f"the relationship {self.relationship!r} has no members"
        return f"no member of {self.relationship!r} is online; start {some_of(sorted(map(str, members)))}"

    # the end of the role

    def record_return_of_run(self) -> None:
        self._has_run_returned = True
        self._last_left_job = max((job.number for job in self._unfinished_jobs()), default=0)

    def unfinished_futures(self) -> list[Future[Any]]:
        return [job.future for job in self._unfinished_jobs()]

    def stop_waits(self) -> None:
        self._is_stopping = True
        if not self._has_run_returned:
            self.unread_maps.clear()  # the stop may keep run() from reading them
        jobs = self._unfinished_jobs()
        self._cancel_at_stop([job for job in jobs if not job.context.copy().run(executions_here)])

    def close(self) -> None:
        self._is_closed = True
        self._cancel_at_stop(self._unfinished_jobs())
        if not self._is_broken_off():
            for key in list(self.unread_maps):
                self.warn_of_unread_map(key)
        self.unread_maps.clear()

    def _unfinished_jobs(self) -> list[_Job]:
        with self._lock:
            jobs = self._queue.jobs()
        return [job for job in jobs if not job.future.cancelled()]  # those of a `map` leave a moment later

    def _is_broken_off(self) -> bool:
        """Return True if a signal or a crash ends the role, so that its work is not expected to be done."""
        return self.outlet.is_killed or is_interrupted()

    def _cancel_at_stop(self, jobs: Collection[_Job]) -> None:
        if not jobs:
            return
        text = f"{self.title} cancels {counted(len(jobs), 'job')}, since its role stops"
        if any(job.number <= self._last_left_job for job in jobs) and not self._is_broken_off():
            self._log(
                logging.WARNING, f"{text}; run() must wait for the futures of its jobs before it returns"
            )
        else:
            self._log(logging.INFO, text)
        _cancel_all([job.future for job in jobs])

    def warn_of_unread_map(self, key: object) -> None:
        """Warn that a `map` has run no job, if it is still among the `unread_maps`."""
        channel = self.unread_maps.pop(key, None)
        if channel is not None and not self._is_forked:
            self._log(
                logging.WARNING,
                f"{self.title}.map has run no job of {channel!r}, since its results were never read; "
                "loop over them, or pass them to list()",
            )


def _cancel_all(futures: Reversible[JobFuture]) -> None:
    for future in reversed(futures):  # the waiting ones first, or they would start
        future.cancel()


def _session_of(job: _Job) -> SessionState:
    assert isinstance(job.affinity, SessionState)
    return job.affinity
