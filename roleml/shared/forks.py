"""The reset of a forked child. The user's code forks at any moment, as torch's loaders do on Linux.

A child has a copy of each object, and shares each open file, but it has only the thread that forked.

::

    handle_signal     The child gets the handler that the program had before ours.
    close_in_forks    The child loses a socket or a file lock, so that both end with the parent.
    call_in_forks     A module forgets its threads and connections.
    reset_in_forks    An object forgets the work of other threads, and calls `renew_locks`. For an actor,
                      see `Parts.reset_after_fork`.
"""

from __future__ import annotations

import gc
import logging
import mmap
import os
import signal
import sys
import threading
import weakref
import zlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from types import FrameType
from typing import Any, Protocol

#: The advice for code that uses its parent's actor in a forked child.
REMEDY = "do that in the parent, for example with num_workers=0, or build a new actor in the child"
#: The number of different warnings that the children of one process remember together.
_MOST_WARNINGS = 1024


class _File(Protocol):
    def fileno(self) -> int: ...


#: by function: the objects that it resets, which need not be hashable
_resets: dict[Callable[[Any], object], weakref.WeakValueDictionary[int, Any]] = {}
_files: weakref.WeakSet[_File] = weakref.WeakSet()
#: the signals that have ever had a handler of ours
_signals: set[int] = set()
_forking = threading.local()  # its `blocked` has the signals that wait for the end of this thread's fork
#: shared memory with the checksums of warnings: of this process's children, and of it and its siblings
_warnings_of_children: mmap.mmap | None = None
_warnings_of_siblings: mmap.mmap | None = None
#: the id of the process that has begun the first run; a fork inherits it
_first_process: int | None = None


def call_in_forks(function: Callable[[], object]) -> None:
    """Call a function at the start of each forked child of this process."""
    if hasattr(os, "register_at_fork"):  # Windows lacks it
        os.register_at_fork(after_in_child=function)


def reset_in_forks[T](owner: T, reset: Callable[[T], object]) -> None:
    """Call `reset(owner)` at the start of each forked child, as long as the owner exists."""
    _resets.setdefault(reset, weakref.WeakValueDictionary())[id(owner)] = owner


def renew_locks(*owners: object) -> None:
    """Replace those attributes of objects or modules that are locks, and that a vanished thread holds."""
    kinds = _lock_kinds(threading.Lock, threading.RLock, threading.Condition)
    for owner in owners:
        for name, value in vars(owner).items():
            if type(value) not in kinds:
                continue
            if value.acquire(blocking=False):
                value.release()
            else:
                setattr(owner, name, kinds[type(value)]())


@cache
def _lock_kinds(*factories: Callable[[], Any]) -> dict[type, Callable[[], Any]]:
    """Map the type of each kind of lock to its factory, which gevent may replace."""
    return {type(factory()): factory for factory in factories}


def close_in_forks(file: _File) -> None:
    """Take a socket or a locked file away from each forked child."""
    _files.add(file)


def drop_descriptors(descriptors: Iterable[int]) -> None:
    """Point descriptors to the null device. They are not closed, since objects still have their numbers."""
    for descriptor in descriptors:
        with open(os.devnull, "r+b", buffering=0) as null:
            os.dup2(null.fileno(), descriptor, inheritable=False)


@dataclass(frozen=True)
class _ParentHandler:
    """A signal handler that forked children do not inherit."""

    handle: Callable[[int, FrameType | None], object]
    replaced: Any
    is_ignored_by_children: Callable[[], bool]

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self.handle(number, frame)


def handle_signal(
    number: int,
    handler: Callable[[int, FrameType | None], object],
    is_ignored_by_children: Callable[[], bool] = lambda: False,
) -> Any:
    """Work like `signal.signal`, but a forked child gets the earlier handler back, or ignores the signal."""
    _signals.add(number)
    return signal.signal(number, _ParentHandler(handler, signal.getsignal(number), is_ignored_by_children))


def is_handled_by_roleml(number: int) -> bool:
    """Return True if the current handler of a signal was set by `handle_signal`."""
    return isinstance(signal.getsignal(number), _ParentHandler)


def warn_once_among_siblings(logger: logging.Logger, text: str) -> None:
    """Log a warning in a forked child, unless a sibling has. A loader forks anew for each epoch."""
    if _warnings_of_siblings is not None:
        checksums = memoryview(_warnings_of_siblings).cast("I")
        checksum = zlib.crc32(text.encode())
        if checksums[checksum % _MOST_WARNINGS] == checksum:
            return
        checksums[checksum % _MOST_WARNINGS] = checksum
    logger.warning("%s", text)


def _prepare_fork() -> None:
    global _warnings_of_children
    # Python discards a signal that reaches a child before its first line, as from an immediate `terminate()`.
    _forking.blocked = _signals - signal.pthread_sigmask(signal.SIG_BLOCK, ())
    signal.pthread_sigmask(signal.SIG_BLOCK, _forking.blocked)  # this also runs handlers, which may raise
    if _warnings_of_children is None:
        _warnings_of_children = mmap.mmap(-1, 4 * _MOST_WARNINGS)


def _unblock_signals() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, vars(_forking).pop("blocked", ()))


def _reset_child() -> None:
    global _warnings_of_children, _warnings_of_siblings
    _warnings_of_siblings = _warnings_of_children
    _warnings_of_children = None
    was_collecting = gc.isenabled()
    gc.disable()  # a finalizer might need a lock that is not renewed yet
    try:
        for number in _signals:
            while isinstance(handler := signal.getsignal(number), _ParentHandler):
                earlier = handler.replaced or signal.SIG_DFL  # it is None if native code has set it
                signal.signal(number, signal.SIG_IGN if handler.is_ignored_by_children() else earlier)
        for file in list(_files):
            with suppress(OSError, ValueError):  # it is closed
                drop_descriptors([file.fileno()])
        for reset, owners in list(_resets.items()):
            for owner in list(owners.values()):
                reset(owner)
    finally:
        if was_collecting:
            gc.enable()
        _unblock_signals()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_prepare_fork, after_in_parent=_unblock_signals, after_in_child=_reset_child)


def is_forked_after_run() -> bool:
    """Return True if an ancestor of this process had begun a run when it forked."""
    return _first_process not in (None, os.getpid())


def avoid_inherited_threads() -> None:
    """Limit OpenMP to one thread if this process was forked after a run. Call this before a run computes.

    A fork has the records of its parent's threads, but not the threads, so a parallel operation would wait
    forever. For the same reason, the limit stays after the run. The workers of torch's loaders do the same.
    """
    global _first_process
    _first_process = _first_process or os.getpid()
    if not is_forked_after_run():
        return
    if "torch" in sys.modules:
        sys.modules["torch"].set_num_threads(1)
    if "threadpoolctl" in sys.modules:  # scikit-learn has its own copy of OpenMP
        sys.modules["threadpoolctl"].threadpool_limits(1, user_api="openmp")
