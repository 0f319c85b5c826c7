"""Tests that run on Linux, and start programs for Windows under Wine. Only `make test-windows` runs them.

After that target has set up Wine, run one file with `python -m pytest tests/windows/test_laptop.py`. To run a
unit test on Windows, use `.venv-windows/python -m pytest tests/shared/test_output.py`. On real Windows, run
the commands of the `windows` job in `.github/workflows/tests.yml`.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.windows.wine import DRIVE_C, INSTALLATION, Windows


@pytest.fixture
def windows(tmp_path: Path) -> Iterator[Windows]:
    """A new folder on C:, and a way to start Python for Windows in it. The output is in `tmp_path`."""
    if not DRIVE_C.is_dir():
        pytest.fail(f"Wine is not set up in {INSTALLATION}; run 'make test-windows'", pytrace=False)
    with tempfile.TemporaryDirectory(prefix="test-", dir=DRIVE_C, ignore_cleanup_errors=True) as folder:
        windows = Windows(Path(folder), tmp_path)
        yield windows
        windows.close()
