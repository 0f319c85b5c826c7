"""The parts of statistics with numbers that can be followed by hand. The noise is 0, and is only counted."""

from __future__ import annotations

import math
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml.library.analytics.integers import Moments
from roleml.library.statistics import noise
from roleml.library.statistics.differences import differences
from roleml.library.statistics.figures import Tally, round_edges
from roleml.library.statistics.hiding import hide_clients, hide_groups
from roleml.library.statistics.options import StatisticsOptions


@pytest.mark.parametrize(
    ("low", "high", "whole", "edges"),
    [
        (0.3, 4.1, False, [0, 1, 2, 3, 4, 5]),
        (11, 19, False, [10, 12, 14, 16, 18, 20]),
        (100, 290, False, [100, 150, 200, 250, 300]),
        (1, 2, True, [1, 2, 3]),
        (0.1, 0.3, False, [0.1, 0.15, 0.2, 0.25, 0.3, 0.35]),
        (80, 80, False, [80, 100]),
        (0, 0, False, [0, 1]),
    ],
)
def test_edges_are_round_and_contain_all_values(low: float, high: float, whole: bool, edges: Any) -> None:
    assert round_edges(low, high, 4, whole=whole) == edges


def column(kind: str = "category", **clients: list[int]) -> dict[str, Any]:
    def figures(counts: Any) -> dict[str, Any]:
        return {
            "counts": list(map(int, counts)),
            "count": int(sum(counts)),
            "missing": 0,
            "mean": 0.3,
            "std": 1,
        }

    total, own = (
        np.sum(list(clients.values()), axis=0),
        {name: figures(each) for name, each in clients.items()},
    )
    edges = list(range(len(total) + 1))
    return {"kind": kind, "all": figures(total), "clients": own, "lacking": [], "edges": edges, "whole": True}


@pytest.mark.parametrize(("deviation", "columns"), [(0, 1), (0, 20), (2, 1), (5, 1)])
def test_a_client_differs_beyond_the_bound_of_hoeffding(deviation: float, columns: int) -> None:
    variance = (1 / 100 + 1 / 900) / 4 + 2 * (deviation / 100 + deviation * math.sqrt(2) / 900) ** 2
    limit = math.sqrt(2 * math.log(4 * columns * 2 / 0.05) * variance)
    smallest = math.ceil(100 * (0.5 + limit))
    for count, differs in ((smallest - 1, []), (smallest, ["a"])):
        findings = differences(column(a=[count, 100 - count], b=[450, 450]), columns, deviation, 1)
        assert [(each["client"], each["exact"]) for each in findings] == [(n, not deviation) for n in differs]


def test_a_small_difference_is_no_finding_however_many_rows_there_are() -> None:
    found = [differences(column(a=[n, 100_000 - n], b=[500_000] * 2), 1, 0, 1) for n in (59_900, 60_100)]
    assert list(map(len, found)) == [0, 1]


@pytest.mark.parametrize(
    ("counts", "share"), [([4, 96], 0), ([5, 95], 0.05), ([13, 87], 0.15), ([87, 13], 0.85)]
)
def test_the_share_of_a_finding_does_not_reveal_a_small_count(counts: list[int], share: float) -> None:
    (found,) = differences(column("number", a=counts, b=[450, 450]), 1, 0, 5)
    assert found == {"client": "a", "in": "values", "bin": 0, "share": share, "others": 0.5} | {
        "distance": pytest.approx(abs(share - 0.5)),
        "exact": False,
    }


@pytest.mark.parametrize(("rest", "shown"), [(0, [20, 10]), (1, [20, None]), (4, [20, None]), (5, [20, 10])])
def test_the_smallest_client_is_hidden_if_the_total_would_reveal_a_small_rest(rest: int, shown: Any) -> None:
    clients = [{"count": 20}, {"count": 10}]
    hide_clients({"count": 30 + rest}, [*clients, {}], 5)
    assert [each.get("count") for each in clients] == shown


@pytest.mark.parametrize(
    ("kind", "means"), [("category", [True] * 4), ("number", [True, False, False, True])]
)
def test_a_small_count_is_hidden_with_the_cheapest_rectangle_and_the_means_that_reveal_it(
    kind: str, means: Any
) -> None:
    found = column(kind, a=[4, 90, 20, 0], b=[20, 90, 20, 5], c=[90, 90, 90, 5])
    assert hide_groups(found, 5)
    rows = [found["all"], *found["clients"].values()]
    assert [each["counts"] for each in rows] == [
        [114, 270, 130, 10],
        [None, 90, None, 0],
        [None, 90, None, 5],
        [90, 90, 90, 5],
    ]
    assert ["mean" in each for each in rows] == ["std" in each for each in rows] == means
    assert not hide_groups(column(kind, a=[5, 0], b=[5, 5]), 5)


def test_the_noise_covers_each_number_that_a_row_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(noise, "required_multiplier", lambda *arguments: arguments)
    layout = {"a": {"kind": "category"}, "b": {"kind": "number"}, "c": {"kind": "date", "edges": [0, 1]}}
    # three searches for b; the rows, two for each column, and two moments for b and c, in five releases
    assert noise.deviation_for(layout, 8, 0.5, 5) == (8, 0.25, 3 + 5 * (1 + 6 + 4))


@pytest.fixture
def noisy(monkeypatch: pytest.MonkeyPatch) -> Any:
    noisy = SimpleNamespace(numbers=0, sums={})

    def add_noise(values: Any, deviation: float) -> Any:
        noisy.numbers += len(values) * (deviation == 2)
        return values

    monkeypatch.setattr(noise, "add_noise", add_noise)
    monkeypatch.setattr(noise, "tallies", lambda *_, **__: noisy.sums)
    return noisy


def test_figures_follow_from_noisy_sums_and_rare_categories_have_no_name(noisy: Any) -> None:
    layout: Any = {
        "a": {"kind": "category", "categories": [*"xyz"]},
        "b": {"kind": "number", "edges": [10, 14, 18, 22]},
    }
    noisy.sums = {
        "a": Tally(50, Moments(48, 0, 0), np.array([30, 10, 8, 0])),
        "b": Tally(50, Moments(40, 13, 4), np.array([31, 5, 4])),
    }
    # a category is named from 5 + 2 * 2.24 rows, where 2.24 is the quantile of 1 - 0.05 / 4
    found = noise.noisy_figures(
        None, layout, StatisticsOptions(min_count=5, epsilon=1, delta=0.05, quantiles=[0.5]), 2
    )
    assert (layout["a"]["categories"], found["a"]) == (
        ["x", "y"],
        {"count": 48, "missing": 2, "counts": [30, 10, 8]},
    )
    assert found["b"] == {"count": 40, "missing": 10, "counts": [31, 5, None], "mean": 13} | {
        "std": pytest.approx(2),
        "quantiles": {"50%": pytest.approx(10 + 4 * 20 / 31)},
    }
    assert noisy.numbers == 1 + (1 + 4) + (1 + 3 + 2)


@pytest.mark.parametrize(("size", "keys"), [(8, []), (9, ["count", "missing"])])
def test_a_public_layout_stays_and_few_rows_have_no_figures(noisy: Any, size: int, keys: list[str]) -> None:
    layout: Any = {"a": {"kind": "category", "categories": ["x"]}, "b": {"kind": "number"}}
    noisy.sums = dict.fromkeys("ab", Tally(9, Moments(size, 0, 0), np.array([1, size - 1])))
    found = noise.noisy_figures(None, layout, StatisticsOptions(min_count=5, epsilon=1), 2, public=True)
    assert (list(found["b"]), layout) == (
        keys,
        {"a": {"kind": "category", "categories": ["x"]}, "b": {"kind": "number"}},
    )
