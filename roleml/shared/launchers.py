"""Launchers, such as `torchrun` and `srun`: their command lines, and the processes that they leave behind."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from roleml.shared.children import POLL_S
from roleml.shared.errors import option_error

#: The variable with a site's launcher for scripts. It is empty if the site has none, and unset elsewhere.
SITE_LAUNCHER = "ROLEML_SITE_LAUNCHER"


def launcher_command(launcher: str, search_path: str | None = None, folder: Path = Path()) -> list[str]:
    """Split a launcher into words as a shell does, and make its program an absolute path.

    The program is looked up in `search_path`, which is PATH by default, and then beside this Python. A
    relative path starts at `folder`.

    Raises:
        ValueError: the launcher is empty or has an open quote, or its program does not exist.
    """
    try:
        name, *arguments = shlex.split(launcher)
    except ValueError as error:
        raise option_error("launcher", f"is {launcher!r}; write a command, and close its quotes") from error
    name = os.path.expanduser(name)
    if os.sep in name:
        name = os.path.abspath(folder / name)
    program = shutil.which(name, path=search_path) or shutil.which(name, path=os.path.dirname(sys.executable))
    if program is None:
        raise option_error("launcher", f"needs the program {name!r}; install it, or write its full path")
    return [os.path.abspath(program), *arguments]


def descendants(pids: Collection[int]) -> set[int]:
    """Return the ids of the children of these processes, of their children, and so on.

    Call it while the processes run: an orphan gets another parent.
    """
    found: set[int] = set()
    parents = dict(_living_processes()) if pids else {}
    while pids:
        pids = {pid for pid, parent in parents.items() if parent in pids} - found
        found.update(pids)
    return found


def end_processes(pids: Collection[int], timeout_s: float) -> None:
    """Terminate those of the processes that still run, and wait for them. Kill them after the timeout."""
    for number in (signal.SIGTERM, signal.SIGKILL):
        pids = _still_running(pids)
        for pid in pids:
            with suppress(ProcessLookupError, PermissionError):
                os.kill(pid, number)
        end_s = time.monotonic() + timeout_s
        while _still_running(pids) and time.monotonic() < end_s:
            time.sleep(POLL_S)


def _still_running(pids: Collection[int]) -> list[int]:
    if not pids:
        return []
    return [pid for pid, _ in _living_processes() if pid in pids]


def _living_processes() -> Iterator[tuple[int, int]]:
    """Yield the id of each process that is not a zombie, with the id of its parent."""
    rows = []
    if os.path.exists("/proc/self/stat"):
        for name in filter(str.isdigit, os.listdir("/proc")):
            with suppress(OSError):  # it has ended meanwhile
                fields = Path("/proc", name, "stat").read_bytes().rpartition(b")")[2].split()
                rows.append([name.encode(), *fields[:2]])
    else:
        command = ["ps", "-A", "-o", "pid=", "-o", "stat=", "-o", "ppid="]
        listing = subprocess.run(command, capture_output=True, check=False).stdout
        rows = [line.split() for line in listing.splitlines()]
    for pid, state, parent in rows:
        if not state.startswith(b"Z"):
            yield int(pid), int(parent)
