"""Files that are written beside their place and then renamed, so that nobody ever finds half of one."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

__all__ = ["replace_text", "replacing"]

_LONGEST_NAME_BYTES = 200


@contextmanager
def replacing(
    file: str | os.PathLike[str], *, durable: bool = True, only_writer: bool = False
) -> Iterator[Path]:
    """Yield the path of a draft with the same suffix, which replaces `file` unless the block raises an error.

    Readers get the old or the new content, even if this process is killed. The file keeps its permissions,
    and a symbolic link is followed. What cannot be renamed is written in place: a device, a pipe, a mounted
    file, or a file in a folder that takes no new ones.

    Args:
        durable: return only when the content is on the disk.
        only_writer: nobody else writes the file, so the draft of a killed process is used again.

    Raises:
        OSError: the file cannot be written. The error names the file, not its draft.
    """
    target = Path(os.path.realpath(file))
    name = os.fsencode(Path(file).name)[-_LONGEST_NAME_BYTES:].decode(errors="ignore")
    draft = target.with_name(f".new{'' if only_writer else os.urandom(4).hex()}-{name}")
    try:
        if not _can_be_replaced(file, target.parent):
            yield Path(file)
            return
        draft.write_bytes(b"")
        if target.exists():
            with suppress(PermissionError):  # some file systems have no modes
                shutil.copymode(target, draft)
        yield draft
        if durable:
            _sync(draft)
        _rename(draft, target)
        if durable:
            with suppress(OSError):  # not every system can open a folder
                _sync(target.parent)
    except OSError as error:
        if error.errno is not None and (error.filename is None or str(error.filename) == str(draft)):
            raise OSError(error.errno, error.strerror, os.fspath(file)) from error
        raise
    finally:
        with suppress(OSError):
            draft.unlink()


def replace_text(file: str | os.PathLike[str], text: str, *, durable: bool = True) -> None:
    """Replace a file by a text in UTF-8, as `replacing` does."""
    with replacing(file, durable=durable) as draft:
        draft.write_text(text, encoding="utf-8", errors="backslashreplace")


def _can_be_replaced(file: str | os.PathLike[str], folder: Path) -> bool:
    if not os.path.exists(file):
        return True
    is_stream = os.path.abspath(file).startswith(("/dev/std", "/dev/fd/"))  # perhaps redirected to a file
    return not is_stream and os.path.isfile(file) and os.access(file, os.W_OK) and os.access(folder, os.W_OK)


def _rename(draft: Path, target: Path) -> None:
    try:
        draft.replace(target)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        shutil.copyfile(draft, target)  # a file that is mounted into a container


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY if path.is_dir() else os.O_WRONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
