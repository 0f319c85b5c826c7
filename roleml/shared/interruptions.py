"""Ctrl-C and SIGTERM as exceptions, and protection for work that must not be left incomplete."""

from __future__ import annotations

import _weakrefset
import contextlib
import os
import signal
import sys
import threading
import weakref
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from types import FrameType
from typing import Any

from roleml.shared import forks
from roleml.shared.signals import break_as_interrupt, receive_parent_signals, signal_main_thread
from roleml.shared.stop_limit import stop_limit
from roleml.shared.waiting import is_clock_virtual

#: The pause before a signal is repeated that arrived where an exception would be lost.
SWALLOWED_PAUSE_S = 0.01
_SWALLOWING_FILES = (weakref.__file__, _weakrefset.__file__, forks.__file__)
#: the blocks of `StopSignals` that have received their signal, and have not ended
_interrupted_blocks: set[StopSignals] = set()


def is_interrupted() -> bool:
    """Return True while this process stops after a signal, or this thread cleans up after Ctrl-C."""
    return bool(_interrupted_blocks) or isinstance(sys.exc_info()[1], KeyboardInterrupt)


class Interruption(KeyboardInterrupt):
    """A signal has requested this process to stop."""

    def __init__(self, signal_number: int) -> None:
        super().__init__(signal_number)
        self.signal_number = signal_number

    @property
    def exit_code(self) -> int:
        """The exit code that shells report for this signal: 130 for SIGINT, 143 for SIGTERM."""
        return 128 + self.signal_number


class StopSignals:
    """A context manager in which the first SIGINT or SIGTERM raises `Interruption` in the main thread.

    A second signal, from a user who does not want to wait, calls `again`. By default, this ends the process
    at once. In other threads than the main one, the context manager does nothing, because they cannot handle
    signals.
    """

    def __init__(
        self,
        again: Callable[[int], object] | None = None,
        numbers: Sequence[int] = (signal.SIGINT, signal.SIGTERM),
    ) -> None:
        self.received: int | None = None
        self._numbers = set(numbers)
        self._again = again or leave_at_once
        self._raises = True
        self._before: dict[int, Any] = {}
        self._break = contextlib.ExitStack()

    def __enter__(self) -> StopSignals:
        if threading.current_thread() is threading.main_thread():
            receive_parent_signals()
            self._break.enter_context(break_as_interrupt())
            for number in self._numbers:
                is_ignored = partial(self._spares_children, number)
                self._before[number] = forks.handle_signal(number, self._on_signal, is_ignored)
        return self

    def __exit__(self, *_: object) -> None:
        _interrupted_blocks.discard(self)
        self._break.close()
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def hold(self) -> None:
        """Stop raising: the process is already stopping, and this must not be interrupted."""
        self._raises = False

    @contextlib.contextmanager
    def postponed(self) -> Iterator[None]:
        """Raise at the end of the context instead of within it, for work that must not be left incomplete."""
        raises, self._raises = self._raises, False
        try:
            yield
        finally:
            self._raises = raises
        if raises and self.received is not None:
            raise Interruption(self.received)

    @property
    def exit_code(self) -> int | None:
        return None if self.received is None else 128 + self.received

    def _spares_children(self, number: int) -> bool:
        """Return True for Ctrl-C within work that must not be interrupted, such as an actor's start."""
        return number == signal.SIGINT and not self._raises

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if _is_swallowing(frame):
            again = threading.Timer(SWALLOWED_PAUSE_S, signal_main_thread, (number,))
            again.daemon = True
            again.start()
            return
        if self.received is not None:
            self._again(number)
            return
        self.received = number
        _interrupted_blocks.add(self)
        stop_limit.begin(number)
        if self._raises:
            _raise_in_main_thread(Interruption(number))


def _raise_in_main_thread(interruption: Interruption) -> None:
    """Raise from a signal handler. Under gevent, that runs in whichever greenlet has the turn."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is None or not monkey.is_module_patched("threading") or is_clock_virtual():
        raise interruption
    gevent = sys.modules["gevent"]
    hub = gevent.get_hub()
    if gevent.getcurrent() is hub.parent:
        raise interruption
    hub.loop.run_callback_threadsafe(hub.parent.throw, interruption)


def _is_swallowing(frame: FrameType | None) -> bool:
    """Tell whether Python would only print an exception: in a finalizer, a weak reference or a fork hook."""
    while frame is not None:
        if frame.f_code.co_name == "__del__" or frame.f_code.co_filename in _SWALLOWING_FILES:
            return True
        frame = frame.f_back
    return False


def leave_at_once(number: int) -> None:
    """End the process without waiting for anything."""
    with contextlib.suppress(OSError):  # the terminal or the parent is gone
        os.write(2, b"interrupted again: leaving at once\n")
    os._exit(128 + number)


class Interruptions:
    """A context manager in which one Ctrl-C does not break off a cleanup. A further one does, if it hangs.

    A cleanup is all that follows :meth:`hold`, and the handling of an earlier `KeyboardInterrupt`. The
    handlers of SIGINT and SIGTERM still run at once; only their `KeyboardInterrupt` is held back. Outside
    of the main thread, the context manager does nothing, because signals do not interrupt other threads.
    """

    def __init__(self) -> None:
        self._handlers: dict[int, Callable[[int, FrameType | None], object]] = {}
        self._holds = False
        self._spared = False
        self._held: KeyboardInterrupt | None = None
        self._break = contextlib.ExitStack()

    def __enter__(self) -> Interruptions:
        if threading.current_thread() is threading.main_thread():
            self._break.enter_context(break_as_interrupt())
            for number in (signal.SIGTERM, signal.SIGINT):
                if callable(handler := signal.getsignal(number)):
                    self._handlers[number] = handler
                    forks.handle_signal(number, self._on_signal)
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._break.close()
        for number, handler in self._handlers.items():
            signal.signal(number, handler)
        if self._held is not None and not isinstance(error, KeyboardInterrupt):
            raise self._held

    def hold(self) -> None:
        """Raise the next interruption at the end of the context, instead of within it."""
        self._holds = True

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        interrupted = isinstance(sys.exc_info()[1], KeyboardInterrupt)
        try:
            self._handlers[number](number, frame)
        except KeyboardInterrupt as interruption:
            self._spared = (interrupted or self._holds) and not self._spared
            if not self._spared:
                raise
            if not interrupted:
                self._held = interruption
