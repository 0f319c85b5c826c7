"""The lock that a process holds on the folder of its run. The system releases it however the process ends."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from roleml.shared.usage import CommandError

__all__ = ["LOCK", "is_abandoned", "locked"]

LOCK = ".lock"
#: Readers hold the lock for a moment, so a writer tries several times.
_TRIES, _PAUSE_S = 25, 0.02


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Hold the lock of a folder, which is created. Raises CommandError if another run holds it."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder.absolute() / LOCK
    for _ in range(_TRIES):
        with path.open("ab") as file:
            # without a link, the last holder has deleted this file meanwhile
            if _acquire(file, shared=False) is not False and os.fstat(file.fileno()).st_nlink:
                try:
                    yield
                finally:
                    with suppress(OSError):  # an unlocked file does no harm
                        path.unlink()
                return
        time.sleep(_PAUSE_S)
    raise CommandError(f"another run is writing to {folder}; wait for its end, or choose another folder")


def is_abandoned(folder: Path) -> bool:
    """Tell whether it is certain that no process holds the lock."""
    try:
        with (folder / LOCK).open("rb") as file:
            return _acquire(file, shared=True) is True
    except FileNotFoundError:
        return True


def _acquire(file: IO[bytes], *, shared: bool) -> bool | None:
    """Lock a file until it is closed. Return False if it is locked already, and None without locks."""
    if sys.platform == "win32":
        return None
    import fcntl

    try:
        fcntl.flock(file, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:  # some file systems of clusters
        return None
    return True
