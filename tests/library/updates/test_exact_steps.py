"""The results of single steps, compared with calculations by hand, and the limits of their options."""

from __future__ import annotations

import math
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.updates.accountant import Accountant
from roleml.library.updates.clip import Clip
from roleml.library.updates.layout import Layout
from roleml.library.updates.noise import Noise
from roleml.library.updates.packing import Zstd
from roleml.library.updates.pipeline import Packed, Pipeline
from roleml.library.updates.rounding import Half, Int4, Int8
from roleml.library.updates.secure import SecureSum
from roleml.library.updates.selection import LowRank, RandomK, TopK, largest
from roleml.library.updates.step import Cohort, Transfer

CLIENT: Any = SimpleNamespace(id=rml.RoleInstanceID("client", "trainer"), ctx=SimpleNamespace(seed=3))


def transfer(*shapes: Any, seed: int = 0) -> Transfer:
    layout = Layout([np.zeros(shape, np.float32) for shape in shapes])
    return Transfer(rml.Role(), layout, random=np.random.default_rng(seed))


def cohort(wanted: int = 4, **others: Any) -> Cohort:
    return Cohort(rml.Role(), known=wanted, wanted=wanted, at_least=wanted, rounds=1, **others)


def row(*values: float) -> Any:
    return np.array(values, np.float32)


@pytest.mark.parametrize(
    ("step", "options", "name"),
    [
        (Clip, {"norm": math.inf}, "norm"),
        (Clip, {"norm": math.nan}, "norm"),
        (Clip, {"norm": 1, "quantile": 0}, "quantile"),
        (Clip, {"norm": 1, "quantile": 1}, "quantile"),
        (TopK, {"share": 0}, "share"),
        (TopK, {"share": "1"}, "share"),
        (RandomK, {"share": 1.01}, "share"),
        (LowRank, {"rank": 0}, "rank"),
        (SecureSum, {"threshold": 1}, "threshold"),
        (SecureSum, {"threshold": 3.0}, "threshold"),
        (SecureSum, {"bits": 32.0}, "bits"),
        (SecureSum, {"limit": "1"}, "limit"),
        (SecureSum, {"limit": math.inf}, "limit"),
        (SecureSum, {"timeout_s": 0}, "timeout_s"),
    ],
)
def test_an_option_beyond_its_limit_is_named(step: Any, options: Any, name: str) -> None:
    with pytest.raises(ValueError, match=f"^'{name}' is "):
        step(**options)


# clip


@pytest.mark.parametrize(("norm", "clipped", "vote"), [(4.9, 1, -0.5), (5, 0, 0.5), (6, 0, 0.5)])
def test_only_an_update_above_the_norm_counts_as_clipped(norm: float, clipped: int, vote: float) -> None:
    values, extra = Clip(norm, quantile=0.5).encode(row(3, 4), way := transfer(2))
    assert (way.metrics, extra) == ({"clipped": clipped}, vote)
    assert values == pytest.approx(row(3, 4) * min(1, 0.999 * norm / 5))


@pytest.mark.parametrize(
    ("votes", "short"), [([0.5] * 3 + [-0.5], 0.75), ([-0.5] * 4, 0), ([], 0.5), ([9], 1), ([-9], 0)]
)
def test_the_norm_moves_by_the_share_of_short_updates(votes: list[float], short: float) -> None:
    clip, first = Clip(2, quantile=0.6), cohort()
    for vote in votes:
        clip.decode(row(1), vote, transfer(1))
    clip.merged(row(1), first)
    assert first.metrics == {"clip_norm": 2}
    assert clip.tell() == pytest.approx(2 * math.exp(0.2 * (0.6 - short)))
    clip.merged(row(1), cohort())  # a vote counts in one round only
    assert clip.tell() == pytest.approx(2 * math.exp(0.2 * (0.6 - short + 0.1)))


@pytest.mark.parametrize("vote", [math.nan, math.inf])
def test_a_vote_that_is_not_finite_is_refused(vote: float) -> None:
    with pytest.raises(ValueError, match=f"the vote on the norm is {vote}"):
        Clip(1, quantile=0.5).decode(row(1), vote, transfer(1))


def test_a_client_clips_to_the_norm_of_the_server() -> None:
    steps = ["delta", {"clip": {"norm": 1.0, "quantile": 0.5}}]
    server, client = Pipeline(steps), Pipeline(steps)
    server.load_state_dict({**server.state_dict(), "steps": [{}, {"norm": 2.5}]})
    client.hear(server.request())
    assert client.pack(row(30, 40), row(0, 0), CLIENT)[0].values == pytest.approx(row(1.5, 2) * 0.999)


# noise


@pytest.fixture
def one_deviation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replace chance: all noise is exactly one standard deviation."""
    monkeypatch.setattr("roleml.library.updates.noise.add_noise", lambda values, scale: values + scale)


@pytest.mark.usefixtures("one_deviation")
def test_a_twentieth_of_the_privacy_goes_into_the_votes_of_the_clients() -> None:
    noise = {"multiplier": 3, "at": "clients", "together": 4}
    pipeline = Pipeline(["delta", {"clip": {"norm": 2, "quantile": 0.5}}, {"noise": noise}])
    packed, metrics = pipeline.pack(row(1), row(0), CLIENT)
    on_update, on_vote = 2 * (packed.values[0] - 1), 2 * (packed.extras[1] - 0.5)  # in a sum of four
    assert ((2 / on_update) ** 2, (0.5 / on_vote) ** 2) == pytest.approx((0.95 / 9, 0.05 / 9), rel=1e-5)
    assert metrics == {"model_bytes": 4, "update_bytes": 4}


@pytest.mark.extra
@pytest.mark.usefixtures("one_deviation")
def test_the_server_adds_noise_to_the_sum_of_the_updates_and_to_that_of_the_votes() -> None:
    pipeline = Pipeline(["delta", {"clip": {"norm": 2, "quantile": 0.5}}, {"noise": {"multiplier": 0.1}}])
    merged = pipeline.merged(row(11), row(10), cohort(clients=["a", "b", "c"]))
    assert merged == pytest.approx([10 + (3 + 0.2 / math.sqrt(0.95)) / 4])
    assert pipeline.request()[1]["told"] == pytest.approx(2 * math.exp(-0.2 * 0.05 / math.sqrt(0.05) / 4))


def test_delta_must_be_less_than_one_in_all_clients() -> None:
    assert Noise(1, delta=0.25).end(cohort(3)) is None
    with pytest.raises(ValueError, match="may expose one of 4 clients; write 3e-03 or less"):
        Noise(1, delta=0.25).end(cohort(4))


@pytest.mark.parametrize(("given", "resumed"), [(None, 7), (2, 2)])
def test_a_saved_multiplier_counts_unless_one_is_configured(given: Any, resumed: int) -> None:
    noise = Noise(given, epsilon=1)
    noise.load_state_dict(Noise(7).state_dict())
    assert noise.multiplier == resumed


def test_a_failed_sum_costs_nothing_if_the_server_adds_the_noise() -> None:
    noise = Noise(1)
    noise.abandoned(cohort(clients=["a"]))
    assert noise.state_dict() == Noise(1).state_dict()


@pytest.mark.extra
def test_rounds_with_and_without_sampling_add_up() -> None:
    mixed, known = Accountant(1e-5), Accountant(1e-5)
    mixed.add(10, ["a"])
    expected = mixed.epsilon_after(10, 1.0)
    mixed.add(10, [], 1.0)  # everybody is sampled
    known.add(10 / math.sqrt(2), ["a"])
    assert mixed.epsilon == expected == pytest.approx(known.epsilon, rel=0.01)


@pytest.mark.extra
def test_sampled_rounds_with_hardly_any_noise_count_like_known_ones() -> None:
    sampled, known = Accountant(1e-5), Accountant(1e-5)
    for _ in range(3):
        sampled.add(0.05, [], 0.1)
        known.add(0.05, ["a"])
    assert sampled.epsilon == pytest.approx(known.epsilon)


# fewer bits


@pytest.mark.parametrize("size", [0, 1e-12, 1, 1e12])
def test_half_precision_keeps_numbers_of_any_size(size: float) -> None:
    sent, scale = Half().encode(values := row(size, -size / 3), transfer(2))
    assert sent.dtype == np.float16
    np.testing.assert_allclose(Half().decode(sent, scale, transfer(2)), values, rtol=1e-3)


@pytest.mark.parametrize(("step", "most"), [(Int8, 127), (Int4, 7)])
@pytest.mark.parametrize("size", [1, 2, 255, 256, 257, 600])
def test_multiples_of_the_unit_of_their_block_arrive_exactly(step: Any, most: int, size: int) -> None:
    places = np.arange(size)
    values = ((most - places % 256 % (2 * most + 1)) * 2.0 ** (places // 256)).astype(np.float32)
    np.testing.assert_array_equal(
        step().decode(*step().encode(values, transfer(size)), transfer(size)), values
    )


def test_rounding_is_right_on_average() -> None:
    sent, _ = Int8().encode(np.tile(row(127, 0.25), 2048), transfer(4096))
    assert set(sent[1::2].tolist()) == {0, 1}
    assert sent[1::2].mean() == pytest.approx(0.25, abs=0.04)


def test_each_block_needs_one_scale() -> None:
    with pytest.raises(ValueError, match=r"256 values have \(2,\) scales"):
        Int8().decode(np.ones(256, np.int8), row(1, 1), transfer(256))


@pytest.mark.parametrize(("size", "extra"), [(31, None), (32, ["<f4", 32])])
def test_arrays_are_compressed_from_128_bytes(size: int, extra: Any) -> None:
    sent, told = Zstd().encode(values := np.arange(size, dtype=np.float32), transfer(size))
    assert told == extra
    np.testing.assert_array_equal(Zstd().decode(sent, told, transfer(size)), values)


def test_the_extras_of_earlier_steps_are_compressed_too() -> None:
    way = replace(transfer(500), extras=[None, [np.ones(500), 1]])
    sent = Zstd().encode(row(1), way)
    assert Packed([], None, way.extras, []).nbytes < 100
    Zstd().decode(*sent, way)
    np.testing.assert_equal(way.extras, [None, [np.ones(500), 1]])
    with pytest.raises(ValueError, match="4008 bytes is too large"):
        Zstd().decode(*Zstd().encode(np.ones(501), transfer(500)), transfer(500))


def test_damaged_compressed_data_are_refused() -> None:
    with pytest.raises(ValueError, match="cannot be decompressed"):
        Zstd().decode(np.ones(50, np.uint8), ["<f4", 32], transfer(32))


# fewer numbers


@pytest.mark.parametrize(
    ("positions", "nbytes"),
    [([127], 1), ([128], 2), ([0, 1, 257], 4), ([0, 1, 256], 3), ([65534], 2), ([65535], 4), ([9, 69999], 6)],
)
def test_top_k_sends_the_gaps_between_positions_in_few_bytes(positions: list[int], nbytes: int) -> None:
    values, step = np.zeros(70_000, np.float32), TopK(len(positions) / 70_000)
    values[positions] = -1
    sent, gaps = step.encode(values, transfer(70_000))
    assert (len(sent), gaps.nbytes) == (len(positions), nbytes)
    np.testing.assert_array_equal(step.decode(sent, gaps, transfer(70_000)), values)


@pytest.mark.parametrize("count", [1, 2000, 139_999, 140_000])
@pytest.mark.parametrize("striped", [False, True])
def test_the_largest_numbers_are_found_even_if_a_sample_misleads(count: int, striped: bool) -> None:
    sizes = np.random.default_rng(0).permutation(140_000)
    sizes[::8] += 10**6 * striped
    np.testing.assert_array_equal(largest(sizes, count), np.sort(np.argsort(sizes)[-count:]))


@pytest.mark.parametrize(("feedback", "factor"), [(True, 1), (False, 4)])
def test_random_k_sends_one_number_of_each_block(feedback: bool, factor: int) -> None:
    step, values, seen = RandomK(0.25, feedback), np.arange(1, 11, dtype=np.float32), set()
    for seed in range(40):
        arrived = step.decode(*step.encode(values, transfer(10, seed=seed)), transfer(10))
        positions = np.flatnonzero(arrived)
        assert (positions // 4).tolist() == [0, 1, 2]
        assert arrived[positions].tolist() == (factor * values[positions]).tolist()
        seen.update(positions.tolist())
    assert seen == set(range(10))


@pytest.mark.parametrize(
    ("shape", "numbers"), [((2, 2), 4), ((2, 3), 5), ((4, 2, 3), 10), ((6,), 6), ((), 1)]
)
def test_a_matrix_of_rank_one_arrives_exactly_in_the_shorter_form(shape: Any, numbers: int) -> None:
    matrix = np.outer(np.arange(math.prod(shape[:1])) + 1, np.arange(math.prod(shape[1:])) + 2)
    values = np.append(matrix, [7, 8]).astype(np.float32)
    sent, _ = LowRank(1).encode(values, transfer(shape, 2))
    assert len(sent) == numbers + 2
    assert LowRank(1).decode(sent, None, transfer(shape, 2)) == pytest.approx(values, rel=1e-5)


def test_a_matrix_is_sent_as_it_is_if_its_factors_are_as_large() -> None:
    assert LowRank(1).encode(row(1, 2, 3, 4), transfer((2, 2)))[0].tolist() == [1, 2, 3, 4]


def test_low_rank_approaches_the_main_direction_also_across_checkpoints() -> None:
    values, state = np.diag(row(3, 1, 1)).ravel(), LowRank(1).state_dict()
    for _ in range(8):
        (step := LowRank(1)).load_state_dict(state)
        sent, _ = step.encode(values, transfer((3, 3)))
        state = step.state_dict()
    assert step.decode(sent, None, transfer((3, 3))) == pytest.approx([3] + [0] * 8, abs=1e-3)
    assert len(step.encode(np.ones(16, np.float32), transfer((4, 4)))[0]) == 8  # another model


# pipelines


@pytest.mark.parametrize(("feedback", "sent"), [(True, [3, 4, 6]), (False, [3, 3, 3])])
def test_with_feedback_a_number_grows_until_it_is_sent(feedback: bool, sent: list[int]) -> None:
    pipeline = Pipeline(["delta", {"top-k": {"share": 0.5, "feedback": feedback}}])
    assert [pipeline.pack(row(3, 2), row(0, 0), CLIENT)[0].values.item() for _ in sent] == sent
    assert pipeline.pack(row(1, 5, 0.5), row(0, 0, 0), CLIENT)[0].values.tolist() == [1, 5]  # another model


def test_feedback_includes_the_error_of_later_rounding() -> None:
    pipeline, values = Pipeline(["delta", {"top-k": {"share": 0.5}}, "int4"]), row(7, 2.5, 1, 0)
    packed, _ = pipeline.pack(values, 0 * values, CLIENT)
    assert (
        pipeline.unpack(packed, 0 * values, CLIENT, CLIENT.id) + pipeline.lost
    ).tolist() == values.tolist()


def test_a_resumed_sender_continues_with_its_random_positions() -> None:
    steps = ["delta", {"random-k": {"share": 0.5}}]
    first, resumed = Pipeline(steps), Pipeline(steps)
    before = first.pack(row(1, 2), row(0, 0), CLIENT)[0].extras
    resumed.load_state_dict(first.state_dict())
    after = [each.pack(row(1, 2), row(0, 0), CLIENT)[0].extras for each in (first, resumed)]
    assert after[0] == after[1] != before


def test_a_sender_notices_that_the_known_model_has_changed_in_place() -> None:
    pipeline, known = Pipeline(["delta"]), row(1)
    assert pipeline.pack(row(5), known, CLIENT)[0].values.tolist() == [4]
    known += 2
    assert pipeline.pack(row(5), known, CLIENT)[0].values.tolist() == [2]


def test_an_entry_that_is_frozen_later_leaves_the_row() -> None:
    pipeline, known = Pipeline(["delta"]), {"a": row(1), "b": row(2, 3)}
    assert "untrained" not in pipeline.request()[0]
    assert pipeline.layout_of(known).size == 3
    assert pipeline.request({"b": "other"})[0]["untrained"] == {"b": "other"}
    assert pipeline.layout_of(known).size == 1
    assert Pipeline([]).request({"b": "other"}) == []


@pytest.mark.parametrize(
    ("types", "wide", "narrow"),
    [(["f2"], "f4", True), (["f4"], "f4", False), (["f2", "f8"], "f8", True), (["i2"], "f4", False)],
)
def test_a_row_has_32_bits_unless_the_model_has_more(types: list[str], wide: str, narrow: bool) -> None:
    layout = Layout([np.ones(2, each) for each in types])
    assert (layout.row.dtype, layout.narrow) == (wide, narrow)


@pytest.mark.parametrize(
    ("values", "others", "text"),
    [
        (np.ones(3), [1], "has 3 values of type float64, and the model 2 numbers"),
        (np.ones(2, np.int8), [1], "has 2 values of type int8"),
        (np.ones(2), [1, 2], "has 2 values beside"),
    ],
)
def test_a_row_that_does_not_fit_is_refused(values: Any, others: list[int], text: str) -> None:
    with pytest.raises(ValueError, match=text):
        Layout({"w": row(0, 0), "seen": 0}).join(values, others)


def test_nested_entries_and_those_without_a_form_come_back_in_their_places() -> None:
    known = {"log": [], "layers": [row(0), {"b": row(0)}], "counts": [1, 2]}
    layout = Layout(known, {"log": "other"})
    new = {"log": [0.5, "x"], "layers": [row(1), {"b": row(2)}], "counts": [3, 4]}
    values, others = layout.split(new)
    assert (values.tolist(), others) == ([1, 2], [3, 4, [0.5, "x"]])
    assert layout.join(values, others) == new
    assert list(layout.untrained()) == [("counts", "other", 1), ("counts[1]", "other", 2)]


# secure sums


@pytest.mark.parametrize(("bits", "limit"), [(32, 2**12), (48, 2**20), (64, 2**28)])
def test_the_default_limit_of_a_sum_grows_with_its_bits(bits: int, limit: int) -> None:
    assert SecureSum(bits=bits).limit == limit


def test_each_client_of_a_sum_needs_sixteen_levels() -> None:
    (step := SecureSum(bits=16, limit=1)).connect([step])
    assert step.end(cohort(2047)) is None
    assert step.unit == 1 / 16
    with pytest.raises(ValueError, match="16 bits are too few for 2048 clients"):
        step.end(cohort(2048))


def test_the_noise_of_a_client_must_be_four_units_of_the_sum() -> None:
    def end(multiplier: float) -> Any:
        noise = {"multiplier": multiplier, "at": "clients", "together": 4}
        secure = {"bits": 16, "limit": 8192}  # the unit is 2
        steps = ["delta", {"clip": {"norm": 1}}, {"noise": noise}, {"secure-sum": secure}]
        return Pipeline(steps).end(cohort())

    assert end(16) is None
    with pytest.raises(ValueError, match=r"multiples of 2, which would remove a client's noise of 7\.5"):
        end(15)


@pytest.mark.parametrize(("most", "samples", "weight"), [(None, 9, 1), (4, 9, 4), (4, 2, 2)])
def test_the_terms_of_a_client_are_weighted_changes_up_to_the_limit(
    most: Any, samples: int, weight: int
) -> None:
    (step := SecureSum(limit=2 * weight)).connect([step])
    step.hear([0.5, most])
    terms = step.terms(row(-2, 0.49), [], Layout(row(0, 0)), samples)
    assert (terms["update"].tolist(), terms["weight"]) == ([-4 * weight, weight], weight)
    with pytest.raises(ValueError, match=f"exceeds {2 * weight};"):
        step.terms(row(-2.01, 0), [], Layout(row(0, 0)), samples)


@pytest.mark.parametrize(("at", "units"), [("server", [0, -1]), ("clients", [1, -2])])
def test_rounding_does_not_lengthen_an_update_that_the_server_will_hide(at: Any, units: list[int]) -> None:
    (step := SecureSum()).connect([Noise(1, at=at), step])
    step.hear([1.0, 100])
    terms = step.terms(row(0.9, -1.9), [], Layout(row(0, 0)), 50)
    assert (terms["update"].tolist(), terms["weight"]) == (units, 1)


def test_statistics_are_always_summed_and_other_entries_if_they_have_changed() -> None:
    known = {"w": row(1), "variance": row(2), "frozen": row(3), "seen": 10, "rate": 0.5}
    layout = Layout(known, {"variance": "statistics", "frozen": "other", "rate": "other"})
    (step := SecureSum()).connect([step])
    step.hear([0.25, 8])
    terms = step.terms(row(2), layout.split({**known, "seen": 13, "rate": 0.75})[1], layout, 4)
    assert set(terms) == {"update", "weight", "model.variance", "model.seen", "model.rate"}
    mean = step.mean(terms, layout)
    assert mean == {**known, "w": 3, "seen": 13, "rate": 0.75}
    assert (type(mean["seen"]), type(mean["rate"])) == (int, float)


@pytest.mark.parametrize(
    ("units", "warns"), [([], False), ([10, 0], True), ([11, 0], False), ([10, 9], True)]
)
def test_a_sum_is_coarse_if_the_rounding_is_a_tenth_of_it(units: list[int], warns: bool) -> None:
    assert bool(SecureSum().coarseness({"update": np.array(units, int)}, 12)) == warns  # the error is 1
