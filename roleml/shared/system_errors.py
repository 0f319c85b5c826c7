"""Refusals of the operating system: their explanation, and an early check for them."""

from __future__ import annotations

import errno
import os
import sys
import tempfile
from pathlib import Path

from roleml.shared.files_in_use import is_in_use_error
from roleml.shared.paths import is_dir
from roleml.shared.posix import has_posix

_ADVICE: dict[int | None, str] = {
    errno.EMFILE: "raise the limit with 'ulimit -n', or run fewer actors",
    errno.ENFILE: "end other programs, or run fewer actors",
    errno.EAGAIN: "raise the limit for processes with 'ulimit -u', or run fewer of them",
    errno.ENOMEM: "free some memory, or run fewer processes",
    errno.ENOSPC: "free some space, or choose a folder on another disk",
    errno.EDQUOT: "free some space, or choose a folder on another disk",
}
_ADVICE_FOR_PATHS: dict[int | None, str] = {
    **_ADVICE,
    errno.EACCES: "give this user access, or choose another path",
    errno.EPERM: "give this user access, or choose another path",
    errno.EROFS: "choose a folder that can be written",
    errno.ENOTDIR: "a part of this path is a file, so choose another path",
    errno.EEXIST: "remove it, or choose another path",
    errno.EISDIR: "name a file instead",
}


def explain(error: OSError) -> str:
    """Return the path, the reason and the remedy of an error, as far as they are known."""
    text, advice = error.strerror or str(error), _ADVICE
    if error.filename is not None:
        text, advice = f"cannot use {error.filename}: {text}", _ADVICE_FOR_PATHS
    if error.filename is not None and is_in_use_error(error):
        return f"{text}; close any program that has it open, or choose another path"
    if error.filename is not None and error.errno == errno.EACCES and not has_posix():
        # `open` does not tell a file in use from one without access
        return f"{text}; close any program that has it open, {advice[error.errno]}"
    return f"{text}; {advice[error.errno]}" if error.errno in advice else text


def error_text(error: BaseException) -> str:
    """Return the text of an error, or else the name of its class.

    pika describes the errors of sockets with `os.strerror`, which does not know those of Windows.
    """
    if sys.platform == "win32" and isinstance(error, OSError) and error.strerror == "Unknown error":
        import ctypes

        return f"[WinError {error.errno}] {ctypes.FormatError(error.errno or 0).rstrip('.')}"
    return str(error) or type(error).__name__


def is_disk_full(error: BaseException) -> bool:
    """Tell whether an error is that of a full disk or quota. `explain` says all that a user needs of it."""
    return isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT)


def require_writable(folder: Path) -> None:
    """Raise OSError if files cannot be created in a folder. The folder need not exist, and is not created."""
    whole = folder.absolute()
    existing = next(each for each in (whole, *whole.parents) if os.path.exists(each))
    try:
        _create_temporary_file(existing)
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(folder)) from None


def _create_temporary_file(folder: Path) -> None:
    if sys.platform != "win32":
        tempfile.TemporaryFile(dir=folder).close()
    elif not is_dir(folder):  # Windows would say that it does not exist
        raise OSError(errno.ENOTDIR, os.strerror(errno.ENOTDIR))
    else:  # `tempfile` takes a refusal there for a name that is in use, and tries billions of others
        file = folder / f".probe{os.urandom(4).hex()}"
        os.close(os.open(file, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_TEMPORARY))
