"""Runs: their folders, settings and state, their reports and comparisons. This package starts no actors."""

from __future__ import annotations

from roleml.runs.compare import compare

__all__ = ["compare"]
