"""The step that sends the difference from the receiver's model."""

from __future__ import annotations

from typing import Any, ClassVar

import numpy as np

from roleml.library.updates.gaussian import length
from roleml.library.updates.rows import (
    MOST_IN_ONE_PIECE,
    elementwise,
)
from roleml.library.updates.step import Array, Stage, Step, Transfer


class Delta(Step):
    """Send how much the model has changed since the server sent it.

    Changes are small and most of them matter little, so that other steps can leave out a lot.
    """

    stage: ClassVar[Stage] = Stage.CHANGE
    summable: ClassVar[bool] = True
    _reads_blocks = True

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        change = elementwise(np.subtract, values, transfer.layout.known)
        norm = length(change) if change.size > MOST_IN_ONE_PIECE else np.linalg.norm(change)
        transfer.metrics["update_norm"] = float(norm)
        return change, None

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        return elementwise(np.add, values, transfer.layout.known)
