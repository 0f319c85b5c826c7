"""Rows of integers, the search with sums of counts, and a server whose clients fail."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.logs import logged_warnings
from roleml.core.role.exceptions import CallerError
from roleml.library.analytics.integers import Moments, moments, pack, unpack
from roleml.library.analytics.search import Columns, find_categories, find_values
from roleml.library.analytics.server import TableServer
from roleml.library.analytics.table import by_name, common_kinds, read_columns
from roleml.library.statistics.figures import exact_figures
from roleml.library.statistics.options import StatisticsOptions
from roleml.library.statistics.roles import StatisticsClient
from tests.actors import at, wait_until


@pytest.fixture(autouse=True)
def _no_warnings() -> Iterator[None]:
    logged_warnings.clear()
    yield
    logged_warnings.clear()


def test_moments_add_up_without_losing_digits_to_a_large_mean() -> None:
    rows = [moments(-1e12 + np.array(each, float)) for each in ([1, 2], [], [3, 4, 10])]
    assert Moments.of(sum(rows)) == (5, -1e12 + 4, 10)
    assert math.isnan(Moments.of(rows[1]).mean)


@pytest.mark.parametrize(("row", "nbytes"), [([0] * 7 + [2**31 - 1], 5), ([0] * 8 + [2**31], 10), ([0], 1)])
def test_a_packed_row_has_a_bit_for_a_zero_and_the_shortest_integers(row: list[int], nbytes: int) -> None:
    packed = pack(np.array(row))
    assert (unpack(packed, len(row)).tolist(), sum(each.nbytes for each in packed)) == (row, nbytes)


def asking(*tables: Any) -> Any:
    clients = [Columns({"c": each}) for each in tables]

    def ask(question: str, length: int, **details: Any) -> Any:
        total = sum(getattr(client, question)(**details) for client in clients)
        assert len(total) == length
        return total

    return ask


def test_values_are_found_exactly_and_huge_ones_are_missing() -> None:
    ask = asking(np.array([36.6, -0.25, 1e30]), np.array([36.6, np.nan, 9e29]))
    bins = find_values(ask, ["c"], lambda _, bins: bins.counts > 0)["c"]
    assert (bins.low.tolist(), bins.counts.tolist()) == ([-0.25, 36.6, 9e29], [1, 2, 1])
    assert bins.holding([0, 1, 2, 3]).tolist() == [0, 1, 1, 2]


@pytest.mark.parametrize(("least", "found"), [(1, ["a", "rare", "é"]), (2, ["a", "é"]), (3, ["é"]), (4, [])])
def test_a_category_is_named_from_the_least_count_on(least: int, found: list[str]) -> None:
    ask = asking(np.array(["é", "a", "é", None], object), np.array(["a", "rare", "é"], object), np.zeros(0))
    assert find_categories(ask, {"c": least}) == {"c": found}


def test_a_column_that_is_missing_or_has_words_has_no_numbers() -> None:
    columns = Columns({"c": np.array(["b", None, "z"], object)})
    assert np.isnan([columns.numbers("c"), columns.numbers("x"), columns.codes("x", ["b"])]).all()
    np.testing.assert_array_equal(columns.codes("c", ["a", "b"]), [1, np.nan, np.nan])


@pytest.mark.parametrize(("value", "warns"), [(9e29, False), (1e30, True)])
def test_a_table_tells_that_huge_values_are_missing(value: float, warns: bool) -> None:
    read_columns([{"a": 1.5}, {"a": value}], target=False, test=0, validation=0).columns("all")
    assert any("has values beyond" in each for each in logged_warnings.texts()) is warns


@pytest.mark.parametrize(
    ("names", "found"), [(["x", None], ["x", "b"]), (["b", None], ["a/trainer", "b/trainer"])]
)
def test_clients_have_the_names_of_their_data_unless_two_are_equal(names: Any, found: Any) -> None:
    given = {at(f"{actor}/trainer"): {"name": name} for actor, name in zip("ab", names, strict=True)}
    assert list(by_name(given)) == found


@pytest.mark.parametrize(("target", "option"), [("c", "'task'"), (None, "'types: {c: date}'")])
def test_the_widest_table_is_the_model_for_the_kind_of_a_column(target: Any, option: str) -> None:
    kinds = {"a": {"c": "number"}, "b": {"c": "date", "d": "date"}}
    with pytest.raises(ValueError, match=f"is a date at b and a number at a; set {option}"):
        common_kinds({name: {"kinds": each, "target": target} for name, each in kinds.items()})
    with pytest.raises(ValueError, match="no client has a column"):
        common_kinds({"a": {"kinds": {}}})


@pytest.mark.parametrize(("right", "wrong"), [(1.0, 1.1), (2, 0)])
def test_a_server_needs_a_number_or_a_share_of_its_clients(right: Any, wrong: Any) -> None:
    TableServer(at_least=right)
    with pytest.raises(ValueError, match=f"'at_least' is {wrong}"):
        TableServer(at_least=wrong)


class Counting(rml.Role):
    """A client that answers with its value, after some answers that are not rows."""

    def __init__(self, value: int, failures: int) -> None:
        super().__init__()
        self.value, self.failures = value, failures

    @rml.Task(expand=True)
    def answer(self, _: Any, **question: Any) -> Any:
        self.failures -= 1
        return None if self.failures >= 0 else pack(np.array([self.value]))


def serving(host: Any, failures: int, **options: Any) -> tuple[TableServer, Counting]:
    clients = {"a": Counting(1, 0), "b": Counting(10, failures)}
    members = {"client": [at(f"server/{name}") for name in clients]}
    host("server", {**clients, "it": (server := TableServer(**options))}, relationships=members)
    wait_until(lambda: server.clients.arrivals >= 2)  # an arrival forgives the failures before it
    return server, clients["b"]


def total(server: TableServer) -> int:
    return server.completely(lambda: server.total("count", 1)).item()


@pytest.mark.parametrize(("failures", "found", "changes"), [(0, 11, 0), (1, 11, 1), (2, 1, 3)])
def test_a_client_is_left_out_after_two_failures_until_the_next_run(
    host: Any, failures: int, found: int, changes: int
) -> None:
    server, _ = serving(host, failures)
    with server.running():
        before = server.changes
        assert (total(server), server.changes - before) == (found, changes)
    with server.running():
        assert (server.changes - before, total(server)) == (changes + 1, 11)


def test_failures_count_only_in_a_row(host: Any) -> None:
    server, client = serving(host, 1)
    with server.running():
        assert total(server) == 11
        client.failures = 1
        assert total(server) == 11


@pytest.mark.parametrize("at_least", [2, 0.6])
def test_too_few_clients_end_the_work_with_the_reason(host: Any, at_least: Any) -> None:
    server, _ = serving(host, 2, at_least=at_least)
    reason = "needs 2 clients and has 1; server/b failed: the answer is not a row"
    with server.running(), pytest.raises(RuntimeError, match=reason):
        total(server)


@pytest.mark.parametrize(("at_least", "found"), [(1, 1), (2, 11)])
def test_a_server_that_waits_accepts_a_sum_of_enough_clients(host: Any, at_least: int, found: int) -> None:
    server, _ = serving(host, 1, at_least=at_least)
    server.waits = True
    with server.running():
        assert (total(server), server.changes) == (found, 2)
        with pytest.raises(CallerError, match="another run is in progress"), server.running():
            pass


def test_numbers_and_categories_share_their_sums_and_keep_their_figures() -> None:
    rng = np.random.default_rng(0)
    table = {"size": rng.normal(size=99), "state": np.array(["ill", "well"] * 49 + ["rare"], object)}
    questions, asked = StatisticsClient().questions(Columns(table)), []

    def ask(question, _, /, **details):
        asked.append(question)
        return questions[question](**details)

    def figures_of(**kinds):
        return exact_figures(ask, {name: {"kind": kind} for name, kind in kinds.items()}, StatisticsOptions())

    together = figures_of(size="number", state="category")
    assert (len(asked), together["state"]["counts"]) == (16, [49, 49, 1])
    assert together == figures_of(size="number") | figures_of(state="category")
