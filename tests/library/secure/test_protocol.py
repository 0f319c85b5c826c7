"""The protocol of secure sums: exact results, known answers, and what a client refuses."""

from __future__ import annotations

import hmac
import itertools
import math
from dataclasses import replace
from fractions import Fraction
from typing import Any

import numpy as np
import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from scipy.stats import hypergeom

from roleml.library.secure.graph import Graph, sparse_sizes
from roleml.library.secure.messages import Field, ForgeryError, TooFewClientsError, least_threshold
from roleml.library.secure.server import ServerSide
from roleml.library.secure.shares import combine, new_secret, split
from roleml.library.secure.vector import checked
from tests.library.secure.sums import Sum

PHASES = ["share", "mask", "confirm", "unmask"]
A, B, C, D, E = (f"client{number}/trainer" for number in range(5))
P = 2**256 - 189


def assert_exact(each: Sum, leaving: dict[str, int]) -> None:
    total = each.run(leaving)
    summed = sorted(each.names)[leaving.get("share", 0) + leaving.get("mask", 0) :]
    assert sorted(each.server.survivors) == summed
    assert np.array_equal(total["counts"], sum(each.values[name]["counts"] for name in summed))
    assert total["loss"].tolist() == [math.fsum(each.values[n]["loss"][i] for n in summed) for i in (0, 1)]


@pytest.mark.parametrize("bits", [16, 32, 48, 64])
def test_the_sum_is_exact_while_clients_leave_in_all_phases(bits: int) -> None:
    assert_exact(Sum(10, bits=bits, size=70_001), dict.fromkeys(PHASES, 1))


def test_the_sum_of_a_sparse_graph_is_exact_without_a_third_of_the_clients() -> None:
    each = Sum(72, signed=False)
    assert_exact(each, {"share": 8, "mask": 8, "unmask": 8})
    assert all(len(boxes) == 2 * sparse_sizes(72)[0] < 71 for boxes in each.answers["share"].values())


@pytest.mark.parametrize("phase", PHASES)
def test_a_sum_needs_two_thirds_in_each_phase(phase: str) -> None:
    assert_exact(Sum(9), {phase: 3})
    with pytest.raises(TooFewClientsError, match=f"5 of 9 clients are left in the phase '{phase}'.*needs 6"):
        Sum(9).run({phase: 4})


def test_a_third_may_leave_and_a_tenth_cannot_help_to_confirm_two_lists() -> None:
    for clients in range(5, 2000):
        assert clients - least_threshold(clients) >= math.ceil(clients / 3)
        assert 2 * least_threshold(clients) - clients > clients // 10  # the clients that confirm both


@pytest.mark.parametrize("bits", [16, 32, 48, 64])
def test_integers_whose_sum_may_overflow_are_refused(bits: int) -> None:
    def total(value: int) -> Any:
        each = Sum(4, bits=bits, size=1, signed=False)
        for values in each.values.values():
            values["counts"] = np.array([value])
        return each.run()["counts"].item()

    most = 2 ** (bits - 3)
    assert (total(most - 1), total(-most)) == (4 * most - 4, -4 * most)
    for value in (most, -most - 1, 2**64 - 1):
        with pytest.raises(ValueError, match=f"'counts' exceeds {most}, so a sum of 4 clients may not fit"):
            total(value)


def test_one_client_is_not_a_sum() -> None:
    with pytest.raises(TooFewClientsError, match="needs 2 clients, and has 1"):
        Sum(1, bits=32).run()


@pytest.mark.parametrize("value", [math.nan, -math.inf, 2.0**90, "text", 1j])
def test_values_that_cannot_be_summed_are_refused(value: Any) -> None:
    with pytest.raises(ValueError, match="'x' cannot be summed"):
        checked({"x": value})


# known answers


def interpolated(shares: dict[int, bytes]) -> bytes:
    """Return the value at 0 by Neville's scheme, in fractions."""
    xs, ys = list(shares), [Fraction(int.from_bytes(share, "big")) for share in shares.values()]
    for k in range(1, len(xs)):
        ys = [(xs[i + k] * ys[i] - xs[i] * ys[i + 1]) / (xs[i + k] - xs[i]) for i in range(len(ys) - 1)]
    return (ys[0].numerator * pow(ys[0].denominator, P - 2, P) % P).to_bytes(32, "big")


def x25519(secret: bytes, public: bytes) -> bytes:
    """Multiply a point of Curve25519 by Montgomery's ladder, in Python's integers."""
    p, u = 2**255 - 19, int.from_bytes(public, "little")
    scalar = int.from_bytes(secret, "little") & (2**254 - 8) | 2**254
    pair = [(1, 0), (u, 1)]
    for bit in map(int, f"{scalar:b}"):
        (x, z), (x2, z2) = pair[bit], pair[1 - bit]
        pair[1 - bit] = (x * x2 - z * z2) ** 2 % p, u * (x * z2 - z * x2) ** 2 % p
        pair[bit] = (x * x - z * z) ** 2 % p, 4 * x * z * (x * x + 486662 * x * z + z * z) % p
    return (pair[0][0] * pow(pair[0][1], -1, p) % p).to_bytes(32, "little")


def stream(secret: bytes, session: bytes, nbytes: int) -> bytes:
    """Return a mask, from HMAC and single blocks of AES."""
    key = hmac.digest(hmac.digest(session, secret, "sha256"), b"mask\x01", "sha256")[:16]
    counters = b"".join(number.to_bytes(16, "big") for number in range(nbytes // 16 + 1))
    return Cipher(algorithms.AES(key), modes.ECB()).encryptor().update(counters)[:nbytes]


def test_shares_are_values_of_a_polynomial(monkeypatch: pytest.MonkeyPatch) -> None:
    coefficients = iter([P - 1, 7])  # 5 + 7x - x**2
    monkeypatch.setattr("secrets.randbelow", lambda _: next(coefficients))
    shares = split((5).to_bytes(32, "big"), [1, 2, 10], 3)
    assert [int.from_bytes(share, "big") for share in shares] == [11, 15, P - 25]


def test_enough_shares_give_the_secret_and_fewer_do_not() -> None:
    secret, points = new_secret(), [1, 2, 3, 50, 999, 1000]
    shares = list(zip(points, split(secret, points, 4), strict=True))
    for count in (3, 4, 5):
        for some in map(dict, itertools.combinations(shares, count)):
            assert combine(some) == interpolated(some)
            assert (combine(some) == secret) == (count >= 4)


def test_masks_and_shares_agree_with_an_independent_calculation(monkeypatch: pytest.MonkeyPatch) -> None:
    secrets = [bytes([number]) * 32 for number in range(1, 13)]
    monkeypatch.setattr("roleml.library.secure.client.new_secret", iter(secrets).__next__)
    seeds, keys, size = secrets[0::3], secrets[1::3], 17_000  # more than one block
    each = Sum(4, bits=48, size=size)
    each.run({"mask": 1})
    graph = Graph(each.server.plan)

    public = [x25519(key, bytes([9])) for key in keys]
    masks = [(1, seeds[1]), *((sign, x25519(keys[1], public[i])) for i, sign in ((0, -1), (2, 1), (3, 1)))]
    words = each.values[B]["counts"].astype(object)
    wide = sum(round(Fraction(x) * 2**80) + 2**170 << 192 * i for i, x in enumerate(each.values[B]["loss"]))
    for sign, secret in masks:
        mask = stream(secret, graph.session, 8 * size + 48)
        words += sign * np.frombuffer(mask[:-48], "<u8").astype(object)
        wide += sign * int.from_bytes(mask[-48:], "little")
    sent = each.answers["mask"][B]
    assert sent.words.tolist() == [list((words >> shift) % 2**16) for shift in (0, 16, 32)]
    assert sent.wide == (wide % 2**384).to_bytes(48, "little")

    for name, secret in zip(each.names, [keys[0], *seeds[1:]], strict=True):
        shares = {graph.points[holder]: given[name] for holder, given in each.answers["unmask"].items()}
        assert interpolated(shares) == secret
        shares.popitem()
        assert interpolated(shares) != secret


# the graph


@pytest.mark.parametrize("clients", [65, 100, 1000, 10_000])
def test_a_sparse_graph_is_secure_and_survives_a_third_that_leaves(clients: int) -> None:
    reach, needed = sparse_sizes(clients)
    leaving, corrupt = math.ceil(clients / 3), clients // 10
    assert 2 * reach < 11 * math.log2(clients)
    betrayed = hypergeom.sf(needed - 1, clients - 1, corrupt, 2 * reach)
    assert clients * (betrayed + hypergeom.pmf(reach, clients, leaving + corrupt, reach)) < 2**-40
    assert clients * hypergeom.cdf(needed - 1, clients - 1, clients - 1 - leaving, 2 * reach) < 2**-20


def test_a_client_refuses_a_list_without_its_neighbours() -> None:
    each = Sum(300, signed=False)
    each.run(until="share")
    graph = Graph(each.server.plan)
    alone = {A} | set(each.names) - set(graph.holders(A))
    assert len(alone) > each.server.plan.threshold
    assert graph.connects(alone | {graph.holders(A)[0]})
    each.call(A, "share")
    with pytest.raises(ValueError, match="too few to hide each other"):
        each.clients[A].mask(each.values[A], alone, {})


# a server that lies


@pytest.mark.parametrize("key", ["for_shares", "for_masks", "commitment", "request"])
def test_each_client_notices_a_swapped_key(key: str) -> None:
    each = Sum(3).swap(B, key)
    each.run(until="share")
    for name in each.names:
        with pytest.raises(ForgeryError, match=B):
            each.call(name, "share")


def test_the_keys_of_an_earlier_sum_reveal_nothing() -> None:
    earlier, each = Sum(4), Sum(4)
    earlier.run({"mask": 1})  # the server learns A's key for masks
    each.receipts[A] = earlier.receipts[A]
    each.run(until="share")
    with pytest.raises(ValueError, match="does not have the latest keys"):  # as after a restart: no alarm
        each.call(A, "share")
    boxes = {name: each.call(name, "share")[B] for name in (C, D)} | {A: earlier.answers["share"][A][B]}
    each.call(B, "share")
    with pytest.raises(ForgeryError, match=f"the shares of {A} were changed"):
        each.clients[B].mask(each.values[B], each.names, boxes)


@pytest.mark.parametrize(("name", "text"), [("ghost/trainer", "has no key"), ("client1/twin", "is a second")])
def test_an_invented_client_is_refused(name: str, text: str) -> None:
    each = Sum(3)
    each.receipts[name] = each.receipts[B]
    with pytest.raises(ForgeryError, match=f"{name} {text}"):
        each.run()


def test_a_signature_cannot_be_removed() -> None:
    each = Sum(3)
    each.receipts[B] = Sum(3, signed=False).receipts[B]
    with pytest.raises(ForgeryError, match=f"{B} has not signed .* no ROLEML_KEYS"):
        each.run()


@pytest.mark.parametrize("change", [{"threshold": 2}, {"bits": 16}, {"fields": (Field("x", (), True),)}])
def test_a_client_refuses_other_settings(change: dict[str, Any]) -> None:
    each = Sum(4)
    with pytest.raises(ValueError, match=r"the least is 3|other arrays"):
        each.clients[A].share(replace(ServerSide(each.receipts).plan, **change))


@pytest.mark.parametrize("phase", PHASES)
def test_no_phase_runs_twice(phase: str) -> None:
    each = Sum(3)
    each.run(until=phase)
    each.call(A, phase)
    with pytest.raises(ValueError, match="out of order"):
        each.call(A, phase)


def test_a_client_masks_only_with_all_genuine_shares() -> None:
    each = Sum(4)
    each.run(until="mask")
    with pytest.raises(ValueError, match="do not belong to this client's neighbours"):
        each.call(A, "mask", boxes={})
    with pytest.raises(ValueError, match="too few"):
        each.call(B, "mask", sharers=[B], boxes={})
    with pytest.raises(ForgeryError, match="were changed"):
        each.call(C, "mask", boxes=each.answers["share"][C])  # its own, reflected


def test_a_client_that_was_told_of_fewer_clients_is_not_unmasked() -> None:
    each = Sum(5)
    each.run(until="mask")
    boxes = {name: each.answers["share"][name][A] for name in (B, C)}
    survivors = {name: each.call(name, "mask").signature for name in (D, E)}
    survivors[A] = each.call(A, "mask", sharers=[A, B, C], boxes=boxes).signature
    with pytest.raises(ForgeryError, match=f"{A} has not signed this list"):
        each.clients[D].confirm(survivors)


def test_a_server_cannot_tell_only_some_clients_that_another_has_left() -> None:
    each = Sum(5)
    each.run(until="confirm")
    without = {name: each.server.survivors[name] for name in (B, C, D, E)}
    few = {name: each.call(name, "confirm", survivors=without) for name in (B, C)}
    signatures = {**few, D: each.call(D, "confirm")}
    with pytest.raises(ValueError, match="too few clients have confirmed"):
        each.clients[B].unmask(without, few)
    with pytest.raises(ForgeryError, match=f"{D} has not signed"):
        each.clients[C].unmask(without, signatures)
    with pytest.raises(ValueError, match="too few clients have confirmed"):
        each.clients[D].unmask(without, signatures)


# clients that lie


@pytest.mark.parametrize("owner", [A, C])
def test_a_wrong_share_is_an_error_and_not_a_wrong_sum(owner: str) -> None:
    def change(phase: str, name: str, answer: Any) -> Any:
        return {**answer, owner: new_secret()} if (phase, name) == ("unmask", B) else answer

    with pytest.raises(ForgeryError, match=f"the shares of {owner}"):
        Sum(4).run({"mask": 1}, change=change)


@pytest.mark.parametrize("wrong", PHASES)
def test_an_invalid_answer_is_rejected(wrong: str) -> None:
    with pytest.raises(ValueError, match="its answer"):
        Sum(3).run(change=lambda phase, _, answer: {B: 1} if phase == wrong else answer)
