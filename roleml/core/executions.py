"""Running executions of an object. Status changes wait for them."""

from __future__ import annotations

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextvars import ContextVar, Token

from roleml.shared.deadline import Deadline

#: Time for executions to finish when an actor stops. Docker kills a process that takes 10 s to end.
STOP_TIMEOUT_S = 8.0
#: After that time, a simulation has this much for the rest of an actor's stop. Then its process ends.
STOP_MARGIN_S = 4.0


class Executions(ABC):
    """The running executions of one object. `StatusControl` adds the status, which decides who may begin."""

    def __init__(self, name: str) -> None:
        self.name = name
        # Guards the three values below it. While it is held, do not run foreign code, log, or wait for
        # another lock. (Code that does not wait uses the bare lock, which takes half the time.)
        self._mutex = threading.Lock()
        self._changed = threading.Condition(self._mutex)
        self._is_open = False  # true while any execution may begin
        self._tickets: set[ExecutionTicket] = set()
        self._awaited = 0  # the number of threads to notify when any execution ends
        #: the executions that were still running when the object ended; they are no longer counted
        self.abandoned: tuple[ExecutionTicket, ...] = ()

    @property
    def executing(self) -> int:
        """The number of running executions."""
        with self._mutex:
            return len(self._tickets)

    def acquire_execution(self, worker_id: object = None, *, timeout: float | None = None) -> ExecutionTicket:
        """Begin an execution, which is counted until its ticket is stopped.

        While the object is pausing or paused, this waits up to `timeout` seconds for it to become ready
        (None: without a limit). It does not wait if the caller belongs to a running execution of the object
        (see `ExecutionTicket`). `worker_id` describes the execution in the log.

        Raises:
            StatusError: the status does not allow executions, or did not allow them in time.
            RoleOffloadedError: the object has moved.
        """
        ticket = ExecutionTicket(self, worker_id)
        with self._mutex:
            if self._is_open:
                self._tickets.add(ticket)
                return ticket
        self._await_admission(ticket, Deadline(timeout))
        return ticket

    @abstractmethod
    def _await_admission(self, ticket: ExecutionTicket, deadline: Deadline) -> None:
        """Count the ticket as soon as the object admits it, or raise the reason why it does not."""

    def release_execution(self, ticket: ExecutionTicket) -> None:
        """Stop the ticket, as `ticket.stop()` does."""
        if ticket.control is not self:
            raise ValueError(f"{ticket!r} is not an execution of {self.name}")
        with self._mutex:
            ticket.is_stopped = True
            self._tickets.discard(ticket)
            if self._awaited or (not self._tickets and not self._is_open):
                self._changed.notify_all()

    def await_executions(self, deadline: Deadline) -> bool:
        """Ask the current executions to end early, and wait for them, but not for new ones.

        Returns False if the deadline passed first.
        """
        with self._changed:
            running = set(self._tickets)
            for ticket in running:
                ticket.ask_for_stopping()
            self._awaited += 1
            try:
                while not running.isdisjoint(self._tickets):
                    if deadline.exhausted:
                        return False
                    self._changed.wait(deadline.next_wait_s())
            finally:
                self._awaited -= 1
        return True

    def reset_after_fork(self) -> None:
        """Forget the executions of the threads that a forked child lacks."""
        self._mutex = threading.Lock()
        self._changed = threading.Condition(self._mutex)
        self._tickets.intersection_update(_executions.get())

    def _executes_here(self) -> bool:
        return any(ticket.control is self for ticket in executions_here())


class ExecutionTicket:
    """One running execution of an object, counted until `stop`.

    As a context manager it also marks the code of the block as part of the execution, including code that
    runs in a copy of its context variables. Nested executions of the same object then do not wait while the
    object is pausing. Pausing or terminating the object from there is an error instead of a deadlock.
    """

    __slots__ = ("_token", "control", "is_stopped", "on_stopping", "should_stop", "worker_id")

    def __init__(self, control: Executions, worker_id: object = None) -> None:
        self.control = control
        #: Describes this execution in the log while something waits for it.
        self.worker_id = worker_id
        #: True if the execution was asked to end early. The execution has to check this itself.
        self.should_stop = False
        #: Called when `should_stop` becomes true, to end a wait. It runs under a lock, and must not block.
        self.on_stopping: Callable[[], object] | None = None
        self.is_stopped = False
        self._token: Token[tuple[ExecutionTicket, ...]] | None = None

    def ask_for_stopping(self) -> None:
        self.should_stop = True
        if self.on_stopping is not None:
            self.on_stopping()

    def stop(self) -> None:
        """Mark the execution as finished. Further calls have no effect."""
        self.control.release_execution(self)

    def __enter__(self) -> ExecutionTicket:
        self._token = _executions.set((*_executions.get(), self))
        return self

    def __exit__(self, *_: object) -> None:
        token, self._token = self._token, None
        self.control.release_execution(self)
        if token is not None:
            _executions.reset(token)

    def __repr__(self) -> str:
        state = "stopped" if self.is_stopped else "stopping" if self.should_stop else "running"
        return f"<execution {self.worker_id or hex(id(self))} of {self.control.name}, {state}>"


# The executions that the current code belongs to, outermost first. These are tickets, not objects, because a
# thread that inherited the variable may outlive the execution.
_executions: ContextVar[tuple[ExecutionTicket, ...]] = ContextVar("roleml_executions", default=())


def executions_here() -> tuple[ExecutionTicket, ...]:
    """Return the running executions that the calling code belongs to, outermost first."""
    return tuple(ticket for ticket in _executions.get() if not ticket.is_stopped)
