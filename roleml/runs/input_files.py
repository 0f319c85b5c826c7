"""The files that a configuration names. Other data under the same name are a change, and a move is not."""

from __future__ import annotations

import filecmp
import hashlib
import os
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any

from roleml.library.conductor.helpers import unescaped
from roleml.runs.settings import Setting, replaced, settings

__all__ = ["DATA_CHECKSUM", "data_checksum", "with_moved_paths"]

#: the name of the checksum in the settings of a run
DATA_CHECKSUM = "data_checksum"
#: The arguments with which the library's datasets get their files.
_ARGUMENTS = {"source", "file", "folder"}
#: The checksum reads this much. Further data count only with their names and sizes.
_MOST_BYTES = 64_000_000


def data_checksum(config: Any) -> str | None:
    """Return a checksum of the files and folders of all datasets, or None if they have none here."""
    paths = [unescaped(each.value) for each in settings(config) if _is_data(each)]
    digest, left, found = hashlib.sha256(), _MOST_BYTES, False
    for path in map(Path, sorted(set(paths))):
        for file in _files(path):
            digest.update(os.fsencode(f"{file.relative_to(path)} {file.stat().st_size}\n"))
            if left and os.access(file, os.R_OK):  # otherwise, the dataset reports the error
                with file.open("rb") as opened:
                    digest.update(content := opened.read(left))
                left -= len(content)
            found = True
    return digest.hexdigest()[:8] if found else None


def with_moved_paths(before: Any, now: Any, homes: Collection[Path], *, has_checksum: bool = True) -> Any:
    """Return the configuration `before` with the paths of `now`, if only one folder has another name.

    That folder contains one of the `homes` of the study, or else only data. Compare their checksum, too;
    without one, data may only move with their study. Two files with different content are no move.
    """
    current = {each.path: each.value for each in settings(now) if _is_absolute(each.value)}
    earlier = (each for each in settings(before) if _is_absolute(each.value) and each.path in current)
    moves = [(each, _renamed(Path(each.value), Path(current[each.path]))) for each in earlier]
    moves = [(each, move) for each, move in moves if move[0] != move[1]]
    if len({move for _, move in moves}) != 1:
        return before
    for each, (_, new) in moves:
        is_study = any(home.absolute().is_relative_to(new) for home in homes)
        has_moved = is_study or (has_checksum and _is_data(each) and new != Path(current[each.path]))
        if has_moved and not _differ(each.value, current[each.path]):
            before = replaced(before, each.path, current[each.path])
    return before


def _renamed(old: Path, new: Path) -> tuple[Path, Path]:
    """Return two paths without their common end."""
    while old.name and old.name == new.name:
        old, new = old.parent, new.parent
    return old, new


def _differ(old: str, new: str) -> bool:
    are_files = all(os.path.isfile(each) and os.access(each, os.R_OK) for each in (old, new))
    return are_files and not filecmp.cmp(old, new, shallow=False)


def _is_absolute(value: Any) -> bool:
    return isinstance(value, str) and os.path.isabs(value)


def _is_data(setting: Setting) -> bool:
    is_file = isinstance(setting.value, str) and setting.value and _ARGUMENTS & {*setting.names[-2:]}
    return bool(is_file) and any(name.startswith("dataset") for name in setting.names)


def _files(path: Path) -> Iterator[Path]:
    """Yield a file, or the visible files in a folder. The folder of the project also has code and runs."""
    if os.path.isfile(path):
        yield path
    elif os.path.isdir(path) and not Path.cwd().is_relative_to(path.resolve()):
        for folder, folders, names in os.walk(path):
            folders[:] = sorted(name for name in folders if not name.startswith("."))
            files = (Path(folder, name) for name in sorted(names) if not name.startswith("."))
            yield from filter(os.path.isfile, files)
