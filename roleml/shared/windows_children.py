"""The parts of `Children` that differ on Windows: signals, process groups and pipes.

Only Windows can import this module.
"""

from __future__ import annotations

import errno
import os
import secrets
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from multiprocessing import connection
from typing import Any

from roleml.shared.signals import SIGKILL, STOP_SEMAPHORE, receive_parent_signals

assert sys.platform == "win32"

from roleml.shared import win32  # noqa: E402  # type checkers for other systems stop at the assertion

#: Windows has no negative exit codes, so those for signals arrive as the largest unsigned ones.
_EXIT_CODES = 1 << 32
_MOST_SIGNALS = 64


class Group:
    """One child process with all its descendants, which end with the child.

    With `ends_with_parent`, they are also killed when this process ends in any way.
    """

    def __init__(self, *, ends_with_parent: bool) -> None:
        self._name = f"roleml-stop-{secrets.token_hex(16)}"
        self._stop_requests = win32.Semaphore(self._name)
        self._job = win32.JobObject(ends_with_owner=ends_with_parent)
        self._is_open = True
        self._lock = threading.RLock()  # a signal handler may interrupt its holder

    def start(
        self, command: Sequence[str], *, env: Mapping[str, str] | None, **options: Any
    ) -> subprocess.Popen[bytes]:
        """Start a program in this group, with the options of `Popen`. Python's output is in UTF-8."""
        import psutil

        inherited = os.environ if env is None else env
        process = subprocess.Popen(
            command,
            env={**inherited, "PYTHONIOENCODING": "utf-8:backslashreplace", STOP_SEMAPHORE: self._name},
            # It has its own hidden console, which gets no Ctrl-C. It must not start others before it joins.
            creationflags=subprocess.CREATE_NO_WINDOW | win32.CREATE_SUSPENDED,
            **options,
        )
        try:
            self._job.add(process.pid)
            psutil.Process(process.pid).resume()
        except (OSError, psutil.Error) as error:
            process.kill()
            process.wait()
            raise OSError(errno.EPERM, f"Windows does not let it run under supervision ({error})") from error
        return process

    def target(self, function: Callable[..., object]) -> Callable[..., object]:
        """Return the target for a process of `multiprocessing`. Pass that process to `add`."""
        return partial(_call_with_signals, self._name, function)

    def add(self, pid: int) -> None:
        with suppress(PermissionError):  # it has ended already, which its owner will notice
            self._job.add(pid)

    def send_signal(self, number: int) -> None:
        """Kill the group for SIGKILL. For any other signal, the child gets SIGTERM."""
        with self._lock:
            if not self._is_open:
                return
            if number == SIGKILL:
                self._job.kill(_EXIT_CODES - SIGKILL)
            else:
                self._stop_requests.release()

    def close(self) -> None:
        """Kill the remaining processes, and release the handles."""
        with self._lock:
            self.send_signal(SIGKILL)
            self._is_open = False
            self._job.close()
            self._stop_requests.close()


def _call_with_signals(semaphore: str, function: Callable[..., object], *arguments: object) -> None:
    os.environ[STOP_SEMAPHORE] = semaphore
    receive_parent_signals()
    function(*arguments)


def signed_exit_code(poll: Callable[[], int | None]) -> int | None:
    """Return the result of `poll`, which is negative for a signal, as on other systems."""
    code = poll()
    if code is not None and code >= _EXIT_CODES - _MOST_SIGNALS:
        return code - _EXIT_CODES
    return code


def output_pipe(chunk_bytes: int) -> tuple[connection.PipeConnection, connection.PipeConnection]:
    """Return the two ends of a pipe. Plain bytes that are written to the second arrive as messages.

    Windows cannot wait for a plain pipe, and programs cannot print into one of `multiprocessing`. So a thread
    copies from one to the other.
    """
    messages, relay = connection.Pipe(duplex=False)
    source, sink = win32.create_pipe(chunk_bytes)

    def copy() -> None:
        with open(source, "rb", buffering=0) as file, relay, suppress(OSError):  # the reader has closed it
            while data := file.read(chunk_bytes):
                relay.send_bytes(data)

    threading.Thread(target=copy, name="roleml-output", daemon=True).start()
    return messages, connection.PipeConnection(sink, readable=False)


def wait(pipes: Sequence[Any], timeout_s: float) -> list[Any]:
    """Work like `connection.wait`, which on Windows does not wait without any pipe."""
    if not pipes:
        time.sleep(timeout_s)
        return []
    return connection.wait(pipes, timeout_s)
