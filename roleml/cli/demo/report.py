"""Functions that write the metrics of a run. `plot.py` draws the curves."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from roleml.shared.printable import write_rows
from roleml.shared.replacing import replacing

__all__ = ["RoundRecord", "write_csv"]


@dataclass(frozen=True)
class RoundRecord:
    """One completed round, as in `metrics.jsonl`. Rounds are counted from 1. `seconds` is elapsed time."""

    round: int
    accuracy: float
    loss: float
    participants: tuple[str, ...]
    seconds: float


def write_csv(path: Path, records: Sequence[RoundRecord]) -> None:
    """Write the records as a table with a header. Participants are separated by spaces."""
    with replacing(path) as draft, draft.open("w", newline="", encoding="utf-8") as file:
        rows = ((r.round, r.accuracy, r.loss, " ".join(r.participants), r.seconds) for r in records)
        write_rows(file, [("round", "accuracy", "loss", "participants", "seconds"), *rows])
