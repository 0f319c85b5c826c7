"""The end of a command whose stop takes too long.

A stop can abandon handlers, but not the user's code in the main thread: a constructor during the start, a
role's `stop()`, a destructor, or Python's own wait for threads. So another thread saves the results,
and ends the process.
"""

from __future__ import annotations

import _thread
import os
import signal
import socket
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import NoReturn

from roleml.shared.forks import is_handled_by_roleml, reset_in_forks
from roleml.shared.tracebacks import own_frames_of

LOOK_S = 0.25
#: A longer pause between two looks means that the process was suspended.
LONGEST_LOOK_S = 1.0


class ArrivedSignals:
    """The signals that reach this process, for any thread. Create it in the main thread.

    Python runs a handler only in the main thread, which compiled code may block. This needs no handler.
    """

    def __init__(self) -> None:
        self._reader, writer = socket.socketpair()
        writer.setblocking(False)
        signal.set_wakeup_fd(writer.detach(), warn_on_full_buffer=False)
        reset_in_forks(self, _stop_reporting_signals)

    def take(self, timeout_s: float = 0.0) -> bytes:
        """Return the numbers of the signals that have arrived since the last call, or within the timeout."""
        self._reader.settimeout(timeout_s)
        with suppress(BlockingIOError, TimeoutError):
            return self._reader.recv(4096)
        return b""


def _stop_reporting_signals(_: ArrivedSignals) -> None:
    signal.set_wakeup_fd(-1)


class StopLimit:
    """The time that this process may live after its first SIGINT or SIGTERM."""

    def __init__(self) -> None:
        self.reset_after_fork()
        reset_in_forks(self, StopLimit.reset_after_fork)

    def reset_after_fork(self) -> None:
        #: None means no limit. Only a command that owns its process sets one.
        self.limit_s: float | None = None
        self._signal: int | None = None
        self._is_watching = False
        self._used_s = 0.0
        self._pauses: list[None] = []
        self._save: Callable[[], object] | None = None
        #: held from the limit on, so that no other thread begins to write a result
        self._leaving = threading.RLock()

    @property
    def is_paused(self) -> bool:
        return bool(self._pauses)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Do not count the time of a block that writes results, or that has a time limit of its own."""
        pauses = self._pauses
        with self._leaving:
            pauses.append(None)
        try:
            yield
        finally:
            pauses.pop()

    def forget_pauses(self) -> None:
        """End all pauses, since a thread that may be in one will never continue."""
        self._pauses = []

    @contextmanager
    def saving_at_limit(self, save: Callable[[], object]) -> Iterator[None]:
        """If the time runs out within the block, call `save` in another thread before the process ends."""
        before, self._save = self._save, save
        try:
            yield
        finally:
            self._save = before

    def renew(self) -> None:
        """Count from zero again, since a stop with many steps has finished one."""
        self._used_s = 0.0

    def watch(self) -> None:
        """Notice signals even while compiled code blocks the main thread. This takes a thread."""
        is_main = threading.current_thread() is threading.main_thread()
        if self.limit_s is not None and is_main and not self._is_watching:
            self._is_watching = True
            start_unlisted_thread(self._run, self.limit_s, ArrivedSignals())

    def begin(self, number: int) -> None:
        """Begin to count, since this signal has requested a stop."""
        self._signal = self._signal or number
        self.watch()

    def _run(self, limit_s: float, arrived: ArrivedSignals) -> None:
        while self._signal is None:
            for number in arrived.take(LONGEST_LOOK_S):
                # a debugger or the user's code may handle a signal without stopping
                if number in (signal.SIGINT, signal.SIGTERM) and is_handled_by_roleml(number):
                    self._signal = self._signal or number
        while True:
            slept_s = sleep_until_next_look(time.sleep, time.monotonic)
            with self._leaving:
                if self.is_paused or (self._signal == signal.SIGINT and _is_at_breakpoint()):
                    continue
                self._used_s += slept_s
                if self._used_s >= limit_s:
                    self._leave(self._signal, limit_s)

    def _leave(self, number: int, limit_s: float) -> NoReturn:
        """Say where the main thread is, save what can be saved, and end the process."""
        try:
            save = self._save
            action = "leaving at once" if save is None else "saving the elements, and leaving at once"
            text = f"still running {limit_s:g} s after {signal.Signals(number).name}: {action}"
            lines = [text, *own_frames_of(reversed(_stack_of_main_thread()))]
            with suppress(OSError):  # nobody is left to read it
                os.write(2, ("\n  ".join(lines) + "\n").encode(errors="replace"))
            if save is not None:
                save()
        finally:
            os._exit(128 + number)


def start_unlisted_thread(function: Callable[..., object], *arguments: object) -> None:
    """Start a daemon thread before the application is imported, without listing it in `threading`.

    If a second thread is listed, gevent's `patch_all` breaks the import that calls it, with an obscure error.
    """
    _thread.start_new_thread(function, arguments)


def sleep_until_next_look(sleep: Callable[[float], object], clock: Callable[[], float]) -> float:
    """Sleep for `LOOK_S`, and return the time that has passed, not counting a suspension."""
    before_s = clock()
    sleep(LOOK_S)
    return min(clock() - before_s, LONGEST_LOOK_S)


def _stack_of_main_thread() -> list[FrameType]:
    """Return the frames of the main thread, the innermost first."""
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    return [] if frame is None else [each for each, _ in traceback.walk_stack(frame)]


def _is_at_breakpoint() -> bool:
    """Return True if the main thread is at the prompt of pdb, or of a debugger that is derived from it."""
    return any(
        frame.f_globals.get("__name__") == "pdb" and frame.f_code.co_name == "interaction"
        for frame in _stack_of_main_thread()
    )


stop_limit = StopLimit()
