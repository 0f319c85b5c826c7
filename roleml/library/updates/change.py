"""The step that sends the difference from the receiver's model."""

from __future__ import annotations

from typing import Any, ClassVar

import numpy as np

from roleml.library.updates.step import Array, Stage, Step, Transfer


class Delta(Step):
    """Send how much the model has changed since the server sent it.

    Changes are small and most of them matter little, so that other steps can leave out a lot.
    """

    stage: ClassVar[Stage] = Stage.CHANGE
    summable: ClassVar[bool] = True

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        change = values - transfer.layout.row
        transfer.metrics["update_norm"] = float(np.linalg.norm(change))
        return change, None

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        return transfer.layout.row + values
