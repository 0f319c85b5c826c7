"""Partial sums: their checks, their grouping, and the step to the next model."""

from __future__ import annotations

import itertools
import logging
from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest

from roleml.core.role.exceptions import HandlerError
from roleml.library.mergers.robust import CoordinateMedian
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.results.evaluation import Evaluation
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from roleml.messaging.codec import Codec
from tests.actors import at

CLIENTS = [at(f"c{n}/trainer") for n in range(5)]
ROLE = SimpleNamespace(
    id=at("server/server"),
    logger=logging.getLogger("roleml.test"),
    ctx=SimpleNamespace(members=lambda _: frozenset(CLIENTS), seed=0),
    require=lambda condition, text: None if condition else pytest.fail(text),
)
MODEL = {"w": np.zeros(50), "half": np.zeros(3, np.float32), "steps": np.array(0), "note": "a"}
NOISE = ["delta", {"clip": {"norm": 100}}, {"noise": {"multiplier": 1, "epsilon": 6}}]


def update_of(n):
    random = np.random.default_rng(n)
    w = random.normal(size=50).astype(np.float32) * 10.0 ** (n - 2)
    return {"w": w.astype(float), "half": w[:3], "steps": np.array(7), "note": "ab"[n > 1]}


def filled(aggregation, numbers, model=MODEL, change=update_of, **options):
    total = aggregation.begin(model, **options)
    for n in numbers:
        (message,) = total.requests([CLIENTS[n]]).values()
        update = Pipeline(aggregation.updates.specs).pack(change(n), model, ROLE)[0]
        value = {"update": update, "data_size": n + 1, "metrics": {"loss": n}}
        assert total.add(Answer(CLIENTS[n], message, value))
    return total


def bits(params):
    return {name: (np.asarray(each).dtype, np.asarray(each).tobytes()) for name, each in params.items()}


def test_a_sum_becomes_the_weighted_mean():
    total = filled(Aggregation(ROLE), range(5))
    assert (total.count, total.samples, total.metrics) == (5, 15, {"loss": 40 / 15})
    found = total.next_model()
    exact = [float(sum((n + 1) * Fraction(update_of(n)["w"][i]) for n in range(5))) / 15 for i in range(50)]
    assert (found["w"].tolist(), found["steps"], found["note"]) == (exact, 7, "b")


@pytest.mark.parametrize("weighted", [True, False])
def test_each_order_and_grouping_gives_the_same_bits(weighted):
    def group(numbers):
        return filled(Aggregation(ROLE, weighted=weighted, optimizer="fedadam"), numbers)

    whole = group(range(5))
    right = bits(whole.next_model())
    for order, cut in itertools.product([(4, 0, 3, 1, 2), (1, 4, 2, 3, 0)], range(5)):
        total, inner = group(order[:cut]), group(order[cut:-1])
        inner.add_sum(group(order[-1:]))
        total.add_sum(Codec().decode(Codec().encode(inner.to_message())))
        assert (total.count, total.metrics, total.round.nbytes) == (5, whole.metrics, whole.round.nbytes)
        assert bits(total.next_model()) == right


@pytest.mark.parametrize("value", [None, {"sum": {}}])
def test_only_a_sum_can_be_added_as_one(value):
    with pytest.raises(ValueError, match="this is not a sum"):
        filled(Aggregation(ROLE), [0], {"w": np.zeros(2)}, lambda _: {"w": np.ones(2)}).add_sum(value)


def test_the_infinities_of_a_mask_survive_the_grouping():
    model = {"mask": np.array([-np.inf, 1.0])}
    total, other = (filled(Aggregation(ROLE), [n], model, lambda _: model) for n in (0, 1))
    total.add_sum(other)
    assert total.next_model()["mask"].tolist() == [-np.inf, 1.0]


@pytest.mark.parametrize(
    ("options", "numbers", "model", "error"),
    [
        ({}, [1, 0], MODEL, "c0/trainer is in both"),
        ({}, [1], MODEL | {"w": np.ones(50)}, "different models"),
        ({"weighted": False}, [1], MODEL, "different models, algorithms, steps or weights"),
        ({"merger": CoordinateMedian}, [1], MODEL, "only sums for a mean"),
    ],
)
def test_sums_that_do_not_fit_are_refused_and_change_nothing(options, numbers, model, error):
    total = filled(Aggregation(ROLE), [0])
    with pytest.raises(ValueError, match=error):
        total.add_sum(filled(Aggregation(ROLE, **options), numbers, model))
    assert total.next_model()["w"].tolist() == update_of(0)["w"].tolist()


def test_a_bad_answer_is_recorded_and_not_added():
    total = filled(Aggregation(ROLE), [0])
    messages = total.requests(CLIENTS[1:])
    outcomes = [
        {"value": {"update": MODEL | {"w": np.full(50, np.nan)}, "data_size": 1}},
        {"value": {"update": MODEL | {"w": np.zeros(2)}, "data_size": 1}},
        {"value": None, "error": HandlerError("no memory")},
        {"value": None, "lost": True},
    ]
    assert not any(
        total.add(Answer(*pair, **each)) for pair, each in zip(messages.items(), outcomes, strict=True)
    )
    assert (list(total.round.failed), total.round.lost) == (CLIENTS[1:4], {CLIENTS[4]})
    with pytest.raises(ValueError, match="in this sum already"):
        total.add(Answer(CLIENTS[0], None, None))
    with pytest.raises(ValueError, match="late_answers=True"):
        total.add(Answer(CLIENTS[1], None, None), late_weight=1.0)
    assert total.next_model()["w"].tolist() == update_of(0)["w"].tolist()


def test_an_answer_to_an_earlier_model_needs_a_valid_late_weight():
    aggregation = Aggregation(ROLE, late_answers=True)
    (message,) = aggregation.begin({"w": np.zeros(1)}).requests(CLIENTS[:1]).values()
    answer = Answer(CLIENTS[0], message, {"update": {"w": np.full(1, 2.0)}, "data_size": 1})
    assert aggregation.begin({"w": np.zeros(1)}).add(answer)
    total = aggregation.begin({"w": np.full(1, 10.0)})
    with pytest.raises(ValueError, match="c0/trainer trained a different model"):
        total.add(answer)
    for weight in (-1, np.nan, np.inf):
        with pytest.raises(ValueError, match=f"'late_weight' is {weight}"):
            total.add(answer, late_weight=weight)
    assert total.add(answer, late_weight=0.5)
    assert total.next_model()["w"] == 11


@pytest.mark.parametrize("merger", ["median", CoordinateMedian()])
def test_a_merger_that_is_not_a_class_is_refused(merger):
    with pytest.raises(TypeError, match="pass a class"):
        Aggregation(ROLE, merger=merger)


def test_a_robust_merger_replaces_the_mean():
    found = filled(Aggregation(ROLE, merger=CoordinateMedian), range(5)).next_model()
    assert found["w"].tolist() == np.median([update_of(n)["w"] for n in range(5)], axis=0).tolist()


@pytest.mark.extra
def test_grouped_sums_get_the_noise_once_and_end_with_the_budget(monkeypatch):
    monkeypatch.setattr("roleml.library.updates.noise.add_noise", lambda values, scale: values + scale)
    server, model = Aggregation(ROLE, updates=NOISE), {"w": np.zeros(1)}

    def group(aggregation, numbers):
        return filled(
            aggregation, numbers, model, lambda n: {"w": np.full(1, n)}, cohort=Cohort(ROLE, 5, 4, 1, 1)
        )

    total = group(server, [0, 1])
    total.add_sum(group(Aggregation(ROLE, updates=NOISE), [2, 3]))
    assert total.next_model()["w"] == pytest.approx((0 + 1 + 2 + 3 + 100) / 4)
    with pytest.raises(RuntimeError, match="has become a model"):
        total.next_model()
    with pytest.raises(RuntimeError, match="budget is spent"):
        group(server, [])
    with pytest.raises(ValueError, match="pass a cohort"):
        server.begin(model)


@pytest.mark.parametrize(
    "option", [{"merger": CoordinateMedian}, {"late_answers": True}, {"algorithm": "scaffold"}]
)
def test_noise_refuses_what_would_undo_it(option):
    with pytest.raises(ValueError, match=r"noise"):
        Aggregation(ROLE, updates=NOISE, **option)


def test_the_votes_of_an_adaptive_clip_need_one_sum():
    aggregation = Aggregation(ROLE, updates=["delta", {"clip": {"norm": 1, "quantile": 0.5}}])
    with pytest.raises(ValueError, match="need all answers in one sum"):
        aggregation.begin(MODEL, cohort=Cohort(ROLE, 5, 5, 1, 1)).to_message()


def test_a_restored_aggregation_continues_with_the_momentum_of_its_optimiser():
    first, second = (Aggregation(ROLE, optimizer="fedavgm") for _ in range(2))
    filled(first, [0]).next_model()
    second.load_state_dict(first.state_dict())
    right = update_of(1)["w"] + 0.9 * update_of(0)["w"]
    assert filled(second, [1]).next_model()["w"] == pytest.approx(right)


def noisy(numbers, model=MODEL):
    return filled(Aggregation(ROLE, updates=NOISE), numbers, model, cohort=Cohort(ROLE, 5, 4, 1, 1))


@pytest.mark.extra
def test_with_noise_a_sum_that_was_passed_on_does_not_become_a_second_model():
    total, other = noisy([0]), noisy([1])
    total.add_sum(other)
    with pytest.raises(RuntimeError, match="was passed on"):
        other.next_model()
    total.next_model()
    with pytest.raises(RuntimeError, match="has become a model"):
        noisy([2]).add_sum(total)


@pytest.mark.extra
def test_with_noise_the_earlier_answer_of_a_client_that_was_asked_again_is_refused():
    total = noisy([])
    total.requests(CLIENTS[:1])
    (message,) = noisy([], MODEL | {"w": np.full(50, 1e6)}).requests(CLIENTS[:1]).values()
    update = Pipeline(NOISE).pack(MODEL, message.payloads["update"], ROLE)[0]
    with pytest.raises(ValueError, match="a different model"):
        total.add(Answer(CLIENTS[0], message, {"update": update, "data_size": 1}))
    (equal,) = noisy([]).requests(CLIENTS[:1]).values()
    assert total.add(Answer(CLIENTS[0], equal, {"update": update, "data_size": 1}))


def test_with_noise_the_clients_do_not_test_the_model():
    with pytest.raises(ValueError, match="more about a client than the noise hides"):
        Evaluation(Aggregation(ROLE, updates=NOISE)).at_clients(SimpleNamespace(get_params=lambda: MODEL))


def late(losses):
    total = Aggregation(ROLE, late_answers=True).begin(MODEL)
    for loss in losses:
        (message,) = total.requests(CLIENTS[:1]).values()
        value = {"update": update_of(loss), "data_size": 2, "metrics": {"loss": loss}}
        total.add(Answer(CLIENTS[0], message, value), late_weight=1.0)
    return total


def test_several_late_answers_of_a_client_all_count_in_any_grouping():
    grouped = late([6])
    grouped.add_sum(late([2, 1]))
    for total in (late([1, 2, 6]), grouped):
        assert (total.count, total.samples, total.metrics) == (3, 6, {"loss": 3})
