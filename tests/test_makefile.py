"""The Makefile's choice of a Python, and its messages if none fits."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.programs import ROOT

pytestmark = pytest.mark.posix

#: This program claims a version of Python. It runs code, and only reports a module that it should run.
PYTHON = """#!{executable}
import sys
sys.version_info, sys.executable = {version}, sys.argv[0]
if sys.argv[1] == "-c":
    exec(sys.argv[2])
elif sys.argv[1] == "-V":
    print("Python {version[0]}.{version[1]}")
else:
    sys.exit(f"{version[0]}.{version[1]} has run {{sys.argv[2]}}")
"""


def write_python(file: Path, minor: int) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(PYTHON.format(executable=sys.executable, version=(3, minor)), encoding="utf-8")
    file.chmod(0o755)


def make(folder: Path, target: str, *minors: int) -> str:
    """Run a target on a machine with these versions of Python, and return its errors."""
    for name in ("Makefile", "pyproject.toml", "constraints.txt"):
        shutil.copy(ROOT / name, folder)
    for minor in minors:
        write_python(folder / f"bin/python3.{minor}", minor)
    write_python(folder / "bin/python3", max(minors))
    command = [shutil.which("make"), target]
    environment = {"PATH": str(folder / "bin")}
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    return done.stderr


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("target", ["demo", "unit"])
@pytest.mark.parametrize(("minors", "chosen"), [((15,), "3.15"), ((11, 14, 15), "3.14")])
def test_the_first_commands_take_either_python_and_prefer_3_14(tmp_path, target, minors, chosen) -> None:
    assert f"{chosen} has run venv" in make(tmp_path, target, *minors)


@pytest.mark.parametrize("target", ["check", "test", "test-code", "test-long", "test-part", "lint", "fuzz"])
def test_with_only_3_15_other_targets_name_the_libraries_and_install_nothing(tmp_path, target) -> None:
    first, _remedy, _make = make(tmp_path, target, 15).splitlines()
    assert "needs Python 3.14: onnxruntime, dm-tree and h5py have no wheels for Python 3.15" in first


def test_an_older_python_is_named(tmp_path) -> None:
    assert "needs Python 3.14 or newer, but python3 is Python 3.13" in make(tmp_path, "demo", 13)


@pytest.mark.parametrize(("target", "minor"), [("demo", 11), ("test", 15)])
def test_an_environment_with_the_wrong_python_must_be_deleted(tmp_path, target, minor) -> None:
    write_python(tmp_path / ".venv/bin/python", minor)
    errors = make(tmp_path, target, 14)
    assert f"Python 3.{minor}" in errors
    assert "delete .venv" in errors
