"""The caveat for a model that is clearly worse than a constant prediction, which usually means a fault."""

from __future__ import annotations

from collections.abc import Mapping

from roleml.library.caveats import Caveat, CaveatKind
from roleml.runs.reading.scores import Scores
from roleml.shared.intervals import of_share

#: An accuracy is clearly worse if even the upper end of its interval is this far below the baseline's.
_ACCURACY_MARGIN = 0.02
#: An error is clearly worse if it is this many times the baseline's.
_ERROR_FACTOR = 1.2
#: With this AUC, a model has learnt something. Its low accuracy is then the price of weighted classes.
_USEFUL_AUC = 0.7


def caveats_against_baseline(tested: Scores, baseline: Mapping[str, float], samples: int) -> list[Caveat]:
    """Return a caveat if the scores on so many `samples` are clearly worse than those of `baseline`."""
    for name in ("rmse", "mae", "accuracy"):
        score = tested.numbers.get(name)
        if score is None or name not in baseline:
            continue
        if name == "accuracy":
            auc = tested.numbers.get("auc")
            if not 0 <= score.value <= 1 or (auc is not None and auc.value >= _USEFUL_AUC):
                return []
            _, highest = score.interval or of_share(score.value, samples)
            is_worse = highest < baseline[name] - _ACCURACY_MARGIN
        else:
            lowest, _ = score.interval or (score.value, score.value)
            is_worse = score.value > _ERROR_FACTOR * baseline[name] > 0 and lowest > baseline[name]
        return [Caveat(CaveatKind.WORSE_THAN_BASELINE)] if is_worse else []
    return []


def caveats_against_totals(tested: Scores) -> list[Caveat]:
    """Return `caveats_against_baseline` for the baseline that follows from `confusion`, or from `r2`."""
    rmse = tested.baseline_rmse()
    if rmse is not None:
        return caveats_against_baseline(tested, {"rmse": rmse}, 0)
    rows = tested.confusions.get("confusion", ())
    if not all(isinstance(row, list) and all(isinstance(count, int) for count in row) for row in rows):
        return []  # counts are hidden, or each sample has several labels
    counts = [sum(row) for row in rows if sum(row)]
    if len(counts) < 2:  # no model can match a constant on a test with one class
        return []
    return caveats_against_baseline(tested, {"accuracy": max(counts) / sum(counts)}, sum(counts))
