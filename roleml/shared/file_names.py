"""Checks of file names that come from another machine, and that this machine will use below a folder."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable
from pathlib import PurePosixPath, PureWindowsPath

#: The system whose rules for names apply.
PLATFORM: str = sys.platform

_DEVICE = re.compile(
    r"(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[\d¹²³]) *(\..*)?", re.IGNORECASE | re.DOTALL
)
_SHORT_NAME = re.compile(r"[^.]{0,6}~\d+(\.[^.]{1,3})?")
_FORBIDDEN = re.compile(r'[<>"|?*\x00-\x1f]')


def leaves_folder(path: str) -> bool:
    """Return True if a path has a root, a drive, a network share or `..`, on Windows or on other systems."""
    parsed = PureWindowsPath(path)  # it knows both separators
    return bool(parsed.anchor) or ".." in parsed.parts


def is_windows_device(name: str) -> bool:
    """Return True if Windows takes a name for a device in every folder, as it does `nul` and `COM1.txt`."""
    return _DEVICE.fullmatch(name) is not None


def is_single_name(text: str) -> bool:
    """Return True if this system finds neither a separator nor a drive in a text."""
    if PLATFORM == "win32" and ("\\" in text or PureWindowsPath(text).drive):
        return False
    return "/" not in text


def names_drive(text: str) -> bool:
    """Return True if this system would read a text as a path on a drive, such as `D:scans`."""
    return PLATFORM == "win32" and re.match(r"\W*[A-Za-z]:", text) is not None


def check_plain_path(path: str) -> None:
    """Raise ValueError if this system would take a part of a path for a device, or for another file."""
    if PLATFORM != "win32":
        return
    for name in PureWindowsPath(path).parts:
        if ":" in name:
            raise ValueError(f"Windows takes {name!r} for a drive or a stream; choose a name without ':'")
        if is_windows_device(name):
            raise ValueError(f"Windows takes {name!r} for a device; choose another name")
        if name.endswith((".", " ")):
            raise ValueError(f"Windows drops the dots and spaces at the end of {name!r}; remove them")
        if _SHORT_NAME.fullmatch(name):
            raise ValueError(f"Windows may take {name!r} for another file's short name; write the long name")


def check_new_files(paths: Iterable[str]) -> None:
    """Raise ValueError unless this system would store each path as a separate file, under that very name."""
    if PLATFORM not in ("win32", "darwin"):
        return
    spellings: dict[str, str] = {}
    for path in paths:
        check_plain_path(path)
        if PLATFORM == "win32" and ("\\" in path or _FORBIDDEN.search(path)):
            raise ValueError(f"Windows cannot give a file the name {path!r}; choose another name")
        file = PurePosixPath(path)
        for name in map(str, (file, *file.parents)):
            first = spellings.setdefault(name.upper().casefold(), name)
            if first != name:
                raise ValueError(f"this system ignores the letter case, so rename {first!r} or {name!r}")
