"""The sums behind a forecast's seasonal baseline, and behind the share of samples that are flagged.

They travel beside a tally. No term has a lag or a threshold. A score exists only if each client of the test
has sent its terms.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.series_data import SeriesData
from roleml.library.floors import floors
from roleml.shared.intervals import FLAGGED, NOMINAL, SEASONAL

#: the name of the term with the `error_sums` of the seasonal baseline
SEASONAL_TERM = "seasonal baseline"
#: the start of the names of the terms `[unflagged, flagged]`, which end with a group of samples
FLAGS_TERM = "flags."


def seasonal_terms(data: SeriesData, part: str, client: int | None) -> dict[str, Array]:
    """Return the term of the seasonal baseline on a client's split, or `{}` unless the data are a forecast.

    An evaluation has no training windows, so there the tested ones choose the lags.
    """
    if data.forecasts is None:
        return {}
    can_train = part != "all" and len(data.parts.indices("train", client))
    lags = data.seasonal_windows("train" if can_train else part, client).choose_lags()
    return {SEASONAL_TERM: data.seasonal_windows(part, client).error_sums(lags)}


def seasonal_terms_and_lags(data: SeriesData, split: str) -> tuple[list[dict[str, Array]], list[int]]:
    """Return the terms of all windows in a simulation's split, and the lags that their clients choose.

    For the windows that no training client has, all training windows choose.
    """
    everything = data.seasonal_windows(split, None)
    clients = [number for number in range(len(data.clients)) if data.size("train", number)]
    tested: dict[int | None, Array] = {number: data.indices(split, number) for number in clients}
    tested[None] = np.setdiff1d(everything.indices, np.concatenate([np.empty(0, int), *tested.values()]))
    terms = []
    all_lags = []
    for client, indices in tested.items():
        if len(indices):
            lags = replace(everything, indices=data.indices("train", client)).choose_lags()
            terms.append({SEASONAL_TERM: replace(everything, indices=indices).error_sums(lags)})
            all_lags += lags.tolist()
    return terms, all_lags


def checked_seasonal_terms(terms: Any) -> dict[str, Array]:
    """Return the `seasonal_terms` in a client's answer. Raises ValueError if they are malformed."""
    if isinstance(terms, Mapping):
        if SEASONAL_TERM not in terms:
            return {}
        sums = terms[SEASONAL_TERM]
        is_table = isinstance(sums, np.ndarray) and sums.dtype == np.float64 and sums.ndim == 2
        if is_table and len(sums) == 3 and np.isfinite(sums).all() and (sums >= 0).all():
            return {SEASONAL_TERM: sums}
    raise ValueError("the answer has no valid sums for the seasonal baseline")


def seasonal_scores(terms: Collection[Mapping[str, Array]]) -> dict[str, float]:
    """Return `mae.seasonal` and `rmse.seasonal` from the terms of all clients, or `{}` if one lacks them."""
    tables = [each[SEASONAL_TERM] for each in terms if SEASONAL_TERM in each]
    if len(tables) < len(terms) or len({table.shape for table in tables}) != 1:
        return {}
    count, absolute, squared = np.sum(tables, axis=0)
    if not (count.size and count.all()):
        return {}
    return {
        f"mae{SEASONAL}": float(np.mean(absolute / count)),
        f"rmse{SEASONAL}": float(np.sqrt(squared / count).mean()),
    }


def flagged_shares(total: Mapping[str, Array]) -> dict[str, float]:
    """Return shares such as `flagged.normal` from a sum of `flag_terms`. A group without samples has none.

    A hub also applies the highest `min_count` of its sites to the totals. It omits all shares if a group is
    that small, since the other shares would tell its size. It also rounds them: see `_rounded_share`.
    """
    least = floors().least_total
    groups = {
        name.removeprefix(FLAGS_TERM): each for name, each in total.items() if name.startswith(FLAGS_TERM)
    }
    if NOMINAL not in groups:
        return {}
    nominal = groups.pop(NOMINAL)
    shares = {NOMINAL: float(nominal[1] / nominal.sum())}
    if not has_small_count(np.array([counts.sum() for counts in groups.values()]), least):
        for name, counts in groups.items():
            if counts.any() and not has_small_count(counts, least):
                shares[name] = _rounded_share(counts, least)
    return {FLAGGED + name: share for name, share in shares.items()}


def _rounded_share(counts: Array, least: int) -> float:
    """Return the flagged share, with so few digits that `least` samples more or fewer could give it too.

    An exact share such as 30/157 tells the size of its group. Beside 160 test samples, it reveals a group of
    three, even if a site has left that one out. A share near 0 or 1 keeps the first digit of its distance.
    """
    share = float(counts[1] / counts.sum())
    if least == 1 or share in (0, 1):
        return share
    digits = int(math.log10(max(counts.sum() - least, 10)))
    first_digit = math.ceil(-math.log10(min(share, 1 - share)))
    return round(share, max(digits, first_digit))


def with_rounded_auc(scores: dict[str, Any], total: Mapping[str, Array]) -> dict[str, Any]:
    """Return the scores of a sum. At a hub with `min_count`, an anomaly detector's AUC is rounded.

    An exact AUC is a fraction of all pairs of a marked and a normal sample. Like a share, it would tell the
    size of these groups. It gets so few digits that its last one stands for at least half a pair.
    """
    is_detector = FLAGS_TERM + NOMINAL in total
    if floors().least_total == 1 or not is_detector or math.isnan(scores.get("auc", math.nan)):
        return scores
    normal, marked = total["tally.pairs"].sum(axis=1)
    return scores | {"auc": round(scores["auc"], int(math.log10(2 * normal * marked)))}


def has_small_count(counts: Array, least: int) -> bool:
    """Return True if any count is more than none, but fewer than `least`."""
    return bool(((counts > 0) & (counts < least)).any())
