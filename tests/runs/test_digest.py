"""A report's digest of a record: curves of a limited size, and the work of each participant."""

from __future__ import annotations

import math
from typing import Any

import pytest

from roleml.core.context import RoleInstanceID
from roleml.library.recorder.entries import Entry
from roleml.runs.reading.curves import MOST_DRAWN, MOST_POINTS, Curve, Values, in_order, with_bands
from roleml.runs.reading.digest import LATE_S, Digester, Share, Span
from roleml.runs.reading.scores import is_detail

SERVER, CLIENT = RoleInstanceID("s", "boss"), RoleInstanceID("c", "hand")


def curve(*values: tuple[str, float, float]) -> Curve:
    collected = Values()
    for each in values:
        collected.add(*each)
    return collected.curve("role", "loss")


def round_at(time: float) -> Entry:
    return Entry(time, SERVER, int(time), {"participants": [str(CLIENT)]})


def work_at(time: float, seconds: float = 1.0) -> Entry:
    return Entry(time, CLIENT, None, {"seconds": seconds})


def logged(step: int, **values: Any) -> Entry:
    return Entry(100.0 + step, SERVER, step, values)


def test_values_without_steps_are_counted_for_each_actor() -> None:
    entries = [
        Entry(0, RoleInstanceID(actor, "role"), None, {"loss": loss}) for loss, actor in enumerate("aba", 5)
    ]
    (found,) = Digester().add(entries).curves
    assert found == Curve("role", "loss", {"a": [(1, 5), (2, 7)], "b": [(1, 6)]}, last=[7, 6])


def test_values_of_one_step_are_a_mean_with_a_band() -> None:
    found = curve(("a", 2, 3), ("a", 2, 8), ("a", 2, 1))
    assert (found.series, found.last) == ({"a": [(2, 4)]}, [4])
    assert found.bands == {"lowest to highest": ([(2, 1)], [(2, 8)])}
    assert curve(("a", 2, 3), ("a", 2, 8), ("b", 2, 1)).bands == {}


def test_the_ninth_actor_turns_all_lines_into_their_mean() -> None:
    values = [(f"c{n}", 1, n) for n in range(1, 10)]
    assert list(curve(*values[:8]).series) == [name for name, _, _ in values[:8]]
    assert curve(*values).series == {"mean of 9": [(1, 5)]}


@pytest.mark.parametrize("value", [math.nan, math.inf, MOST_DRAWN, -MOST_DRAWN])
def test_a_diverged_value_is_counted_and_makes_a_curve_not_constant(value: float) -> None:
    assert curve(("a", 1, 2), ("a", 2, 2)).constant == 2
    found = curve(("a", 1, 2), ("a", 2, value))
    assert (found.series, found.left_out, found.constant) == ({"a": [(1, 2)]}, 1, None)


def test_neighbours_share_a_point_as_soon_as_there_are_too_many() -> None:
    values = [("a", step, 3 * step) for step in range(1000, 1001 + MOST_POINTS)]
    assert len(curve(*values[:-1]).series["a"]) == MOST_POINTS
    pairs = [(step, 3 * step) for step in range(1001, 1000 + MOST_POINTS, 2)]
    assert curve(*values).series["a"] == [*pairs, values[-1][1:]]


def test_numbers_in_names_are_sorted_by_value() -> None:
    assert in_order(["c10", "d1", "c2", "c"]) == ["c", "c2", "c10", "d1"]


@pytest.mark.parametrize(
    ("name", "names", "detail"),
    [
        ("a.worst", ["a", "a.q1"], True),
        ("a.own", ["a", "a.q1"], False),
        ("a.worst", ["a"], False),
        ("a.q1", ["a.q1"], False),
        ("a.count", ["a", "a.q1"], True),
        ("a.count", ["a"], False),
    ],
)
def test_a_detail_needs_its_metric_and_a_quartile(name: str, names: list[str], detail: bool) -> None:
    assert is_detail(name, names) is detail


def test_the_spread_over_clients_is_one_curve_with_a_band() -> None:
    names = ["a", "a.q1", "a.q3", "a.worst", "b"]
    curves = {name: Curve("r", name, {"s": [(1, n)]}, constant=n) for n, name in enumerate(names)}
    bands = {"middle half of the clients": ([(1, 1)], [(1, 2)])}
    series = {"mean": [(1, 0)], "worst client": [(1, 3)]}
    assert with_bands(curves) == [Curve("r", "a", series, bands=bands), curves["b"]]


def test_work_is_summed_and_a_run_begins_with_its_first_work() -> None:
    digest = Digester().add([work_at(10, 4), work_at(20, 2), work_at(21, 0)])
    assert digest.shares == [Share(CLIENT, 2, 6, 4, 0, 0)]
    assert digest.shares[0].mean_s == 3
    assert (digest.spans, digest.times) == ([Span(CLIENT, 6, 4), Span(CLIENT, 18, 2)], (6, 21))
    assert (digest.curves, digest.actors) == ([], {"c"})


def test_a_digest_is_made_again_only_after_new_entries() -> None:
    digester = Digester()
    empty = digester.add([])
    assert digester.add([]) is empty
    assert (empty.times, digester.add([work_at(5, 0)]).times) == ((), (5, 5))


@pytest.mark.parametrize(
    ("entries", "missing"),
    [
        ([work_at(9), round_at(10), work_at(19), round_at(20)], 0),
        ([work_at(9), round_at(10), round_at(20)], 1),
        ([work_at(10), round_at(10), round_at(20)], 1),
        ([round_at(10), round_at(20)], 2),
        ([round_at(10), round_at(20), work_at(9), work_at(19)], 0),
        ([round_at(10), round_at(20), work_at(19), work_at(19.5)], 1),
        ([round_at(10), round_at(20), work_at(20 + LATE_S)], 1),
        ([round_at(10), round_at(20), work_at(21)], 2),
    ],
)
def test_a_round_is_missed_unless_work_ends_in_it_however_late_its_entry(
    entries: list[Entry], missing: int
) -> None:
    (share,) = Digester().add(entries).shares
    assert (share.source, share.asked, share.missing) == (CLIENT, 2, missing)


def test_a_continued_run_loses_its_later_steps_and_its_test() -> None:
    digester = Digester()
    digester.add([logged(step, loss=step, **{f"only{step}": 1}) for step in (1, 2, 3)])
    assert digester.add([logged(3, chosen_step=2, loss=9), work_at(200)]).tested == {
        "chosen_step": 2,
        "loss": 9,
    }
    digest = digester.add([logged(2, steps=5, participants=[])])
    assert digest.tested == {}
    assert [(each.name, each.series) for each in digest.curves] == [("loss", {"s": [(1, 1), (2, 2)]})]
