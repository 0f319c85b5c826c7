"""The cost of the learning so far, which gives each point of a curve its place in bytes and seconds."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.library.recorder.entries import TOTAL_BYTES, TOTAL_SECONDS


class Cost:
    """A running total of the bytes and seconds that a `Meter` has read. The `Progress` of a run is one."""

    seconds: float = 0.0
    nbytes: int = 0

    def spend(self, seconds: float, nbytes: int) -> None:
        """Add the cost of a round, or of any other piece of the learning."""
        self.seconds += seconds
        self.nbytes += nbytes

    def totals(self) -> dict[str, Any]:
        """Return `total_bytes` and `total_seconds`, for the metrics of a round or for a checkpoint."""
        return {TOTAL_BYTES: self.nbytes, TOTAL_SECONDS: self.seconds}

    def restore(self, totals: Mapping[str, Any]) -> None:
        """Continue from the `totals` of a checkpoint."""
        self.nbytes = totals[TOTAL_BYTES]
        self.seconds = totals[TOTAL_SECONDS]
