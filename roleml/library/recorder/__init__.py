"""Recording of the metrics of other roles."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.recorder.base import MetricsRecorder

__all__ = ["MetricsRecorder"]

export_lazily(__name__)
