"""The comparison of a run's model with the model in use, as the run's result has stored it."""

from __future__ import annotations

from dataclasses import dataclass

from roleml.library.rounds.metrics import COMPARISON, lower_is_better
from roleml.runs.result_lines import format_number
from roleml.shared.collections.nested import mapping_at
from roleml.shared.intervals import Interval
from roleml.shared.units import counted


@dataclass(frozen=True)
class PairedScores:
    """The scores of two models on the same samples: see `roleml.library.scoring.paired`."""

    metric: str
    samples: int
    new: float
    in_use: float
    #: the 95% interval of `new` minus `in_use`; None if the samples form a single group
    interval: Interval | None

    @staticmethod
    def of(result: object) -> PairedScores | None:
        """Return the comparison in the result of a run, or None if it has none."""
        stored = mapping_at(result, COMPARISON)
        if not stored.keys() >= {"metric", "samples", "new", "in_use"}:
            return None
        interval = tuple(stored["interval"]) if "interval" in stored else None
        return PairedScores(stored["metric"], stored["samples"], stored["new"], stored["in_use"], interval)

    @property
    def is_worse(self) -> bool:
        """True if the whole interval is on the side where the new model is worse."""
        if self.interval is None:
            return False
        low, high = self.interval
        return low > 0 if lower_is_better(self.metric) else high < 0

    def __str__(self) -> str:
        text = (
            f"{self.metric} {format_number(self.new)} against {format_number(self.in_use)} for the model "
            f"in use, on {counted(self.samples, 'sample')}"
        )
        if self.interval is None:
            return text
        low, high = map(_format_signed, self.interval)
        return f"{text} (95% interval of the difference: {low} to {high})"


def _format_signed(value: float) -> str:
    return ("+" if value > 0 else "") + format_number(value)
