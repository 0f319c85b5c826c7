"""Files that are replaced as a whole."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from roleml.shared.replacing import replace_text, replacing


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), ValueError("no"), KeyboardInterrupt()])
@pytest.mark.parametrize("before", [None, "old"])
def test_a_write_that_fails_leaves_what_was_there(tmp_path: Path, error: BaseException, before: str) -> None:
    file = tmp_path / "model.npz"
    if before:
        file.write_text(before)

    def write() -> None:
        with replacing(file) as draft:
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


def test_a_link_and_the_permissions_stay(tmp_path: Path) -> None:
    real, link = tmp_path / "real", tmp_path / "link"
    real.touch(0o600)
    link.symlink_to(real)
    replace_text(link, "new")
    assert (link.is_symlink(), real.read_text(), real.stat().st_mode & 0o777) == (True, "new", 0o600)


def test_a_pipe_is_written_in_place(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    with os.fdopen(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)) as reader:
        replace_text(pipe, "text")
        assert (reader.read(), pipe.is_fifo()) == ("text", True)


def test_a_mounted_file_gets_the_content(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def busy(*_: object) -> None:
        raise OSError(errno.EBUSY, "busy")

    monkeypatch.setattr(Path, "replace", busy)
    replace_text(tmp_path / "file", "text")
    assert [(each.name, each.read_text()) for each in tmp_path.iterdir()] == [("file", "text")]


def test_an_error_names_the_file_and_not_its_draft(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError) as raised:
        replace_text(tmp_path / "missing" / "file", "text")
    assert raised.value.filename == str(tmp_path / "missing" / "file")
