"""Metrics of trees over the rows of all clients, from sums of a fixed length."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import numpy as np

from roleml.library.analytics.integers import MOMENTS, Array, Moments, joined, moments
from roleml.library.scoring.tally import SCORES, Tally
from roleml.library.trees.problem import Problem

OF_NUMBERS = ("mae", "rmse", "r2")
#: For the AUC, log-odds from -16 to 16 are counted in so many bins.
RANKS = 4096


def possible_scores(*, classes: bool) -> list[str]:
    """Return the names of all metrics of a classification, or of a regression."""
    of_classes = ["accuracy", *(name for name in SCORES if name not in OF_NUMBERS)]
    return ["loss", *(of_classes if classes else OF_NUMBERS)]


def length_of(problem: Problem, names: Collection[str]) -> int:
    """Return the length of the row of `score_sums`."""
    size = len(problem.classes)
    return MOMENTS + size * (size + 2 * RANKS * ("auc" in names)) if size else 2 * MOMENTS


def score_sums(problem: Problem, margins: Array, y: Array, names: Collection[str]) -> Array:
    """Return a client's part of `scores_of`."""
    predicted, size = problem.scores(margins), len(problem.classes)
    if not size:
        return joined([moments(np.abs(predicted - y)), moments(y)])
    p, every = np.clip(predicted, 1e-15, 1 - 1e-15), np.arange(size)
    rows = [
        moments(-np.log(p[np.arange(len(y)), y])),
        np.bincount(y * size + p.argmax(axis=1), None, size**2),
    ]
    if "auc" in names:
        ranks = np.clip((np.log(p / (1 - p)) / 32 + 0.5) * RANKS, 0, RANKS - 1).astype(int)
        keys = (2 * every + (y[:, None] == every)) * RANKS + ranks
        rows.append(np.bincount(keys.ravel(), None, size * 2 * RANKS))
    return joined(rows)


def scores_of(problem: Problem, row: Array, names: Collection[str]) -> dict[str, Any]:
    """Return the usual metrics and those in `names`, or `{}` without rows."""
    (rows, mean, variance), size = Moments.of(row[:MOMENTS]), len(problem.classes)
    if not rows:
        return {}
    if not size:
        squared, spread = variance + mean**2, Moments.of(row[MOMENTS:]).variance
        r2 = 1 - squared / spread if spread else np.nan
        return {"loss": squared, "mae": mean, "rmse": squared**0.5, "r2": r2}
    pairs, ranks = (
        row[MOMENTS:][: size**2].reshape(size, size),
        row[MOMENTS + size**2 :].reshape(-1, 2, RANKS),
    )
    tally = Tally([name for name in names if name in SCORES])
    tally.add({"classes": np.array([[size, rows]], float), "pairs": _listed(pairs), "ranks": _listed(ranks)})
    return {"accuracy": int(pairs.trace()) / rows, "loss": mean, **tally.scores()}


def _listed(counts: Array) -> Array:
    return np.column_stack([*counts.nonzero(), counts[counts != 0]]).astype(float)
