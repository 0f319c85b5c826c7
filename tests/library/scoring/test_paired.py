"""The paired comparison from the clients' sums equals a calculation on all samples in one place."""

from __future__ import annotations

import numpy as np
import pytest
from scipy import stats

from roleml.library import floors
from roleml.library.scoring.paired import checked_terms, paired_scores, paired_terms
from roleml.runs.paired_scores import PairedScores


@pytest.fixture
def min_count_5(tmp_path, monkeypatch):
    monkeypatch.setenv(floors.FLOORS, "")
    floors.impose(floors.Floors(active=True, min_count=5, least_rows=5), tmp_path / "floors.json")


def errors(count, seed=0):
    random = np.random.default_rng(seed)
    in_use = random.exponential(3, count)
    return in_use + random.normal(0.2, 1, count) ** 2 - 1, in_use


@pytest.mark.parametrize("metric", ["mae", "accuracy"])
def test_independent_samples_get_the_interval_of_the_paired_t_test(metric):
    new, in_use = errors(90)
    if metric == "accuracy":
        new, in_use = (new < 3).astype(float), (in_use < 3).astype(float)
    sites = [slice(0, 1), slice(1, 30), slice(30, 90)]
    scores = paired_scores(paired_terms(metric, new[rows], in_use[rows], None) for rows in sites)
    assert scores["interval"] == pytest.approx(list(stats.ttest_rel(new, in_use).confidence_interval()))
    assert (scores["metric"], scores["samples"]) == (metric, 90)
    assert (scores["new"], scores["in_use"]) == pytest.approx((new.mean(), in_use.mean()))


def test_groups_get_the_cluster_robust_interval():
    new, in_use = errors(60)
    groups = np.random.default_rng(1).integers(10, 15, 60)
    sites = [slice(0, 25), slice(25, 60)]  # equal keys at two sites are different groups
    scores = paired_scores(paired_terms("mae", new[rows], in_use[rows], groups[rows]) for rows in sites)
    differences = new - in_use
    residuals = [
        (differences[rows] - differences.mean())[groups[rows] == key].sum()
        for rows in sites
        for key in set(groups[rows])
    ]
    count = len(residuals)
    error = (count / (count - 1) * sum(each**2 for each in residuals)) ** 0.5 / 60
    assert scores["interval"] == pytest.approx(stats.t.interval(0.95, count - 1, differences.mean(), error))


def test_a_single_group_has_no_interval():
    assert "interval" not in paired_scores([paired_terms("mae", *errors(9), np.ones(9, int))])


@pytest.mark.usefixtures("min_count_5")
def test_min_count_hides_the_difference_in_a_small_group():
    new, in_use = errors(13)
    groups = np.array([1] * 6 + [2] + [3] * 5 + [4])
    moved = new + np.array([0] * 6 + [1] + [-1] + [0] * 5)  # from a group of one row to its neighbour
    (term,) = paired_terms("mae", new, in_use, groups).values()
    assert term[1] == 2
    assert term == pytest.approx(paired_terms("mae", moved, in_use, groups)["paired.mae"])
    with pytest.raises(ValueError, match=r"min_count.* a larger share for 'test'"):
        paired_terms("mae", new[:4], in_use[:4], None)


@pytest.mark.parametrize(
    "terms", [[], {"paired.mae": np.ones(3)}, {"loss": np.ones(7)}, {"paired.mae": np.full(7, np.nan)}]
)
def test_malformed_terms_are_rejected(terms):
    with pytest.raises(ValueError, match="no valid comparison"):
        checked_terms(terms)


@pytest.mark.parametrize(
    ("metric", "interval", "is_worse"),
    [
        ("accuracy", (-0.2, -0.01), True),
        ("accuracy", (-0.2, 0.0), False),
        ("accuracy", (0.01, 0.2), False),
        ("mae", (0.01, 0.2), True),
        ("mae", (-0.01, 0.2), False),
        ("mae", (0.0, 0.0), False),
        ("reconstruction error", (0.01, 0.2), True),
        ("reconstruction error", (-0.2, -0.01), False),
    ],
)
def test_a_model_is_worse_only_if_the_whole_interval_says_so(metric, interval, is_worse):
    assert PairedScores(metric, 50, 0.5, 0.5, interval).is_worse is is_worse
