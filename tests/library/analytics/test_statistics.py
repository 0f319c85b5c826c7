from __future__ import annotations

import json
from typing import Any

import numpy as np
import pytest
from dp_accounting import get_epsilon_gaussian
from hypothesis import example, given, settings
from hypothesis import strategies as st
from scipy.optimize import linprog

from roleml.core.role.exceptions import CallerError, HandlerError
from roleml.library.analytics.integers import pack, unpack
from roleml.library.secure.messages import Receipt
from roleml.library.statistics import noise
from roleml.library.statistics.hiding import hide_groups
from roleml.library.statistics.roles import StatisticsServer
from tests.library.analytics.clinics import patients, together

THREE = [patients(size, seed) for seed, size in enumerate((300, 200, 150))]
SECURE = {"updates": ["secure-sum"]}


def assert_equal(column: Any, figures: Any, values: Any) -> None:
    present = values[~np.isnan(values)]
    assert (figures["count"], figures["missing"]) == (len(present), len(values) - len(present))
    assert [figures["mean"], figures["std"]] == pytest.approx([present.mean(), present.std(ddof=1)], 1e-10, 0)
    wanted = np.quantile(present, [0.05, 0.25, 0.5, 0.75, 0.95])
    assert list(figures["quantiles"].values()) == pytest.approx(wanted, 1e-10, 0)
    counts = np.histogram(present, [-np.inf, *column["edges"][1:-1], np.inf])[0]
    assert figures["counts"] == counts.tolist()


def test_the_figures_of_ten_unequal_clients_are_those_of_the_whole_table(clinics: Any) -> None:
    tables = [patients(2 + 5 * number**2, number) for number in range(10)]
    for each in tables:
        risk = each["risk"]
        each |= {
            "far": 1e9 + risk.round(1),
            "tiny": -1e-12 * risk**2,
            "skewed": 9.0**risk,
            "same": risk * 0 + 2,
        }
    columns, whole = clinics(StatisticsServer({"min_count": 1}), tables).run()["columns"], together(tables)
    for name in whole.keys() - {"ward"}:
        assert_equal(columns[name], columns[name]["all"], whole[name])
        assert_equal(columns[name], columns[name]["clients"]["c7"], tables[7][name])
    assert columns["ward"]["all"]["counts"] == [*np.unique(whole["ward"], return_counts=True)[1], 0]
    assert sum(map(bool, columns["far"]["all"]["counts"])) >= 8
    assert not any(column["differences"] for column in columns.values())


def test_a_secure_study_has_the_same_totals_and_no_single_answers(clinics: Any) -> None:
    silent = dict.fromkeys(range(3), ())
    study = clinics(StatisticsServer(**SECURE), THREE, share=silent)
    assert study.run()["columns"] == clinics(StatisticsServer(), THREE, share=silent).run()["columns"]
    assert {type(answer) for _, phase, answer in study.seen if phase in ("counts", "names", "tally")} == {
        Receipt
    }


@pytest.mark.parametrize(
    ("phase", "after", "options"),
    [
        *((phase, 0, {}) for phase in ("describe", "counts", "names", "tally", "show")),
        ("counts", 9, {}),
        *((phase, 1, SECURE) for phase in ("counts", "share", "mask", "unmask")),
    ],
)
def test_a_client_that_leaves_is_in_no_figure(clinics: Any, phase: str, after: int, options: Any) -> None:
    study = clinics(StatisticsServer(**options), THREE).at(2, phase, after=after).run()
    assert (study["clients"], study["absent"]) == (["c0", "c1"], ["c2"])
    assert study["columns"] == clinics(StatisticsServer(), THREE[:2]).run()["columns"]


def test_too_many_failing_clients_end_the_run_with_their_error(clinics: Any) -> None:
    study = clinics(StatisticsServer(), THREE)
    study.before = lambda number, phase: number and phase == "tally" and 1 / 0
    with pytest.raises(HandlerError, match=r"needs 2 clients and has 1; c1/trainer failed.*division by zero"):
        study.run()


def test_a_client_with_keys_refuses_plain_sums(clinics: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ROLEML_KEYS", "keys")
    with pytest.raises(HandlerError, match="answers only in secure sums"):
        clinics(StatisticsServer(), THREE).run()


@pytest.mark.parametrize("name", ["age", "ward"])
def test_a_column_that_one_client_lacks_is_missing_there(clinics: Any, name: str) -> None:
    tables = [{key: each for key, each in THREE[0].items() if key != name}, *THREE[1:]]
    column = clinics(StatisticsServer(), tables).run()["columns"][name]
    assert (column["lacking"], column["all"]["count"], column["all"]["missing"]) == (["c0"], 350, 300)
    assert column["differences"] == []


@pytest.mark.parametrize("options", [{}, {"epsilon": 8}])
def test_nobody_differs_because_a_silent_client_lacks_a_column(clinics: Any, options: Any) -> None:
    tables = [{"age": np.arange(900.0)}] + [{"age": np.arange(900.0), "ward": ["a"] * 900}] * 2
    ward = clinics(StatisticsServer(options), tables, share={0: []}).run()["columns"]["ward"]
    assert (ward["lacking"], ward["differences"]) == (["c0"], [])


def test_clients_that_read_a_column_differently_are_named(clinics: Any) -> None:
    with pytest.raises(HandlerError, match="'age' is a number at c0 and a category at c1; set 'types"):
        clinics(StatisticsServer(), [THREE[0], {**THREE[1], "age": THREE[1]["ward"]}]).run()


def test_categories_are_named_if_all_clients_together_have_enough(clinics: Any) -> None:
    common = ["a"] * 40 + ["spread"] * 2
    wards = [common + ["Zürich 東"] * 30, common + ["secret"] * 4, common + ["private"] * 3]
    study = clinics(StatisticsServer(), [{"ward": each} for each in wards])
    column = study.run()["columns"]["ward"]
    assert (column["categories"], column["all"]["counts"]) == (["Zürich 東", "a", "spread"], [30, 120, 6, 7])
    assert column["clients"]["c1"]["counts"] == [0, None, None, None]  # 40 would reveal the 2 of c0
    spelled = b"".join(bytes(answer[1].tolist()) for _, phase, answer in study.seen if phase == "names")
    assert b"spread" in spelled
    assert "secret" not in f"{spelled!r}{study.seen}{study.result}"


def test_a_client_with_too_few_rows_does_not_follow_from_the_others(clinics: Any) -> None:
    study = clinics(StatisticsServer(), [*THREE, patients(2, 9)])
    age = study.run()["columns"]["age"]
    assert age["all"]["count"] == 652
    assert [name for name, figures in age["clients"].items() if not figures] == ["c2", "c3"]
    assert [answer["own"]["age"] for *who, answer in study.seen if who == [3, "show"]] == [{}]


def test_the_mean_does_not_reveal_a_rare_value(clinics: Any) -> None:
    column = clinics(StatisticsServer(), [{"ill": [0] * 98 + [1, 1]}]).run()["columns"]["ill"]
    assert column["all"].keys() == {"count", "missing", "counts", "quantiles"}
    assert not {2, 98} & set(column["all"]["counts"])


@pytest.mark.parametrize(
    "values",
    [[1] * 50 + [2] * 2 + [3] * 40, [0] * 50 + [50] * 2 + [100] * 40, [0] * 6 + [1] * 3, [0] * 6 + [137.5]],
)
def test_no_mean_reveals_a_hidden_count_or_value_of_a_client(clinics: Any, values: list[float]) -> None:
    usual = sorted(set(values) - {137.5}) * 20 + [300.5, 400.5] * 9 * (137.5 in values)
    tables = [{"x": values}, {"x": usual}, {"x": usual * 2}]
    column = clinics(StatisticsServer(), tables).run()["columns"]["x"]
    assert column["all"]["mean"] == pytest.approx(np.mean(values + usual * 3))
    assert [name for name, each in column["clients"].items() if each.keys() & {"mean", "std"}] == ["c2"]


def published(counts: Any, silent: int) -> Any:
    """Return the counts of all, and of the clients that are not silent, with NaN for hidden ones."""
    rows = [np.sum(counts, axis=0).tolist(), *counts[silent:]]
    total, *clients = every = [{"count": sum(row), "counts": row} for row in rows]
    hide_groups({"kind": "category", "all": total, "clients": dict(enumerate(clients))}, 5)
    return np.array([each["counts"] for each in every], float)


CELLS = st.one_of(st.integers(0, 5), st.integers(0, 60))


@settings(max_examples=25)
@given(
    st.lists(st.lists(CELLS, min_size=4, max_size=4).filter(lambda r: sum(r) > 4), min_size=1, max_size=4),
    st.integers(0, 1),
)
@example([[545, 7, 0, 0], [0, 0, 11, 300], [140, 2, 0, 0]], 0)
@example([[1, 1, 1, 2], [0, 0, 0, 50]], 1)
@example([[1, 30, 0, 0], [1, 30, 9, 0], [1, 0, 9, 9], [2, 0, 0, 9]], 0)
def test_no_small_count_follows_from_all_visible_ones(counts: list[list[int]], silent: int) -> None:
    """Find the least and the largest value of each small count with a linear program."""
    seen, (clients, bins) = published(counts, silent), np.shape(counts)
    cells = np.eye(clients * bins).reshape(clients, bins, -1)
    forms = np.concatenate([cells.sum(axis=0)[None], cells[silent:]])
    hidden, truth = np.isnan(seen), np.ravel(counts)
    assert (seen[~hidden] == forms[~hidden] @ truth).all()
    assert not np.isin(seen, [1, 2, 3, 4]).any()
    known = np.vstack([forms[~hidden], cells.sum(axis=1)])
    filled = forms[hidden & ~hidden.all(axis=1, keepdims=True) & (forms @ truth > 0)]
    for form in (form for form in [*forms[0], *np.vstack(cells)] if 0 < form @ truth < 5):
        least, most = (
            sign * linprog(sign * form, -filled, -np.ones(len(filled)), known, known @ truth).fun
            for sign in (1, -1)
        )
        assert most - least > 0.99


def test_hiding_spares_the_totals_and_the_large_groups_where_it_can() -> None:
    seen = published([[90, 40, 8, 2], [80, 30, 9, 7], [70, 50, 20, 30]], 0)
    assert np.argwhere(np.isnan(seen)).tolist() == [[1, 2], [1, 3], [2, 2], [2, 3]]


def test_a_finding_does_not_reveal_a_small_group(clinics: Any) -> None:
    tables = [{"sex": ["f"] * 48 + ["m"] * 2}, {"sex": ["f"] * 13 + ["m"] * 87}]
    [found] = clinics(StatisticsServer(), tables).run()["columns"]["sex"]["differences"]
    assert (found["exact"], {found["share"], found["others"]} in ({1, 0.15}, {0, 0.85})) == (False, True)


def test_own_figures_and_extremes_need_consent(clinics: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    both = ["own", "extremes"]
    study = clinics(StatisticsServer({"quantiles": [1e-9, 0.5]}), THREE, share={0: both, 2: []})
    risk = study.run()["columns"]["risk"]
    assert {name: each.get("max") for name, each in risk["clients"].items()} == {
        "c0": THREE[0]["risk"].max(),
        "c1": None,
    }
    assert ("max" in risk["all"], list(risk["all"]["quantiles"])) == (False, ["50%"])
    everybody = dict.fromkeys(range(3), both)
    risk = clinics(StatisticsServer(), THREE, share=everybody).run()["columns"]["risk"]
    assert risk["all"]["min"] == together(THREE)["risk"].min()
    monkeypatch.setenv("ROLEML_SHARE", "none")
    risk = clinics(StatisticsServer(), THREE, share=everybody).run()["columns"]["risk"]
    assert ("min" in risk["all"], risk["clients"]) == (False, {})


def test_only_the_client_that_differs_is_named(clinics: Any) -> None:
    first, second, third = THREE
    tables = [
        {**first, "sugar": first["sugar"] * 18},
        {**second, "ward": np.where(second["age"] > 50, "x", second["ward"])},
        {**third, "age": np.where(np.arange(150) % 2, np.nan, third["age"])},
    ]
    columns = clinics(StatisticsServer(), tables).run()["columns"]
    found = [(name, each["client"], each["in"]) for name in columns for each in columns[name]["differences"]]
    assert found == [("age", "c2", "missing"), ("sugar", "c0", "values"), ("ward", "c1", "values")]


def test_a_given_range_changes_only_the_histogram(clinics: Any) -> None:
    age = clinics(StatisticsServer({"ranges": {"age": [30, 70]}, "bins": 4}), THREE).run()["columns"]["age"]
    assert age["edges"] == [30, 40, 50, 60, 70]
    assert_equal(age, age["all"], together(THREE)["age"])
    with pytest.raises(CallerError, match=r"'ranges' has 'agee'.*'age'"):
        clinics(StatisticsServer({"ranges": {"agee": [0, 1]}}), THREE).run()


def test_noisy_figures_are_near_the_true_ones(clinics: Any) -> None:
    tables = [patients(5000, seed) for seed in range(2)]
    tables[0]["ward"][:6] = "secret"
    both = dict.fromkeys(range(2), ("own", "extremes"))
    first, second = (clinics(StatisticsServer({"epsilon": 4}), tables, share=both).run() for _ in range(2))
    age, ages = first["columns"]["age"]["all"], together(tables)["age"]
    assert [age["mean"], age["std"], age["quantiles"]["50%"]] == pytest.approx(
        [ages.mean(), ages.std(), 55], abs=5
    )
    assert age["mean"] != second["columns"]["age"]["all"]["mean"]
    assert first["columns"]["ward"]["categories"] == list("abcde")
    assert '"max"' not in json.dumps(first, allow_nan=False)


def test_noise_leaves_the_quantiles_of_values_far_from_zero(clinics: Any) -> None:
    days = np.random.default_rng(0).integers(19800, 20200, 5000)
    day = clinics(StatisticsServer({"epsilon": 4}), [{"day": days}]).run()["columns"]["day"]["all"]
    assert [day["quantiles"]["25%"], day["quantiles"]["75%"], day["std"]] == pytest.approx(
        [19900, 20100, days.std()], abs=40
    )


def test_the_noise_covers_all_that_an_extreme_row_changes(
    clinics: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    released: list[Any] = []
    monkeypatch.setattr(noise, "add_noise", lambda values, std: released.append(values / std) or values)
    rows = patients(3000)
    for table in (rows, together([rows, {"age": [1e9], "sugar": [1e9], "ward": ["a"], "risk": [-1e9]}])):
        clinics(StatisticsServer({"epsilon": 2}), [table]).run()
    without, with_it = np.concatenate(released).reshape(2, -1)
    assert get_epsilon_gaussian(1 / np.linalg.norm(with_it - without), 1e-5 / 2) == pytest.approx(2, 1e-6)


@pytest.mark.parametrize(
    "answer", [None, [1, 2], pack(np.arange(20)), [np.array([255], np.uint8), np.arange(1)]]
)
def test_a_malformed_row_is_refused(answer: Any) -> None:
    with pytest.raises(ValueError, match="not a row of 8 integers"):
        unpack(answer, 8)
