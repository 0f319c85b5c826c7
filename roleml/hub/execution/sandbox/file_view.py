"""The files that exist in a sandbox. Each has the same path as on the machine."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from enum import Enum
from pathlib import Path

from roleml.runs.folder import SITE_RECORD
from roleml.shared.paths import is_dir, is_file

#: The most entries of a folder that are mounted one by one. bubblewrap takes 9,000 arguments.
MOST_ENTRIES = 1000
TEMPORARY = Path("/tmp")
#: The sandbox has its own versions of these.
_REPLACED = (Path("/proc"), Path("/dev"))
#: the marks around a file's name in the names of an editor's copies
_COPY_MARKS = re.compile(r"^[.#]|([~#]|\.(sw.|bak|old|orig|save))$")


class Access(Enum):
    """The ways to mount a path, with their options of bubblewrap."""

    READ = "--ro-bind"
    WRITE = "--bind"
    DEVICE = "--dev-bind"


def real_path(path: str | Path) -> Path:
    return Path(os.path.realpath(path))


class FileView:
    """A file system that is empty and read-only, except for the paths that are added to it.

    A folder that contains a hidden path is not mounted itself, but only its other entries are. A mount over
    the hidden file would not do, since it vanishes when the owner's editor replaces that file.
    """

    def __init__(self, hidden: Iterable[str | Path] = ()) -> None:
        """`hidden` paths are left out of the folders that are added. A path inside of one can be added."""
        self._hidden = {*_REPLACED, *(real_path(path) for path in hidden if os.path.exists(path))}
        self._mounts: dict[Path, Access] = {}
        self._links: dict[Path, str] = {}
        self._empty_folders: set[Path] = set()
        self._scratch_folders = {TEMPORARY}

    def add(self, path: str | Path, access: Access = Access.READ, *, even_if_hidden: bool = False) -> None:
        """Add a file or folder if it exists, with the links on the way to it.

        Raises:
            ValueError: the folder contains a hidden path, and too many other entries.
            OSError: such a folder cannot be listed.
        """
        if not (os.path.isabs(path) and os.path.exists(path)):
            return
        real = self._add_way_to(Path(path))
        if even_if_hidden:
            self._mounts[real] = access
        else:
            self._mount(real, access)

    def add_links_to(self, path: str | Path) -> None:
        """Let a path resolve as it does on the machine, without adding its content."""
        if os.path.isabs(path) and real_path(path) != Path(path):
            self._add_way_to(Path(path))

    def add_scratch_folder(self, path: Path) -> None:
        """Add an empty folder that can be written. It is in memory, and ends with the sandbox."""
        if path.is_absolute():
            self._scratch_folders.add(self._add_way_to(path))

    def shows(self, path: Path) -> bool:
        """Return True if the sandbox has a path with its content."""
        real = real_path(path)
        return real in self._mounts or real.is_relative_to("/proc") or self._access_around(real) is not None

    def arguments(self) -> list[str]:
        """Return the options of bubblewrap that build this view."""
        arguments = ["--proc", "/proc", "--dev", "/dev"]
        read_only = []
        paths = {*self._mounts, *self._links, *self._empty_folders, *self._scratch_folders}
        for path in sorted(paths, key=lambda each: each.parts):
            around = self._access_around(path)
            if path in self._mounts:
                if self._mounts[path] is not around:
                    arguments += [self._mounts[path].value, str(path), str(path)]
            elif around is not None:
                continue
            elif path in self._links:
                arguments += ["--symlink", self._links[path], str(path)]
            elif path in self._scratch_folders:
                arguments += ["--tmpfs", str(path)]
            elif path.parent == TEMPORARY:  # a write beside the data must fail there too, and not get lost
                arguments += ["--tmpfs", str(path)]
                read_only += ["--remount-ro", str(path)]
            else:
                arguments += ["--dir", str(path)]
        return arguments + read_only

    def _access_around(self, path: Path) -> Access | None:
        """Return the access to the nearest mounted folder that contains a path, or None without one."""
        return next((self._mounts[parent] for parent in path.parents if parent in self._mounts), None)

    def _add_way_to(self, path: Path) -> Path:
        """Add the folders and links through which the system finds a path, and return the real path."""
        current = Path("/")
        for name in path.parts[1:]:
            if current != current.parent and current not in _REPLACED:
                self._empty_folders.add(current)
            current = current.parent if name == ".." else current / name
            if os.path.islink(current) and os.path.exists(current):  # a loop of links does not exist
                self._links[current] = os.readlink(current)
                current = self._add_way_to(current.parent / self._links[current])
        return current

    def _mount(self, path: Path, access: Access) -> None:
        """Mount a real path, or those of its entries that are not hidden."""
        if path in self._hidden:
            return
        hidden_inside = sorted(each for each in self._hidden if each.is_relative_to(path))
        if not hidden_inside:
            self._mounts[path] = access
            return
        entries = list(path.iterdir())
        if len(entries) > MOST_ENTRIES:
            raise ValueError(
                f"its sandbox cannot hide {hidden_inside[0]} among more than {MOST_ENTRIES} files; its owner "
                f"has to move it out of {path}"
            )
        self._empty_folders.add(path)
        for entry in entries:
            if entry.is_symlink():
                self._links[entry] = os.readlink(entry)
            elif (is_file(entry) or is_dir(entry)) and not self._looks_private(entry):
                self._mount(entry, access)

    def _looks_private(self, path: Path) -> bool:
        """Return True for an editor's copy of a hidden file, for any invitation, and for a site's folder."""
        is_copy = path.parent / _COPY_MARKS.sub("", path.name) in self._hidden
        return is_copy or ".invitation" in path.name or os.path.exists(path / SITE_RECORD)
