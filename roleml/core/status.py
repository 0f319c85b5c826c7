"""The status of a role: its values, its changes, and the executions that a change waits for."""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Callable, Iterator
from enum import Enum, Flag
from typing import TYPE_CHECKING, Any, Protocol

from roleml.core.executions import Executions, ExecutionTicket, executions_here
from roleml.shared.deadline import Deadline
from roleml.shared.errors import RoleMLError
from roleml.shared.executors import waiting
from roleml.shared.forks import REMEDY, renew_locks

if TYPE_CHECKING:
    from roleml.core.context import ActorProfile

__all__ = [
    "CALLBACKS_MAY_REFUSE",
    "DRAINING",
    "ENTERED_AGAIN",
    "TRANSITIONS",
    "WAITING",
    "Admission",
    "ExecutionTicket",
    "Operation",
    "RoleOffloadedError",
    "Status",
    "StatusControl",
    "StatusError",
    "StatusTransferCallbackError",
    "admission",
    "executions_here",
    "set_logger",
    "steps",
]

logger = logging.getLogger(__name__)


def set_logger(new_logger: logging.Logger) -> None:
    """Set the logger of all status controls."""
    global logger
    logger = new_logger


class Status(Flag):
    """The stage in a role's life cycle. The values are sent in messages and never change."""

    DECLARING = 1
    DECLARED = 2
    STARTING = 4
    READY = 8
    PAUSING = 16
    PAUSED = 32
    TERMINATING = 64
    FINALIZING = 128
    TERMINATED = 256
    RESUMING = 512
    OFFLOADED = 1024
    DECLARED_COMPATIBLE = DECLARED | STARTING | READY | PAUSING | PAUSED


class StatusError(RoleMLError, ValueError):
    """The operation is not allowed in the current status.

    - `RoleOffloadedError`: the role has moved to another actor
    """

    code = "RML-R009"


class RoleOffloadedError(StatusError):
    """The role has moved to the actor `offloaded_to`."""

    code = "RML-R010"

    def __init__(self, instance_name: str, offloaded_to: ActorProfile) -> None:
        super().__init__(instance_name, offloaded_to)
        self.instance_name = instance_name
        self.offloaded_to = offloaded_to

    def __str__(self) -> str:
        return f"{self.instance_name} has moved to actor {self.offloaded_to.name}"


class StatusTransferCallbackError(RoleMLError, RuntimeError):
    """A callback for a new status failed, and so did the change. The cause is the callback's error."""

    code = "RML-R011"


class Operation(Enum):
    """The operations of a status control. The values complete the sentence 'cannot ...'."""

    DECLARE = "be declared"
    READY = "become ready"
    PAUSE = "pause"
    TERMINATE = "terminate"
    OFFLOAD = "be offloaded"


_TERMINATION = (Status.TERMINATING, Status.FINALIZING, Status.TERMINATED)

#: The statuses that an operation passes through, by initial status. Missing ones do not allow it. STARTING
#: and RESUMING do not lead back to READY: a role that remains there has failed, and must terminate.
TRANSITIONS: dict[Operation, dict[Status, tuple[Status, ...]]] = {
    Operation.DECLARE: {
        Status.DECLARING: (Status.DECLARED,),
        Status.DECLARED: (),
        Status.TERMINATED: (Status.DECLARED,),
    },
    Operation.READY: {
        Status.DECLARED: (Status.STARTING, Status.READY),
        Status.PAUSED: (Status.RESUMING, Status.READY),
        Status.READY: (),
    },
    Operation.PAUSE: {
        Status.READY: (Status.PAUSING, Status.PAUSED),
        Status.PAUSED: (),
    },
    Operation.TERMINATE: {
        Status.DECLARING: _TERMINATION,
        # never started: there are no executions to wait for, but elements and channels to remove
        Status.DECLARED: (Status.FINALIZING, Status.TERMINATED),
        Status.STARTING: _TERMINATION,
        Status.RESUMING: _TERMINATION,
        Status.READY: _TERMINATION,
        Status.PAUSED: _TERMINATION,
        # remains after an interrupted operation (Ctrl-C)
        Status.PAUSING: _TERMINATION,
        Status.TERMINATING: _TERMINATION,
        Status.FINALIZING: (Status.FINALIZING, Status.TERMINATED),
        Status.TERMINATED: (Status.TERMINATED,),
        Status.OFFLOADED: (),
    },
    Operation.OFFLOAD: {
        Status.PAUSED: (Status.OFFLOADED,),
    },
}

#: After entering one of these, an operation waits until there are no executions.
DRAINING = Status.PAUSING | Status.TERMINATING
#: In these, a new execution waits for READY.
WAITING = Status.PAUSING | Status.PAUSED | Status.RESUMING
#: Each termination enters these again, even if the status is already the same.
ENTERED_AGAIN = Status.FINALIZING | Status.TERMINATED
#: If a callback fails on entering one of these, the operation fails.
CALLBACKS_MAY_REFUSE = Status.DECLARED | Status.STARTING | Status.READY | Status.RESUMING | Status.PAUSING


class Admission(Enum):
    """The decision whether an execution may begin."""

    GRANTED = "granted"
    LATER = "later"
    REFUSED = "refused"


def admission(status: Status, *, nested: bool) -> Admission:
    """Decide whether an execution may begin in this status. It is `nested` if it belongs to another one.

    A pausing role waits for its executions to end. So the nested executions that they need must not wait for
    the role.
    """
    if status is Status.READY or (nested and status is Status.PAUSING):
        return Admission.GRANTED
    return Admission.LATER if status in WAITING else Admission.REFUSED


def steps(operation: Operation, status: Status, name: str) -> tuple[Status, ...]:
    """Return the statuses to pass through.

    Raises a `StatusError` if the status does not allow the operation.
    """
    allowed = TRANSITIONS[operation]
    if status not in allowed:
        right = ", ".join(str(each.name) for each in allowed)
        raise StatusError(f"{name} cannot {operation.value} while {status.name}; it can when it is {right}")
    return allowed[status]


class _Lock(Protocol):
    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool: ...
    def release(self) -> None: ...


StatusCallback = Callable[[Status], Any]
StatusListener = Callable[[str, Status, Status], Any]


class StatusControl(Executions):
    """The status of one object. It admits executions if the status allows them.

    Operations (`declared`, `ready`, `pause`, `terminate`, ...) exclude each other for their whole duration,
    including the wait for executions. An operation that is requested in the meantime waits, and then starts
    from the resulting status.

    On every change, the callbacks of the new status run first, and then the listeners. They run in the thread
    that changes the status, in the order registered and after the status is visible. If a callback fails, the
    operation fails with `StatusTransferCallbackError`, and the status remains where it is. On the way to
    PAUSED, TERMINATED or OFFLOADED, the error is only logged. Errors of listeners are always logged.

    Operations that wait without a time limit log after 30 seconds what they are waiting for.
    """

    def __init__(self, name: str = "object", *, status_transfer_lock: _Lock | None = None) -> None:
        super().__init__(name)
        self._transfer_lock: _Lock = status_transfer_lock or threading.RLock()
        self._transferring_thread: int | None = None
        # The mutex of the executions also guards the next two values.
        self._status = Status.DECLARING
        self._offloaded_to: ActorProfile | None = None
        self._callbacks: list[tuple[int, StatusCallback]] = []  # comparing flags takes long
        self._listeners: list[StatusListener] = []
        #: in a forked child: the status at the fork, which only the parent's threads would change
        self._inherited_status: Status | None = None

    def reset_after_fork(self) -> None:
        super().reset_after_fork()
        renew_locks(self)
        self._inherited_status = self._status

    def __repr__(self) -> str:
        return f"<status of {self.name}: {self._status.name}, {len(self._tickets)} executions>"

    # --- status ---

    @property
    def status(self) -> Status:
        """The current status. Assigning DECLARED, READY, PAUSED or TERMINATED calls that operation."""
        return self._status

    @status.setter
    def status(self, status: Status) -> None:
        operations: dict[Status, Callable[[], None]] = {
            Status.DECLARED: self.declared,
            Status.READY: self.ready,
            Status.PAUSED: self.pause,
            Status.TERMINATED: self.terminate,
        }
        if status not in operations:
            right = ", ".join(str(each.name) for each in operations)
            raise StatusError(f"{self.name} cannot be set to {status}; it can be set to {right}")
        operations[status]()

    @property
    def is_declared(self) -> bool:
        """True if the channels of the object are known: from DECLARED until its termination begins."""
        return self._status in Status.DECLARED_COMPATIBLE

    @property
    def is_declared_only(self) -> bool:
        return self._status == Status.DECLARED

    @property
    def is_ready(self) -> bool:
        return self._status == Status.READY

    @property
    def is_paused(self) -> bool:
        return self._status == Status.PAUSED

    @property
    def is_terminated(self) -> bool:
        return self._status == Status.TERMINATED

    def add_callback(self, status: Status, func: StatusCallback) -> None:
        """Call `func(old_status)` on entering `status`."""
        self._callbacks.append((status.value, func))

    def add_listener(self, func: StatusListener) -> None:
        """Call `func(name, current, old)` on every change."""
        self._listeners.append(func)

    # --- operations ---

    def declared(self, ignore_callback_error: bool = False) -> None:
        """Change to DECLARED, from DECLARING or, to use the control again, from TERMINATED.

        This and all other operations raise `StatusError` if the status does not allow them.
        """
        with self._operation(Operation.DECLARE, Deadline()) as path:
            if path:
                self._enter(Status.DECLARED, tolerant=ignore_callback_error)

    def ready(self, ignore_callback_error: bool = False) -> None:
        """Change to READY: from DECLARED through STARTING, or from PAUSED through RESUMING.

        After a `StatusTransferCallbackError`, the status remains the one that failed. Call `terminate` then.
        """
        self._start(tolerant=ignore_callback_error)

    def pause(self, force: bool = False, *, ignore_callback_error_on_revert: bool = False) -> None:
        """Change from READY to PAUSED, after waiting for the running executions.

        `force` asks them to end early. If a callback of PAUSING fails, the status is READY again. A call
        from inside an execution of the same object raises `StatusError`, because the execution would wait for
        itself.
        """
        self._pause(Deadline(), force=force, tolerant=ignore_callback_error_on_revert)

    def try_pause(
        self, timeout: float, *, force: bool = False, ignore_callback_error_on_revert: bool = False
    ) -> bool:
        """Work like `pause`, but after `timeout` seconds change back to READY and return False."""
        return self._pause(Deadline(timeout), force=force, tolerant=ignore_callback_error_on_revert)

    def terminate(self, force: bool = False, *, ignore_callback_error_on_revert: bool = False) -> None:
        """Change to TERMINATED, after waiting for the running executions. `force` asks them to end early.

        Afterwards the control may be used again (`declared`). A call from inside an execution of the same
        object raises `StatusError`, because the execution would wait for itself.
        """
        self._end(Deadline(), force=force, tolerant=ignore_callback_error_on_revert)

    def try_terminate(
        self, timeout: float, *, force: bool = False, ignore_callback_error_on_revert: bool = False
    ) -> bool:
        """Work like `terminate`, but after `timeout` seconds restore the old status and return False."""
        return self._end(Deadline(timeout), force=force, tolerant=ignore_callback_error_on_revert)

    def terminate_within(self, timeout: float) -> bool:
        """Work like `terminate` with `force`, but abandon executions that still run after `timeout` seconds.

        Returns False, without any change, if another operation was in progress all the time.
        """
        return self._end(Deadline(timeout), force=True, abandon=True)

    def terminate_as_offloaded(self, profile: ActorProfile) -> None:
        """Change from PAUSED to OFFLOADED: the object has moved to the actor `profile`.

        Executions that wait for it to become ready get a `RoleOffloadedError`.
        """
        with self._operation(Operation.OFFLOAD, Deadline()):
            self._enter(Status.OFFLOADED, offloaded_to=profile)

    @contextlib.contextmanager
    def lock_status_for_execute(self, status: Status) -> Iterator[None]:
        """Run the block while the status is one of `status` (a combination). Otherwise raise `StatusError`.

        No operation begins or continues during the block. There is one exception: inside an execution of the
        same object, an operation may be in progress. Waiting for it would be a deadlock, because it waits for
        the execution. It can give up, but it cannot continue before the execution ends.
        """
        if self._executes_here():
            locked = self._transfer_lock.acquire(blocking=False)
        else:
            locked = self._begin("lock its status", Deadline())
        with self._holding_lock() if locked else contextlib.nullcontext():
            current = self._status
            if current not in status:
                raise StatusError(f"{self.name} is {current.name}; this can be done while it is {status}")
            yield

    # --- start, pause and end; with `tolerant`, errors of callbacks on the way (back) to READY are logged ---

    def _start(self, *, tolerant: bool) -> None:
        with self._operation(Operation.READY, Deadline()) as path:
            if not path:
                return
            self._enter(path[0], tolerant=tolerant)  # STARTING or RESUMING
            self._check_on_path(Operation.READY, path)
            self._enter(Status.READY, tolerant=tolerant)

    def _pause(self, deadline: Deadline, *, force: bool, tolerant: bool) -> bool:
        with self._operation(Operation.PAUSE, deadline) as path:
            if not path:
                return path is not None
            try:
                self._enter(Status.PAUSING)
            except StatusTransferCallbackError:
                if self._status is Status.PAUSING:
                    self._enter(Status.READY, tolerant=tolerant)
                raise
            self._check_on_path(Operation.PAUSE, path)
            if not self._drain("pause", force, deadline):
                self._enter(Status.READY, tolerant=tolerant)
                return False
            self._enter(Status.PAUSED)
            return True

    def _end(self, deadline: Deadline, *, force: bool, tolerant: bool = False, abandon: bool = False) -> bool:
        with self._operation(Operation.TERMINATE, deadline) as path:
            if not path:
                return path is not None
            origin = self._status
            if Status.TERMINATING in path:
                self._enter(Status.TERMINATING)
                if not self._drain("terminate", force, deadline) and not abandon:
                    self._enter(origin, tolerant=tolerant)
                    return False
                with self._mutex:
                    self.abandoned = tuple(self._tickets)
                    self._tickets.clear()
            if Status.FINALIZING in path:
                self._enter(Status.FINALIZING)
            self._enter(Status.TERMINATED)
            return True

    # --- steps of operations ---

    @contextlib.contextmanager
    def _operation(self, operation: Operation, deadline: Deadline) -> Iterator[tuple[Status, ...] | None]:
        """Exclude other operations, and yield the statuses to pass through, which may be none.

        Yields None if another operation was in progress until the deadline.
        """
        if deadline.timeout_s is None and self._executes_here():
            if steps(operation, self._status, self.name):
                raise StatusError(
                    f"{self.name} cannot {operation.value} from inside its own execution, as it would "
                    f"wait for itself; use another role or thread"
                )
            yield ()
        elif self._begin(operation.value, deadline):
            with self._holding_lock() as nested:
                status = self._status
                if nested and status in Status.TERMINATING | Status.FINALIZING:
                    raise StatusError(
                        f"{self.name} is {status.name} already: its callbacks must not change the status"
                    )
                yield steps(operation, status, self.name)
        else:
            yield None

    @contextlib.contextmanager
    def _holding_lock(self) -> Iterator[bool]:
        """Release the acquired transfer lock after the block. Yields True if this thread holds it twice."""
        outer_thread, self._transferring_thread = self._transferring_thread, threading.get_ident()
        try:
            yield outer_thread == self._transferring_thread
        finally:
            self._transferring_thread = outer_thread
            self._transfer_lock.release()

    def _check_on_path(self, operation: Operation, path: tuple[Status, ...]) -> None:
        if self._status not in path:
            raise StatusError(
                f"{self.name} did not {operation.value}: a callback of {path[0].name} changed it to "
                f"{self._status.name}"
            )

    def _begin(self, purpose: str, deadline: Deadline) -> bool:
        """Exclude other operations. Returns False if the deadline passed first."""
        while not self._transfer_lock.acquire(timeout=deadline.next_wait_s()):
            if deadline.exhausted:
                return False
            now = self._status.name
            deadline.report(
                logger, "%s waits to %s: another operation is in progress, now at %s", self.name, purpose, now
            )
        return True

    def _drain(self, purpose: str, force: bool, deadline: Deadline) -> bool:
        """Wait until there are no executions. Returns False if the deadline passed first."""
        while True:
            with self._changed:
                if force:
                    for ticket in self._tickets:
                        ticket.ask_for_stopping()
                if self._changed.wait_for(lambda: not self._tickets, deadline.next_wait_s()):
                    return True
                running = list(self._tickets)
            if deadline.exhausted:
                return False
            deadline.report(logger, "%s waits to %s: %s", self.name, purpose, running)

    def _enter(
        self, status: Status, *, tolerant: bool = False, offloaded_to: ActorProfile | None = None
    ) -> None:
        with self._changed:
            old, self._status = self._status, status
            self._offloaded_to, self._is_open = offloaded_to, status is Status.READY
            self._changed.notify_all()
        if old is status and status not in ENTERED_AGAIN:
            return
        refusal: StatusTransferCallbackError | None = None
        value = status.value
        for callback in [callback for wanted, callback in self._callbacks if wanted & value]:
            error = _attempt(callback, old)
            if error is None:
                continue
            if status in CALLBACKS_MAY_REFUSE and not tolerant:
                refusal = StatusTransferCallbackError(
                    f"{self.name} failed to change from {old.name} to {status.name}: "
                    f"{type(error).__name__}: {error}"
                )
                refusal.__cause__ = error
                break
            logger.error(
                "%s is %s, though callback %r failed", self.name, status.name, callback, exc_info=error
            )
        for listener in tuple(self._listeners):
            if error := _attempt(listener, self.name, status, old):
                logger.error("listener %r of %s failed on %s", listener, self.name, status, exc_info=error)
        if refusal is not None:
            raise refusal

    # --- executions that cannot begin at once ---

    def _await_admission(self, ticket: ExecutionTicket, deadline: Deadline) -> None:
        nested = self._executes_here()
        if (
            self._status is self._inherited_status
            and admission(self._status, nested=nested) is Admission.LATER
        ):
            raise StatusError(f"{self.name} was {self._status.name} when this process was forked; {REMEDY}")
        # A callback that waits for the end of its own operation would wait forever.
        may_wait = self._transferring_thread != threading.get_ident()

        def decided() -> bool:
            return not may_wait or admission(self._status, nested=nested) is not Admission.LATER

        while True:
            with self._changed:
                with waiting():
                    self._changed.wait_for(decided, deadline.next_wait_s())
                status, offloaded_to = self._status, self._offloaded_to
                verdict = admission(status, nested=nested)
                if verdict is Admission.GRANTED:
                    self._tickets.add(ticket)
                    return
            if offloaded_to is not None:
                raise RoleOffloadedError(self.name, offloaded_to)
            if verdict is Admission.REFUSED:
                raise StatusError(f"{self.name} is {status.name}: it only works while it is READY")
            if not may_wait:
                raise StatusError(f"{self.name} is {status.name}: its callbacks must not call it")
            if deadline.exhausted:
                raise StatusError(
                    f"{self.name} is {status.name}, and was not READY again within {deadline.waited_s:.3g} s"
                )
            deadline.report(logger, "%r waits: %s is %s", ticket, self.name, status.name)


def _attempt(func: Callable[..., Any], *args: Any) -> Exception | None:
    try:
        func(*args)
    except Exception as e:  # noqa: BLE001  # the status determines who gets the error: see _enter
        return e
    return None
