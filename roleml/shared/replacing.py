"""Files that are written beside their place and then renamed, so that nobody ever finds half of one."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from os import urandom  # the real one: a simulation may replace it to seed its noise
from pathlib import Path

from roleml.shared.files_in_use import delete_file, move, rename
from roleml.shared.paths import exists, is_dir, is_file
from roleml.shared.private_files import copy_access, make_private

_LONGEST_NAME_BYTES = 200
#: the answers of a file system that lacks a function
_UNSUPPORTED = (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP)
#: the names of open files; a rename would cut off the file to which such a stream is redirected
_STREAMS = ("/dev/std", "/dev/fd/", "/proc/")


@contextmanager
def replacing(
    file: str | os.PathLike[str], *, durable: bool = True, only_writer: bool = False, same_name: bool = False
) -> Iterator[Path]:
    """Yield the path of a draft with the same suffix, which replaces `file` unless the block raises an error.

    Readers get the old or the new content, even if this process is killed. The file keeps its permissions,
    and a symbolic link is followed. What cannot be renamed is written in place: a device, a pipe, a mounted
    file, or a file in a folder that takes no new ones.

    Args:
        durable: return only when the content is on the disk.
        only_writer: nobody else writes the file, so the draft of a killed process is used again.
        same_name: the draft has the name of the file, in a folder of its own. Whatever else the block writes
            to that folder is moved beside the file. This suits code of users, which may look at the name.

    Raises:
        OSError: the file cannot be written. The error names the file, not its draft.
    """
    target = Path(os.path.realpath(file))
    hidden = target.parent / _draft_name(file, only_writer=only_writer)
    draft = hidden / Path(file).name if same_name else hidden
    try:
        if not _can_be_replaced(file, target.parent):
            yield Path(file)
            return
        if same_name:
            hidden.mkdir(exist_ok=True)
        draft.write_bytes(b"")
        if exists(target):
            with suppress(OSError):  # some file systems have no modes
                shutil.copymode(target, draft)
        yield draft
        if durable:
            _sync(draft)
        for other in set(hidden.iterdir()) - {draft} if same_name else ():
            _move(other, Path(file).with_name(other.name))
        _rename(draft, target)
        if durable:
            sync_folder(target.parent)
    except OSError as error:
        if error.errno is not None and str(error.filename or draft) in (str(draft), str(hidden)):
            windows_code = getattr(error, "winerror", None)
            raise OSError(error.errno, error.strerror, os.fspath(file), windows_code) from error
        raise
    finally:
        with suppress(OSError):
            (shutil.rmtree if same_name else os.unlink)(hidden)


def replace_text(file: str | os.PathLike[str], text: str, *, durable: bool = True) -> None:
    """Replace a file by a text in UTF-8, as `replacing` does."""
    with replacing(file, durable=durable) as draft:
        draft.write_text(text, encoding="utf-8", errors="backslashreplace")


def replace_secret(file: str | os.PathLike[str], content: bytes) -> None:
    """Replace a file, as `replacing` does, by one that only its owner can read."""
    with replacing(file) as draft:
        make_private(draft)
        draft.write_bytes(content)


def replace_for_readers(file: Path, content: bytes) -> None:
    """Replace a file that other users' programs read, and keep its owner, group, modes and access list.

    Unlike `replacing`, this never writes in place. Raises OSError, and then the file is unchanged.
    """
    target = Path(os.path.realpath(file))
    draft = target.parent / _draft_name(file, only_writer=False)
    is_new = not exists(target)
    try:
        if not is_new and not is_file(target):
            raise OSError(errno.EINVAL, "It is not a regular file")
        draft.touch(0o666 if is_new else 0o600, exist_ok=False)
        draft.write_bytes(content)
        _sync(draft)
        if not is_new:
            copy_access(target, draft)
        rename(draft, target)
        sync_folder(target.parent)
    except OSError as error:
        raise OSError(
            error.errno, error.strerror, os.fspath(file), getattr(error, "winerror", None)
        ) from error
    finally:
        with suppress(OSError):
            draft.unlink()


def create_secret(file: Path, content: bytes) -> None:
    """Write a whole file that only its owner can read, unless it exists. Of two writers, the first wins."""
    draft = file.with_name(f".new{urandom(4).hex()}-{file.name}")
    replace_secret(draft, content)
    try:
        os.link(draft, file)
    except OSError:  # it exists, or the file system has no links
        if not exists(file):
            rename(draft, file)
    finally:
        delete_file(draft)
    sync_folder(file.parent)


def sync_folder(folder: Path) -> None:
    """Force the names in a folder to the disk, so that a power cut does not undo a new file."""
    with suppress(OSError):  # not every system can open a folder
        _sync(folder)


def _draft_name(file: str | os.PathLike[str], *, only_writer: bool) -> str:
    name = os.fsencode(Path(file).name)[-_LONGEST_NAME_BYTES:].decode(errors="ignore")
    return f".new{'' if only_writer else urandom(4).hex()}-{name}"


def _can_be_replaced(file: str | os.PathLike[str], folder: Path) -> bool:
    if not os.path.exists(file):
        return True
    names = [os.path.abspath(file), *([os.readlink(file)] if os.path.islink(file) else [])]
    is_stream = any(name.startswith(_STREAMS) for name in names)
    return not is_stream and os.path.isfile(file) and os.access(file, os.W_OK) and os.access(folder, os.W_OK)


def _rename(draft: Path, target: Path) -> None:
    try:
        rename(draft, target)
    except OSError as error:
        if error.errno not in (errno.EBUSY, errno.EPERM):
            raise
        shutil.copyfile(draft, target)  # it is mounted into a container, or is another user's file in /tmp


def _move(source: Path, place: Path) -> None:
    if is_dir(source):
        shutil.copytree(source, place, copy_function=shutil.move, dirs_exist_ok=True)
    else:
        move(source, place)


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY if is_dir(path) else os.O_WRONLY)
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
    finally:
        os.close(descriptor)
