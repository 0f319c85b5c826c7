"""Locks on open files, for processes that must exclude each other.

1. A lock lasts until its file is closed, or its process ends in any way.
2. It only keeps out other locks. Every program can still read and write the file.
3. On Linux and macOS it is an `flock`, as in all releases, so different versions exclude each other.

A forked child shares the locks of its parent, unless the file was passed to `close_in_forks`.
"""

from __future__ import annotations

import sys

if sys.platform == "win32":
    from roleml.shared import win32


def lock_file(descriptor: int, *, shared: bool = False, wait: bool = True) -> None:
    """Lock an open file. Shared locks exclude only an exclusive one.

    Raises:
        BlockingIOError: the file is locked already, and `wait` is false.
        OSError: its file system has no locks, as on some clusters.
    """
    if sys.platform == "win32":
        win32.lock_file(descriptor, shared=shared, wait=wait)
    else:
        import fcntl

        kind = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
        fcntl.flock(descriptor, kind if wait else kind | fcntl.LOCK_NB)
