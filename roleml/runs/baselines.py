"""The baselines in the result of a run, as a table for its summary and its report."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from roleml.library.rounds.metrics import mode_of
from roleml.shared.collections.nested import value_at

_COLUMN_TITLES = {"local": "local", "common": "federated", "pooled": "pooled"}


@dataclass(frozen=True)
class BaselineTable:
    """One metric of each model, on the test data of each client."""

    #: a sentence that names the metric, and counts the clients that gain from the common model
    verdict: str
    heads: list[str]
    #: the clients, and last their mean
    rows: list[list[str]]

    def lines(self, most: int = 12) -> list[str]:
        """Return the table as aligned lines of text. Clients after the first `most` become a row "N more"."""
        rows = [self.heads, *self.rows]
        omitted = len(self.rows) - 1 - most
        if omitted > 1:
            rows[most + 1 : -1] = [[f"{omitted} more", *[""] * (len(self.heads) - 1)]]
        name_width, *widths = (max(map(len, column)) for column in zip(*rows, strict=True))
        return [
            "  ".join([row[0].ljust(name_width), *map(str.rjust, row[1:], widths, strict=False)]).rstrip()
            for row in rows
        ]


def baselines_in(result: Any) -> BaselineTable | None:
    """Build the table that compares each client's score when training alone, federated and on pooled data.

    Return None unless the result is that of a run with the option `baselines`: see `Baselines.compare`.
    """
    baselines = value_at(result, "baselines")
    if not isinstance(baselines, Mapping) or not baselines.keys() >= {"metric", "clients", "mean"}:
        return None
    metric = baselines["metric"]
    clients = baselines["clients"]
    models = [each for each in _COLUMN_TITLES if each in baselines["mean"]]

    def score_of(row: Mapping[str, Any], model: str) -> float:
        """Return a client's score with the "local", "common" or "pooled" model, or NaN if it is missing."""
        number = value_at(row, model, metric)
        if isinstance(number, int | float):
            return float(number)
        return math.nan

    def format_row(name: str, samples: int, row: Mapping[str, Any]) -> list[str]:
        """Return a client's table cells: its name, its number of samples, and its score with each model."""
        numbers = (score_of(row, model) for model in models)
        return [name, f"{samples:,}", *("-" if math.isnan(number) else f"{number:.3f}" for number in numbers)]

    mode = baselines.get("mode") or mode_of(metric)
    sign = -1 if mode == "min" else 1
    gains = [sign * (score_of(row, "common") - score_of(row, "local")) for row in clients.values()]
    better = sum(gain > 0 for gain in gains)
    worse = sum(gain < 0 for gain in gains)
    rows = [format_row(name, row["samples"], row) for name, row in clients.items()]
    return BaselineTable(
        f"{metric} on each client's test data: federated beats local-only training for {better} of "
        f"{len(gains)} clients, and is worse for {worse}",
        ["client", "samples", *(_COLUMN_TITLES[model] for model in models)],
        [*rows, format_row("mean", sum(row["samples"] for row in clients.values()), baselines["mean"])],
    )
