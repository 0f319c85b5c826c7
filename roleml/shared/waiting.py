"""Waits that a signal can always end.

Python handles a signal in the main thread, as soon as that thread continues. But the system may deliver the
signal to another thread, most often to one that just starts. The main thread then learns of it only when its
wait ends. It would ignore Ctrl-C for as long as it waits, so it must look up now and then.

With a virtual clock, signals take another way, and such polls would make idle time costly and hide deadlocks.
"""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable
from concurrent.futures import Future

from roleml.shared.posix import has_posix

#: How long a signal may be left without an answer, if it did not end a wait. On Windows, it never does.
LOOK_S = 1.0 if has_posix() else 0.25
#: The value of `time.time()` at the start of a virtual clock: Monday, 1 January 2001, 0:00 UTC.
VIRTUAL_EPOCH_S = 978_307_200.0

#: Returns the context for one wait.
Pause = Callable[[], contextlib.AbstractContextManager[object]]
_AroundWaits = Callable[[Pause], contextlib.AbstractContextManager[None]]

_around_waits: _AroundWaits | None = None


class SimulatedCrash(BaseException):
    """Raised where a thread of a crashed actor waits, with a virtual clock. It unwinds that thread."""


def use_virtual_clock(around_waits: _AroundWaits) -> None:
    """Record that the clock of this process is virtual: see `roleml.virtual`."""
    global _around_waits
    _around_waits = around_waits


def is_clock_virtual() -> bool:
    return _around_waits is not None


def around_waits(pause: Pause) -> contextlib.AbstractContextManager[None]:
    """Return a block in which each wait of this thread has a context. This needs a virtual clock."""
    assert _around_waits is not None
    return _around_waits(pause)


def poll_s(interval_s: float) -> float:
    """Return the timeout for a wait that needs none to be correct. With a virtual clock, it never passes."""
    return threading.TIMEOUT_MAX if is_clock_virtual() else interval_s


def take[T](items: queue.SimpleQueue[T]) -> T:
    """Wait for the next item, and return it."""
    while True:
        with contextlib.suppress(queue.Empty):
            return items.get(timeout=poll_s(LOOK_S))


def first_result[T](*futures: Future[T]) -> T:
    """Wait until one of these is done, and return its result. Raises its error."""
    done: queue.SimpleQueue[Future[T]] = queue.SimpleQueue()
    for future in futures:
        future.add_done_callback(done.put)
    return take(done).result()


class Milestone:
    """An event that happens once. Any number of threads can wait for it.

    If a signal raises an exception during `threading.Event.wait`, the event's lock may remain locked. A
    simple queue does not have this problem.
    """

    def __init__(self) -> None:
        self._reached = False
        self._news: queue.SimpleQueue[None] = queue.SimpleQueue()

    def reach(self) -> None:
        self._reached = True
        self._news.put(None)

    def wait(self) -> None:
        while not self._reached:
            with contextlib.suppress(queue.Empty):
                self._news.get(timeout=poll_s(LOOK_S))
                self._news.put(None)  # for the others; if a signal prevents this, they look again soon
