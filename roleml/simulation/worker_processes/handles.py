"""The handles through which the main process calls its workers.

::

    main process: Conductor, server, broker          worker: clients
    Worker   ==== calls of the methods of Host ===>  serve
    Gateway  <=== messages of the clients =========  Link

A worker gets the configuration of its actors, and creates their roles and models.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import queue
import signal
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import Any

from roleml.core.role.exceptions import RemoteTraceback
from roleml.library.models.torch.settings import changed_torch_settings
from roleml.messaging.lines import Line
from roleml.messaging.link import Gateway, ObjectSocket
from roleml.shared.errors import RoleMLError
from roleml.shared.units import some_of
from roleml.shared.waiting import take
from roleml.simulation.actors.feed import Logged
from roleml.simulation.actors.host import Returned, Stopped
from roleml.simulation.python_child import EXIT_S, STOP_AFTER_FAILURE_S, PythonChild, describe_exit
from roleml.simulation.worker_processes.serving import LOGGED, RETURNED, Setup, hosted_names
from roleml.simulation.worker_processes.starting import spawn_worker

logger = logging.getLogger("roleml.simulation")


class WorkerEndedError(RoleMLError, RuntimeError):
    """A worker process ended during the simulation, so the simulation cannot continue."""

    code = "RML-D005"


class Answer:
    """The value that a worker will return for one call."""

    def __init__(self) -> None:
        # not a future, because a signal may interrupt the main thread's wait at any time
        self._outcome: queue.SimpleQueue[tuple[Any, BaseException | None]] = queue.SimpleQueue()
        self._asked_s = time.monotonic()

    def put(self, value: Any, error: BaseException | None) -> None:
        """Complete the call with its value, or with an `error` that :meth:`get` raises."""
        self._outcome.put((value, error))

    def get(self, timeout_s: float | None = None) -> Any:
        """Wait for the value, and return it. Raises the error of the call, or `queue.Empty` if it is late."""
        if timeout_s is None:
            value, error = take(self._outcome)
        else:
            value, error = self._outcome.get(timeout=timeout_s)
        if error is not None:
            raise error
        return value

    def get_by(self, age_s: float) -> Any:
        """Work like :meth:`get`, but count the time from the call, so that several waits do not add up."""
        return self.get(max(0.0, self._asked_s + age_s - time.monotonic()))


class BaseWorker(ABC):
    """A process that hosts some actors of an experiment. It carries out the methods of a `Host`.

    `returned` and `logged` are called as by a `Host`. `on_lost` gets the error if the process ends too early.
    """

    def __init__(
        self,
        title: str,
        setup: Setup,
        returned: Returned,
        on_lost: Callable[[WorkerEndedError], object],
        logged: Logged,
    ) -> None:
        self._logged = logged
        self._title = title
        self.names = hosted_names(setup.configs)
        self._returned = returned
        self._on_lost = on_lost
        self._stopping = False
        self._numbers = itertools.count(1)
        self._answers: dict[int, Answer] = {}
        self._listener = threading.Thread(target=self._listen, name="roleml-worker", daemon=True)

    def _connect(self, control: ObjectSocket | Line, *first_messages: Any) -> None:
        """Begin to listen on the connection to the worker, and send it the first messages."""
        self._control = control
        self._listener.start()
        with contextlib.suppress(ConnectionError):  # the process has ended, which the first call reports
            for message in first_messages:
                control.send(message)

    def ask(self, method: str, *args: Any) -> Answer:
        """Call a method of the worker's `Host` by name. Return at once, with a handle for its result."""
        self._stopping = self._stopping or method == "stop"
        number = next(self._numbers)
        answer = Answer()
        self._answers[number] = answer
        try:
            self._control.send((number, method, args))
        except OSError:  # the process has ended
            answer.put(None, self._report_loss())
        return answer

    @abstractmethod
    def stop(self, stopped: Answer, *, failed: bool, limit_s: float = STOP_AFTER_FAILURE_S) -> Stopped | None:
        """Wait until the host has stopped, and end the process. `stopped` is the answer to that call.

        Return its value, or None if the process has ended without it.
        """

    def _listen(self) -> None:
        """Dispatch the worker's answers, logs and ended roles. When it disconnects, fail pending calls."""
        with contextlib.suppress(EOFError, OSError):
            while True:
                number, *values = self._control.receive()
                if isinstance(values[-1], BaseException):
                    values[-1].__cause__ = RemoteTraceback(vars(values[-1]).get("remote_traceback", ""))
                if number == LOGGED:
                    self._logged(*values)
                elif number == RETURNED:
                    self._returned(*values)
                else:
                    self._answers.pop(number).put(*values)
        error = self._report_loss()
        for answer in list(self._answers.values()):
            answer.put(None, error)

    def _report_loss(self) -> WorkerEndedError:
        """Return the error for a worker that is gone. Unless it was told to stop, also call `on_lost`."""
        error = WorkerEndedError(self._describe_loss())
        if not self._stopping:
            self._on_lost(error)
        return error

    @abstractmethod
    def _describe_loss(self) -> str:
        """Return the error message after the connection to the process has ended."""


class Worker(BaseWorker):
    """A worker on this machine. Its end is reported before others learn that its actors are gone.

    It is worker `number` of `count`. Without a running `process`, it starts a new interpreter, which imports
    the user's code from the folders `sources`.

    Raises:
        OSError: the process cannot be created.
    """

    def __init__(
        self,
        number: int,
        count: int,
        sources: Sequence[str],
        setup: Setup,
        returned: Returned,
        on_lost: Callable[[WorkerEndedError], object],
        logged: Logged = lambda item: None,
        process: PythonChild | None = None,
    ) -> None:
        super().__init__(f"worker {number} of {count}", setup, returned, on_lost, logged)
        with contextlib.ExitStack() as on_error:
            self._process = process or spawn_worker(number, count, on_error)
            control, link = self._process.sockets
            self._gateway = Gateway(setup.broker, link, self._report_loss)
            if self._process.is_forked:
                self._connect(ObjectSocket(control))
            else:
                surroundings = (sources, dict(os.environ), changed_torch_settings())
                self._connect(ObjectSocket(control), surroundings, setup)
            on_error.pop_all()

    def stop(self, stopped: Answer, *, failed: bool, limit_s: float = STOP_AFTER_FAILURE_S) -> Stopped | None:
        """Wait for the worker's reply `stopped` to the request to stop, and end its process.

        Return the reply, or None if none came. If the run has `failed`, wait at most `limit_s`,
        and only `EXIT_S` for a worker that is still busy with an earlier call, such as building its actors.
        """
        value: Stopped | None = None
        try:
            value = self._await_stop_after_failure(stopped, limit_s) if failed else stopped.get()
            self._process.wait()
        except queue.Empty:
            logger.warning("%s is killed: it does not stop", self._title)
        except WorkerEndedError:
            pass
        finally:
            self._process.stop()
            self._listener.join()
            self._control.close()
            self._gateway.close()
        return value

    def _await_stop_after_failure(self, stopped: Answer, limit_s: float) -> Any:
        try:
            return stopped.get_by(EXIT_S)
        except queue.Empty:
            if any(each is not stopped for each in list(self._answers.values())):
                raise
        return stopped.get_by(limit_s)

    def _describe_loss(self) -> str:
        """Wait for the exit code of the process, and return an error message that explains it."""
        return reason(self._title, self.names, self._process.wait() or 0)


def reason(title: str, names: Sequence[str], code: int) -> str:
    """Return the error message for a worker with these actors that has ended with this exit code."""
    if code >= 0:
        remedy = "its last output may tell why"
    elif -code == signal.SIGKILL:
        remedy = "usually, because memory ran out: use fewer workers, or fewer clients at a time"
    else:
        remedy = "a library has crashed: run with one worker to find out where"
    return f"{title} with {some_of(names)} {describe_exit(code)}; {remedy}"
