"""A path that the system cannot reach is an error, and never counts as missing."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from roleml.shared.paths import exists, is_dir, is_file


@pytest.mark.parametrize("name", ["file", "folder", "missing", "file/inner", "*.csv", "a\0b"])
def test_the_answers_are_those_of_pathlib(tmp_path: Path, name: str) -> None:
    (tmp_path / "file").touch()
    (tmp_path / "folder").mkdir()
    path = tmp_path / name
    assert (exists(path), is_file(path), is_dir(path)) == (path.exists(), path.is_file(), path.is_dir())


def fail_within(folder: Path, number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each `stat` within a folder fail. Permissions would not stop root."""
    stat = os.stat

    def failing_stat(path, **options):
        if Path(path).parent == folder:
            raise OSError(number, os.strerror(number), str(path))
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", failing_stat)


@pytest.mark.parametrize("function", [exists, is_file, is_dir])
@pytest.mark.parametrize("number", [errno.EACCES, errno.EIO])
def test_a_refusal_or_a_failed_disk_raises(tmp_path: Path, monkeypatch, function, number: int) -> None:
    fail_within(tmp_path, number, monkeypatch)
    with pytest.raises(OSError, match=os.strerror(number)):
        function(tmp_path / "checkpoint")


@pytest.mark.extra
def test_the_images_of_a_class_that_cannot_be_entered_are_not_skipped(tmp_path: Path, monkeypatch) -> None:
    from PIL import Image

    from roleml.library.data import read

    for shade, name in enumerate(("cat", "dog", "fox")):
        (tmp_path / name).mkdir()
        for number in range(10):
            Image.new("L", (4, 4), 20 * shade + number).save(tmp_path / name / f"{number}.png")
    for file in (tmp_path / "fox").iterdir():
        file.write_bytes(file.read_bytes()[:45])  # its decoding fails with an OSError, as opening it would
    fail_within(tmp_path / "fox", errno.EACCES, monkeypatch)
    with pytest.raises(PermissionError, match="fox"):
        read(tmp_path)
