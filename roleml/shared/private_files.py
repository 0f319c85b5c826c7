"""Files and folders that only their owner may read. POSIX has modes for this, and Windows has access lists.

As root can on POSIX, the system and the administrators can still read them on Windows.
"""

from __future__ import annotations

import errno
import logging
import re
import stat
import sys
from pathlib import Path

logger = logging.getLogger("roleml.files")

#: The accounts, by their names in SDDL, whose access leaves a file private: the system, the administrators
#: and their built-in account, and the file's owner and creator.
_PRIVILEGED = ("SY", "BA", "LA", "OW", "CO")
#: An entry of an access list that allows something, with its flags and its account.
_ALLOWING_ENTRY = re.compile(r"\([XOZ]?A;(?P<flags>\w*);[^;]*;[^;]*;[^;]*;(?P<account>[^;)]+)")


def create_private_folder(folder: Path) -> None:
    """Create a private folder, and any missing parents. An existing folder stays as it is. Raises OSError."""
    is_new = not folder.exists()
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if is_new and sys.platform == "win32":
        make_private(folder)


def access_list_admits_others(access_list: str, user: str) -> bool:
    """Return True if an access list in SDDL gives rights to an ordinary account apart from the SID `user`."""
    if "D:" not in access_list or "NO_ACCESS_CONTROL" in access_list:
        return True
    for entry in _ALLOWING_ENTRY.finditer(access_list):
        is_only_inherited = "IO" in re.findall("..", entry["flags"])
        if not is_only_inherited and entry["account"] not in (user, *_PRIVILEGED):
            return True
    return False


if sys.platform != "win32":

    def make_private(path: Path) -> None:
        """Take all rights to a file or folder from other users. Raises OSError."""
        path.chmod(0o700 if path.is_dir() else 0o600)

    def is_private(path: Path) -> bool:
        """Return True if other users have no rights to a file or folder. Raises OSError."""
        return not stat.S_IMODE(path.stat().st_mode) & 0o077

    def advice_to_make_private(file: Path) -> str:
        """Return the step with which a user makes a file private."""
        return f"chmod 600 {file}"

else:
    import ctypes
    from ctypes import wintypes
    from functools import cache

    _security = ctypes.WinDLL("advapi32", use_last_error=True)
    _kernel = ctypes.WinDLL("kernel32", use_last_error=True)
    _SDDL_REVISION_1 = 1
    _DACL_SECURITY_INFORMATION = 4
    _TOKEN_QUERY = 8
    _TOKEN_USER = 1
    _CURRENT_PROCESS = wintypes.HANDLE(-1)
    #: An access list has at most 64 KiB.
    _MOST_DESCRIPTOR_BYTES = 1 << 17
    #: ERROR_INVALID_FUNCTION and ERROR_NOT_SUPPORTED, from file systems without access lists, such as FAT.
    _NO_ACCESS_LISTS = (1, 50)

    def make_private(path: Path) -> None:
        """Take all rights to a file, or to a folder and its future files, from other users.

        Warns if the file system has no access lists. Raises OSError.
        """
        inheritance = "OICI" if path.is_dir() else ""
        entries = "".join(f"(A;{inheritance};FA;;;{account})" for account in (_user(), "SY", "BA"))
        descriptor = wintypes.LPVOID()
        _require(
            _security.ConvertStringSecurityDescriptorToSecurityDescriptorW(
                f"D:P{entries}", _SDDL_REVISION_1, ctypes.byref(descriptor), None
            )
        )
        try:
            is_set = _security.SetFileSecurityW(str(path), _DACL_SECURITY_INFORMATION, descriptor)
            _require(is_set or ctypes.get_last_error() in _NO_ACCESS_LISTS, path)
        finally:
            _kernel.LocalFree(descriptor)
        if not is_private(path):
            logger.warning("other users can read the secrets in %s: use a drive with NTFS", path.parent)

    def is_private(path: Path) -> bool:
        """Return True if other users have no rights to a file or folder. Raises OSError."""
        descriptor = ctypes.create_string_buffer(_MOST_DESCRIPTOR_BYTES)
        is_read = _security.GetFileSecurityW(
            str(path), _DACL_SECURITY_INFORMATION, descriptor, len(descriptor), ctypes.byref(wintypes.DWORD())
        )
        if not is_read and ctypes.get_last_error() in _NO_ACCESS_LISTS:
            return False
        _require(is_read, path)
        text = wintypes.LPWSTR()
        _require(
            _security.ConvertSecurityDescriptorToStringSecurityDescriptorW(
                descriptor, _SDDL_REVISION_1, _DACL_SECURITY_INFORMATION, ctypes.byref(text), None
            )
        )
        return not access_list_admits_others(_take_text(text), _user())

    def advice_to_make_private(file: Path) -> str:
        """Return the step with which a user makes a file private."""
        return f'run icacls "{file}" /reset, and then icacls "{file}" /inheritance:r /grant "*{_user()}:F"'

    @cache
    def _user() -> str:
        """Return the security identifier (SID) of this process's user."""
        token = wintypes.HANDLE()
        _require(_security.OpenProcessToken(_CURRENT_PROCESS, _TOKEN_QUERY, ctypes.byref(token)))
        user = (wintypes.LPVOID * 32)()  # a TOKEN_USER, which begins with a pointer to the SID behind it
        try:
            _require(
                _security.GetTokenInformation(
                    token, _TOKEN_USER, user, ctypes.sizeof(user), ctypes.byref(wintypes.DWORD())
                )
            )
        finally:
            _kernel.CloseHandle(token)
        text = wintypes.LPWSTR()
        _require(_security.ConvertSidToStringSidW(wintypes.LPVOID(user[0]), ctypes.byref(text)))
        return _take_text(text)

    def _take_text(allocated: wintypes.LPWSTR) -> str:
        """Return a string that Windows has allocated, and free its memory."""
        text = allocated.value or ""
        _kernel.LocalFree(allocated)
        return text

    def _require(succeeded: int, path: Path | None = None) -> None:
        """Raise the error of the last call into Windows, unless that call has succeeded."""
        if not succeeded:
            code = ctypes.get_last_error()
            raise OSError(errno.EINVAL, ctypes.FormatError(code), path and str(path), code)
