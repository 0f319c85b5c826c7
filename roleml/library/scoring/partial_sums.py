"""The hub's guard against two secure sums of class totals whose difference is the total of one site."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from roleml.library.caveats import CaveatKind
from roleml.library.floors import floors, record_effect, state_file
from roleml.library.scoring.tally import OF_NUMBERS, SCORES, hide_scores_by_class
from roleml.shared.intervals import FLAGGED, NOMINAL
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text


def guarded_scores(
    scores: dict[str, Any], part: str | None, clients: Iterable[object], *, is_complete: bool
) -> dict[str, Any]:
    """Return the scores of a secure sum over `clients` as a run may record them.

    For each part of the data, a hub shows the scores by class of only one set of clients, also after a
    restart. While rounds follow, only a sum that `is_complete` can choose that set. Otherwise, a site that
    misses the first round would hide all later scores. Flagged shares count as scores by class.
    """
    shares = {name for name in scores if name.startswith(FLAGGED) and name != FLAGGED + NOMINAL}
    if not floors().is_hub or scores.keys().isdisjoint(set(SCORES) - set(OF_NUMBERS) | shares):
        return scores
    # without a part for validation, the rounds are measured on the test part
    file = state_file("validating-sites.json" if part == "validation" else "testing-sites.json")
    names = sorted(map(str, clients))
    if not exists(file) and (is_complete or part == "test"):
        replace_text(file, json.dumps(names))
    if exists(file) and json.loads(file.read_bytes()) == names:
        return scores
    record_effect(CaveatKind.PARTIAL_SUMS_HIDDEN)
    return hide_scores_by_class({name: value for name, value in scores.items() if name not in shares})
