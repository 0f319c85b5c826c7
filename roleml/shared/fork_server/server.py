"""The steps of a fork server: `import_modules`, `freeze_objects` and `fork_programs`."""

from __future__ import annotations

import atexit
import ctypes
import gc
import importlib
import io
import marshal
import os
import select
import signal
import socket
import sys
import tempfile
import warnings
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, NoReturn, TextIO

#: The most descriptors that a program can inherit from its stand-in.
MOST_DESCRIPTORS = 200


class QuickExit:
    """The end of a program without Python's cleanup, which would take a second to free the server's imports.

    Create it before those imports, so that it follows all other exit functions, and run the program in its
    context. After an exception, Python ends as usual.

    Args:
        unless: called at the very end. If it returns True, Python ends as usual too.
    """

    def __init__(self, unless: Callable[[], bool] = lambda: False) -> None:
        #: the program's exit code, once it has returned or called `sys.exit` with a number
        self.code: int | None = None
        self._unless = unless
        atexit.register(self._exit)

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if error is None:
            self.code = 0
        elif isinstance(error, SystemExit) and isinstance(error.code, int | None):
            self.code = error.code or 0

    def _exit(self) -> None:
        if self.code is None or self._unless():
            gc.unfreeze()  # or else the server's objects stay, and some libraries report them as leaks
            return
        for stream in (sys.stdout, sys.stderr):
            if not stream.closed:
                stream.flush()
        ctypes.CDLL(None).fflush(None)  # the output of compiled code
        os._exit(self.code)


def import_modules(names: Iterable[str]) -> None:
    """Import modules for all programs. Garbage is not collected until `freeze_objects`."""
    gc.disable()
    for name in names:
        importlib.import_module(name)


def import_optimizers() -> None:
    """If torch is imported, also import the modules of its first optimiser, which take as long again."""
    if torch := sys.modules.get("torch"):
        torch.optim.SGD([torch.zeros(1)])


def freeze_objects() -> None:
    """Spare the programs the search for garbage among the server's objects, and their finalizers."""
    for each in gc.get_objects():
        if type(each) is weakref.finalize:
            each.atexit = False  # otherwise, each program would unregister all operators of torch at its end
    gc.freeze()
    gc.enable()


def fork_programs(door: socket.socket, *pipes: int) -> list[str]:
    """Fork for each stand-in that comes to the door. Return its command, in the process of the program.

    That process has its own session and random numbers, and the stand-in's descriptors, folder and
    environment. The server itself never returns. It ends after its programs, once the other side has closed
    the door or one of the `pipes`.
    """
    request = _fork_program(_fork_watchers(door, pipes))
    _adopt_surroundings(request)
    command: list[str] = request["command"]
    return command


def fork() -> int:
    """Fork a process that is safe to fork. Return the child's process id, or 0 in the child."""
    for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
        with suppress(AttributeError, OSError, ValueError):  # it is None or closed
            stream.flush()  # type: ignore[union-attr]  # see above
    with warnings.catch_warnings():
        # Python warns of any other thread, even the allocator's.
        warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning)
        return os.fork()


# in the server


def _fork_watchers(door: socket.socket, pipes: Iterable[int]) -> socket.socket:
    """Return the connection of each stand-in, in a new process."""
    while True:
        if select.select([door.fileno(), *pipes], [], [])[0] != [door.fileno()]:
            _end_after_children()
        with suppress(ChildProcessError):  # this way, `time` also counts the programs
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        _, descriptors, _, _ = socket.recv_fds(door, 1, 1)
        if not descriptors:
            _end_after_children()
        connection = socket.socket(fileno=descriptors[0])
        if not fork():
            door.close()
            return connection
        connection.close()


def _end_after_children() -> NoReturn:
    """Wait for all children, so that whoever ends the server's descendants can still find them."""
    os.closerange(3, os.sysconf("SC_OPEN_MAX"))  # a child may be another server, which waits for its door
    with suppress(ChildProcessError):
        while True:
            os.wait()
    os._exit(0)


# in a watcher


def _fork_program(connection: socket.socket) -> dict[str, Any]:
    """Return the request in the process of the program. This process stays to watch it."""
    try:
        connection.sendall(b"!")
        size, descriptors, _, _ = socket.recv_fds(connection, 4, MOST_DESCRIPTORS)
        request: dict[str, Any] = marshal.loads(connection.recv(int.from_bytes(size), socket.MSG_WAITALL))
    except ConnectionError, EOFError:  # the stand-in was killed
        os._exit(0)
    for number in request["ignored"]:
        signal.signal(number, signal.SIG_IGN)
    lifeline = descriptors.pop()
    if pid := fork():
        _kill_when_closed(lifeline, pid)
        for each in descriptors:
            os.close(each)
        _watch(pid, connection)
    connection.close()
    os.close(lifeline)
    os.setsid()
    _renumber(descriptors, request["descriptors"])
    return request


def _kill_when_closed(pipe: int, pid: int) -> None:
    """Let the kernel kill a process as soon as the other end of a pipe closes.

    A parent may go on once it has killed the stand-in. On a busy machine, `_watch` would be too late.
    """
    import fcntl  # Windows lacks it, and imports this module too

    fcntl.fcntl(pipe, fcntl.F_SETOWN, pid)
    fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)


def _watch(pid: int, connection: socket.socket) -> NoReturn:
    """Pass signals from the stand-in to the program, and the exit code back."""
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):  # as when systemd stops all processes
        signal.signal(number, signal.SIG_IGN)
    # This needs no thread, since the virtual clock's threads cannot wait for a socket.
    child_signals, wakeup = socket.socketpair()
    wakeup.setblocking(False)
    signal.set_wakeup_fd(wakeup.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    last_signal = 0
    while True:
        has_ended, status = os.waitpid(pid, 0 if last_signal == signal.SIGKILL else os.WNOHANG)
        if has_ended:
            break
        if connection in select.select([connection, child_signals], [], [])[0]:
            last_signal = _next_signal(connection)
            os.kill(pid, last_signal)
        else:
            child_signals.recv(1)
    with suppress(ConnectionError):
        connection.sendall(b"%d" % os.waitstatus_to_exitcode(status))
    os._exit(0)


def _next_signal(connection: socket.socket) -> int:
    """Return the signal that the stand-in has received. If it is gone, it was killed."""
    with suppress(ConnectionError):
        if number := connection.recv(1):
            return number[0]
    return signal.SIGKILL


# in a program


def _renumber(descriptors: list[int], numbers: list[int]) -> None:
    """Give each descriptor the number that it has in the stand-in."""
    import fcntl

    aside = [fcntl.fcntl(each, fcntl.F_DUPFD, max(*descriptors, *numbers) + 1) for each in descriptors]
    for each in descriptors:
        os.close(each)
    for each, number in zip(aside, numbers, strict=True):
        os.dup2(each, number)
        os.close(each)


def _adopt_surroundings(request: dict[str, Any]) -> None:
    """Take the stand-in's folder, environment and streams, and draw new secrets and seeds.

    The module `random` draws its own.
    """
    os.chdir(request["folder"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["environment"])
    tempfile.tempdir = None  # the server's imports have read its own TMPDIR
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        stream = _open_standard_stream(number, getattr(sys, name))
        vars(sys).update({name: stream, f"__{name}__": stream})
    if multiprocessing := sys.modules.get("multiprocessing"):
        multiprocessing.current_process().authkey = os.urandom(32)
    if numpy_random := sys.modules.get("numpy.random"):
        numpy_random.seed()
    if torch := sys.modules.get("torch"):
        torch.default_generator.seed()


def _open_standard_stream(number: int, of_server: TextIO) -> TextIO:
    """Open a stream as Python does at its start. The server's object describes another kind of file."""
    is_direct = bool(number and os.environ.get("PYTHONUNBUFFERED"))
    file: Any = open(number, "wb" if number else "rb", buffering=0 if is_direct else -1, closefd=False)  # noqa: SIM115
    by_lines = not is_direct and (number == 2 or file.isatty())
    return io.TextIOWrapper(
        file, of_server.encoding, of_server.errors, line_buffering=by_lines, write_through=is_direct
    )
