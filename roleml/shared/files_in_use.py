"""Renaming and deleting files that another program has open, such as a virus scanner or a backup.

Windows refuses both until that program closes the file, so these functions wait. Other systems never refuse.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

#: the longest wait for a file
WAIT_S = 10.0
_PAUSE_S = 0.02
#: Windows' codes for "access denied", which an open target of a rename gets, for a sharing violation, for a
#: lock violation, and for a folder that is not empty, since the deletion of an open file in it is pending.
_IN_USE_CODES = (5, 32, 33, 145)


def is_in_use_error(error: OSError) -> bool:
    """Return True if Windows may have raised an error because a program has the file open."""
    return getattr(error, "winerror", None) in _IN_USE_CODES


def is_in_use(file: Path) -> bool:
    """Return True if a file cannot be renamed at the moment, because a program has it open."""
    try:
        os.rename(file, file)
    except OSError as error:
        return is_in_use_error(error)
    return False


def rename(source: Path, target: Path) -> None:
    """Rename a file or folder, and replace any file that has the new name. Raises OSError."""
    _retry_while_in_use(partial(source.replace, target))


def move(source: Path, target: Path) -> None:
    """Work like `rename`, but copy and delete what cannot be renamed, such as a file on another disk."""
    try:
        rename(source, target)
    except OSError as error:
        if is_in_use_error(error):
            raise
        shutil.move(source, target)


def delete_file(file: Path) -> None:
    """Delete a file, if it exists. Raises OSError."""
    _retry_while_in_use(partial(file.unlink, missing_ok=True))


def delete_folder(folder: Path) -> None:
    """Delete a folder with all its content. Raises OSError."""
    _retry_while_in_use(partial(shutil.rmtree, folder))


def _retry_while_in_use(operation: Callable[[], object]) -> None:
    end_s = time.monotonic() + WAIT_S
    while True:
        try:
            operation()
        except OSError as error:
            if not is_in_use_error(error) or time.monotonic() >= end_s:
                raise
            time.sleep(_PAUSE_S)
        else:
            return
