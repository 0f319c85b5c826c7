"""The baselines in the result of a run, as a table for its summary and its report."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from roleml.library.rounds.metrics import mode_of
from roleml.shared.collections.nested import value_at

__all__ = ["BaselineTable", "baselines_in"]

_HEADS = {"local": "alone", "common": "together", "pooled": "pooled"}


@dataclass(frozen=True)
class BaselineTable:
    """One metric of each model, on the test data of each client."""

    #: a sentence that names the metric, and counts the clients that gain from the common model
    verdict: str
    heads: list[str]
    #: the clients, and last their mean
    rows: list[list[str]]

    def lines(self, most: int = 12) -> list[str]:
        """Return the table as text. With more than `most` clients, it leaves out the last ones."""
        rows, left = [self.heads, *self.rows], len(self.rows) - 1 - most
        if left > 1:
            rows[most + 1 : -1] = [[f"{left} more", *[""] * (len(self.heads) - 1)]]
        first, *widths = (max(map(len, column)) for column in zip(*rows, strict=True))
        return ["  ".join([row[0].ljust(first), *map(str.rjust, row[1:], widths)]).rstrip() for row in rows]


def baselines_in(result: Any) -> BaselineTable | None:
    """Return the table of a run with `baselines`: see `Baselines.compare`."""
    found = value_at(result, "baselines")
    if not isinstance(found, Mapping) or not found.keys() >= {"metric", "clients", "mean"}:
        return None
    metric, clients, kinds = (
        found["metric"],
        found["clients"],
        [each for each in _HEADS if each in found["mean"]],
    )

    def value(row: Mapping[str, Any], kind: str) -> float:
        number = value_at(row, kind, metric)
        return float(number) if isinstance(number, int | float) else math.nan

    def cells(name: str, samples: int, row: Mapping[str, Any]) -> list[str]:
        numbers = (value(row, kind) for kind in kinds)
        return [name, f"{samples:,}", *("-" if math.isnan(each) else f"{each:.3f}" for each in numbers)]

    sign = -1 if mode_of(metric) == "min" else 1
    gains = [sign * (value(row, "common") - value(row, "local")) for row in clients.values()]
    better, worse = sum(gain > 0 for gain in gains), sum(gain < 0 for gain in gains)
    rows = [cells(name, row["samples"], row) for name, row in clients.items()]
    return BaselineTable(
        f"{metric} on each client's test data: together is better than alone for {better} of {len(gains)}, "
        f"and worse for {worse}",
        ["client", "samples", *(_HEADS[kind] for kind in kinds)],
        [*rows, cells("mean", sum(row["samples"] for row in clients.values()), found["mean"])],
    )
