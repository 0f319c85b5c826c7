"""Confidence intervals with the level 95%, for a share, an AUC, a mean, and a test score over seeds."""

from __future__ import annotations

import math
import statistics
from collections.abc import Sequence
from functools import cache

Interval = tuple[float, float]

LEVEL = 0.95
#: the suffixes of the names of an interval's ends, as in `test_loss.ci_low`
ENDS = (".ci_low", ".ci_high")
#: the entry beside an `r2` of images that does not compare each pixel with its own mean
R2_REFERENCE = "r2_reference"
#: the suffix of a constant prediction's score, as in `test_rmse.baseline`
OF_BASELINE = ".baseline"
#: the suffix of the seasonal baseline's score, as in `test_mae.seasonal`
SEASONAL = ".seasonal"
#: the start of the name of a flagged share, as in `test_flagged.normal`, and the end for the intended share
FLAGGED = "flagged."
NOMINAL = "nominal"
#: the metrics whose values are between 0 and 1
SHARES = ("accuracy", "f1", "precision", "recall", "auc")
_NORMAL = statistics.NormalDist().inv_cdf((1 + LEVEL) / 2)
#: More degrees of freedom would make an interval about 0.1% shorter.
_MOST_DEGREES = 1000


def of_share(share: float, samples: float) -> Interval:
    """Return Wilson's interval, which also has a width if the share is 0 or 1."""
    added = _NORMAL**2 / samples
    half = math.sqrt(added * share * (1 - share) + added**2 / 4)
    return max(0.0, (share + added / 2 - half) / (1 + added)), min(
        1.0, (share + added / 2 + half) / (1 + added)
    )


def of_auc(area: float, positives: float, negatives: float) -> Interval:
    """Return the areas under the ROC curve from which this one is at most 1.96 standard errors away.

    Like Wilson's interval, it takes the error at each end, so it also has a width if the area is 1. The
    variance is that of Hanley and McNeil (1982), with the mean of both sizes as in Newcombe (2006).
    """
    others = max((positives + negatives) / 2 - 1, 0)

    def is_plausible(true: float) -> bool:
        shape = (1 - true) / (2 - true) + true / (1 + true)
        variance = true * (1 - true) * (1 + others * shape) / (positives * negatives)
        return (area - true) ** 2 <= _NORMAL**2 * variance

    def end_towards(outside: float) -> float:
        inside = area
        while abs(outside - inside) > 1e-12:
            middle = (inside + outside) / 2
            if is_plausible(middle):
                inside = middle
            else:
                outside = middle
        return inside

    return end_towards(0.0), end_towards(1.0)


def of_mean(mean: float, error: float, degrees: int, skew: float = 0.0) -> Interval:
    """Return Student's interval for a mean with this standard error and these degrees of freedom.

    `skew` is the skewness of the mean. Hall's transformation (1992) then extends the side of the long tail.
    """
    t = student(degrees)
    if abs(skew) < 1e-6:
        return mean - t * error, mean + t * error
    cubes = (1 + skew * (each - skew / 6) for each in (t, -t))
    low, high = (mean - error * 3 / skew * (math.copysign(abs(each) ** (1 / 3), each) - 1) for each in cubes)
    return low, high


def over_seeds(scores: Sequence[float], intervals: Sequence[Interval]) -> Interval:
    """Return the interval of the mean of several runs, each with the interval that its test part allows.

    The two errors add up in squares. That of the test part does not shrink, since the runs may share it.
    """
    mean, count = statistics.fmean(scores), len(scores)
    seeds = student(count - 1) * statistics.stdev(scores) / math.sqrt(count) if count > 1 else 0.0
    low, high = map(statistics.fmean, zip(*intervals, strict=True))
    return mean - math.hypot(seeds, mean - low), mean + math.hypot(seeds, high - mean)


@cache
def student(degrees: int) -> float:
    """Return the factor of a standard error for the interval: a quantile of Student's t distribution."""
    low, high = 0.0, math.pi / 2
    degrees = min(degrees, _MOST_DEGREES)
    while high - low > 1e-12:
        angle = (low + high) / 2
        low, high = (angle, high) if _within(angle, degrees) < LEVEL else (low, angle)
    return math.sqrt(degrees) * math.tan(low)


def _within(angle: float, degrees: int) -> float:
    """Return the probability that |t| is below sqrt(degrees) * tan(angle), as a finite series."""
    odd, cosine = degrees % 2, math.cos(angle)
    total, term = 0.0, cosine**odd
    for power in range(odd, degrees - 1, 2):
        total, term = total + term, term * cosine**2 * (power + 1) / (power + 2)
    return 2 / math.pi * (angle + math.sin(angle) * total) if odd else math.sin(angle) * total
