"""Files that are replaced as a whole."""

from __future__ import annotations

import errno
import os
import struct
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from roleml.shared.posix_rights import try_to_set_group, try_to_set_owner
from roleml.shared.private_files import is_private
from roleml.shared.replacing import create_secret, replace_for_readers, replace_text, replacing
from tests.access import APP, assert_readers, encoded, give_foreign_group


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), ValueError("no"), KeyboardInterrupt()])
@pytest.mark.parametrize("before", [None, "old"])
@pytest.mark.parametrize("same_name", [False, True])
def test_a_write_that_fails_leaves_what_was_there(
    tmp_path: Path, error: BaseException, before: str, same_name: bool
) -> None:
    file = tmp_path / "model.npz"
    if before:
        file.write_text(before)

    def write() -> None:
        with replacing(file, same_name=same_name) as draft:
            draft.write_text("half")
            raise error

    with pytest.raises(type(error)) as raised:
        write()
    assert [each.read_text() for each in tmp_path.iterdir()] == ([before] if before else [])
    assert getattr(raised.value, "filename", str(file)) == str(file)


def test_two_writers_do_not_mix_their_content(tmp_path: Path) -> None:
    file = tmp_path / f"{'ü' * 125}.png"
    with replacing(file) as first:
        first.write_text("first")
        replace_text(file, "second")
        assert (first.suffix, file.read_text()) == (".png", "second")
    assert [each.read_text() for each in tmp_path.iterdir()] == ["first"]


@pytest.mark.posix
def test_a_link_and_the_permissions_stay(tmp_path: Path) -> None:
    real, link = tmp_path / "real", tmp_path / "link"
    real.touch(0o600)
    link.symlink_to(real)
    replace_text(link, "new")
    assert (link.is_symlink(), real.read_text(), real.stat().st_mode & 0o777) == (True, "new", 0o600)


@pytest.mark.posix
def test_a_pipe_is_written_in_place(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    with os.fdopen(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)) as reader:
        replace_text(pipe, "text")
        assert (reader.read(), pipe.is_fifo()) == ("text", True)


@pytest.mark.parametrize("code", [errno.EBUSY, errno.EPERM], ids=["mounted", "in a sticky folder"])
def test_a_file_that_cannot_be_renamed_gets_the_content(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def busy(*_: object) -> None:
        raise OSError(code, "refused")

    monkeypatch.setattr(Path, "replace", busy)
    replace_text(tmp_path / "file", "text")
    assert [(each.name, each.read_text()) for each in tmp_path.iterdir()] == [("file", "text")]


def test_an_error_names_the_file_and_not_its_draft(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError) as raised:
        replace_text(tmp_path / "missing" / "file", "text")
    assert raised.value.filename == str(tmp_path / "missing" / "file")


@pytest.mark.parametrize("call", ["fsync", "chmod"])
@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOTSUP, errno.ENOSYS])
def test_a_file_system_need_not_support_syncing_or_modes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str, code: int
) -> None:
    (file := tmp_path / "file").touch()
    with monkeypatch.context() as patch:
        patch.setattr(os, call, Mock(side_effect=OSError(code, "not supported")))
        replace_text(file, "text")
    assert file.read_text() == "text"


def test_a_disk_that_is_full_when_synced_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    with pytest.raises(OSError, match="full"):
        replace_text(tmp_path / "file", "text")


def test_what_is_written_beside_a_draft_of_the_same_name_is_moved_too(tmp_path: Path) -> None:
    for text in ("first", "second"):
        with replacing(tmp_path / "model.onnx", same_name=True) as draft:
            (draft.parent / "parts").mkdir()
            for each in (draft, Path(f"{draft}.data"), draft.parent / "parts" / "1"):
                each.write_text(f"{text} {each.name}")
    found = {
        each.relative_to(tmp_path).as_posix(): each.is_dir() or each.read_text()
        for each in tmp_path.rglob("*")
    }
    assert found == {
        "model.onnx": "second model.onnx",
        "model.onnx.data": "second model.onnx.data",
        "parts": True,
        "parts/1": "second 1",
    }


@pytest.mark.posix
@pytest.mark.parametrize("folder", [each for each in ("/dev/fd", "/proc/self/fd") if Path(each).is_dir()])
@pytest.mark.parametrize("linked", [False, True])
def test_a_redirected_stream_stays_connected_to_its_file(tmp_path: Path, folder: str, linked: bool) -> None:
    with (tmp_path / "log").open("w+") as log:
        stream = Path(folder, str(log.fileno()))
        (tmp_path / "link").symlink_to(stream)
        replace_text(tmp_path / "link" if linked else stream, "text")
        log.seek(0)  # on macOS, the stream shares this position
        assert log.read() == "text"


@pytest.mark.parametrize("has_links", [True, False])
def test_the_first_secret_stays(tmp_path, monkeypatch, has_links):
    if not has_links:
        monkeypatch.setattr(os, "link", Mock(side_effect=OSError(errno.EPERM, "no links")))
    file = tmp_path / "ann.key"
    create_secret(file, b"first")
    create_secret(file, b"second")
    assert file.read_bytes() == b"first"
    assert is_private(file)
    assert list(tmp_path.iterdir()) == [file]


def test_a_reader_keeps_the_old_content_of_a_file_that_is_replaced_for_it(tmp_path: Path) -> None:
    file = tmp_path / "model"
    replace_for_readers(file, b"old")
    (tmp_path / "old name").hardlink_to(file)
    replace_for_readers(file, b"new")
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == {
        "model": b"new",
        "old name": b"old",
    }


def test_a_file_for_readers_is_never_written_in_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EBUSY, "Device or resource busy")

    file = tmp_path / "model"
    file.write_bytes(b"old")
    monkeypatch.setattr("roleml.shared.replacing.rename", refuse)
    with pytest.raises(OSError, match="busy") as raised:
        replace_for_readers(file, b"new")
    assert raised.value.filename == str(file)
    assert {each.name: each.read_bytes() for each in tmp_path.iterdir()} == {"model": b"old"}


def access_list_for(user: int) -> bytes:
    """Return Linux's form of a list that lets only the owner and one other user read."""
    entries = [(0x01, 6, -1), (0x02, 4, user), (0x04, 0, -1), (0x10, 4, -1), (0x20, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


def rights_of(file: Path) -> tuple[object, ...]:
    names = os.listxattr(file) if sys.platform == "linux" else []
    status = file.stat()
    return status.st_mode, status.st_uid, status.st_gid, {name: os.getxattr(file, name) for name in names}


@pytest.mark.posix
@pytest.mark.parametrize("has_own_list", [False, True])
def test_a_file_for_readers_keeps_its_owner_modes_and_access_list(tmp_path: Path, has_own_list: bool) -> None:
    file = tmp_path / "model"
    file.write_bytes(b"old")
    file.chmod(0o440)
    if os.geteuid() == 0:
        os.chown(file, 1234, 5678)
    if sys.platform == "linux":
        os.setxattr(tmp_path, "system.posix_acl_default", access_list_for(1))
        if has_own_list:
            os.setxattr(file, "system.posix_acl_access", access_list_for(2))
    before = rights_of(file)
    replace_for_readers(file, b"new")
    assert (file.read_bytes(), rights_of(file)) == (b"new", before)


@pytest.mark.posix
@pytest.mark.parametrize(
    ("group_rights", "other_rights", "readers"),
    [(4, 0, {"old_group": True}), (0, 0, {}), (0, 4, {"other": True})],
)
def test_a_file_of_a_foreign_group_keeps_its_access_list_and_gains_no_reader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, group_rights: int, other_rights: int, readers: dict
) -> None:
    tmp_path.chmod(0o755)
    file = tmp_path / "model"
    file.write_bytes(b"old")
    group = give_foreign_group(file, monkeypatch)
    rest = f"m::4,o::{other_rights}"
    os.setxattr(file, "system.posix_acl_access", encoded(f"u::6,u:{APP}:4,g::{group_rights},{rest}"))
    replace_for_readers(file, b"new")
    expected = encoded(f"u::6,u:{APP}:4,g::0,g:{group}:{group_rights},{rest}")
    assert (file.read_bytes(), os.getxattr(file, "system.posix_acl_access")) == (b"new", expected)
    assert_readers(tmp_path, file, app=True, **readers)


def refuse_chown(monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    monkeypatch.setattr(os, "chown", Mock(side_effect=OSError(code, os.strerror(code))))


@pytest.mark.posix
@pytest.mark.parametrize("try_to_set", [try_to_set_group, try_to_set_owner])
def test_an_id_that_the_user_namespace_does_not_map_is_like_a_forbidden_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, try_to_set
) -> None:
    for code in (errno.EPERM, errno.EINVAL):
        refuse_chown(monkeypatch, code)
        assert try_to_set(tmp_path, 5678) is False
    refuse_chown(monkeypatch, errno.EIO)
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        try_to_set(tmp_path, 5678)


@pytest.mark.posix
def test_a_file_of_an_unmapped_owner_and_group_can_be_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "model"
    file.write_bytes(b"old")
    file.chmod(0o644)
    if os.geteuid() == 0:
        os.chown(file, 1234, 5678)
    refuse_chown(monkeypatch, errno.EINVAL)
    replace_for_readers(file, b"new")
    assert (file.read_bytes(), file.stat().st_mode & 0o777) == (b"new", 0o644)
