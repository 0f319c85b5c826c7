"""A Python child process with sockets to its parent: a worker, or the process with the virtual clock."""

from __future__ import annotations

import codecs
import contextvars
import os
import pickle
import socket
import sys
import traceback
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from multiprocessing.connection import Pipe
from typing import NoReturn

from roleml.core.executions import STOP_TIMEOUT_S
from roleml.shared.children import Child, Children
from roleml.shared.fork_server import stand_in_command
from roleml.shared.fork_server.server import fork
from roleml.shared.signals import signal_name
from roleml.shared.system_errors import explain
from roleml.simulation import forking

#: The time for the actors of a child to stop after the experiment has failed or was interrupted.
STOP_AFTER_FAILURE_S = 30.0
#: The time for a child to end after its actors have stopped.
EXIT_S = 5.0


def child_stop_limit_s(stop_timeout_s: float | None) -> float:
    """Return `STOP_AFTER_FAILURE_S`, extended by the extra time that a `stop_timeout_s` gives the actors."""
    return STOP_AFTER_FAILURE_S + max(0.0, (stop_timeout_s or STOP_TIMEOUT_S) - STOP_TIMEOUT_S)


def with_python_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Add the variables that give a new interpreter the import path of this one, and output in UTF-8."""
    path = os.pathsep.join(map(os.path.abspath, sys.path))
    return {**environment, "PYTHONPATH": path, "PYTHONIOENCODING": "utf-8:replace"}


class PythonChild:
    """A Python process whose output is copied to `sys.stdout` and `sys.stderr` of this one.

    Start it with :meth:`spawn` or :meth:`fork`, talk to it through `sockets`, and always call :meth:`stop`.
    The sockets reach their end when the process has ended and all its output was copied.

    Args:
        title: the name of the process in error messages.
        whole_lines: copy only complete lines, so that those of several children do not mix.
    """

    def __init__(self, title: str, *, socket_count: int = 1, whole_lines: bool = False) -> None:
        self._title = title
        self._socket_count = socket_count
        self._copiers = (_OutputCopier("stdout", whole_lines), _OutputCopier("stderr", whole_lines))
        self._supervisor = Children()
        self._process: Child
        self._sockets_of_child: list[socket.socket] = []
        self.sockets: list[socket.socket] = []
        self.is_forked = False

    def spawn(
        self, arguments: Sequence[str], environment: Mapping[str, str], door: int | None = None
    ) -> None:
        """Start a new interpreter with the import path of this one. Raises OSError if that fails.

        Its command line has the `arguments`, and then the descriptor of each socket. With the `door` of a
        fork server, that server starts the process.
        """
        descriptors = self._open_sockets()
        command = [sys.executable, *arguments, *map(str, descriptors)]
        if door is not None:
            command = stand_in_command(door, command)
            descriptors.append(door)
        self._process = self._supervisor.run(
            self._title,
            command,
            output=self._copiers,
            environment=with_python_variables(environment),
            pass_fds=descriptors,
            on_end=self._close_ends_of_child,
        )

    def fork(self, function: Callable[..., object], after_last_fork: ExitStack) -> None:
        """Call `function` with each socket's descriptor, in a copy of this process. May raise OSError.

        Call `prepare_for_fork` first. Supervising a child takes a thread, which would forbid the next fork.
        So the supervision begins only when the caller closes `after_last_fork`.
        """
        descriptors = self._open_sockets()
        with ExitStack() as writers, ExitStack() as readers:
            pipes = {}
            output_descriptors = []
            for copier in self._copiers:
                reader, writer = Pipe(duplex=False)
                pipes[readers.enter_context(reader)] = copier
                output_descriptors.append(writers.enter_context(writer).fileno())
            try:
                pid = fork()
            except OSError as error:
                text = f"cannot start a process for {self._title}: {explain(error)}"
                raise ChildProcessError(text) from error
            if pid == 0:
                _run_forked(function, descriptors, *output_descriptors)
            readers.pop_all()
        self.is_forked = True

        @after_last_fork.callback
        def supervise() -> None:
            self._process = self._supervisor.add_forked(self._title, pid, pipes, self._close_ends_of_child)

    def wait(self, timeout_s: float = EXIT_S) -> int | None:
        """Wait for the end of the process. Return its exit code, or None if it still runs."""
        self._supervisor.wait_for(lambda: not self._supervisor.running, timeout_s)
        return self._process.exit_code

    def stop(self, *timeouts_s: float) -> None:
        """End the process and close the sockets. With a timeout, it gets SIGTERM before it is killed."""
        try:
            self._supervisor.stop(*timeouts_s)
        finally:
            for connection in (*self.sockets, *self._sockets_of_child):
                connection.close()

    def _open_sockets(self) -> list[int]:
        """Create the socket pairs, and return the descriptors of the child's ends."""
        for _ in range(self._socket_count):
            ours, theirs = socket.socketpair()
            self.sockets.append(ours)
            self._sockets_of_child.append(theirs)
        return [connection.fileno() for connection in self._sockets_of_child]

    def _close_ends_of_child(self, _exit_code: int) -> None:
        """Copy the ended process's last output, and shut down its sockets, which its children may hold."""
        try:
            for copier in self._copiers:
                copier.flush()
        finally:
            for connection in self._sockets_of_child:
                with suppress(OSError):  # our end is closed already
                    connection.shutdown(socket.SHUT_RDWR)
                connection.close()


class _OutputCopier:
    """A callback that writes a child's bytes to a stream of `sys`, which may be replaced meanwhile."""

    def __init__(self, stream_name: str, whole_lines: bool) -> None:
        self._stream_name = stream_name
        self._whole_lines = whole_lines
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._incomplete_line = ""

    def __call__(self, data: bytes) -> None:
        text = self._incomplete_line + self._decoder.decode(data)
        if self._whole_lines:
            lines, newline, self._incomplete_line = text.rpartition("\n")
            text = lines + newline
        self._write(text)

    def flush(self) -> None:
        """Write the last line, if it has no line break."""
        self._write(self._incomplete_line)

    def _write(self, text: str) -> None:
        if text:
            print(text, end="", file=getattr(sys, self._stream_name), flush=True)


def describe_exit(code: int) -> str:
    """Return a phrase such as "has ended with exit code 1". A negative code is a signal."""
    if code >= 0:
        return f"has ended with exit code {code}"
    return f"was ended by signal {signal_name(code)}"


# in the child


def _run_forked(
    function: Callable[..., object], sockets: Sequence[int], stdout: int, stderr: int
) -> NoReturn:
    """Run the function of a forked child, and end the process. It never returns into the parent's code."""
    try:
        forking.detach_from_parent(stdout, stderr, keep=sockets)
        contextvars.Context().run(function, *sockets)
        exit_at_once()
    except BaseException:  # noqa: BLE001  # as the interpreter does for a program
        traceback.print_exc()
    finally:
        exit_at_once(1)


def exit_at_once(code: int = 0) -> NoReturn:
    """End this process without the cleanup, which takes long with torch, and aborts if threads still run."""
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(code)


def picklable_error(error: BaseException) -> BaseException:
    """Return an error that another process can unpickle, with its traceback as `remote_traceback`."""
    text = "".join(traceback.format_exception(error))  # a pickle has neither the traceback nor the cause
    try:
        pickle.loads(pickle.dumps(error))
    except Exception:  # noqa: BLE001  # any class may raise anything
        error = RuntimeError(f"{type(error).__name__}: {error}")
    vars(error)["remote_traceback"] = text
    return error
