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
from functools import partial

from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting
from roleml.shared.waiting import LOOK_S

#: A task may notice the death of a child before the main thread notices the same signal.
SIGNAL_DELAY_S = 1.5 * LOOK_S
_PAUSE_S = 0.01
#: A pool passes on a worker's interruption, and a pipe closes before the system reports the worker's end.
_ERRORS_OF_LOST_WORKERS = (KeyboardInterrupt, BrokenExecutor, EOFError, ConnectionError)

#: Returns a value that changes whenever this process has collected the exit code of a child.
ended_children: Callable[[], object]
if sys.platform == "win32":
    ended_children = tuple
else:
    import resource

    ended_children = partial(resource.getrusage, resource.RUSAGE_CHILDREN)


def is_caused_by_stop(error: BaseException, ended_before: object, is_stopping: Callable[[], bool]) -> bool:
    """Return True if a failed task may have lost a child process, and its actor is stopping or about to.

    `ended_before` is the value of `ended_children` at the start of the task.
    """
    if not _may_have_lost_child(error.__cause__ or error, ended_before):
        return False
    deadline = Deadline(SIGNAL_DELAY_S)
    with waiting():
        while not is_stopping() and not deadline.exhausted:
            time.sleep(_PAUSE_S)
    return is_stopping()


def _may_have_lost_child(error: BaseException, ended_before: object) -> bool:
    if not hasattr(os, "waitid"):  # Windows, and macOS before Python 3.13
        return isinstance(error, _ERRORS_OF_LOST_WORKERS) or ended_children() != ended_before
    try:
        uncollected = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:  # no child is left
        return ended_children() != ended_before
    if uncollected is not None or isinstance(error, _ERRORS_OF_LOST_WORKERS):
        return True
    # The workers of a fork server are not children of this process, so their end leaves no trace here.
    has_fork_server = "multiprocessing.popen_forkserver" in sys.modules
    return has_fork_server or ended_children() != ended_before
