"""The clients behind the worst scores of a run, as its record tells."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from roleml.library.recorder.entries import CHOSEN_STEP, WORST_CLIENTS


class WorstClients:
    """The actor with the worst value of each metric, for the model of each round."""

    def __init__(self, rows: Iterable[Mapping[str, Any]] = ()) -> None:
        """Begin with these rows of a record."""
        self._by_step: dict[int, dict[str, str]] = {}
        for row in rows:
            self.add(row["step"], row)

    def add(self, step: int | None, values: Mapping[str, Any]) -> None:
        """Take note of an entry of the record. The last test counts for the round whose model it has."""
        actors = values.get(WORST_CLIENTS)
        step = values.get(CHOSEN_STEP, step)
        if isinstance(actors, Mapping) and isinstance(step, int):
            self._by_step[step] = {**self._by_step.get(step, {}), **actors}

    def at(self, step: int | None) -> Mapping[str, str]:
        """Return the actors by metric for a round, which counts from 1, or for the last measured one."""
        if step is None:
            step = max(self._by_step, default=0)
        return self._by_step.get(step, {})
