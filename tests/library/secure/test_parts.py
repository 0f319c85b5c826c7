"""The parts of a secure sum, one at a time: files of keys, vectors, means, and the phases of a role."""

from __future__ import annotations

import math
import os
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.secure.ciphers import KeyPair
from roleml.library.secure.graph import Graph, sparse_sizes
from roleml.library.secure.identity import read_identity, write_keys
from roleml.library.secure.means import means_of, metric_terms
from roleml.library.secure.messages import (
    Field,
    ForgeryError,
    Plan,
    PublicKeys,
    TooFewClientsError,
    least_threshold,
)
from roleml.library.secure.role import Summand
from roleml.library.secure.server import ServerSide
from roleml.library.secure.vector import Vector, checked
from tests.actors import DEADLINE_S, Probe
from tests.library.conftest import Host
from tests.library.secure.sums import Sum

A, B, C, D = (f"client{number}/trainer" for number in range(4))


def test_keys_are_kept_unless_they_are_rotated_or_removed(tmp_path: Path) -> None:
    folder = tmp_path / "new" / "keys"
    assert write_keys(folder, ["a", "b", "c"]) == ["a", "b", "c"]
    before = {name: read_identity(folder, name).sign(b"text") for name in "ab"}
    assert write_keys(folder, ["a", "b", "d"], rotate=["b"], remove=["c"]) == ["b", "d"]
    assert sorted(file.name for file in folder.iterdir()) == ["a.key", "b.key", "d.key", "public.txt"]
    identity = read_identity(folder, "d")
    identity.verify("a/r", before["a"], b"text", "the text")
    with pytest.raises(ForgeryError, match=r"b/r has not signed the text: .* public\.txt is out of date"):
        identity.verify("b/r", before["b"], b"text", "the text")
    with pytest.raises(ForgeryError, match="c/r has no key"):
        identity.require_known(["a/r", "c/r"])
    assert os.name != "posix" or (folder / "d.key").stat().st_mode & 0o077 == 0


@pytest.mark.parametrize(
    ("file", "content", "text"),
    [
        ("a.key", None, "cannot read .*a.key"),
        ("public.txt", None, "cannot read .*public.txt"),
        ("a.key", "z" * 64, "a.key is damaged"),
        ("a.key", "0" * 62, "a.key is damaged"),
        ("public.txt", "a:00", "public.txt is damaged"),
        ("a.key", "0" * 64, "a.key does not match"),
        ("public.txt", "\n", "a.key does not match"),
    ],
)
def test_a_missing_or_damaged_file_of_keys_is_named(
    tmp_path: Path, file: str, content: Any, text: str
) -> None:
    write_keys(tmp_path, ["a"])
    (tmp_path / file).unlink()
    if content is not None:
        (tmp_path / file).write_text(content)
    with pytest.raises(ValueError, match=text):
        read_identity(tmp_path, "a")


@pytest.mark.parametrize("key", [b"short", bytes(32)], ids=["short", "zero"])
def test_an_invalid_public_key_is_a_forgery(key: bytes) -> None:
    with pytest.raises(ForgeryError, match="the key of b is not a valid key"):
        KeyPair(bytes(range(32))).agree("b", key)


@pytest.mark.parametrize(
    ("samples", "value", "term"),
    [
        (4, 0.5, [2, 4, 1]),
        (4, np.array([0.5]), [2, 4, 1]),
        (0, 0.5, [0, 0, 0]),
        (4, math.nan, [0, 0, 0]),
        (4, -(2.0**88), [0, 0, 0]),
        (4, "text", None),
        (4, np.ones(2), None),
    ],
)
def test_only_single_finite_numbers_count_in_a_mean(samples: int, value: Any, term: Any) -> None:
    assert metric_terms(samples, {"x": value}) == {"samples": samples} | ({"metrics.x": term} if term else {})


@pytest.mark.parametrize(("total", "mean"), [([6, 4, 2], 1.5), ([6, 4, 1], math.nan), ([0, 0, 2], math.nan)])
def test_a_mean_needs_two_clients_with_samples(total: list[int], mean: float) -> None:
    found = means_of({"samples": np.array(4.0), "metrics.x": np.array(total, float)})
    np.testing.assert_equal(found, {"x": (mean, total[2])})


@pytest.mark.parametrize("value", [True, np.uint8(3), 2**62, 2.0**89, np.float16(1)])
def test_real_numbers_of_any_type_can_be_summed(value: Any) -> None:
    assert checked({"x": value}) == {"x": value}


@pytest.mark.parametrize(
    "damage",
    [{"rows": None}, {"rows": np.ones((2, 3), "<u2")}, {"rows": np.ones((2, 2), "<u4")}, {"wide": "x" * 24},
     {"wide": bytes(23)}],
)  # fmt: skip
def test_a_vector_of_another_form_adds_nothing(damage: Any) -> None:
    own, total = (Vector([Field("n", (2,), True), Field("x", (), False)], 32) for _ in range(2))
    own.fill({"n": np.array([70_000, -3]), "x": np.array(-0.25)}, 2)
    packed = dict(zip(["rows", "wide"], own.packed(), strict=True))
    with pytest.raises(ValueError, match="do not have the size of the sum"):
        total.add(**packed | damage)
    total.add(**packed)
    np.testing.assert_equal(total.arrays(1), {"n": [70_000, -3], "x": -0.25})


@pytest.mark.parametrize(("clients", "least"), [(1, 2), (2, 2), (3, 2), (4, 3), (6, 4), (9, 6), (100, 66)])
def test_the_threshold_is_two_thirds_and_a_majority(clients: int, least: int) -> None:
    assert least_threshold(clients) == least


def graph_of(clients: int) -> Graph:
    keys = dict.fromkeys(map(str, range(clients)), PublicKeys(b"", b"", b"", b""))
    return Graph(Plan(keys, (), 64, least_threshold(clients)))


def test_up_to_64_clients_are_all_neighbours() -> None:
    assert (len(graph_of(64).holders("0")), graph_of(64).needed) == (64, 42)
    assert (len(set(graph_of(65).holders("0"))), graph_of(65).needed) == (
        2 * sparse_sizes(65)[0] + 1,
        sparse_sizes(65)[1],
    )
    assert sparse_sizes(6) == (6, 4)  # too few for a sparse graph


def test_neighbours_are_the_nearest_on_the_ring_and_two_longer_gaps_divide_it() -> None:
    graph, (reach, _) = graph_of(300), sparse_sizes(300)
    ring = sorted(graph.points, key=graph.points.__getitem__)
    assert [graph.points[name] for name in ring] == list(range(1, 301))
    assert graph.holders(ring[0]) == ring[-reach:] + ring[: reach + 1]
    for step, linked in ((reach, True), (reach + 1, False), (-reach, True), (-reach - 1, False)):
        assert graph.connects([ring[0], ring[step]]) == linked


@pytest.mark.parametrize(("demand", "asked", "threshold"), [(2, 2, 3), (4, 2, 4), (5, 2, 3), (2, 4, 4)])
def test_a_sum_follows_the_strictest_threshold_that_it_can_meet(
    demand: int, asked: int, threshold: int
) -> None:
    receipts = Sum(4, signed=False).receipts
    receipts[A] = replace(receipts[A], threshold=demand, bits=16)
    plan = ServerSide(receipts, asked).plan
    assert (plan.threshold, plan.bits) == (threshold, 64)


def test_a_client_refuses_a_threshold_above_the_number_of_clients() -> None:
    each = Sum(3)
    plan = ServerSide(each.receipts).plan
    assert each.clients[A].share(replace(plan, threshold=3)).keys() == {B, C}
    with pytest.raises(ValueError, match="the threshold is 4 of 3"):
        each.clients[B].share(replace(plan, threshold=4))


@pytest.mark.parametrize("sharers", [[B, C, D], [A, B, C, "new/trainer"]])
def test_a_client_masks_only_for_a_list_with_itself_and_without_strangers(sharers: list[str]) -> None:
    (each := Sum(4, signed=False)).run(until="mask")
    with pytest.raises(ValueError, match="does not follow from the last phase's list"):
        each.call(A, "mask", sharers=sharers)
    with pytest.raises(ValueError, match="out of order"):  # there is no second attempt
        each.call(A, "mask")


@pytest.mark.parametrize(
    ("wrong", "change"),
    [
        ("share", lambda answer: dict.fromkeys(answer, "text")),
        ("share", lambda answer: {**answer, "new": b""}),
        ("share", list),
        ("mask", lambda answer: answer._replace(signature=None)),
        ("unmask", lambda answer: dict(list(answer.items())[1:])),
    ],
    ids=range(5),
)
def test_an_answer_with_one_wrong_part_is_rejected(wrong: str, change: Any) -> None:
    with pytest.raises(ValueError, match="its answer"):
        Sum(3).run(change=lambda phase, _, answer: change(answer) if phase == wrong else answer)


def test_a_sum_ends_if_all_neighbours_of_a_client_have_left() -> None:
    server = ServerSide(Sum(300, signed=False).receipts)
    graph, phases = Graph(server.plan), server.phases()
    phase = next(phases)
    for name in {A} | phase.requests.keys() - set(graph.holders(A)):
        phase.take(name, dict.fromkeys(set(graph.holders(name)) - {name}, b""))
    with pytest.raises(TooFewClientsError, match="too few of them are neighbours"):
        next(phases)


def test_a_role_answers_only_its_caller_and_only_in_the_order_of_the_phases(host: Host) -> None:
    site, server, other = Summand(), Probe(), Probe()
    host("a", {"site": site, "server": server, "other": other})

    def ask(caller: Probe, phase: str, **request: Any) -> Any:
        return caller.call_task("site", "secure-sum", {"phase": phase, **request}).result(DEADLINE_S)

    assert ask(server, "share") is None
    with pytest.raises(ValueError, match="'bits' is 8"):
        site.hold(server.id, {"n": 1}, bits=8)
    site.hold(server.id, {"n": 1})
    assert ask(other, "share") is None
    with pytest.raises(rml.CallerError, match="has no phase 'reveal'"):
        ask(server, "reveal")
    with pytest.raises(rml.CallerError, match="leaves the secure sum: the phase 'unmask' is out of order"):
        ask(server, "unmask", survivors=[], signatures={})
    assert ask(server, "share") is None  # its secrets are gone
