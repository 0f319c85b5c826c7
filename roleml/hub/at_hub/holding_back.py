"""The hub's decision whether the model of a finished run meets the conditions of `deliver_if`."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator
from pathlib import Path

from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.gate import ComparedModel, Gate, HoldCode, Objection
from roleml.hub.common.untrusted_files import open_regular_file
from roleml.library.rounds.metrics import lower_is_better
from roleml.runs.baseline_guard import caveats_against_totals
from roleml.runs.folder import OUTCOME, PREDICTOR
from roleml.runs.paired_scores import PairedScores
from roleml.runs.reading.scores import Scores
from roleml.runs.result_lines import format_number
from roleml.shared.collections.nested import mapping_at, value_at
from roleml.shared.units import some_of

#: the scores that every sound model has as finite numbers, if it has them at all
_ERRORS = ("loss", "mae", "rmse")


def unmet_conditions(ticket: Ticket, results: Path) -> list[Objection]:
    """Return the reasons why the model in the folder `results` must not be delivered.

    A condition that cannot be checked is not met, except for `not-found-worse`.
    """
    gate = Gate.of(ticket.fleet)
    objections: list[Objection] = []
    if gate.needs_test or gate.compares:
        try:
            objections += _objections_of_test(gate, ticket.in_use, results)
        except OSError, ValueError, TypeError, RecursionError:
            objections.append(Objection(HoldCode.NO_TEST, "the hub cannot read its scores"))
    if not gate.needs_test:
        objections = [each for each in objections if each.code is not HoldCode.NO_TEST]
    if gate.is_manual:
        objections.append(Objection(HoldCode.MANUAL, "'deliver_if' asks for a manual release"))
    return objections


def _read_json(results: Path, name: str) -> object:
    with open_regular_file(results, name) as file:
        return json.load(file)


def _objections_of_test(gate: Gate, in_use: ComparedModel | None, results: Path) -> list[Objection]:
    result = value_at(_read_json(results, OUTCOME), "result")
    scores = Scores.of(result)
    if scores.basis is None or scores.basis.part != "test":
        compared = ", so it cannot be compared with the model in use" if in_use else ""
        return [Objection(HoldCode.NO_TEST, f"its final test has failed{compared}")]
    tested = scores.headline
    paired = PairedScores.of(result)
    objections = [Objection(HoldCode.LIMIT_MISSED, text) for text in _missed_limits(gate, tested)]
    if gate.compares:
        objections += _objections_of_baseline(tested)
    if in_use is not None and (gate.not_worse or (paired is not None and paired.is_worse)):
        objections += _objections_of_comparison(in_use, paired)
    if objections and paired is not None:
        code, text = objections.pop()
        objections.append(Objection(code, f"{text}; it has {paired}"))
    if gate.all_classes:
        is_counted = f"{scores.basis.prefix}confusion" in mapping_at(result) or bool(tested.confusions)
        objections += _objections_of_classes(tested, results, is_counted=is_counted)
    return objections


def _objections_of_baseline(tested: Scores) -> Iterator[Objection]:
    errors = {name: score.value for name, score in tested.main.items() if name in _ERRORS}
    undefined = next((name for name, value in errors.items() if not math.isfinite(value)), None)
    if undefined is not None:
        text = f"its {undefined} is {errors[undefined]}, so it cannot be compared with the baseline"
        yield Objection(HoldCode.WORSE_THAN_BASELINE, text)
    elif caveats_against_totals(tested):
        text = f"it is clearly worse than {_describe_baseline(tested)}"
        yield Objection(HoldCode.WORSE_THAN_BASELINE, text)


def _objections_of_comparison(in_use: ComparedModel, paired: PairedScores | None) -> Iterator[Objection]:
    other = f"the model in use, from run {in_use.number}"
    if paired is None:
        obstacle = in_use.obstacle or "the sites have not tested both"
        yield Objection(HoldCode.NOT_COMPARED, f"it cannot be compared with {other}: {obstacle}")
    elif paired.interval is None:
        obstacle = "an interval needs more than one group of test samples"
        yield Objection(HoldCode.NOT_COMPARED, f"it cannot be compared with {other}: {obstacle}")
    elif paired.is_worse:
        yield Objection(HoldCode.WORSE_THAN_MODEL_IN_USE, f"it is worse than {other}")


def _objections_of_classes(tested: Scores, results: Path, *, is_counted: bool) -> Iterator[Objection]:
    """Yield the objection of `all-classes`. A class whose count the hub hides is not absent."""
    if not is_counted:
        yield Objection(HoldCode.CLASSES_NOT_TESTED, "its test has not counted the classes")
        return
    classes = value_at(_read_json(results, PREDICTOR), "schema", "classes") or ()
    # A model may have more outputs than classes.
    absent = [repr(classes[index]) for index in tested.classes_without_samples() if index < len(classes)]
    if absent:
        text = f"its test has no samples of {some_of(absent)}, which the model may have forgotten"
        yield Objection(HoldCode.CLASSES_NOT_TESTED, text)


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
