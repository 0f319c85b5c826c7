"""The scores of a model and their confidence intervals, from numbers that the clients only have to add up.

A client finds the variance of each of its means from the model's predictions. If a metric does not follow
from them, it tests the model again on up to 20 folds. No term of the sum describes a fold or a sample.
"""

from __future__ import annotations

import logging
import math
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.splits.holdout import NO_GROUP
from roleml.library.models.arrays import as_array, is_numeric
from roleml.library.scoring.intervals import (
    SQUARED_ERROR,
    Evidence,
    StandardError,
    spread_terms,
)
from roleml.library.scoring.series_terms import seasonal_scores
from roleml.library.scoring.single_pass import ScoredTest
from roleml.library.scoring.tally import OF_NUMBERS, Tally
from roleml.library.scoring.uncertainty import spreads_of
from roleml.library.secure.vector import LARGEST_FLOAT
from roleml.shared.intervals import OF_BASELINE, R2_REFERENCE, SHARES

logger = logging.getLogger("roleml.testing")

_MOST_FOLDS = 20
#: the fewest independent samples or groups in a fold
_FOLD_UNITS = 2
#: the prefixes of a metric's two terms
_MEAN = "mean."
_SPREAD = "spread."
#: With fewer samples or groups, the moments of their single errors would tell too much about each of them.
_LEAST_SINGLE_UNITS = 20


def client_terms(
    model: Any,
    batches_of: Callable[[Array], Any],
    groups: Array,
    scores: Collection[str],
    *,
    with_pixels: bool = False,
) -> dict[str, Array]:
    """Test a model on one client's samples, and return the client's terms of the sum.

    Args:
        batches_of: returns the batches of the samples at some positions.
        groups: the key of each sample's group, such as its patient, or `NO_GROUP` for an independent sample.
        scores: the further scores to count, such as "f1".
        with_pixels: add the sums by pixel of target images: see `Tally`.
    """
    count = len(groups)
    positions = np.arange(count)
    units = np.unique(np.where(groups == NO_GROUP, -1 - positions, groups), return_inverse=True)[1]
    terms: dict[str, Array] = {"samples": np.array([count, units.max() + 1], float)}
    has_many_units = int(units.max()) + 1 >= _LEAST_SINGLE_UNITS
    batches = batches_of(positions)
    test = ScoredTest(model, scores, for_intervals=has_many_units)
    metrics = _single_numbers(test.run(batches))
    for name, value in metrics.items():
        if abs(count * value) < LARGEST_FLOAT:
            terms[_MEAN + name] = np.array([count * value, count], float)
        else:  # a sum cannot carry NaN, so the missing samples stand for it
            terms[_MEAN + name] = np.zeros(2)
    test.tally.count_no_marks()
    terms |= test.tally.to_terms(with_pixels=with_pixels)

    is_regression = not set(scores).isdisjoint(OF_NUMBERS)
    names = list(metrics)
    if is_regression:
        names += ["mae", SQUARED_ERROR]
    spreads = {}
    if has_many_units:
        predictions = test.predictions(batches)
        if predictions is not None and predictions.samples == count:
            spreads = spreads_of(predictions, units, metrics, scores)
    if not spreads.keys() >= set(names):
        spreads = _spreads_of_folds(model, batches_of, units, is_regression=is_regression) | spreads
    for name in names:
        is_known = name in spreads and (abs(spreads[name]) < LARGEST_FLOAT).all()
        terms[_SPREAD + name] = spreads[name] if is_known else np.zeros(4)
    return terms


def _single_numbers(metrics: Mapping[str, Any]) -> dict[str, float]:
    """Return those of a model's metrics that are one number each, as floats."""
    arrays = {name: as_array(value) for name, value in metrics.items() if is_numeric(value)}
    return {name: float(array.item()) for name, array in arrays.items() if array.size == 1}


def _folds(units: Array) -> Iterator[Array]:
    """Yield the sample positions of random folds. Samples with the same number in `units` stay together."""
    unit_count = int(units.max()) + 1
    fold_count = min(_MOST_FOLDS, unit_count // _FOLD_UNITS)
    if fold_count < 2:
        return
    fold_of_unit = np.random.default_rng(0).permutation(unit_count) % fold_count
    for fold in range(fold_count):
        yield np.flatnonzero(fold_of_unit[units] == fold)


def _test_fold(model: Any, batches: Any, *, is_regression: bool) -> dict[str, float]:
    """Return a model's metrics on one fold, or `{}` if the user's test cannot handle so few samples."""
    test = ScoredTest(model, OF_NUMBERS if is_regression else ())
    try:
        metrics = _single_numbers(test.run(batches))
    except (ValueError, ArithmeticError, IndexError, RuntimeError) as error:
        logger.info("a fold is too small for the test, so some intervals are missing: %s", type(error))
        return {}
    if is_regression:
        errors = test.tally.scores()
        metrics |= {"mae": errors["mae"], SQUARED_ERROR: errors["rmse"] ** 2}
    return metrics


def _spreads_of_folds(
    model: Any, batches_of: Callable[[Array], Any], units: Array, *, is_regression: bool
) -> dict[str, Array]:
    """Test a model on random folds, and return the `spread_terms` of each metric that all of them have."""
    folds = list(_folds(units))
    means = defaultdict[str, list[float]](list)
    for fold in folds:
        for name, value in _test_fold(model, batches_of(fold), is_regression=is_regression).items():
            means[name].append(value)
    sizes = np.array([len(fold) for fold in folds])
    return {
        name: spread_terms(sizes, np.array(each)) for name, each in means.items() if len(each) == len(folds)
    }


def scores_from_terms(total: Mapping[str, Array], scores: Collection[str]) -> dict[str, Any]:
    """Return the metrics, the ends of their 95% intervals, and `samples`, from the terms of any clients.

    The names are like `accuracy`, `accuracy.ci_low` and `accuracy.ci_high`.
    """
    samples, units = total["samples"].tolist()
    metrics: dict[str, Any] = {}
    for key in sorted(key for key in total if key.startswith(_MEAN)):
        weighted, counted = total[key].tolist()
        metrics[key.removeprefix(_MEAN)] = weighted / samples if counted == samples else math.nan
    tallied = Tally(scores).add_terms(total).explained_scores()
    metrics |= tallied
    tallied.pop(R2_REFERENCE, None)

    evidence = Evidence(samples, units)
    for key, terms in total.items():
        name = key.removeprefix(_SPREAD)
        if name != key and (name not in tallied or name == "mae"):
            evidence.errors[name] = StandardError.of_terms(terms, samples)
    if "r2" in tallied:
        evidence.rmse = Tally(["rmse"]).add_terms(total).scores()["rmse"]
    if not tallied.keys().isdisjoint(SHARES):
        confusion = Tally(["confusion"]).add_terms(total).scores()["confusion"]
        if confusion and None not in confusion:  # else a site's rule hides it
            evidence.add_confusion(confusion)
    of_model = {name: value for name, value in metrics.items() if not name.endswith(OF_BASELINE)}
    metrics |= evidence.interval_ends(of_model, tallied)
    return {**metrics, **seasonal_scores([total]), "samples": round(samples)}
