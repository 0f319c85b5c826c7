"""The child processes of a task that fails while its actor stops.

A terminal sends Ctrl-C to an actor and to all its children, and a service manager may do the same with
SIGTERM. A task then fails because its workers are gone, which says nothing about the task.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import BrokenExecutor

from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting
from roleml.shared.process_tree import ended_children
from roleml.shared.waiting import LOOK_S

#: A task may notice the death of a child before the main thread notices the same signal.
SIGNAL_DELAY_S = 1.5 * LOOK_S
#: A task may fail on a child's incomplete output before the system reports the end of that child.
_EXIT_DELAY_S = 0.1
_PAUSE_S = 0.01
#: A pool passes on a worker's interruption, and a pipe closes before the system reports the worker's end.
_ERRORS_OF_LOST_WORKERS = (KeyboardInterrupt, BrokenExecutor, EOFError, ConnectionError)


def is_caused_by_stop(error: BaseException, ended_before: object, is_stopping: Callable[[], bool]) -> bool:
    """Return True if a failed task may have lost a child process, and its actor is stopping or about to.

    `ended_before` is the value of `ended_children` at the start of the task.
    """
    return _may_have_lost_child(error, ended_before) and _becomes_true(is_stopping, SIGNAL_DELAY_S)


def _becomes_true(condition: Callable[[], bool], timeout_s: float) -> bool:
    deadline = Deadline(timeout_s)
    with waiting():
        while not condition() and not deadline.exhausted:
            time.sleep(_PAUSE_S)
    return condition()


def _stems_from_lost_worker(error: BaseException | None) -> bool:
    """Look at an error and all its causes, since pools and handlers wrap errors."""
    seen = set()
    while error is not None and id(error) not in seen:
        if isinstance(error, _ERRORS_OF_LOST_WORKERS):
            return True
        seen.add(id(error))
        error = error.__cause__ or error.__context__
    return False


def _may_have_lost_child(error: BaseException, ended_before: object) -> bool:
    if not hasattr(os, "waitid"):  # Windows
        return _stems_from_lost_worker(error) or ended_children() != ended_before

    def has_ended() -> bool:
        uncollected = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return uncollected is not None or ended_children() != ended_before

    # The workers of a fork server are not children of this process, so their end leaves no trace here.
    has_fork_server = "multiprocessing.popen_forkserver" in sys.modules
    try:
        if has_ended() or has_fork_server or _stems_from_lost_worker(error):
            return True
        return _becomes_true(has_ended, _EXIT_DELAY_S)
    except ChildProcessError:  # no child is left
        return ended_children() != ended_before
