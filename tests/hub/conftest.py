"""Fixtures for all tests of the hub."""

from __future__ import annotations

import pytest

from roleml.library.floors import headings


@pytest.fixture(autouse=True)
def _no_known_columns():
    """Forget the columns that earlier tests have read. A real run has a process of its own."""
    headings.clear()
