"""New files that others can read if they can read the folder, whatever this process's umask is.

On Windows, a new file inherits its folder's access list anyway.
"""

from __future__ import annotations

import logging
import stat
import sys
from contextlib import suppress
from pathlib import Path

from roleml.shared.paths import is_dir
from roleml.shared.posix_rights import (
    ACCESS_LIST,
    DEFAULT_LIST,
    group_differs_from_others,
    only_for_reading,
    read_list,
    try_to_set_group,
    with_group_named,
    write_list,
)

logger = logging.getLogger("roleml.files")

_READ_BY_GROUP = stat.S_IRGRP | stat.S_IXGRP
_READ_BY_OTHERS = stat.S_IROTH | stat.S_IXOTH
_SEARCH = stat.S_IXGRP | stat.S_IXOTH
_NOT_IN_GROUP = "this program's user is not in the folder's group; add it to that group, or use setfacl"


def share_like(folder: Path, path: Path) -> None:
    """Let all who can read a folder also read `path` and its content.

    A failure is logged, since the files still serve their owner.
    """
    if sys.platform == "win32":
        return
    warning = "other users may be unable to read the new files in %s: %s"
    try:
        are_shared = [_share_one(folder, each) for each in [*sorted(path.rglob("*"), reverse=True), path]]
    except OSError as error:
        logger.warning(warning, folder, error)
        return
    if not all(are_shared):
        logger.warning(warning, folder, _NOT_IN_GROUP)


def create_shared_folder(folder: Path) -> None:
    """Create a folder and its missing parents, each as readable as its own parent. Raises OSError."""
    for each in (*reversed(folder.parents), folder):
        if not is_dir(each):
            each.mkdir(exist_ok=True)
            share_like(each.parent, each)


def _share_one(folder: Path, path: Path) -> bool:
    """Add a folder's rights for reading to a path. Return False if its group could not get them."""
    parent = folder.stat()
    own = path.stat()
    added = parent.st_mode & (_READ_BY_GROUP | _READ_BY_OTHERS)
    if not added:
        return True
    lacks_group = bool(added & _READ_BY_GROUP) and not try_to_set_group(path, parent.st_gid)
    group_to_name = parent.st_gid if lacks_group else None
    has_list = _add_list(folder, path, ACCESS_LIST, group_to_name)
    # With a list, the group's bits are its mask. Without one, they would open the path to the wrong group.
    omits_group = lacks_group and not has_list and group_differs_from_others(added)
    if omits_group:
        added &= ~_READ_BY_GROUP
    if stat.S_ISDIR(own.st_mode):
        _add_list(folder, path, DEFAULT_LIST)
        added |= parent.st_mode & stat.S_ISGID
    else:
        added &= ~_SEARCH
    wanted = stat.S_IMODE(own.st_mode) | added
    if wanted != stat.S_IMODE(path.stat().st_mode):
        path.chmod(wanted)
    return not omits_group


def _add_list(folder: Path, path: Path, attribute: str, group_to_name: int | None = None) -> bool:
    """Add the entries of a folder's list that a path lacks. Return False without a list, or if that fails.

    `group_to_name` is the folder's group, if the path has another one.
    """
    with suppress(OSError):  # the modes may still work
        of_folder = read_list(folder, attribute)
        if attribute == ACCESS_LIST:  # the path's own mask may allow more than the folder's
            of_folder = only_for_reading(of_folder)
        if of_folder:
            entries = of_folder | read_list(path, attribute)
            if group_to_name is not None:
                entries |= with_group_named(of_folder, group_to_name)
            write_list(path, entries, attribute)
            return True
    return False
