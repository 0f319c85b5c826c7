"""The lines of a summary that say what a run has cost, and who has made it slow."""

from __future__ import annotations

from collections.abc import Iterator

from roleml.experiments.outcome import Outcome, logged_rows
from roleml.library.recorder.entries import TOTAL_SECONDS
from roleml.runs.account.stragglers import slowest_in
from roleml.shared.units import duration, size

#: The rounds' time is named separately if it is less than this share of the simulated time.
_USUAL_SHARE = 0.95


def cost_lines(outcome: Outcome) -> Iterator[tuple[str, str]]:
    """Yield the line `cost`, and the line `slowest` if the rounds have taken any time."""
    total_bytes = outcome.total_bytes
    if total_bytes is None:
        yield "cost", f"{size(outcome.bytes_sent)} through the broker, {outcome.took}"
    else:
        yield "cost", f"{size(total_bytes)} sent, {_describe_time(outcome)}"
    slowest = outcome.run and slowest_in(outcome.run.folder)
    if slowest:
        yield "slowest", slowest


def _describe_time(outcome: Outcome) -> str:
    """Return a run's duration, and its `total_seconds` where a reader would mistake one for the other."""
    totals = [row[TOTAL_SECONDS] for row in logged_rows(outcome) if isinstance(row.get(TOTAL_SECONDS), float)]
    if not totals:
        return outcome.took
    if outcome.run is not None and outcome.run.resumed:
        return f"{duration(totals[-1])} in all rounds; since resuming, {outcome.took}"
    if outcome.real_seconds is not None and totals[-1] < _USUAL_SHARE * outcome.seconds:
        return f"{outcome.took}; the rounds took {duration(totals[-1])}"
    return outcome.took
