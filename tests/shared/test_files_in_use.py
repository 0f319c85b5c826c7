"""Renames and deletions wait for a program that has the file open. Here, Windows' refusals are imitated."""

from __future__ import annotations

import errno
import os
import shutil
import sys
from pathlib import Path

import pytest

from roleml.runs.earlier_files import EarlierFiles
from roleml.runs.folder import move_run
from roleml.shared import files_in_use
from roleml.shared.files_in_use import delete_file, delete_folder, is_in_use, move, rename
from roleml.shared.replacing import replace_text
from roleml.shared.system_errors import explain

ACCESS_DENIED = 5
SHARING_VIOLATION = 32


@pytest.fixture
def refuse(monkeypatch):
    """A function that lets the first calls of a function fail, and returns the list of all calls."""

    def refuse(owner, name, times, windows_code=SHARING_VIOLATION, number=errno.EACCES):
        original = getattr(owner, name)
        calls = []

        def refusing(path, *arguments, **options):
            calls.append(path)
            if len(calls) > times:
                return original(path, *arguments, **options)
            error = OSError(number, "Access denied", str(path))
            error.winerror = windows_code
            raise error

        monkeypatch.setattr(owner, name, refusing)
        return calls

    return refuse


@pytest.fixture
def file(tmp_path):
    (tmp_path / "results").mkdir()
    file = tmp_path / "results" / "run.json"
    file.write_text("old")
    return file


@pytest.mark.parametrize("windows_code", [ACCESS_DENIED, SHARING_VIOLATION])
def test_a_file_is_replaced_once_its_reader_has_closed_it(file, refuse, windows_code):
    calls = refuse(Path, "replace", 2, windows_code)
    replace_text(file, "new")
    assert file.read_text() == "new"
    assert len(calls) == 3


def test_a_file_that_stays_open_keeps_its_content_and_the_error_names_it(file, refuse, monkeypatch):
    monkeypatch.setattr(files_in_use, "WAIT_S", 0.05)
    refuse(Path, "replace", 10_000)
    with pytest.raises(PermissionError) as raised:
        replace_text(file, "new")
    assert raised.value.filename == str(file)
    assert file.read_text() == "old"
    assert os.listdir(file.parent) == [file.name]


def test_the_error_advises_to_close_the_other_program(file, refuse, monkeypatch):
    monkeypatch.setattr(files_in_use, "WAIT_S", 0)
    refuse(Path, "unlink", 1)
    with pytest.raises(PermissionError) as raised:
        delete_file(file)
    assert "close any program that has it open" in explain(raised.value)


def test_other_errors_are_raised_without_a_second_try(file, refuse):
    calls = refuse(Path, "replace", 1, windows_code=None)
    with pytest.raises(PermissionError):
        rename(file, file.with_name("other"))
    assert len(calls) == 1


def test_deletions_wait(file, refuse):
    refuse(Path, "unlink", 2)
    delete_file(file)
    assert not file.exists()
    delete_file(file)
    refuse(shutil, "rmtree", 2)
    delete_folder(file.parent)
    assert not file.parent.exists()


def test_an_earlier_run_is_moved_aside(file, refuse):
    refuse(Path, "replace", 2)
    target = move_run(file.parent, "earlier", (0, 0))
    assert (target / file.name).read_text() == "old"
    assert not file.exists()


def test_a_backup_is_restored(file, refuse):
    backups = EarlierFiles(".earlier")
    backups.keep(file)
    replace_text(file, "new")
    refuse(Path, "replace", 2)
    refuse(Path, "unlink", 2)
    backups.restore(file)
    assert file.read_text() == "old"
    assert os.listdir(file.parent) == [file.name]


def test_a_move_copies_to_another_disk_but_never_a_file_in_use(file, refuse, monkeypatch):
    monkeypatch.setattr(files_in_use, "WAIT_S", 0)
    target = file.with_name("moved")
    refuse(Path, "replace", 1)
    with pytest.raises(PermissionError):
        move(file, target)
    assert not target.exists()
    refuse(Path, "replace", 1, windows_code=None, number=errno.EXDEV)
    move(file, target)
    assert os.listdir(file.parent) == [target.name]


def test_an_open_file_is_in_use_only_on_windows(file):
    with file.open("rb"):
        assert is_in_use(file) == (sys.platform == "win32")
    assert not is_in_use(file)
    assert not is_in_use(file.with_name("missing"))
    assert file.read_text() == "old"
