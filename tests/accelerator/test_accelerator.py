"""The checks on an imitated accelerator. It changes torch for good, so they have their own process."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.one_try("code")

HERE = Path(__file__).resolve().parent


@pytest.mark.extra
@pytest.mark.slow
@pytest.mark.parametrize("marks", ["not long", pytest.param("long", marks=pytest.mark.long)])
def test_runs_on_an_accelerator_have_the_results_of_the_cpu(marks: str, tmp_path: Path) -> None:
    options = ["-q", "-m", marks, "--tb=short", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 'checks'}"]
    files = sorted(map(str, HERE.glob("*checks.py")))
    command = [sys.executable, "-m", "pytest", "-p", "tests.accelerator.target", *files, *options]
    done = subprocess.run(command, cwd=HERE.parents[1], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
