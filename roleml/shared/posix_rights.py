"""Groups and access lists on POSIX. Only on Linux does Python see the lists, as extended attributes."""

from __future__ import annotations

import errno
import os
import struct
import sys
from pathlib import Path

#: the attributes with a file's access list, and with a folder's list for new files
ACCESS_LIST = "system.posix_acl_access"
DEFAULT_LIST = "system.posix_acl_default"

#: The rights of each entry, by its tag and its user or group. An empty dict stands for no list.
AccessList = dict[tuple[int, int], int]

_HEADER = struct.pack("<I", 2)
#: an entry's tag, rights, and user or group
_ENTRY = struct.Struct("<HHI")
_NO_ID = 0xFFFFFFFF
_OWNER = (0x01, _NO_ID)
_OWNING_GROUP = (0x04, _NO_ID)
_NAMED_GROUP_TAG = 0x08
_MASK = (0x10, _NO_ID)
_OTHERS = (0x20, _NO_ID)
_READ_AND_SEARCH = 0o5


def try_to_set_group(path: Path, group: int) -> bool:
    """Give a path a group. Return False if that is forbidden, as it is for a user outside that group."""
    return path.stat().st_gid == group or _try_to_chown(path, -1, group)


def try_to_set_owner(path: Path, owner: int) -> bool:
    """Give a path an owner. Return False if that is forbidden, as it is for all users but root."""
    return path.stat().st_uid == owner or _try_to_chown(path, owner, -1)


def _try_to_chown(path: Path, owner: int, group: int) -> bool:
    if sys.platform != "win32":
        try:
            os.chown(path, owner, group)
        except OSError as error:
            # EINVAL: the user namespace, as of a rootless container, does not map this id
            if isinstance(error, PermissionError) or error.errno == errno.EINVAL:
                return False
            raise
    return True


def group_differs_from_others(mode: int) -> bool:
    """Return True if a mode gives the group other rights than it gives to all users."""
    return (mode >> 3) & 0o7 != mode & 0o7


def read_list(path: Path, attribute: str = ACCESS_LIST) -> AccessList:
    """Return a path's list, which is empty if it or its file system has none. Raises OSError."""
    if sys.platform == "linux":
        try:
            entries = _ENTRY.iter_unpack(os.getxattr(path, attribute)[len(_HEADER) :])
            return {(tag, account): rights for tag, rights, account in entries}
        except OSError as error:
            if error.errno not in (errno.ENODATA, errno.ENOTSUP):
                raise
    return {}


def write_list(path: Path, entries: AccessList, attribute: str = ACCESS_LIST) -> None:
    """Replace or remove a path's list. Raises OSError.

    An access list also sets the mode. The mode's group bits are then the list's mask, which limits all
    entries but those of the owner and of others.
    """
    if sys.platform == "linux":
        if entries:
            packed = (_ENTRY.pack(tag, rights, account) for (tag, account), rights in sorted(entries.items()))
            os.setxattr(path, attribute, _HEADER + b"".join(packed))
        elif read_list(path, attribute):
            os.removexattr(path, attribute)


def only_for_reading(entries: AccessList) -> AccessList:
    """Return a list in which users and groups have only those rights to read that its mask lets through."""
    limit = entries.get(_MASK, _READ_AND_SEARCH) & _READ_AND_SEARCH
    return {key: rights if key in (_OWNER, _OTHERS) else rights & limit for key, rights in entries.items()}


def with_group_named(entries: AccessList, group: int) -> AccessList:
    """Adapt the list of a file that `group` owns to a copy with another group, so that nobody gains a right.

    `group` keeps its rights in an entry of its own. The copy's group gets only those that its members had
    anyway, whether as others or through a named group.
    """
    named = (_NAMED_GROUP_TAG, group)
    adapted = {named: entries[_OWNING_GROUP]} | entries
    common_rights = entries[_OTHERS]
    for (tag, _), rights in adapted.items():
        if tag == _NAMED_GROUP_TAG:
            common_rights &= rights
    return adapted | {_OWNING_GROUP: common_rights}
