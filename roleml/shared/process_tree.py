"""Processes and their descendants. Linux lists them in /proc, and other systems need psutil."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from pathlib import Path

from roleml.shared.signals import SIGKILL

#: False if psutil has to answer instead of the files in /proc.
IS_LINUX = sys.platform == "linux"
_POLL_S = 0.05

#: Returns a value that changes whenever this process has collected the exit code of a child.
ended_children: Callable[[], object]
try:
    import resource
except ImportError:  # Windows lacks it
    ended_children = tuple
else:
    ended_children = partial(resource.getrusage, resource.RUSAGE_CHILDREN)


def require_process_table() -> None:
    """Raise ModuleNotFoundError if this system needs psutil, and only the bare runtime is installed."""
    if not IS_LINUX:
        import psutil  # noqa: F401


def is_running(pid: int, word: str) -> bool:
    """Tell whether a process exists and has this word in its command line, because pids are reused."""
    if IS_LINUX:
        try:
            command = Path(f"/proc/{pid}/cmdline").read_bytes()
        except OSError:
            return False
        return word in command.replace(b"\0", b" ").decode(errors="replace")
    import psutil

    try:
        return word in " ".join(psutil.Process(pid).cmdline())
    except psutil.Error:
        return False


def descendants(pids: Collection[int], *, quickly: bool = False) -> set[int]:
    """Return the ids of the children of these processes, of their children, and so on.

    Call it while the processes run: an orphan gets another parent. With `quickly`, it does not look at every
    process of the machine, but may miss a child while others end.
    """
    found: set[int] = set()
    if not pids:
        return found
    if not IS_LINUX:
        import psutil

        for pid in pids:
            with suppress(psutil.Error):  # it has ended
                found.update(each.pid for each in psutil.Process(pid).children(recursive=True))
        return found
    has_lists = os.path.exists("/proc/thread-self/children")  # some kernels keep none
    children_of = _listed_children if quickly and has_lists else _children_by_parent().__getitem__
    while pids:
        pids = {child for pid in pids for child in children_of(pid)} - found
        found.update(pids)
    return found


def end_processes(pids: Collection[int], timeout_s: float) -> None:
    """Terminate those of the processes that still run, and wait for them. Kill them after the timeout."""
    for number in (signal.SIGTERM, SIGKILL):
        pids = list(filter(_is_alive, pids))
        for pid in pids:
            with suppress(OSError):  # it has just ended, or belongs to another user
                os.kill(pid, number)
        end_s = time.monotonic() + timeout_s
        while any(map(_is_alive, pids)) and time.monotonic() < end_s:
            time.sleep(_POLL_S)


def end_descendants_with_this_process() -> None:
    """On Windows, let the system kill all later descendants when this process ends in any way."""
    if sys.platform == "win32":
        from roleml.shared import win32

        win32.JobObject(ends_with_owner=True).add(os.getpid())


def kill_group(leader: int) -> None:
    """Kill the process group that a process leads, if it still has members. Windows has no such groups."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(leader, SIGKILL)


def status_fields(pid: int) -> list[bytes]:
    """Return the fields of /proc/PID/stat from the state on, or none if the process is gone: see proc(5)."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return []


def _is_alive(pid: int) -> bool:
    """Return True if a process exists, and is not a zombie."""
    if IS_LINUX:
        return status_fields(pid)[:1] not in ([], [b"Z"])
    import psutil

    try:
        return bool(psutil.Process(pid).status() != psutil.STATUS_ZOMBIE)
    except psutil.Error:
        return False


def _children_by_parent() -> defaultdict[int, list[int]]:
    children: defaultdict[int, list[int]] = defaultdict(list)
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        if fields := status_fields(pid):
            children[int(fields[1])].append(pid)
    return children


def _listed_children(pid: int) -> list[int]:
    children: list[int] = []
    with suppress(OSError):  # the process has just ended
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError):  # the thread has just ended
                children += map(int, Path(f"/proc/{pid}/task/{thread}/children").read_bytes().split())
    return children
