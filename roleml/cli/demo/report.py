"""Functions that write the metrics of a run. `plot.py` draws the curves."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from roleml.library.recorder.entries import PARTICIPANTS, SECONDS, Entry
from roleml.library.recorder.writers import Writers
from roleml.shared.printable import write_rows
from roleml.shared.replacing import replacing

METRICS_FILE = "metrics.jsonl"


@dataclass(frozen=True)
class RoundRecord:
    """One completed round, as in `metrics.jsonl`. Rounds are counted from 1. `seconds` is elapsed time."""

    round: int
    accuracy: float
    loss: float
    participants: tuple[str, ...]
    seconds: float


class RoundWriter(Writers):
    """The format of `metrics.jsonl` for a `MetricsRecorder`: one line for each round of the coordinator."""

    def __init__(self) -> None:
        super().__init__()
        self._next_round = 1
        # Event handlers start in order, but may overlap. A round that arrives too early waits here.
        self._waiting: dict[int, RoundRecord] = {}

    def write(self, entry: Entry, folder: Path, formats: Sequence[str]) -> None:
        """Append a completed round to the file in `folder`. The first round replaces an earlier file."""
        if not entry.step:  # the entry of step 0 only announces the run
            return
        clients = [str(role).partition("/")[0] for role in entry.values[PARTICIPANTS]]
        clients.sort(key=lambda name: (len(name), name))  # client2 before client10
        self._waiting[entry.step] = RoundRecord(
            round=entry.step,
            accuracy=entry.values["accuracy"],
            loss=entry.values["loss"],
            participants=tuple(clients),
            seconds=round(entry.values[SECONDS], 6),
        )
        folder.mkdir(parents=True, exist_ok=True)
        while self._next_round in self._waiting:
            record = self._waiting.pop(self._next_round)
            mode = "w" if record.round == 1 else "a"
            with (folder / METRICS_FILE).open(mode, encoding="utf-8") as file:
                file.write(json.dumps(asdict(record)) + "\n")
            self._next_round += 1


def read_rounds(folder: Path) -> list[RoundRecord]:
    """Return the rounds in the `metrics.jsonl` of a run's folder."""
    records = []
    for line in (folder / METRICS_FILE).read_text(encoding="utf-8").splitlines():
        values = json.loads(line)
        values["participants"] = tuple(values["participants"])
        records.append(RoundRecord(**values))
    return records


def write_csv(path: Path, records: Sequence[RoundRecord]) -> None:
    """Write the records as a table with a header. Participants are separated by spaces."""
    with replacing(path) as draft, draft.open("w", newline="", encoding="utf-8") as file:
        rows = ((r.round, r.accuracy, r.loss, " ".join(r.participants), r.seconds) for r in records)
        write_rows(file, [("round", "accuracy", "loss", "participants", "seconds"), *rows])
