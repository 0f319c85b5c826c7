"""Runs: their folders, settings and state, their reports and comparisons. This package starts no actors."""

from __future__ import annotations

from roleml.runs.compare import compare
from roleml.runs.compare.comparison import Comparison
from roleml.runs.run import Run

__all__ = [
    "Comparison",
    "Run",
    "compare",
]
