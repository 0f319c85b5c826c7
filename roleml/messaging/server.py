"""The handling of requests from other actors: it runs the handlers in order, and sends the answers."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from roleml.messaging.account import Account, Cause, Serving, sent_bytes
from roleml.messaging.budget import COUNTED_FROM_BYTES, within_budget
from roleml.messaging.cancellation import Cancellation, Tasks
from roleml.messaging.codec import Body
from roleml.messaging.concurrency import ConcurrencyLimit
from roleml.messaging.envelope import (
    IN_SERVICE,
    NOT_STARTED,
    QUEUED,
    Address,
    Answer,
    Envelope,
    Failure,
    FailureKind,
    Kind,
    Remarked,
    addressee_mark,
    remark_of,
    with_remark,
)
from roleml.messaging.exceptions import CodecError, DecodeError, InvocationRefusedError
from roleml.messaging.signing import SigningCodec
from roleml.messaging.stats import MessageStats
from roleml.messaging.tracing import Tracing
from roleml.messaging.transport import Transport
from roleml.shared.accounting.notes import MEASUREMENT, Note
from roleml.shared.accounting.scopes import current_purpose, current_scope
from roleml.shared.clock import shared_clock
from roleml.shared.deadline import Deadline
from roleml.shared.executors import Job, OrderedExecutor, Started
from roleml.shared.forks import renew_locks
from roleml.shared.printable import printable

__all__ = ["Accept", "Describe", "Job", "NotTakenError", "Pace", "Request", "Server"]

logger = logging.getLogger("roleml.messaging")

#: A task that ends sooner is not reported as accepted, if the broker keeps it: its result says so, too.
ACCEPTED_AFTER_S = 0.01


class NotTakenError(Exception):
    """A task does not run here, because its actor is stopping. The actor's next process gets it."""


class Request(NamedTuple):
    """One request, as its handler's side sees it; ``content`` is decoded."""

    kind: Kind
    source: Address
    target: Address
    channel: str
    content: Any
    trace: str = ""
    id: str = ""
    key: str = ""
    cancellation: Cancellation | None = None
    #: for a request of the same actor that runs in another thread: what its caller works for
    cause: Cause | None = None
    #: for a control, a job or a latest value of another actor: the id of the sending process
    incarnation: str = ""

    @property
    def is_pool_job(self) -> bool:
        """True if a `WorkerPool` of another actor has sent it."""
        return self.cancellation is not None and self.cancellation.owner != ""


#: Admits a request, or raises. The returned job calls ``started()`` and then the handler.
Accept = Callable[[Request], Job]
#: Converts an exception of an Accept or a Job to data.
Describe = Callable[[BaseException], Failure]
#: Runs the work of an accepted request, and returns its value.
Pace = Callable[[Request, Callable[[], Any]], Any]

#: The body of a request until it is decoded, or the reason why the request is refused without that.
_Held = list[Body | Exception]


def _describe_plainly(error: BaseException) -> Failure:
    return Failure(FailureKind.FAILED, str(error), type(error).__name__, "")


class AnswerMarks(NamedTuple):
    """The numbers by which a role's answers name its process and its checkpoints. See `Envelope`."""

    #: the role's services, and its tasks that may depend on them
    channels: frozenset[tuple[Kind, str]]
    process: int
    restored_checkpoint: int
    last_checkpoint: Callable[[], int]

    def checkpoint_of(self, kind: Kind) -> int:
        """Return the number for the answers to a request that begins now."""
        return self.restored_checkpoint if kind is Kind.TASK else self.last_checkpoint()


class _QueryResult(NamedTuple):
    """The value of a service call that has sent nothing. Such a call prepares no task."""

    value: Any


class Server:
    """The handlers of one actor, and the requests of other actors that are not answered yet.

    Requests of one source endpoint to one target endpoint start in the order they arrived. They may overlap.
    A task that waits for the `ConcurrencyLimit` of its channel counts as started and accepted.
    """

    def __init__(
        self,
        transport: Transport,
        codec: SigningCodec,
        stats: MessageStats,
        executor: OrderedExecutor,
        account: Account | None = None,
    ) -> None:
        self._account = account or Account(transport.name)
        self._transport = transport
        self._codec = codec
        self._stats = stats
        self._executor = executor
        # set by the actor before start
        self.accept: dict[Kind, Accept] = {}
        #: raises what `accept` would for a task, without needing its content
        self.check_task: Callable[[Request], None] = lambda _: None
        #: gets a task that was cancelled before its start, since later ones may build on its payloads
        self.on_skipped: Callable[[Request], None] = lambda _: None
        self.describe: Describe = _describe_plainly
        self.pace: Pace | None = None
        self.tracing: Tracing | None = None
        #: by endpoint: what its answers tell a caller about restarts
        self.answer_marks: dict[str, AnswerMarks] = {}
        #: by endpoint: the mark of its current role object, for requests that ask which process answers them
        self.role_marks: dict[str, int] = {}
        #: by endpoint and channel
        self._limits: dict[tuple[str, str], ConcurrencyLimit] = {}
        self._tasks = Tasks()
        #: by actor that has sent jobs: the process of its latest job or control
        self._job_owners: dict[str, str] = {}
        self._lock = threading.Lock()
        self._unanswered = 0
        self._finished: threading.Event | None = None  # while `finish` waits
        self._silent = False

    def limit_tasks(self, endpoint: str, concurrency: Mapping[str, int]) -> None:
        """Set how many tasks of an endpoint may run concurrently, by channel. Others have no limit."""
        for key in [key for key in list(self._limits) if key[0] == endpoint]:
            del self._limits[key]
        for channel, most in concurrency.items():
            self._limits[endpoint, channel] = ConcurrencyLimit(most, self._executor)

    def limit_of(self, request: Request) -> ConcurrencyLimit | None:
        """Return the limit of a task's channel, if there is one."""
        return self._limits.get((request.target[1], request.channel)) if request.kind is Kind.TASK else None

    def is_queued(self, task: Cancellation) -> bool:
        """Return true if an unfinished task waits for the limit of its channel."""
        limit = self._limits.get((task.target[1], task.channel))
        return limit is not None and limit.holds_back(task)

    def run_in_turn(self, request: Request, job: Job, started: Started) -> None:
        """Call the job that serves a request of this actor itself: here, or later if it has to wait."""
        limit, task = self.limit_of(request), request.cancellation
        if limit is None or task is None:
            job(started)
        elif not limit.try_run(task, job, started):
            limit.enqueue(task, job, is_admitted=True)

    def run(self, request: Request, job: Job, started: Started) -> Any:
        """Run the job of an accepted request, and return its value."""
        work = partial(job, started)
        if self.pace is not None:
            work = partial(self.pace, request, work)
        if self.tracing is not None and request.kind is not Kind.CONTROL:
            work = partial(_traced, self.tracing, request, work)
        if request.cause is not None:
            work = partial(
                self._account.run_local, request.cause, request.source, request.target, request.channel, work
            )
        if request.cancellation is None:
            return work()
        with request.cancellation.here():
            return work()

    def deliver(self, envelope: Envelope, body: Body) -> None:
        """Serve a request of another actor in its turn, in a thread of the pool."""
        cancellation = None
        if envelope.kind is Kind.TASK:
            cancellation = _cancellation(envelope)
            self._tasks.add((envelope.source[0], envelope.id), cancellation)
            if body.nbytes >= COUNTED_FROM_BYTES:
                body = within_budget(body)
        with self._lock:
            self._unanswered += 1
        serving = None
        if envelope.note is not None or self._account.meter is not None:
            serving = self._account.receive_request(envelope, body)
        serve = self._serve if serving is None else self._serve_in_scope
        held: _Held = [body]
        job = partial(serve, envelope, cancellation, held, serving)
        if cancellation is not None and cancellation.owner and self._is_for_predecessor(envelope):
            held[0] = with_remark(InvocationRefusedError("the job was meant for a predecessor"), NOT_STARTED)
        elif self._limits and cancellation is not None:
            limit = self._limits.get((envelope.target[1], envelope.channel))
            if limit is not None:
                job = partial(self._serve_in_turn, limit, envelope, cancellation, held, job)
        self._executor.submit((envelope.source, envelope.target), job, computes=envelope.kind is Kind.TASK)

    def _is_for_predecessor(self, job: Envelope) -> bool:
        process, role_mark = self._transport.incarnation, self.role_marks.get(job.target[1], 0)
        return job.sequence not in (addressee_mark(process, 0), addressee_mark(process, role_mark))

    def record_caller(self, request: Envelope) -> bool:
        """Record the process of a delivered request. Return True if its actor may have restarted."""
        actor = request.source[0]
        before = self._job_owners.get(actor)
        if before == request.incarnation or (before is None and not _owner_of(request)):
            return False
        self._job_owners[actor] = request.incarnation
        return before is not None

    def job_owners(self, actor: str) -> set[str]:
        """Return the ids of an actor's processes that have jobs here."""
        return self._tasks.owners(actor)

    def tasks_of(self, actors: Collection[str]) -> list[Cancellation]:
        """Return the tasks that these actors have called here, and that are neither done nor cancelled."""
        return self._tasks.called_by(actors)

    def cancel_orphans(self, actor: str, candidates: set[str], running: str) -> None:
        """Cancel the jobs of each of an actor's `candidates` that is not its `running` process."""
        self._job_owners[actor] = running
        ended = candidates - {running}
        self._tasks.interrupt(
            lambda task: task.source[0] == actor and task.owner in ended,
            f"{actor} has restarted, and no longer waits for this job",
        )

    def cancel(self, envelope: Envelope) -> None:
        """Stop the work on a task that another actor has cancelled."""
        self._tasks.cancel((envelope.source[0], envelope.id), _cancellation(envelope))

    def cancel_tasks_of(self, endpoint: str, reason: str) -> None:
        """Make the tasks of a role stop at their next step. Their callers get an error with the reason."""
        self._tasks.interrupt(lambda task: task.target[1] == endpoint, reason)

    def reset_after_fork(self, transport: Transport) -> None:
        """Forget the parent's requests, and answer later ones through this transport."""
        renew_locks(self, self._tasks)
        self._transport = transport
        self._unanswered = 0
        self._limits = {
            key: ConcurrencyLimit(each.most, self._executor) for key, each in self._limits.items()
        }

    def fall_silent(self) -> None:
        """Send no more answers. Handlers that still run may fail only because this actor stops."""
        self._silent = True

    def abandon(self) -> None:
        """Send no more answers, and make the handlers of tasks stop at their next step."""
        self.fall_silent()
        self._tasks.cancel_all()

    def finish(self, timeout_s: float, overtime_s: float = 0.0) -> int:
        """Wait until all delivered requests are answered.

        Returns the number of the others, after ``timeout_s`` seconds without progress of an upload, or
        at the deadline of the stop (see `StopDeadline.wait`). If answers are no longer sent, this does not
        wait, and returns 0.
        """
        with self._lock:
            finished = self._finished = threading.Event()
            if not self._unanswered or self._silent:
                return 0
        deadline = Deadline(timeout_s)

        def gives_up() -> bool:
            return deadline.exhausted and all(
                each.idle_s >= timeout_s for each in self._transport.stats().leaving
            )

        self._transport.stop_deadline.wait(finished, gives_up, overtime_s)
        return self._unanswered if not finished.is_set() else 0

    def _serve_in_turn(
        self,
        limit: ConcurrencyLimit,
        envelope: Envelope,
        cancellation: Cancellation,
        held: _Held,
        serve: Job,
        started: Started,
    ) -> None:
        """Serve a task of a channel with a limit. One that would be refused does not wait for that."""

        def is_admitted() -> bool:
            source, target, channel = envelope.source, envelope.target, envelope.channel
            try:
                self.check_task(Request(Kind.TASK, source, target, channel, None, cancellation=cancellation))
            except Exception as e:  # noqa: BLE001  # `serve` answers with it
                held[:] = [e]
                return False
            return True

        def serve_after_wait(started: Started) -> None:
            if not cancellation.cancelled:
                is_admitted()  # a stopping actor must not read all waiting bodies
            serve(started)

        if limit.try_run(cancellation, serve, started):
            return
        if is_admitted():
            self._answer(envelope, Kind.ACCEPTED, Answer.VALUE, Remarked(None, QUEUED))
            limit.enqueue(cancellation, serve_after_wait)
        else:
            serve(started)

    def _serve_in_scope(
        self,
        envelope: Envelope,
        cancellation: Cancellation | None,
        held: _Held,
        serving: Serving | None,
        started: Started,
    ) -> None:
        """Serve a request so that the account knows what its handler causes."""
        assert serving is not None
        serving.restart_chain(time.monotonic())
        scope_token = current_scope.set(serving)
        purpose_token = None
        if serving.request.purpose == MEASUREMENT:
            purpose_token = current_purpose.set(MEASUREMENT)
        try:
            self._serve(envelope, cancellation, held, serving, started)
        finally:
            current_scope.reset(scope_token)
            if purpose_token is not None:
                current_purpose.reset(purpose_token)
            if not serving.is_closed:
                self._account.close_unanswered(serving)

    def _serve(
        self,
        envelope: Envelope,
        cancellation: Cancellation | None,
        held: _Held,
        serving: Serving | None,
        started: Started,
    ) -> None:
        task = None if cancellation is None else (envelope.source[0], envelope.id)
        marks = self.answer_marks.get(envelope.target[1])
        if marks and (number := marks.checkpoint_of(envelope.kind)):  # before the handler may save its role
            envelope = envelope._replace(checkpoint=number)
        try:
            if task is None or task in self._tasks:
                value = self._handle(envelope, cancellation, held, started)
                if envelope.id:
                    self._answer_value(envelope, value, serving)
            else:
                self._skip_cancelled(envelope, held.pop())
        except NotTakenError as e:
            logger.info(
                "%s of %s will run in the next process of this actor: %s",
                envelope.channel,
                envelope.source[0],
                e,
            )
        except BaseException as e:  # noqa: BLE001  # even SystemExit: the caller waits for an answer
            if envelope.id:
                failure = Remarked(self.describe(e).parts(), remark_of(e))
                self._answer(envelope, Kind.RESULT, Answer.FAILURE, failure, serving)
            else:
                logger.warning("%s from %s failed: %s", envelope.channel, envelope.source[0], e)
        finally:
            if task is not None:
                self._tasks.remove(task)
            with self._lock:
                self._unanswered -= 1
                finished = None if self._unanswered else self._finished
            if finished is not None:
                finished.set()

    def _skip_cancelled(self, task: Envelope, body: Body | Exception) -> None:
        """Pass a cancelled task to `on_skipped`, unless that would unpickle it or read a whole backlog."""
        may_be_in_backlog = self._silent or (task.target[1], task.channel) in self._limits
        if isinstance(body, Exception) or body.pickled or task.seal or may_be_in_backlog:
            return
        with suppress(DecodeError):
            content = self._codec.opener(task, body)()
            self.on_skipped(Request(Kind.TASK, task.source, task.target, task.channel, content))

    def _handle(
        self, envelope: Envelope, cancellation: Cancellation | None, held: _Held, started: Started
    ) -> Any:
        kind, request_id, source, target, channel, *_ = envelope
        body = held.pop()
        if isinstance(body, Exception):
            raise body
        try:
            content = self._codec.opener(envelope, body)()
        except DecodeError as e:
            logger.warning(
                "cannot read a request of %s for %s: %s", source[0], envelope.where, printable(str(e))
            )
            raise
        del body  # this is the last reference, so only the decoded content is in memory
        trace, key, process = envelope.trace, envelope.key, envelope.incarnation
        request = Request(
            kind, source, target, channel, content, trace, request_id, key, cancellation, None, process
        )
        job = self.accept[kind](request)
        if kind is not Kind.TASK:
            may_be_query = kind is Kind.SERVICE and target[1] in self.answer_marks and not any(content)
            value = self.run(request, job, started)
            return _QueryResult(value) if may_be_query and value is not None else value
        if not self._transport.keeps_tasks:
            self._report_accepted(envelope)
            return self.run(request, job, started)
        end_report = shared_clock().after(ACCEPTED_AFTER_S, partial(self._report_accepted, envelope))
        try:
            return self.run(request, job, started)
        except BaseException:
            self._report_accepted(envelope)  # otherwise, a group call could repeat it
            raise
        finally:
            end_report()

    def _report_accepted(self, envelope: Envelope) -> None:
        self._answer(envelope, Kind.ACCEPTED, Answer.VALUE, None)

    def _answer_value(self, envelope: Envelope, value: Any, serving: Serving | None) -> None:
        try:
            self._answer(envelope, Kind.RESULT, Answer.VALUE, value, serving)
        except CodecError as e:
            text = f"the result of {envelope.where} cannot be sent: {e}"
            failure = Failure(FailureKind.FAILED, text, type(e).__name__, "")
            self._answer(envelope, Kind.RESULT, Answer.FAILURE, failure.parts(), serving)

    def _answer(
        self, to: Envelope, kind: Kind, answer: Answer, content: Any, serving: Serving | None = None
    ) -> None:
        if self._silent or (to.kind is Kind.TASK and (to.source[0], to.id) not in self._tasks):
            return
        is_query = type(content) is _QueryResult
        if is_query:
            content = content.value
        remark = ""
        if type(content) is Remarked:
            content, remark = content
        body = self._codec.encode(content)
        note = None
        if serving is not None:
            nbytes = 0  # a site censors errors and reports later, so their length must not show
            if answer is Answer.VALUE and to.kind is not Kind.CONTROL:
                nbytes = sent_bytes(content, body)
            note = self._account.note_for_reply(serving, nbytes)
        elif to.note is not None and to.note.purpose:
            note = Note(to.note.purpose)
        marks = self.answer_marks.get(to.target[1])
        mark, checkpoint = 0, 0
        if marks and not is_query and (to.kind, to.channel) in marks.channels:
            mark, checkpoint = marks.process, to.checkpoint
        process = ""
        if to.incarnation:
            process = self._transport.incarnation
            if to.kind is Kind.TASK or to.channel == IN_SERVICE:
                mark = self.role_marks.get(to.target[1], 0)
        route = to.id, to.target, to.source, to.channel
        envelope = Envelope(kind, *route, mark, answer, "", "", remark, note, process, checkpoint)
        self._stats.add_message([] if to.kind is Kind.CONTROL else [envelope], body.nbytes)
        self._transport.send(self._codec.sign([envelope], body) if body.pickled else [envelope], body)


def _traced(tracing: Tracing, request: Request, work: Callable[[], Any]) -> Any:
    with tracing.serving(request.kind, request.source, request.target, request.channel, request.trace):
        return work()


def _cancellation(envelope: Envelope) -> Cancellation:
    return Cancellation(envelope.source, envelope.target, envelope.channel, envelope.key, _owner_of(envelope))


def _owner_of(request: Envelope) -> str:
    """Return the id of the calling process if a request is a pool's job, or else an empty string."""
    return request.incarnation if request.sequence and request.kind is Kind.TASK else ""
