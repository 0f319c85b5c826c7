"""The data files that a configuration names: detecting changed content, and recognising moved files."""

from __future__ import annotations

import filecmp
import hashlib
import os
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from roleml.library.conductor.helpers import unescaped
from roleml.runs.settings import Setting, replaced, settings
from roleml.shared.collections.nested import value_at
from roleml.shared.paths import exists
from roleml.shared.yaml_files import KeyPath

#: the name of the checksum in the settings of a run
DATA_CHECKSUM = "data_checksum"
#: the key in the details of a simulated run for its `input_checksums`
INPUT_CHECKSUMS = "input_checksums"
#: The arguments with which the library's datasets get their files.
_PATH_ARGUMENTS = {"source", "file", "folder"}
#: The keys under which a role or its elements get their arguments.
_OPTIONS = {"options", "constructor_args"}
#: The checksum reads this much. Further data count only with their names and sizes.
_MOST_BYTES = 64_000_000
_BLOCK_BYTES = 1 << 20


def data_checksum(config: Any, roots: Collection[str] = (), output: str = "") -> str | None:
    """Return a checksum of the data files that a configuration names, or None if none is on this machine.

    These are the paths of its datasets, and any value that is one of the `roots`, or a path below one. The
    run's own folder `output` may lie below a root, but holds no data.
    """
    paths = data_paths(config)
    others = _paths_below(roots, config) - _paths_below([output] if output else [], config)
    return _checksum_of([*paths, *sorted(others.difference(paths))])


def _paths_below(roots: Collection[str], config: Any) -> set[Path]:
    paths = {Path(each.value) for each in settings(config) if roots and isinstance(each.value, str)}
    return {path for path in paths if any(_is_below(path, root) for root in roots)}


def _is_below(path: Path, root: str) -> bool:
    return path.is_relative_to(root) and ".." not in path.relative_to(root).parts


def _checksum_of(paths: Iterable[Path]) -> str | None:
    digest = hashlib.sha256()
    bytes_left = _MOST_BYTES
    has_files = False
    for path in paths:
        for file in _data_files(path):
            digest.update(os.fsencode(f"{file.relative_to(path)} {file.stat().st_size}\n"))
            if bytes_left and os.access(file, os.R_OK):  # otherwise, the dataset reports the error
                with file.open("rb") as opened:
                    while content := opened.read(min(bytes_left, _BLOCK_BYTES)):
                        digest.update(content)
                        bytes_left -= len(content)
            has_files = True
    if has_files:
        return digest.hexdigest()[:8]
    return None


def input_checksums(config: Any, began: float) -> dict[str, str]:
    """Return a checksum for each path that a finished run's roles have got as an option, and only read.

    These are files, and the folders of `fleet.data`. One that has changed since the time `began` counts as an
    output. The paths of datasets are left to `data_checksum`.
    """
    declared = value_at(config, "fleet", "data")
    names = {
        unescaped(each.value)
        for each in settings(config)
        if isinstance(each.value, str) and _OPTIONS & {*each.names} and not _is_dataset_path(each)
    }
    checksums = {}
    for name in sorted(names):
        path = Path(name)
        if os.path.isfile(name) or (isinstance(declared, str) and path.is_relative_to(declared)):
            with suppress(OSError):  # another run has just removed it
                is_input = all(file.stat().st_mtime < began for file in _data_files(path))
                if is_input and (checksum := _checksum_of([path])):
                    checksums[name] = checksum
    return checksums


def changed_inputs(checksums: Mapping[str, str], before: Any, now: Any) -> list[str]:
    """Return the paths in the `input_checksums` of a configuration that still exist, with another content.

    The project may have moved, so each path is looked up where the configuration `now` has it.
    """
    old, new = _absolute_paths(before), _absolute_paths(now)
    moved = {unescaped(old[keys]): unescaped(new[keys]) for keys in old.keys() & new.keys()}
    paths = {moved.get(name, name): checksum for name, checksum in checksums.items()}
    return [name for name, checksum in paths.items() if _checksum_of([Path(name)]) not in (checksum, None)]


def data_paths(config: Any) -> list[Path]:
    """Return the files and folders that the datasets of a configuration name."""
    names = {unescaped(setting.value) for setting in settings(config) if _is_dataset_path(setting)}
    return [Path(name) for name in sorted(names)]


def changed_data(config: Any, since: Path) -> list[Path]:
    """Return the data of a configuration that may have changed after the file `since` was written.

    These are the files with a later time. If there are none, or no others, they are its `data_paths`.
    """
    paths = [path for path in data_paths(config) if os.path.exists(path)]
    files = [file for path in paths for file in _data_files(path)]
    written_ns = since.stat().st_mtime_ns if exists(since) else 0
    later = [file for file in files if file.stat().st_mtime_ns >= written_ns]
    return later if 0 < len(later) < len(files) else paths


def with_moved_paths(before: Any, now: Any, homes: Collection[Path], *, has_checksum: bool = True) -> Any:
    """Update the absolute paths in an old configuration, if they differ only because one folder was moved.

    This lets a run resume after its project or its data have moved. A file whose content differs at the new
    path does not count as moved.

    Args:
        before: the old configuration, of which an updated copy is returned.
        now: the current configuration.
        homes: the project's current folders. If the moved folder contains none, only data paths are updated.
        has_checksum: True if the caller also compares the data's checksum. Otherwise, data may only move
            together with their project.
    """
    new_paths = _absolute_paths(now)
    changed = []
    moves = set()
    for setting in settings(before):
        if _is_absolute_path(setting.value) and setting.path in new_paths:
            old_folder, new_folder = _strip_common_suffix(Path(setting.value), Path(new_paths[setting.path]))
            if old_folder != new_folder:
                changed.append(setting)
                moves.add((old_folder, new_folder))
    if len(moves) != 1:
        return before
    _, new_folder = moves.pop()
    project_has_moved = any(home.absolute().is_relative_to(new_folder) for home in homes)
    for setting in changed:
        new_path = new_paths[setting.path]
        data_have_moved = has_checksum and _is_dataset_path(setting) and new_folder != Path(new_path)
        if (project_has_moved or data_have_moved) and not _files_differ(setting.value, new_path):
            before = replaced(before, setting.path, new_path)
    return before


def _strip_common_suffix(old: Path, new: Path) -> tuple[Path, Path]:
    """Remove the trailing names that two paths share: `/a/x.csv` and `/b/x.csv` give `/a` and `/b`."""
    while old.name and old.name == new.name:
        old = old.parent
        new = new.parent
    return old, new


def _files_differ(old: str, new: str) -> bool:
    """Return True if both paths are readable files, and their contents differ."""
    are_files = all(os.path.isfile(path) and os.access(path, os.R_OK) for path in (old, new))
    return are_files and not filecmp.cmp(old, new, shallow=False)


def _absolute_paths(config: Any) -> dict[KeyPath, str]:
    return {setting.path: setting.value for setting in settings(config) if _is_absolute_path(setting.value)}


def _is_absolute_path(value: Any) -> bool:
    return isinstance(value, str) and os.path.isabs(value)


def _is_dataset_path(setting: Setting) -> bool:
    """Return True if a configuration value is the argument `source`, `file` or `folder` of a dataset."""
    is_file = isinstance(setting.value, str) and setting.value and _PATH_ARGUMENTS & {*setting.names[-2:]}
    return bool(is_file) and any(name.startswith("dataset") for name in setting.names)


def _data_files(path: Path) -> Iterator[Path]:
    """Yield the path itself if it is a file, or all files below a folder that are not hidden.

    A folder that contains the working directory yields nothing, since it also has code and runs.
    """
    if os.path.isfile(path):
        yield path
    elif os.path.isdir(path) and not Path.cwd().is_relative_to(path.resolve()):
        for folder, folders, names in os.walk(path):
            folders[:] = sorted(name for name in folders if not name.startswith("."))
            files = (Path(folder, name) for name in sorted(names) if not name.startswith("."))
            yield from filter(os.path.isfile, files)
