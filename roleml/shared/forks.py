"""Runs in a process that the user has forked after an earlier run, as `multiprocessing` does on Linux."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable

#: the id of the process that has begun the first run; a fork inherits it
_first_process: int | None = None


def call_in_forks(function: Callable[[], object]) -> None:
    """Call a function at the start of each forked child of this process."""
    if hasattr(os, "register_at_fork"):  # Windows lacks it
        os.register_at_fork(after_in_child=function)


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
