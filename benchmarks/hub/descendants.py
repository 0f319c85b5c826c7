"""The processes that a benchmark has started, including daemons that have left their parents (Linux)."""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

LOOPBACK = re.compile("0100007F:|^0{24}01000000:")  # as /proc/net writes 127.0.0.1 and ::1
PR_SET_CHILD_SUBREAPER = 36


def descendants() -> list[int]:
    parents = {}
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            parents[int(folder.name)] = int((folder / "stat").read_bytes().rpartition(b")")[2].split()[1])
    found = [os.getpid()]
    for parent in found:
        found += [pid for pid in parents if parents[pid] == parent]
    return found[1:]


@contextlib.contextmanager
def ending_descendants() -> Iterator[None]:
    """Kill all descendants after the block, also at SIGTERM. This process adopts the orphans among them."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    try:
        yield
    finally:
        while pids := descendants():
            for pid in pids:
                with contextlib.suppress(OSError):
                    os.kill(pid, signal.SIGKILL)
                    os.waitpid(pid, 0)


def require_loopback() -> None:
    """Fail if a descendant listens at any other address than that of loopback."""
    own = set()
    for pid in descendants():
        with contextlib.suppress(OSError):
            own |= {os.readlink(each) for each in Path(f"/proc/{pid}/fd").iterdir()}
    for table in Path("/proc/net").glob("tcp*"):
        for fields in map(str.split, table.read_text().splitlines()[1:]):
            if fields[3] == "0A" and f"socket:[{fields[9]}]" in own and not LOOPBACK.search(fields[1]):
                raise RuntimeError(f"a program listens at {fields[1]}")
