"""Steps that make updates smaller or more private on their way from the clients to the server.

`pipeline.py` lists the steps, and `clip.py` is an example of one. With the option `downloads`, `downloads.py`
decides which model a round has. The server and its clients apply each change with `model_change.py`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.updates.merger import UnpackingMerger
    from roleml.library.updates.pipeline import STEPS, Pipeline, size_of_update
    from roleml.library.updates.sender import Sender
    from roleml.library.updates.step import Cohort, Stage, Step, Transfer

__all__ = [
    "STEPS",
    "Cohort",
    "Pipeline",
    "Sender",
    "Stage",
    "Step",
    "Transfer",
    "UnpackingMerger",
    "size_of_update",
]

export_lazily(__name__)
