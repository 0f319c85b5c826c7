"""Access to a folder that a run may write, by the site or hub that hosts the run.

The run may have replaced any name in it by a link to a file of the owner, or by a pipe that never answers.
The folder itself is trusted, since a sandbox has it as a mount point.
"""

from __future__ import annotations

import errno
import os
import secrets
import stat
from contextlib import ExitStack, suppress
from io import BufferedReader
from pathlib import Path

from roleml.shared.files_in_use import delete_file, rename
from roleml.shared.paths import is_file
from roleml.shared.posix import has_posix

#: Folders below this depth would exceed the limits for paths and for recursion.
MOST_DEPTH = 12


def open_regular_file(folder: Path, name: str | Path) -> BufferedReader:
    """Open a file below a folder for reading. Raises OSError for a link on the way, or a special file."""
    if Path(name).is_absolute() or ".." in Path(name).parts:
        raise OSError(errno.EINVAL, "Not a file of the run", str(name))
    if not has_posix():  # so there is no sandbox, and code that could swap a name has the owner's rights
        return _open_without_links(folder, Path(name))
    with ExitStack() as stack:
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        stack.callback(os.close, descriptor)
        for part in Path(name).parts:
            descriptor = os.open(part, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=descriptor)
            stack.callback(os.close, descriptor)
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, "Not a regular file", str(folder / name))
        return os.fdopen(os.dup(descriptor), "rb")


def _open_without_links(folder: Path, name: Path) -> BufferedReader:
    """Do the work of `open_regular_file` where a folder cannot be opened."""
    file = folder.resolve() / name
    if name.anchor or file.resolve(strict=True) != file or not is_file(file):
        raise OSError(errno.EINVAL, "Not a regular file", str(folder / name))
    return file.open("rb")


def read_beginning(file: Path, nbytes: int) -> str:
    """Return the text in the first bytes of a file. Raises as `open_regular_file`."""
    with open_regular_file(file.parent, file.name) as opened:
        return opened.read(nbytes).decode(errors="replace")


def replace_entry(file: Path, text: str) -> None:
    """Replace whatever has the name of a file by a text, without following a link. Raises OSError."""
    draft = file.with_name(f".new{secrets.token_hex(4)}-{file.name}")
    try:
        with draft.open("x", encoding="utf-8", errors="backslashreplace") as opened:
            opened.write(text)
        rename(draft, file)
    finally:
        delete_file(draft)


def reclaim(path: Path) -> None:
    """Make a file or folder safe for any program, after the run's process has ended. Needs Linux.

    This deletes links, pipes and sockets, restores the owner's permissions, and moves folders that lie
    deeper than `MOST_DEPTH` to the top. Raises OSError.
    """
    with suppress(FileNotFoundError):
        top = os.open(path, os.O_PATH)
        try:
            while _reclaim(top, top, 0):
                pass
        finally:
            os.close(top)


def _reclaim(descriptor: int, top: int, depth: int) -> bool:
    """Reclaim the file or folder behind a descriptor. Return True if folders were moved to `top`."""
    path = f"/proc/self/fd/{descriptor}"
    mode = os.fstat(descriptor).st_mode
    wanted = mode & 0o775 | (0o700 if stat.S_ISDIR(mode) else 0o600)
    if stat.S_IMODE(mode) & ~stat.S_ISGID != wanted:
        os.chmod(path, wanted)
    if not stat.S_ISDIR(mode) or depth > MOST_DEPTH:
        return False
    has_moved = False
    for name in os.listdir(path):
        entry = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=descriptor)
        try:
            kind = stat.S_IFMT(os.fstat(entry).st_mode)
            if kind in (stat.S_IFREG, stat.S_IFDIR):
                has_moved |= _reclaim(entry, top, depth + 1)
            else:
                os.unlink(name, dir_fd=descriptor)
        finally:
            os.close(entry)
        if kind == stat.S_IFDIR and depth == MOST_DEPTH:
            os.rename(name, f"too-deep-{secrets.token_hex(4)}", src_dir_fd=descriptor, dst_dir_fd=top)
            has_moved = True
    return has_moved
