"""Functions that write the metrics of a run. `plot.py` draws the curves."""

from __future__ import annotations

import csv
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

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
        writer = csv.writer(file, lineterminator="\n")
        writer.writerow(["round", "accuracy", "loss", "participants", "seconds"])
        for record in records:
            row = (record.round, record.accuracy, record.loss, " ".join(record.participants), record.seconds)
            writer.writerow(row)
