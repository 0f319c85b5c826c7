"""The hub's decision whether the model of a finished run meets the conditions of `deliver_if`."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from pathlib import Path

from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.gate import ComparedModel, Gate
from roleml.hub.common.untrusted_files import open_regular_file
from roleml.library.rounds.metrics import lower_is_better
from roleml.runs.baseline_guard import caveats_against_totals
from roleml.runs.folder import OUTCOME
from roleml.runs.paired_scores import PairedScores
from roleml.runs.reading.scores import Scores
from roleml.runs.result_lines import format_number
from roleml.shared.collections.nested import value_at

#: the scores that every sound model has as finite numbers, if it has them at all
_ERRORS = ("loss", "mae", "rmse")


def reason_to_hold_back(ticket: Ticket, results: Path) -> str:
    """Return why the model in the folder `results` must not be delivered, or an empty text.

    A condition that cannot be checked is not met.
    """
    gate = Gate.of(ticket.fleet)
    reasons: list[str] = []
    if gate.needs_test:
        try:
            with open_regular_file(results, OUTCOME) as file:
                result = value_at(json.load(file), "result")
            reasons += _unmet_conditions(gate, ticket.in_use, result)
        except (OSError, ValueError, TypeError, RecursionError):
            reasons.append("the hub cannot read its scores")
    if gate.is_manual:
        reasons.append("'deliver_if' asks for a manual release")
    return "; ".join(reasons)


def _unmet_conditions(gate: Gate, in_use: ComparedModel | None, result: object) -> Iterator[str]:
    scores = Scores.of(result)
    if scores.basis is None or scores.basis.part != "test":
        compared = ", so it cannot be compared with the model in use" if in_use else ""
        yield f"its final test has failed{compared}"
        return
    tested = scores.headline
    paired = PairedScores.of(result)
    reasons = list(_missed_limits(gate, tested))
    if gate.not_worse:
        reasons += _objections_of_baseline(tested)
    if in_use is not None:
        reasons += _objections_of_comparison(in_use, paired)
    yield from reasons
    if reasons and paired is not None:
        yield f"it has {paired}"


def _objections_of_baseline(tested: Scores) -> Iterator[str]:
    errors = {name: score.value for name, score in tested.main.items() if name in _ERRORS}
    undefined = next((name for name, value in errors.items() if not math.isfinite(value)), None)
    if undefined is not None:
        yield f"its {undefined} is {errors[undefined]}, so it cannot be compared with the baseline"
    elif caveats_against_totals(tested):
        yield f"it is clearly worse than {_describe_baseline(tested)}"


def _objections_of_comparison(in_use: ComparedModel, paired: PairedScores | None) -> Iterator[str]:
    other = f"the model in use, from run {in_use.number}"
    if paired is None:
        yield f"it cannot be compared with {other}: {in_use.obstacle or 'the sites have not tested both'}"
    elif paired.interval is None:
        yield f"it cannot be compared with {other}: an interval needs more than one group of test samples"
    elif paired.is_worse:
        yield f"it is worse than {other}"


def _missed_limits(gate: Gate, tested: Scores) -> Iterator[str]:
    for name, limit in gate.limits:
        score = tested.main.get(name)
        if score is None or math.isnan(score.value):
            yield f"its test has no value for {name}"
        elif lower_is_better(name) and score.value > limit:
            yield f"its {name} is {score.value:.4g}, above the limit {limit:g}"
        elif not lower_is_better(name) and score.value < limit:
            yield f"its {name} is {score.value:.4g}, below the limit {limit:g}"


def _describe_baseline(tested: Scores) -> str:
    """Return words such as "a constant prediction (rmse 9.1 against 2.0)" for the better baseline."""
    kind = "repeating the last value" if tested.last_value_scores() else "a constant prediction"
    name = "rmse"
    baseline = tested.baseline_rmse()
    if baseline is None:
        name = "accuracy"
        counts = list(map(sum, tested.confusions["confusion"]))
        baseline = max(counts) / sum(counts)
    return f"{kind} ({name} {format_number(tested.numbers[name].value)} against {format_number(baseline)})"
