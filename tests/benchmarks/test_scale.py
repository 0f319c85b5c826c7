"""The figures for many actors: their calculation and tables, and a small fleet that leaves nothing behind."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from benchmarks.messaging import scale
from tests.broker.node import Node


def a_run(members: int, **more: Any) -> Any:
    held = scale.Holdings(2, 3 * members, 10 * members, 4 * members, members**2, 1, 0, 1000 * members, 7, 5)
    nothing = scale.Holdings(0, 0, 0, 2, 0, 0, 0, 0, 0, 0)
    plain = scale.Run(
        members, 23, 50 * members, 2.0 * members, 1.0, 1.0, scale.Usage(1, 2, 3, 1.0), held,
        0.1, 5000.0, 0.1, 0.2, 2_000_000, 0.8, 1.0, 2.0, 3.0, 1.0, 3 * members, nothing,
    )  # fmt: skip
    return replace(plain, **more)


def line(name: str) -> Any:
    return next(each for each in scale.LINES if each.name == name)


def test_quadratic_and_linear_growth_are_distinguished() -> None:
    runs = [a_run(members) for members in (25, 50, 100)]
    assert scale.growth(line("broker: queues"), runs) == pytest.approx(1.0)
    assert scale.growth(line("broker: bindings"), runs) == pytest.approx(2.0)
    assert scale.slope(line("broker: queues"), runs) == pytest.approx(10.0)
    assert scale.slope(line("start, s"), runs) == pytest.approx(2.0)
    assert scale.growth(line("broker afterwards: anything else"), runs) is None


def test_everything_except_shared_exchanges_counts_as_left_behind() -> None:
    run = a_run(25)
    assert run.remains == 0
    for what in ("connections", "channels", "queues", "exchanges", "bindings", "messages"):
        more = replace(run.left, **{what: getattr(run.left, what) + 1})
        assert replace(run, left=more).remains == 1


def test_the_tables_have_a_column_for_each_fleet_and_name_the_broker() -> None:
    runs = [a_run(members) for members in (25, 50)]
    piece = scale.Piece("channel", 26_000.0, 4.0, 0.0, 0.001)
    text = scale.tables(runs, [a_run(12)], [piece], "3.10.8")
    assert "RabbitMQ 3.10.8" in text
    assert "| actors | 25 | 50 | each further one | exponent |" in text
    assert "| broker: queues | 250 | 500 | 10 | 1.00 |" in text
    assert "| 12 | 23 | 600 | 24.0 |" in text
    assert "| channel | 26.0 | 4.0 | 0.0 | 1.00 |" in text


def test_each_member_has_as_many_subscribers_as_subscriptions_mostly_in_other_processes() -> None:
    plan = scale.Plan("s", 12, 4, 3)
    listened_to = [name for number in range(12) for name in plan.neighbours_of(number)]
    assert {listened_to.count(plan.name(number)) for number in range(12)} == {4}
    assert sorted(number for process in range(3) for number in plan.of_process(process)) == list(range(12))
    assert plan.subscriptions == 12 * (4 + 2 * 4)
    assert plan.neighbours_of(0) == ["s-1", "s-2", "s-3", "s-4"]
    everybody = scale.Plan("s", 5, 23, 1)
    assert everybody.neighbours_of(4) == ["s-0", "s-1", "s-2", "s-3"]


@pytest.mark.long
def test_a_small_fleet_starts_works_loses_a_process_and_leaves_nothing(breakable_node: Node) -> None:
    run = scale.run(breakable_node, scale.Plan("fleet", 6, 2, 2), 3)
    assert run.subscriptions == 6 * 8
    # Each member has two roles with two queues, and an inbox. The hub has an inbox, a process two queues.
    assert run.held.queues == 6 * 5 + 1 + 3 * 2
    assert (
        run.held.exchanges == 6 * 5 + 5 + 2
    )  # two for each event, and one for the roll calls of each source
    assert run.held.connections == 2 * 3
    assert run.uploaded_bytes < 1.1 * scale.PAYLOAD_BYTES
    assert run.waiting == 6 * 3
    assert run.remains == 0, run.left
