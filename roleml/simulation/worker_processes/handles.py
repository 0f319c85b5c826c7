"""Worker processes, which share the work of a simulation.

::

    main process: Conductor, server, broker          worker: clients
    Worker   ==== calls of the methods of Host ===>  serve
    Gateway  <=== messages of the clients =========  Link

A worker is a new Python process, not a copy of this one, because a copy of a process with threads may
deadlock. It gets the configuration, and creates the roles, their models and their data.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import os
import pickle
import queue
import signal
import socket
import sys
import threading
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import Problems
from roleml.core.role.exceptions import RemoteTraceback
from roleml.experiments.experiment import CONDUCTOR
from roleml.messaging.lines import Line
from roleml.messaging.link import Gateway, ObjectSocket
from roleml.shared.children import Children, signal_name
from roleml.shared.errors import RoleMLError
from roleml.shared.units import some_of
from roleml.shared.waiting import take
from roleml.simulation.actors.feed import Logged
from roleml.simulation.actors.host import Returned, Stopped
from roleml.simulation.groups.trainer import CLIENTS
from roleml.simulation.worker_processes.serving import LOGGED, RETURNED, Setup, hosted_names

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath

__all__ = ["Answer", "BaseWorker", "Worker", "WorkerEndedError", "ending", "reason", "some_of", "spread"]

logger = logging.getLogger("roleml.simulation")

#: The time for the actors of a worker to stop after the experiment has failed or was interrupted.
LAST_S = 30.0
#: The time for a worker's process to end after its actors have stopped.
EXIT_S = 5.0

_COMMAND = "from roleml.simulation.worker_processes.serving import serve; serve({}, {})"


class WorkerEndedError(RoleMLError, RuntimeError):
    """A worker process ended during the simulation, so the simulation cannot continue."""

    code = "RML-D005"


def spread(configs: Mapping[str, Mapping[str, Any]], workers: int) -> list[list[str]]:
    """Return the names of the actors for each worker. The others stay in the main process.

    `configs` are the actors' configurations by name.

    Actors with the same roles, such as clients, are distributed over the workers. The Conductor and actors
    with unique roles, such as a server, stay in the main process. With group trainers, each worker gets one.

    Raises:
        ConfigError: a role cannot be created in another process.
    """
    if workers < 2:
        return []
    groups = [name for name, config in configs.items() if CLIENTS in config]
    kinds = {name: frozenset(config.get("roles") or ()) for name, config in configs.items()}
    alike = Counter(kinds.values())
    moving = groups or [name for name, kind in kinds.items() if alike[kind] > 1 and name != CONDUCTOR]
    if not moving:
        logger.warning("one process does all work: no actors have the same roles, so none can share it")
    problems = Problems()
    hosted = (configs[name].get(CLIENTS) or {name: configs[name]} for name in moving)
    for name, config in itertools.chain.from_iterable(each.items() for each in hosted):
        for path, reason in _immovable(config.get("roles"), ("roles",)):
            problems.add((name, *path), f"{reason}. Or use one worker")
        problems.raise_if_any()  # the next one is probably the same
    return [moving[number::workers] for number in range(min(workers, len(moving)))]


def _immovable(value: Any, path: KeyPath) -> Iterator[tuple[KeyPath, str]]:
    """Yield the parts of a configuration that another process cannot read, each with the reason."""
    if isinstance(value, Mapping | list | tuple):
        for key, item in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from _immovable(item, (*path, key))
        return
    name = value if isinstance(value, str) else f"{getattr(value, '__module__', '')}.{_name(value)}"
    if name.startswith("__main__."):
        text = (
            f"a worker cannot import {name.removeprefix('__main__.')} from this notebook or script. "
            "Move it to a module, such as my_roles.py, and import it from there"
        )
        yield path, text
    elif not isinstance(value, str | int | float | None):
        try:
            pickle.dumps(value)
        except Exception as error:  # noqa: BLE001  # any class may raise anything
            text = (
                f"a worker cannot get this {type(value).__qualname__}: {error}. "
                "Name a class or function that creates it there"
            )
            yield path, text


def _name(value: object) -> str:
    return getattr(value, "__qualname__", type(value).__qualname__)


class Answer:
    """The value that a worker will return for one call."""

    def __init__(self) -> None:
        # not a future, because a signal may interrupt the main thread's wait at any time
        self._outcome: queue.SimpleQueue[tuple[Any, BaseException | None]] = queue.SimpleQueue()

    def put(self, value: Any, error: BaseException | None) -> None:
        self._outcome.put((value, error))

    def get(self, timeout_s: float | None = None) -> Any:
        """Wait for the value, and return it. Raises the error of the call, or `queue.Empty` if it is late."""
        value, error = take(self._outcome) if timeout_s is None else self._outcome.get(timeout=timeout_s)
        if error is not None:
            raise error
        return value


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

    def _connect(self, control: ObjectSocket | Line, *first: Any) -> None:
        self._control = control
        self._listener.start()
        with contextlib.suppress(ConnectionError):  # the process has ended, which the first call reports
            for each in first:
                control.send(each)

    def ask(self, method: str, *args: Any) -> Answer:
        """Call a method of the host, without waiting for its answer."""
        self._stopping = self._stopping or method == "stop"
        number, answer = next(self._numbers), Answer()
        self._answers[number] = answer
        try:
            self._control.send((number, method, args))
        except OSError:  # the process has ended
            answer.put(None, self._lost())
        return answer

    @abstractmethod
    def stop(self, stopped: Answer, *, failed: bool) -> Stopped | None:
        """Wait until the host has stopped, and end the process. `stopped` is the answer to that call.

        Return its value, or None if the process has ended without it.
        """

    def _listen(self) -> None:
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
        error = self._lost()
        for answer in list(self._answers.values()):
            answer.put(None, error)

    def _lost(self) -> WorkerEndedError:
        """Report the end of the process."""
        error = WorkerEndedError(self._reason())
        if not self._stopping:
            self._on_lost(error)
        return error

    @abstractmethod
    def _reason(self) -> str:
        """Return the error message after the connection to the process has ended."""


class Worker(BaseWorker):
    """A worker on this machine. Its end is reported before others learn that its actors are gone.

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
    ) -> None:
        super().__init__(f"worker {number} of {count}", setup, returned, on_lost, logged)
        self._children = Children()
        self._output = _Lines("stdout"), _Lines("stderr")
        with contextlib.ExitStack() as stack:
            with contextlib.ExitStack() as theirs:
                self._sockets, ends = list[socket.socket](), list[int]()
                for _ in ("control", "link"):
                    here, there = socket.socketpair()
                    self._sockets.append(stack.enter_context(here))
                    ends.append(theirs.enter_context(there).fileno())
                stack.callback(self._children.stop)
                self._process = self._children.run(
                    self._title,
                    [sys.executable, "-c", _COMMAND.format(*ends)],
                    output=self._output,
                    environment={
                        **os.environ,
                        "PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)),
                        "ROLEML_WORKER": str(number - 1),  # `choose_device` reads it
                    },
                    pass_fds=ends,
                    on_end=self._ended,
                )
            control, link = self._sockets
            self._gateway = Gateway(setup.broker, link, self._lost)
            self._connect(ObjectSocket(control), sources, setup)
            stack.pop_all()

    def stop(self, stopped: Answer, *, failed: bool) -> Stopped | None:
        value: Stopped | None = None
        try:
            value = stopped.get(LAST_S if failed else None)
            self._children.wait_for(lambda: not self._children.running, EXIT_S)
        except queue.Empty:
            logger.warning("%s is killed: it does not stop", self._title)
        except WorkerEndedError:
            pass
        finally:
            self._children.stop()
            self._listener.join()
            self._control.close()
            self._gateway.close()
        return value

    def _ended(self, _: int) -> None:
        """End the connections to the process. Its own children may hold the other ends."""
        for each in self._sockets:
            with contextlib.suppress(OSError):  # it is closed already
                each.shutdown(socket.SHUT_RDWR)
        for lines in self._output:
            lines.end()

    def _reason(self) -> str:
        self._children.wait_for(lambda: not self._children.running)
        return reason(self._title, self.names, self._process.exit_code or 0)


def reason(title: str, names: Sequence[str], code: int) -> str:
    """Return the error message for a worker with these actors that has ended with this exit code."""
    if code >= 0:
        remedy = "its last output may tell why"
    else:
        remedy = (
            "usually, because memory ran out: use fewer workers, or fewer clients at a time"
            if -code == signal.SIGKILL
            else "a library has crashed: run with one worker to find out where"
        )
    return f"{title} with {some_of(names)} {ending(code)}; {remedy}"


def ending(code: int) -> str:
    """Say how a process with this exit code has ended, without a subject."""
    return f"has ended with exit code {code}" if code >= 0 else f"was ended by signal {signal_name(code)}"


class _Lines:
    """A copier of a worker's complete lines to a stream of this process, which may be replaced meanwhile."""

    def __init__(self, stream: str) -> None:
        self._stream = stream
        self._begun = b""

    def __call__(self, data: bytes) -> None:
        lines, newline, self._begun = (self._begun + data).rpartition(b"\n")
        self._write(lines + newline)

    def end(self) -> None:
        self._write(self._begun)

    def _write(self, data: bytes) -> None:
        if data:
            print(data.decode(errors="replace"), end="", file=getattr(sys, self._stream), flush=True)
