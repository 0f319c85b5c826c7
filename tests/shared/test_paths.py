"""Paths on different drives, by the rules of Windows."""

from __future__ import annotations

import ntpath
import re
from pathlib import PureWindowsPath
from types import SimpleNamespace

import pytest

from roleml.shared import paths
from roleml.shared.paths import common_folder, relative_path
from tests.programs import ROOT


@pytest.fixture(autouse=True)
def _rules_of_windows(monkeypatch):
    monkeypatch.setattr(paths, "os", SimpleNamespace(path=ntpath))


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        (r"C:\work\runs\first", r"runs\first"),
        (r"c:\saved", r"..\saved"),
        (r"D:\runs\first", r"D:\runs\first"),
        (r"\\server\share\first", r"\\server\share\first"),
    ],
)
def test_a_relative_path_leads_to_its_target_from_every_drive(path, expected):
    assert relative_path(path, r"C:\work") == expected
    assert PureWindowsPath(ntpath.normpath(ntpath.join(r"C:\work", expected))) == PureWindowsPath(path)


def test_the_common_folder_of_different_drives_is_the_first():
    first, second, third = map(PureWindowsPath, [r"C:\runs\a", r"C:\runs\b", r"D:\runs\c"])
    assert str(common_folder([first, second])) == r"C:\runs"
    assert common_folder([first, second, third]) is first


def test_no_other_module_calls_the_functions_that_fail_across_drives():
    files = (ROOT / "roleml").rglob("*.py")
    callers = [file.name for file in files if re.search(rb"relpath|commonpath", file.read_bytes())]
    assert callers == ["paths.py"]
