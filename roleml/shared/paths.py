"""Questions about paths: whether they exist, and how they lie to each other.

`Path.exists`, `is_file` and `is_dir` return False if they may not look, or if the disk fails. Data would then
be skipped, and a run with a checkpoint would begin again. The functions here raise that error instead.

On Windows, no relative path leads from one drive to another.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Sequence
from pathlib import Path

#: The errors that say that a path leads nowhere. Windows gives the last one for a name such as `*.csv`.
_NO_SUCH_PATH = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EINVAL)


def exists(path: Path) -> bool:
    """Return True if a path exists. Raises OSError if the system cannot tell."""
    return _mode_of(path) is not None


def is_file(path: Path) -> bool:
    """Return True for a regular file, or a link to one. Raises OSError if the system cannot tell."""
    return stat.S_ISREG(_mode_of(path) or 0)


def is_dir(path: Path) -> bool:
    """Return True for a folder, or a link to one. Raises OSError if the system cannot tell."""
    return stat.S_ISDIR(_mode_of(path) or 0)


def _mode_of(path: Path) -> int | None:
    """Return the type and the permissions of a file, or None if there is no such file."""
    try:
        return path.stat().st_mode
    except ValueError:  # no file can have this name
        return None
    except OSError as error:
        if error.errno in _NO_SUCH_PATH:
            return None
        raise


def relative_path(path: str | os.PathLike[str], start: str | os.PathLike[str] = os.curdir) -> str:
    """Return a path relative to the folder `start`, or the absolute path if it is on another drive."""
    try:
        return os.path.relpath(path, start)
    except ValueError:
        return os.path.abspath(path)


def common_folder(folders: Sequence[Path]) -> Path:
    """Return the deepest folder that contains these absolute ones, or the first if their drives differ."""
    try:
        return Path(os.path.commonpath(folders))
    except ValueError:
        return folders[0]
