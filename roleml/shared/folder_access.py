"""New files that others can read if they can read the folder, whatever this process's umask is.

On Windows, a new file inherits its folder's access list anyway.
"""

from __future__ import annotations

import logging
import os
import stat
import sys
from contextlib import suppress
from pathlib import Path

logger = logging.getLogger("roleml.files")

_READ_BY_GROUP = stat.S_IRGRP | stat.S_IXGRP
_READ_BY_OTHERS = stat.S_IROTH | stat.S_IXOTH
_SEARCH = stat.S_IXGRP | stat.S_IXOTH
#: the attributes in which Linux stores a file's access list, and a folder's list for new files
_ACCESS_LIST = "system.posix_acl_access"
_DEFAULT_LIST = "system.posix_acl_default"


def share_like(folder: Path, path: Path) -> None:
    """Let all who can read a folder also read `path` and its content.

    A failure is logged, since the files still serve their owner.
    """
    if sys.platform == "win32":
        return
    try:
        for each in [*sorted(path.rglob("*"), reverse=True), path]:
            _share_one(folder, each)
    except OSError as error:
        logger.warning("other users may be unable to read the new files in %s: %s", folder, error)


def create_shared_folder(folder: Path) -> None:
    """Create a folder and its missing parents, each as readable as its own parent. Raises OSError."""
    for each in (*reversed(folder.parents), folder):
        if not each.is_dir():
            each.mkdir(exist_ok=True)
            share_like(each.parent, each)


def _share_one(folder: Path, path: Path) -> None:
    parent = folder.stat()
    own = path.stat()
    added = parent.st_mode & (_READ_BY_GROUP | _READ_BY_OTHERS)
    if not added:
        return
    if added & _READ_BY_GROUP and own.st_gid != parent.st_gid:
        _change_group(path, parent.st_gid)
    _copy_attribute(folder, path, _ACCESS_LIST)
    if stat.S_ISDIR(own.st_mode):
        _copy_attribute(folder, path, _DEFAULT_LIST)
        added |= parent.st_mode & stat.S_ISGID
    else:
        added &= ~_SEARCH
    wanted = stat.S_IMODE(own.st_mode) | added
    if wanted != stat.S_IMODE(path.stat().st_mode):
        path.chmod(wanted)


def _change_group(path: Path, group: int) -> None:
    if sys.platform != "win32":
        try:
            os.chown(path, -1, group)
        except PermissionError as error:
            raise PermissionError(
                "this program's user is not in the folder's group; add it to that group, or use setfacl"
            ) from error


def _copy_attribute(folder: Path, path: Path, name: str) -> None:
    """Copy an access list to a path that has none."""
    if sys.platform == "linux":
        with suppress(OSError):  # the folder has no such list, or its file system has no lists at all
            if name not in os.listxattr(path):
                os.setxattr(path, name, os.getxattr(folder, name))
