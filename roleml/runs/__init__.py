"""Runs: their folders, settings and state, their reports and comparisons. This package starts no actors."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily
from roleml.runs.compare import compare

if TYPE_CHECKING:
    from roleml.runs.compare.comparison import Comparison
    from roleml.runs.run import Run

__all__ = ["Comparison", "Run", "compare"]

# `roleml --help` imports this package, and must start quickly.
export_lazily(__name__, {"Comparison": "roleml.runs.compare.comparison", "Run": "roleml.runs.run"})
