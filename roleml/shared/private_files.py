"""Files and folders that only their owner may read. POSIX has modes for this, and Windows has access lists.

As root can on POSIX, the system and the administrators can still read them on Windows.
"""

from __future__ import annotations

import errno
import logging
import re
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from roleml.shared.paths import exists, is_dir
from roleml.shared.posix_rights import (
    group_differs_from_others,
    read_list,
    try_to_set_group,
    try_to_set_owner,
    with_group_named,
    write_list,
)

if sys.platform == "win32":
    from roleml.shared import win32

logger = logging.getLogger("roleml.files")

#: Windows' codes for "invalid function" and "not supported", from file systems without access lists.
_NO_ACCESS_LISTS = (1, 50)
#: The accounts, by their names in SDDL, whose access leaves a file private: the system, the administrators
#: and their built-in account, and the file's owner and creator.
_PRIVILEGED = ("SY", "BA", "LA", "OW", "CO")
#: An entry of an access list that allows something, with its flags and its account.
_ALLOWING_ENTRY = re.compile(r"\([XOZ]?A;(?P<flags>\w*);[^;]*;[^;]*;[^;]*;(?P<account>[^;)]+)")


def create_private_folder(folder: Path) -> None:
    """Create a private folder, and any missing parents. An existing folder stays as it is. Raises OSError."""
    is_new = not exists(folder)
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if is_new and sys.platform == "win32":
        make_private(folder)


def make_private(path: Path) -> None:
    """Take all rights to a file or folder from other users, if its file system can. Raises OSError."""
    if sys.platform == "win32":
        inheritance = "OICI" if is_dir(path) else ""  # by the files and folders that it gets later
        entries = [f"(A;{inheritance};FA;;;{account})" for account in (win32.user_sid(), "SY", "BA")]
        with _using_access_list(path):
            win32.write_access_list(str(path), f"D:P{''.join(entries)}")
        warn_if_exposed_on_windows(path)
    else:
        path.chmod(0o700 if is_dir(path) else 0o600)


def copy_access(original: Path, copy: Path) -> None:
    """Give a file another one's owner, group, modes and access list. On macOS, the list is not copied.

    If this user may not set the group, the list names it instead. The copy never admits anybody else.

    Raises:
        OSError: this user may not set the group, although the rights depend on it, and there is no list.
    """
    if sys.platform == "win32":
        with _using_access_list(original):
            win32.write_access_list(str(copy), win32.read_access_list(str(original)))
    else:
        _copy_group_and_list(original, copy)
        _copy_owner(original, copy)
        mode = stat.S_IMODE(original.stat().st_mode)
        if stat.S_IMODE(copy.stat().st_mode) != mode:  # a file system without modes refuses any change
            copy.chmod(mode)


if sys.platform != "win32":

    def _copy_group_and_list(original: Path, copy: Path) -> None:
        wanted = original.stat()
        entries = read_list(original)
        if not try_to_set_group(copy, wanted.st_gid):
            if entries and wanted.st_mode & stat.S_IRWXG:  # Linux ignores a list whose mask is empty
                entries = with_group_named(entries, wanted.st_gid)
            elif group_differs_from_others(wanted.st_mode):
                reason = "A new file cannot keep the group; join it, or use setfacl instead of a group"
                raise PermissionError(errno.EPERM, reason)
        write_list(copy, entries)  # this also removes a list that the copy has inherited from its folder

    def _copy_owner(original: Path, copy: Path) -> None:
        if not try_to_set_owner(copy, original.stat().st_uid):
            logger.warning("%s gets you as its owner, since only root can keep another one", original)


def is_private(path: Path) -> bool:
    """Return True if other users have no rights to a file or folder. Raises OSError."""
    if sys.platform == "win32":
        access_list = ""
        with _using_access_list(path):
            access_list = win32.read_access_list(str(path))
        return not access_list_admits_others(access_list, win32.user_sid())
    else:
        return not stat.S_IMODE(path.stat().st_mode) & 0o077


def warn_if_exposed_on_windows(path: Path) -> None:
    """Warn if other users can read a secret. On Windows, a restored copy gets the rights of its new place."""
    if sys.platform == "win32" and not is_private(path):
        logger.warning("other users can read %s: %s", path, advice_to_make_private(path))


def advice_to_make_private(path: Path) -> str:
    """Return the steps with which a user makes a file or folder private."""
    if sys.platform == "win32":
        rights = "(OI)(CI)F" if is_dir(path) else "F"
        reset = f'icacls "{path}" /reset' + (" /t" if is_dir(path) else "")
        restrict = f'icacls "{path}" /inheritance:r /grant "*{win32.user_sid()}:{rights}"'
        return f"on a drive with NTFS, run {reset}, and then {restrict}"
    else:
        return f"chmod {700 if is_dir(path) else 600} {path}"


def access_list_admits_others(access_list: str, user: str) -> bool:
    """Return True if an access list in SDDL gives rights to an ordinary account apart from the SID `user`."""
    if "D:" not in access_list or "NO_ACCESS_CONTROL" in access_list:
        return True
    for entry in _ALLOWING_ENTRY.finditer(access_list):
        is_only_inherited = "IO" in re.findall("..", entry["flags"])
        if not is_only_inherited and entry["account"] not in (user, *_PRIVILEGED):
            return True
    return False


@contextmanager
def _using_access_list(path: Path) -> Iterator[None]:
    """End a block quietly if the file system has no access lists. Other errors get the name of the path."""
    try:
        yield
    except OSError as error:
        if getattr(error, "winerror", None) not in _NO_ACCESS_LISTS:
            error.filename = str(path)
            raise
