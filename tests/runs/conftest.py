"""The folder in which the tests of runs work."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.runs.application import write


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    write(tmp_path)
    monkeypatch.chdir(tmp_path)
    return tmp_path
