"""Paths relative to other paths. On Windows, no relative path leads from one drive to another."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path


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
