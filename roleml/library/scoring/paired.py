"""The paired comparison of two models on the same samples, from numbers that the clients only add up.

The interval is Student's, with the cluster-robust variance of the mean difference (Liang and Zeger, 1986).
For independent samples, it is the interval of the paired t-test on the samples of all clients together.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np

from roleml.library.floors import floors
from roleml.library.scoring.tally import Array
from roleml.shared.intervals import of_mean

#: the start of the name of a client's term, which ends with the metric
_PREFIX = "paired."
_METRICS = ("accuracy", "mae", "reconstruction error")
_LENGTH = 7


def paired_terms(metric: str, new: Array, in_use: Array, groups: Array | None) -> dict[str, Array]:
    """Return a client's term of the comparison, given each sample's value of a metric for both models.

    `groups` has a key for each sample, if the samples with the same key are not independent.

    Raises:
        ValueError: a value is not finite, or the site's rule `min_count` needs more samples.
    """
    floors().require_rows(len(new), "test")
    if not (len(new) and np.isfinite(new).all() and np.isfinite(in_use).all()):
        raise ValueError("the comparison with the model in use needs samples, and finite outputs for them")
    units = np.arange(len(new)) if groups is None else _number_units(groups)
    sizes = np.bincount(units).astype(float)
    differences = np.bincount(units, new - in_use)
    moments = [differences @ differences, differences @ sizes, sizes @ sizes]
    return {_PREFIX + metric: np.array([len(new), len(sizes), new.sum(), in_use.sum(), *moments], float)}


def terms_without_samples(metric: str) -> dict[str, Array]:
    """Return the term of a client that has nothing to compare. A secure sum needs one from each client."""
    return {_PREFIX + metric: np.zeros(_LENGTH)}


def has_samples(terms: Mapping[str, Array]) -> bool:
    """Return False for `terms_without_samples`, and for a sum of such terms."""
    return any(term[0] >= 1 for name, term in terms.items() if name.startswith(_PREFIX))


def _number_units(groups: Array) -> Array:
    """Number the groups from 0. Neighbours are joined until each has the samples that `min_count` needs.

    Otherwise, the moments would reveal the difference in a small group.
    """
    _, numbers, sizes = np.unique(groups, return_inverse=True, return_counts=True)
    unit_of_group = np.empty(len(sizes), int)
    unit = 0
    samples = 0
    for group, size in enumerate(sizes.tolist()):
        unit_of_group[group] = unit
        samples += size
        if samples >= floors().least_rows:
            unit += 1
            samples = 0
    return np.asarray(np.minimum(unit_of_group, unit - 1)[numbers])


def checked_terms(terms: Any) -> dict[str, Array]:
    """Return the `paired_terms` in a client's answer. Raises ValueError if they are malformed."""
    names = [_PREFIX + metric for metric in _METRICS]
    if isinstance(terms, Mapping) and all(name in names and _is_term(each) for name, each in terms.items()):
        return dict(terms)
    raise ValueError("the answer has no valid comparison with the model in use")


def _is_term(term: Any) -> bool:
    is_array = isinstance(term, np.ndarray) and term.dtype == np.float64 and term.shape == (_LENGTH,)
    return is_array and bool(np.isfinite(term).all()) and term[0] >= term[1] >= 1


def paired_scores(sums: Iterable[Mapping[str, Array]]) -> dict[str, Any] | None:
    """Return both scores from the terms of clients, or from their secure sum. Return None without any.

    The keys are `metric`, `samples`, `new` and `in_use`. With at least two independent samples or groups,
    `interval` has the ends of the 95% interval of `new` minus `in_use`.
    """
    sums = list(filter(has_samples, sums))
    for metric in _METRICS:
        terms = [each[_PREFIX + metric] for each in sums if _PREFIX + metric in each]
        if terms:
            return {"metric": metric, **_scores_of_total(np.sum(terms, axis=0))}
    return None


def _scores_of_total(total: Array) -> dict[str, Any]:
    samples, units, new, in_use, squares, products, squared_sizes = total.tolist()
    scores = {"samples": round(samples), "new": new / samples, "in_use": in_use / samples}
    if units >= 2:
        mean = (new - in_use) / samples
        deviations = max(squares - 2 * mean * products + mean**2 * squared_sizes, 0.0)
        error = math.sqrt(deviations * units / (units - 1)) / samples
        scores["interval"] = list(of_mean(mean, error, round(units) - 1))
    return scores
