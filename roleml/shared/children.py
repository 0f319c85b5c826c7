"""Supervision of child processes: their start, their output, and their end."""

from __future__ import annotations

import contextlib
import errno
import logging
import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, Pipe
from multiprocessing.context import BaseContext, SpawnContext
from pathlib import Path
from typing import Any

from roleml.shared.interruptions import Interruptions
from roleml.shared.process_tree import is_running, kill_group
from roleml.shared.signals import SIGKILL
from roleml.shared.stop_limit import stop_limit
from roleml.shared.system_errors import explain

if sys.platform == "win32":
    from roleml.shared import win32, windows_children
    from roleml.shared.windows_children import wait
else:
    from multiprocessing.connection import wait

logger = logging.getLogger("roleml.processes")

#: The interval of checks for ended processes. A pipe does not tell: their own children may keep it open.
POLL_S = 0.05
CHUNK_BYTES = 64 * 1024
#: The most reads from the pipes of a process that has ended, because its own children may continue to write.
#: On Windows, they have ended too, and each read may have only one line.
LAST_READS = sys.maxsize if sys.platform == "win32" else 64
#: The longest wait for each of these reads. On Windows, a thread may still be passing the output on.
LAST_READ_S = 1.0 if sys.platform == "win32" else 0.0

Output = Callable[[bytes], object]
OnEnd = Callable[[int], object]


@dataclass(eq=False)
class Child:
    """A supervised process."""

    name: str
    pid: int
    #: returns the exit code, or None while the process runs
    poll: Callable[[], int | None]
    on_end: OnEnd = lambda code: None
    #: the open pipes, each with a function that reads once, and returns False at the end of the pipe
    readers: dict[Connection, Callable[[], bool]] = field(default_factory=dict)
    control: Connection | None = None
    exit_code: int | None = None
    """Negative for a signal. It is set after all output was passed on, and `on_end` has returned."""
    #: returns the id of the process that gets the signals, given `pid`. A wrapper may not pass them on
    signalled_pid: Callable[[int], int] = lambda pid: pid

    def send(self, message: object) -> None:
        """Send a message to a process of `Children.call`, unless it has ended."""
        if self.control is not None:
            with contextlib.suppress(OSError):
                self.control.send(message)

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the process has ended."""
        if self.exit_code is None and self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.signalled_pid(self.pid), number)

    def kill_group(self) -> None:
        """Kill a process of `Children.run` and those that it has started, even if it has ended itself."""
        kill_group(self.pid)

    def release(self) -> None:
        """Free what the system holds for a process that has ended."""


if sys.platform == "win32":

    class _WindowsChild(Child):
        """A process whose `Group` stands in for signals and for a process group."""

        def __init__(self, group: windows_children.Group, *fields: Any) -> None:
            super().__init__(*fields)
            self.poll = partial(windows_children.signed_exit_code, self.poll)
            self._group = group

        def send_signal(self, number: int) -> None:
            self._group.send_signal(number)

        def kill_group(self) -> None:
            self._group.send_signal(SIGKILL)

        def release(self) -> None:
            self._group.close()


class Children:
    """Processes that are watched and stopped together.

    1. A start either returns a supervised process, or raises `ChildProcessError` and leaves nothing open.
    2. Ctrl-C in a terminal does not reach the processes. Their owner calls :meth:`stop`.
    3. One thread calls all callbacks, and exists only while processes run. `on_end` is the last callback for
       a process. Callbacks must not start processes or wait for them; their errors are logged.

    Processes do not end with their parent, unless they watch for that themselves. On Windows, those of
    :meth:`run` do, and each process takes its descendants with it.
    """

    def __init__(self) -> None:
        self.running: tuple[Child, ...] = ()
        # Held during starts and callbacks: a forked process must not inherit a stream in mid-write.
        self._lock = threading.Lock()
        self._watching = False
        # Released for news. Not a condition variable, because a signal may interrupt the main thread's wait.
        # Not a SimpleQueue either: its `get` can lose its timeout if another thread takes the item.
        self._news = threading.Lock()

    def run(
        self,
        name: str,
        command: Sequence[str],
        *,
        output: Path | tuple[Output, Output],
        environment: Mapping[str, str] | None = None,
        folder: str | None = None,
        pass_fds: Sequence[int] = (),
        on_end: OnEnd = lambda code: None,
    ) -> Child:
        """Start a program. `output` is a file, or the callbacks for standard output and standard error."""
        with self._starting(name) as (ours, theirs):
            readers: dict[Connection, Callable[[], bool]] = {}
            streams = []
            if isinstance(output, Path):
                streams = [theirs.enter_context(output.open("wb")).fileno()] * 2
            else:
                for on_output in output:
                    pipe, its_pipe = _output_pipe(ours, theirs)
                    readers[pipe] = partial(_read_output, pipe, on_output)
                    streams.append(theirs.enter_context(output_descriptor(its_pipe)))
            if sys.platform == "win32":
                group = windows_children.Group(ends_with_parent=True)
                ours.callback(group.close)
                start, new_child = group.start, partial(_WindowsChild, group)
            else:
                start, new_child = partial(subprocess.Popen, start_new_session=True), Child
            process = start(
                command,
                env=environment,
                cwd=folder,
                pass_fds=pass_fds,
                stdin=subprocess.DEVNULL,
                stdout=streams[0],
                stderr=streams[1],
            )
            return self._add(new_child(name, process.pid, process.poll, on_end, readers))

    def call(
        self,
        name: str,
        function: Callable[[Connection, Connection], object],
        *,
        context: BaseContext,
        process_name: str,
        on_message: Callable[[Any], object],
        on_output: Output,
        on_end: OnEnd,
    ) -> Child:
        """Call `function(control, output)` in a process of `multiprocessing`.

        `control` carries messages in both directions, and `output` plain bytes: see `output_descriptor`.
        On Windows, this cannot shield the process from Ctrl-C: the function should ignore SIGINT.
        """
        with self._starting(name) as (ours, theirs):
            control, its_control = _entered(Pipe(), ours, theirs)
            output, its_output = _output_pipe(ours, theirs)
            if sys.platform == "win32":
                group = windows_children.Group(ends_with_parent=False)
                ours.callback(group.close)
                function = group.target(function)
                new_child = partial(_WindowsChild, group)
            else:
                function = partial(_ignoring_ctrl_c, function)
                new_child = Child
            process = context.Process(  # type: ignore[attr-defined]  # only its subclasses declare Process
                target=function, args=(its_control, its_output), name=process_name
            )
            if sys.platform == "win32":
                process.start()
                group.add(process.pid)
            else:
                if isinstance(context, SpawnContext):
                    resource_tracker.ensure_running()  # its start would unblock the signal
                # The process inherits this. If the signal were ignored instead, this process could miss it.
                blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
                theirs.callback(signal.pthread_sigmask, signal.SIG_SETMASK, blocked)
                process.start()
            readers: dict[Connection, Callable[[], bool]] = {
                output: partial(_read_output, output, on_output),
                control: partial(_read_message, control, on_message),
            }
            return self._add(new_child(name, process.pid, lambda: process.exitcode, on_end, readers, control))

    def add_forked(self, name: str, pid: int, pipes: Mapping[Connection, Output], on_end: OnEnd) -> Child:
        """Supervise a process that the caller has forked. `pipes` has the callback for each output pipe."""
        exit_codes: list[int] = []
        reaping = threading.RLock()

        def poll() -> int | None:
            with reaping:
                if not exit_codes:
                    try:
                        ended, status = os.waitpid(pid, os.WNOHANG)
                    except ChildProcessError:  # the program ignores SIGCHLD, so the exit code is lost
                        return 0
                    if not ended:
                        return None
                    exit_codes.append(os.waitstatus_to_exitcode(status))
                return exit_codes[0]

        readers: dict[Connection, Callable[[], bool]] = {
            pipe: partial(_read_output, pipe, on_output) for pipe, on_output in pipes.items()
        }
        with self._starting(name):
            return self._add(Child(name, pid, poll, on_end, readers))

    def adopt(self, pid: int, word: str) -> Child:
        """Supervise a process of an earlier program: see `is_running`. Its exit code counts as 0."""
        with self._starting(word):
            return self._add(Child(word, pid, lambda: None if is_running(pid, word) else 0))

    def wait_for(self, condition: Callable[[], object], timeout_s: float = math.inf) -> bool:
        """Wait for a condition, which is checked after callbacks and regularly. False after the timeout."""
        end_s = time.monotonic() + timeout_s
        while not condition():
            if time.monotonic() >= end_s:
                return False
            self._news.acquire(timeout=POLL_S)
        return True

    def stop(self, *timeouts_s: float, report: Callable[[str], object] = lambda line: None) -> None:
        """End all processes, and return when they have ended. May be called again.

        For each timeout, this sends SIGTERM and waits. After that, or after an interruption, it kills.
        """
        try:
            for timeout_s in timeouts_s:
                for child in self.running:
                    child.send_signal(signal.SIGTERM)
                with stop_limit.paused():
                    have_ended = self.wait_for(lambda: not self.running, timeout_s)
                if not have_ended:
                    names = ", ".join(child.name for child in self.running)
                    report(f"terminating {names}: still running after {timeout_s:g} s")
        finally:
            self.kill()
            self.wait_for(lambda: not self.running)

    def kill(self) -> None:
        """Kill all processes, without waiting. Signal handlers may call this."""
        for child in self.running:
            child.send_signal(SIGKILL)

    @contextlib.contextmanager
    def _starting(self, name: str) -> Iterator[tuple[contextlib.ExitStack, contextlib.ExitStack]]:
        """Guard a start. Yields a stack that is closed if it fails, and one that is always closed."""
        with Interruptions() as interruptions, self._lock:
            interruptions.hold()
            try:
                with contextlib.ExitStack() as ours, contextlib.ExitStack() as theirs:
                    self._start_watching()  # first, because the limit for processes includes threads
                    yield ours, theirs
                    ours.pop_all()
            except OSError as error:
                raise ChildProcessError(f"cannot start a process for {name}: {explain(error)}") from error

    def _start_watching(self) -> None:
        if not self._watching:
            try:
                threading.Thread(target=self._watch, name="roleml-processes", daemon=True).start()
            except RuntimeError as error:
                raise OSError(errno.EAGAIN, str(error)) from error
            self._watching = True

    def _add(self, child: Child) -> Child:
        self.running = (*self.running, child)
        return child

    # the watcher's thread

    def _watch(self) -> None:
        watching = True
        while watching:
            ready = set(wait([pipe for child in self.running for pipe in child.readers], POLL_S))
            with self._lock:
                for child in self.running:
                    _read(child, ready)
                    if (code := child.poll()) is not None:
                        _finish(child, code)
                        self.running = tuple(each for each in self.running if each is not child)
                watching = self._watching = bool(self.running)
            with contextlib.suppress(RuntimeError):  # nobody has taken the last news
                self._news.release()


def _ignoring_ctrl_c(function: Callable[..., object], *arguments: object) -> None:
    """Call the function of a new process, which has started with SIGINT blocked."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGINT])
    function(*arguments)


@contextlib.contextmanager
def output_descriptor(output: Connection) -> Iterator[int]:
    """Yield a file descriptor that writes to the `output` of a child process."""
    if sys.platform == "win32":
        with open(win32.open_descriptor(output.fileno()), "wb", buffering=0) as file:
            yield file.fileno()
    else:
        yield output.fileno()


def _output_pipe(ours: contextlib.ExitStack, theirs: contextlib.ExitStack) -> tuple[Connection, Connection]:
    if sys.platform == "win32":
        ends = windows_children.output_pipe(CHUNK_BYTES)
    else:
        ends = Pipe(duplex=False)
    return _entered(ends, ours, theirs)


def _entered(
    ends: tuple[Connection, Connection], ours: contextlib.ExitStack, theirs: contextlib.ExitStack
) -> tuple[Connection, Connection]:
    return ours.enter_context(ends[0]), theirs.enter_context(ends[1])


def _read(child: Child, ready: Collection[object]) -> None:
    for pipe in [each for each in child.readers if each in ready]:
        with _logging_errors(child):
            if not child.readers[pipe]():
                del child.readers[pipe]
                pipe.close()


def _read_output(pipe: Connection, on_output: Output) -> bool:
    try:
        data = pipe.recv_bytes() if sys.platform == "win32" else os.read(pipe.fileno(), CHUNK_BYTES)
    except EOFError, BrokenPipeError:
        return False
    if data:
        on_output(data)
    return bool(data)


def _read_message(pipe: Connection, on_message: Callable[[Any], object]) -> bool:
    try:
        message = pipe.recv()
    except EOFError, OSError:
        return False
    on_message(message)
    return True


def _finish(child: Child, code: int) -> None:
    child.release()
    for _ in range(LAST_READS):
        if not (child.readers and (ready := wait(list(child.readers), LAST_READ_S))):
            break
        _read(child, ready)
    for pipe in child.readers:
        pipe.close()
    with _logging_errors(child):
        child.on_end(code)
    child.exit_code = code


@contextlib.contextmanager
def _logging_errors(child: Child) -> Iterator[None]:
    try:
        yield
    except Exception:  # without the watcher's thread, nobody would notice the end of a process
        logger.exception("cannot handle the output or the end of %s", child.name)
