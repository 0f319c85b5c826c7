"""The step that limits how much one client can change the model."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, ClassVar

from roleml.library.updates.gaussian import length
from roleml.library.updates.rows import (
    elementwise,
)
from roleml.library.updates.step import Array, Cohort, Stage, Step, Transfer
from roleml.shared.errors import option_error

#: Clipped updates are this much shorter than the limit, so that they do not exceed it after numbers were
#: rounded to 32 bits.
MARGIN = 1e-3
#: the rate at which the limit adapts, as in the paper
RATE = 0.2


class Clip(Step):
    """Scale long updates down to a limit, so that no client changes the model more than that.

    The limit is the Euclidean norm of all changes together. With a `quantile`, it adapts until this share of
    the updates is shorter: Andrew et al., "Differentially Private Learning with Adaptive Clipping", NeurIPS
    2021 (arXiv:1905.03871).
    """

    stage: ClassVar[Stage] = Stage.CLIP
    summable: ClassVar[bool] = True
    _reads_blocks = True
    call_of_merged = "optional"

    def __init__(self, norm: float, quantile: float | None = None) -> None:
        """
        Args:
            norm: the limit, or the first one if it adapts.
            quantile: the share of the updates that should be shorter than the limit, such as 0.5.
        """
        if not 0 < norm < math.inf:
            raise option_error("norm", f"is {norm!r}; write a positive number, such as 1.0")
        if quantile is not None and not 0 < quantile < 1:
            raise option_error("quantile", f"is {quantile!r}; write a number between 0 and 1, such as 0.5")
        self.norm = float(norm)
        self.quantile = quantile
        self.enforced = True
        """Limit the updates at the receiver, too. False if clients add noise, which makes them longer."""
        self.votes: list[float] = []
        """At the receiver: 1/2 for each short update of this round, -1/2 for each long one, and noise."""

    @property
    def _needs_merged(self) -> bool:
        return self.quantile is not None or super()._needs_merged

    def encode(self, values: Array, transfer: Transfer) -> tuple[Array, Any]:
        norm = length(values)
        transfer.metrics["clipped"] = float(norm > self.norm)
        return self._limited(values, norm), None if self.quantile is None else 0.5 - float(norm > self.norm)

    def decode(self, values: Array, extra: Any, transfer: Transfer) -> Array:
        if self.quantile is not None:
            if not math.isfinite(extra):
                raise ValueError(f"the vote on the norm is {extra}")
            self.votes.append(float(extra))
        # the sender may be hostile, and steps such as rounding make an update longer
        return self._limited(values, length(values)) if self.enforced else values

    def _limited(self, values: Array, norm: float) -> Array:
        most = self.norm * (1 - MARGIN)
        if norm <= most:
            return values
        factor = values.dtype.type(most / norm)
        return elementwise(lambda block: block * factor, values)

    def merged(self, change: Array, cohort: Cohort) -> Array:
        if self.quantile is not None:
            cohort.metrics["clip_norm"] = self.norm
            short = min(max(0.5 + math.fsum(self.votes) / cohort.wanted, 0.0), 1.0)
            self.norm *= math.exp(RATE * (self.quantile - short))
            self.votes = []
        return change

    def tell(self) -> float | None:
        return None if self.quantile is None else self.norm

    def hear(self, told: Any) -> None:
        self.norm = float(told)

    def state_dict(self) -> Mapping[str, Any]:
        return {"norm": self.norm}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.norm = state_dict["norm"]
