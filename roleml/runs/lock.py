"""The lock that a process holds on the folder of its run. The system releases it however the process ends."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from roleml.shared.file_locks import lock_file
from roleml.shared.forks import close_in_forks
from roleml.shared.posix import has_posix
from roleml.shared.usage import CommandError

LOCK = ".lock"
#: Readers hold the lock for a moment, so a writer tries several times.
_TRIES = 25
_PAUSE_S = 0.02


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Create a run folder, and hold its lock file. Raises CommandError if another run holds the lock."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder.absolute() / LOCK
    for _ in range(_TRIES):
        with path.open("ab") as file:
            close_in_forks(file)
            # without a link, the last holder has deleted this file meanwhile
            if _try_lock(file, shared=False) is not False and os.fstat(file.fileno()).st_nlink:
                try:
                    yield
                finally:
                    if not has_posix():
                        file.close()  # Windows deletes a file only while nobody has it open
                    with suppress(OSError):  # an unlocked file does no harm
                        path.unlink()
                return
        time.sleep(_PAUSE_S)
    raise CommandError(f"another run is writing to {folder}; wait for it to finish, or choose another folder")


def is_abandoned(folder: Path) -> bool:
    """Return True if it is certain that no process holds the lock of a run folder."""
    try:
        with (folder / LOCK).open("rb") as file:
            return _try_lock(file, shared=True) is True
    except FileNotFoundError:
        return True
    except PermissionError:  # on Windows, its holder may just be deleting it
        return False


def _try_lock(file: IO[bytes], *, shared: bool) -> bool | None:
    """Try to lock an open file until it is closed, without waiting.

    Return True on success, False if it is locked already, and None if its file system has no file locks.
    """
    try:
        lock_file(file.fileno(), shared=shared, wait=False)
    except BlockingIOError:
        return False
    except OSError:  # some file systems of clusters
        return None
    return True
