"""The lines of a summary that say what a run has cost, and who has made it slow."""

from __future__ import annotations

from collections.abc import Iterator

from roleml.experiments.outcome import Outcome
from roleml.runs.account.stragglers import slowest_in
from roleml.shared.units import size


def cost_lines(outcome: Outcome) -> Iterator[tuple[str, str]]:
    """Yield the line `cost`, and the line `slowest` if the rounds have taken any time."""
    total_bytes = outcome.total_bytes
    if total_bytes is None:
        yield "cost", f"{size(outcome.bytes_sent)} through the broker, {outcome.took}"
    else:
        yield "cost", f"{size(total_bytes)} sent, {outcome.took}"
    slowest = outcome.run and slowest_in(outcome.run.folder)
    if slowest:
        yield "slowest", slowest
