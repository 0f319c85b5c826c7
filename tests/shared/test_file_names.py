"""The checks of file names from another machine. Each system's rules are tested on all systems."""

from __future__ import annotations

import itertools
import ntpath

import pytest

from roleml.shared import file_names
from roleml.shared.file_names import check_new_files, check_plain_path, is_single_name, leaves_folder


@pytest.fixture
def on_windows(monkeypatch):
    monkeypatch.setattr(file_names, "PLATFORM", "win32")


def test_each_accepted_path_stays_in_its_folder_by_the_rules_of_windows():
    pieces = ("a", "..", ".", "/", "\\", "C:", "D:", "?")
    paths = ["".join(each) for length in (1, 2, 3, 4) for each in itertools.product(pieces, repeat=length)]
    accepted = [path for path in paths if not leaves_folder(path)]
    assert {"a", "a/a", "a\\a", "./a"} <= set(accepted)
    for path in accepted:
        place = ntpath.normpath(ntpath.join("C:\\site\\code", path))
        assert f"{place}\\".startswith("C:\\site\\code\\"), path


@pytest.mark.parametrize(
    ("path", "reason"),
    [
        ("model.py:hidden", "stream"),
        ("model.py::$DATA", "stream"),
        ("layers/D:model.py", "drive"),
        ("nul", "device"),
        ("layers/Aux.py", "device"),
        ("con/layers.py", "device"),
        ("COM1 .tar.gz", "device"),
        ("lpt².py", "device"),
        ("CONIN$", "device"),
        ("model.py.", "drops the dots"),
        (".. /model.py", "drops the dots"),
        ("PATIEN~1.CSV", "short name"),
    ],
)
def test_windows_rejects_a_name_for_a_device_or_another_file(monkeypatch, path, reason):
    monkeypatch.setattr(file_names, "PLATFORM", "linux")
    check_new_files([path])
    monkeypatch.setattr(file_names, "PLATFORM", "win32")
    for check in (check_plain_path, lambda each: check_new_files([each])):
        with pytest.raises(ValueError, match=reason):
            check(path)


@pytest.mark.parametrize("path", ["what?.py", "a\\b.py", "a|b", "line\nbreak.py"])
def test_windows_rejects_a_new_file_with_a_forbidden_character(on_windows, path):
    with pytest.raises(ValueError, match="cannot give a file the name"):
        check_new_files([path])


def test_windows_accepts_usual_names(on_windows):
    check_new_files(
        ["config.py", "auxiliary/com10.py", "auxiliary/null.py", "my model.v2.py", ".a", "größe.py"]
    )


@pytest.mark.parametrize(
    "paths", [["model.py", "Model.py"], ["layers/a.py", "Layers/b.py"], ["ä.py", "Ä.py"]]
)
@pytest.mark.parametrize("platform", ["win32", "darwin"])
def test_names_that_differ_only_in_case_are_rejected_where_they_are_one_file(monkeypatch, platform, paths):
    monkeypatch.setattr(file_names, "PLATFORM", "linux")
    check_new_files(paths)
    monkeypatch.setattr(file_names, "PLATFORM", platform)
    with pytest.raises(ValueError, match="ignores the letter case"):
        check_new_files(paths)


@pytest.mark.parametrize("name", ["..\\study", "C:study"])
def test_only_windows_finds_a_path_in_a_name_with_a_backslash_or_a_drive(monkeypatch, name):
    monkeypatch.setattr(file_names, "PLATFORM", "linux")
    assert is_single_name(name)
    monkeypatch.setattr(file_names, "PLATFORM", "win32")
    assert not is_single_name(name)
