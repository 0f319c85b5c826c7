"""Requests that an actor has sent, until they are answered."""

from __future__ import annotations

import itertools
import logging
import math
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from roleml.messaging.cancellation import Cancellation, current_cancellation
from roleml.messaging.envelope import NO_ROLE, Address, Answer, Envelope, Kind
from roleml.messaging.exceptions import MessagingError, MsgConnectionError
from roleml.messaging.presence import Incarnation
from roleml.shared.accounting.scopes import Call
from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting

logger = logging.getLogger("roleml.messaging")

#: Most answers arrive within this time. Only a longer wait needs a schedule of reports.
BRIEF_S = 1.0
#: The number of roles whose service calls are remembered.
MOST_CALLEES = 10_000


class Pending:
    """A request without a reply yet, for the side that sent it.

    Its states are waiting, kept by the broker, accepted, and done. Only tasks are kept or accepted. Each
    state is entered once.
    """

    __slots__ = (
        "_callbacks",
        "_error",
        "_lock",
        "_settled",
        "_state",
        "_taken",
        "_value",
        "_waiters",
        "accepted",
        "call",
        "callee",
        "caller",
        "channel",
        "forsaken",
        "id",
        "identifies",
        "key",
        "kind",
        "lost_services",
        "preparation",
        "process",
        "remark",
        "returned",
        "role_mark",
        "since",
        "source",
        "target",
        "work",
    )  # fmt: skip

    WAITING, KEPT, ACCEPTED, DONE = range(4)

    def __init__(
        self, call_id: str, kind: Kind, source: Address, target: Address, channel: str, key: str = ""
    ) -> None:
        self.id = call_id
        self.source = source
        self.kind = kind
        self.target = target
        self.channel = channel
        self.key = key
        self.since = time.monotonic()
        #: true once the target has begun with it
        self.accepted = False
        #: the remark beside its latest answer: see `Remarked`
        self.remark = ""
        #: for a control: the incarnation that has answered it with a value
        self.callee: Incarnation | None = None
        #: true if the broker found nobody who takes it
        self.returned = False
        #: true if it failed only because the sender no longer waits for it
        self.forsaken = False
        #: for a task: the service calls on which it may depend
        self.preparation: Preparation | None = None
        #: the services among them whose effects the answering process lacks
        self.lost_services: Sequence[str] = ()
        #: true if its sender deals with restarts itself
        self.identifies = False
        #: the incarnation that has answered, and the mark of its role, if the answer names them
        self.process, self.role_mark = "", 0
        #: the task whose handler sent it, if any; this request is cancelled with it
        self.caller = current_cancellation.get() if kind is not Kind.CONTROL else None
        #: the cancellation of a task that runs in this actor
        self.work: Cancellation | None = None
        #: its entry in the account, if it has one
        self.call: Call | None = None
        self._lock = threading.RLock()  # its holder may collect garbage, and an invocation then asks for this
        self._state = self.WAITING
        self._taken = False
        self._value: Callable[[], Any] | None = None
        self._error: BaseException | None = None
        #: for each waiting thread: its lock, and the state that releases it
        self._waiters: dict[threading.Lock, int] = {}
        self._callbacks: list[Callable[[], Any]] = []
        self._settled: list[Callable[[], Any]] = []

    def __str__(self) -> str:
        actor, endpoint = self.target
        return f"{actor}/{endpoint}.{self.channel}" if endpoint else f"{actor} ({self.channel})"

    @property
    def done(self) -> bool:
        return self._state == self.DONE

    @property
    def refused(self) -> bool:
        """True if this failed before the broker or the target had taken it."""
        return self._state == self.DONE and self._error is not None and not self._taken

    @property
    def error(self) -> BaseException | None:
        return self._error

    def keep(self) -> None:
        """Record that the broker keeps this task until the target takes it."""
        self._taken = True
        self._advance(self.KEPT)

    def accept(self) -> None:
        """Record that the target has begun with this task."""
        self.accepted = self._taken = True
        self._advance(self.ACCEPTED)

    def succeed(self, value: Callable[[], Any]) -> list[Callable[[], Any]]:
        """Complete this with a value. It is given as a function, which the first reader calls.

        Returns the callbacks that are due. The caller runs them where user code may run.
        """
        return self._advance(self.DONE, value)

    def fail(self, error: BaseException, *, by_target: bool = False) -> list[Callable[[], Any]]:
        """Complete this with an error. Returns the callbacks that are due.

        An error ``by_target`` shows that the target had taken the request, even if it did not accept it.
        """
        return self._advance(self.DONE, None, error, by_target=by_target)

    def fail_in_fork(self, error: BaseException) -> None:
        """Complete a forked child's copy of this request. Its waiters and callbacks belong to the parent."""
        self._lock = threading.RLock()
        self.forsaken = True
        self._state = self.DONE
        self._error = error

    def _advance(
        self,
        state: int,
        value: Callable[[], Any] | None = None,
        error: BaseException | None = None,
        *,
        by_target: bool = False,
    ) -> list[Callable[[], Any]]:
        with self._lock:
            if self._state >= state:
                return []
            self._state, self._value, self._error = state, value, error
            self._taken |= by_target
            waiters = []
            for waiter, awaited in tuple(self._waiters.items()):
                if awaited <= state:
                    del self._waiters[waiter]
                    waiters.append(waiter)
            callbacks: list[Callable[[], Any]] = []
            settled: list[Callable[[], Any]] = []
            if state == self.DONE or self.kind is Kind.TASK:
                settled, self._settled = self._settled, settled
            if state == self.DONE:
                callbacks, self._callbacks = self._callbacks, callbacks
        for waiter in waiters:
            waiter.release()
        for callback in settled:
            callback()
        return callbacks

    def value(self) -> Any:
        """Return the value of a request that is done, or raise its error."""
        with self._lock:
            if self._value is not None:
                try:
                    decoded = self._value()
                except MessagingError as e:
                    self._error, self._value = e, None
                else:
                    self._value = lambda: decoded
                    return decoded
            error = self._error
        if error is not None:
            raise error
        return None

    def add_done_callback(self, callback: Callable[[], Any]) -> bool:
        """Call back when this is done. Return false if it is done already: then the callback is ignored."""
        with self._lock:
            if self._state == self.DONE:
                return False
            self._callbacks.append(callback)
            return True

    def add_settled_callback(self, callback: Callable[[], Any], *, unless_in: int = KEPT) -> bool:
        """Work like `add_done_callback`, but for a task call it when the task is kept, accepted or refused.

        It runs in the thread that settles this, so it must neither block nor be user code. With
        `unless_in`, a task that is kept already calls it at its next change.
        """
        with self._lock:
            if self._state >= (unless_in if self.kind is Kind.TASK else self.DONE):
                return False
            self._settled.append(callback)
            return True

    def wait(
        self,
        timeout_s: float | None = None,
        state: int = DONE,
        describe: Callable[[Pending], str] = lambda _: "not answered yet",
    ) -> bool:
        """Wait until this is done, or in the given state. Return false after ``timeout_s`` seconds.

        A long wait is logged, with the text of ``describe``.
        """
        with self._lock:
            if self._state >= state:
                return True
            waiter = threading.Lock()
            waiter.acquire()
            self._waiters[waiter] = state
        brief_s = BRIEF_S if timeout_s is None else max(0.0, min(timeout_s, BRIEF_S))
        with waiting():
            if not waiter.acquire(timeout=brief_s):
                self._wait_long(waiter, Deadline(timeout_s, waited_s=brief_s), describe)
        with self._lock:
            self._waiters.pop(waiter, None)
            return self._state >= state

    def _wait_long(
        self, waiter: threading.Lock, deadline: Deadline, describe: Callable[[Pending], str]
    ) -> None:
        while not waiter.acquire(timeout=deadline.next_wait_s()) and not deadline.exhausted:
            deadline.report(logger, "waiting for %s, %s", self, describe(self))


@dataclass(slots=True)
class _ServiceCall:
    """The latest successful call of a service."""

    channel: str
    #: the mark of the process that has answered it
    process: int
    #: Checkpoints with a higher number have its effects. It is infinite once a task has found them lost.
    checkpoint: float

    def is_lost(self, task_answer: Envelope) -> bool:
        """Return True if the process that has answered a task lacks the effects of this call."""
        if self.process == task_answer.sequence or self.checkpoint < task_answer.checkpoint:
            return False
        self.checkpoint = math.inf  # the checkpoints of that process lack them too
        return True


@dataclass(frozen=True, slots=True)
class Preparation:
    """The service calls on which a task may depend."""

    calls: tuple[_ServiceCall, ...]

    def lost_services(self, task_answer: Envelope) -> list[str]:
        """Return the services whose effects are missing in the process that has answered the task."""
        return [call.channel for call in self.calls if call.is_lost(task_answer)]


@dataclass(slots=True)
class _Callee:
    """The calls to one role."""

    #: by service
    calls: dict[str, _ServiceCall] = field(default_factory=dict)
    #: the services that were called before the first task
    required: set[str] = field(default_factory=set)
    has_taken_task: bool = False
    #: by caller and channel: the key of the last task if that was lost, and the services that it lacked
    lost_tasks: dict[tuple[Address, str], tuple[str, Sequence[str]]] = field(default_factory=dict)


class Preparations:
    """The service calls that prepare an actor's tasks, by the called role. Its user must hold a lock.

    Nobody can see what a service changes. So each call counts, except a query: one that sends nothing, and
    gets a value. Only a role with a task that is not self-contained marks its answers; others are ignored.
    """

    def __init__(self) -> None:
        self._callees: dict[Address, _Callee] = {}

    def of_next_task(self, target: Address) -> Preparation | None:
        """Return what has prepared a task that is sent now, or None if no service has been called."""
        callee = self._callees.get(target)
        return Preparation(tuple(callee.calls.values())) if callee and callee.calls else None

    def record_service(self, target: Address, channel: str, answer: Envelope) -> None:
        """Record that a service has returned.

        A service that was first called after a task may serve to fetch results, so that nobody repeats it
        while the tasks fail. Once its loss has been reported, any new call therefore replaces it.
        """
        callee = self._callee(target)
        if not callee.has_taken_task:
            callee.required.add(channel)
        callee.calls = {
            name: call
            for name, call in callee.calls.items()
            if name in callee.required or call.checkpoint != math.inf
        }
        callee.calls[channel] = _ServiceCall(channel, answer.sequence, answer.checkpoint)

    def record_task(self, target: Address) -> None:
        """Record that a role has taken a task that may depend on its services."""
        self._callee(target).has_taken_task = True

    def judge_result(self, answer: Envelope, key: str, lost_services: Sequence[str]) -> Sequence[str]:
        """Return the services that a keyed task's result lacks, also if the role has kept that result."""
        lost_tasks = self._callee(answer.source).lost_tasks
        place = answer.target, answer.channel
        last_key, lacking = lost_tasks.pop(place, ("", ()))
        if key == last_key:
            lost_services = lacking or lost_services
        if lost_services:
            lost_tasks[place] = key, lost_services
        return lost_services

    def forget(self, is_obsolete: Callable[[Address], bool]) -> None:
        """Forget the calls to some roles, so that no later task depends on them."""
        for target in list(filter(is_obsolete, self._callees)):
            del self._callees[target]

    def _callee(self, target: Address) -> _Callee:
        if target not in self._callees:
            self._callees[target] = _Callee()
            if len(self._callees) > MOST_CALLEES:
                del self._callees[next(iter(self._callees))]
        return self._callees[target]


class Requests:
    """Requests awaiting a reply, by id. Whoever removes one completes it, so this happens once."""

    def __init__(self, incarnation: str) -> None:
        self._lock = threading.Lock()
        self._incarnation, self._numbers = incarnation, itertools.count(1)  # ids consist of both
        self._pending: dict[str, Pending] = {}
        self._released: set[str] = set()
        #: by source and target: the last task that the broker keeps, and that the target has not taken
        self._kept: dict[tuple[Address, Address], Pending] = {}
        self._preparations = Preparations()
        #: the targets of stored tasks whose actors have last answered that they do not host them
        self.missing_roles: set[Address] = set()

    def reset_after_fork(self, reason: str) -> None:
        """Make all requests fail without a callback, since the parent gets their answers."""
        self._lock = threading.Lock()
        for pending in self.remove_if(lambda _: True):
            pending.fail_in_fork(MsgConnectionError(f"cannot wait for {pending}: {reason}"))

    def all(self) -> list[Pending]:
        """Return all of them, the oldest first."""
        with self._lock:
            return list(self._pending.values())

    def new(self, kind: Kind, source: Address, target: Address, channel: str, key: str = "") -> Pending:
        """Create a request with a new id. `add` puts it into the table."""
        return Pending(f"{self._incarnation}-{next(self._numbers)}", kind, source, target, channel, key)

    def add(self, pendings: Sequence[Pending]) -> None:
        """Put requests of one source into the table.

        Raises:
            MsgConnectionError: the source is released, and cannot wait for anything.
        """
        with self._lock:
            released = pendings and pendings[0].source[1] in self._released
            if not released:
                for pending in pendings:
                    self._pending[pending.id] = pending
                    if pending.kind is Kind.TASK:
                        pending.preparation = self._preparations.of_next_task(pending.target)
        if released:
            who = "/".join(pendings[0].source)
            raise MsgConnectionError(f"{who} was stopped, and cannot wait for {pendings[0]}")

    def remove(self, request_id: str) -> Pending | None:
        """Remove a request, if it is there, and return it."""
        with self._lock:
            pending = self._pending.pop(request_id, None)
            if pending is not None and self._kept:
                self._take(pending)
            return pending

    def remove_if(self, condition: Callable[[Pending], bool]) -> list[Pending]:
        """Remove all requests that meet a condition, and return them."""
        with self._lock:
            removed = [pending for pending in self._pending.values() if condition(pending)]
            for pending in removed:
                del self._pending[pending.id]
                self._take(pending)
        return removed

    def answered(self, answer: Envelope) -> Pending | None:
        """Return the request of an answer. A ``RESULT`` removes it; ``ACCEPTED`` does not.

        Returns ``None`` if the request is unknown, or if the answer is not from its target.
        Warns if a task waits for a missing role.
        """
        with self._lock:
            pending = self._pending.get(answer.id)
            if pending is None or pending.target[0] != answer.source[0]:
                return None
            pending.process, pending.role_mark = answer.incarnation, answer.sequence
            if answer.sequence and not pending.identifies:
                self._record_marked_answer(pending, answer)
            if answer.kind is Kind.RESULT:
                del self._pending[answer.id]
            if self._kept:
                self._take(pending)
        if answer.kind is Kind.ACCEPTED and answer.key == NO_ROLE:
            self._record_missing_role(pending)
        elif self.missing_roles and not pending.returned:
            self.missing_roles.discard(pending.target)
        return pending

    def _record_marked_answer(self, request: Pending, answer: Envelope) -> None:
        if request.kind is Kind.TASK:
            self._preparations.record_task(request.target)
            if request.preparation is not None:
                request.lost_services = request.preparation.lost_services(answer)
            if request.key and answer.answer is Answer.VALUE:
                lost = self._preparations.judge_result(answer, request.key, request.lost_services)
                request.lost_services = lost
        elif request.kind is Kind.SERVICE and answer.answer is Answer.VALUE:
            self._preparations.record_service(request.target, request.channel, answer)

    def _record_missing_role(self, task: Pending) -> None:
        if task.target not in self.missing_roles:
            self.missing_roles.add(task.target)
            logger.warning(
                "the task %s of %s waits at the broker, since actor %s hosts no role %r. It runs once that "
                "role is deployed. If the role was renamed or removed, cancel the task, and correct its "
                "target",
                task,
                "/".join(task.source),
                *task.target,
            )

    def forget(self, actor: str) -> None:
        """Drop the records of an actor that is gone for good."""
        with self._lock:
            self.missing_roles -= {each for each in self.missing_roles.copy() if each[0] == actor}
        self.forget_calls(lambda target: target[0] == actor)

    def forget_calls(self, is_obsolete: Callable[[Address], bool]) -> None:
        """Forget the answered calls to some targets, so that no later task depends on them."""
        with self._lock:
            self._preparations.forget(is_obsolete)

    def returned(self, request_id: str) -> bool:
        """Record that the request was returned. Return false if it is not in the table."""
        pending = self._pending.get(request_id)
        if pending is not None:
            pending.returned = True
        return pending is not None

    # tasks that the broker keeps

    def keep(self, request_id: str) -> None:
        """Record that the broker keeps this task until its target takes it."""
        with self._lock:
            pending = self._pending.get(request_id)
            if pending is None or pending.accepted:
                return
            self._kept[pending.source, pending.target] = pending
        pending.keep()

    def kept(self, source: Address, target: Address) -> Pending | None:
        """Return the last task from one to the other that the broker still keeps. For `compat`."""
        return self._kept.get((source, target))

    def _take(self, pending: Pending) -> None:
        if self._kept.get((pending.source, pending.target)) is pending:
            del self._kept[pending.source, pending.target]

    # endpoints that wait for nothing

    def release(self, endpoint: str) -> None:
        """Refuse the requests of this endpoint until `hold`."""
        with self._lock:
            self._released.add(endpoint)

    def hold(self, endpoint: str) -> None:
        with self._lock:
            self._released.discard(endpoint)

    def is_released(self, endpoint: str) -> bool:
        return endpoint in self._released
