"""The rules of rounds, metrics and algorithms, against calculations by hand."""

from __future__ import annotations

import logging
import math
from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from roleml.core.role.exceptions import HandlerError
from roleml.core.role.types import Message
from roleml.library.algorithms import FedBN, LocalTraining, Scaffold, make_algorithm, near
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.clients.deadline import RoundDeadline
from roleml.library.rounds.clients.participation import sizes
from roleml.library.rounds.metrics import (
    failed_loss,
    lower_is_better,
    mode_of,
    of_part,
    plain_name,
    summary,
)
from roleml.library.rounds.results.evaluation import Measuring
from roleml.library.rounds.results.stopping import Goal, Progress
from roleml.library.rounds.round import Round
from roleml.library.rounds.schedules import Schedule
from roleml.library.rounds.sums.secure_sums import checked_receipt
from roleml.library.secure.messages import KEY_BYTES, Field, PublicKeys, Receipt
from roleml.library.secure.vector import BITS
from tests.actors import at

A, B, C = (at(f"{name}/trainer") for name in "abc")
LOGGER = logging.getLogger("roleml.test")


@pytest.mark.parametrize(
    ("given", "found"),
    [((1, 1, 1), (1, 1, 1)), ((10, 10, 10), (10, 10, 10)), ((0.5, 0.5, 0.3), (5, 3, 2)),
     ((4, 2, 3), (4, 2, 2)), ((1.0, 1.0, 0.01), (10, 10, 1))],
)  # fmt: skip
def test_shares_of_answers_are_rounded_up_and_the_minimum_is_at_most_enough(given: Any, found: Any) -> None:
    assert sizes(*given, 10) == found


@pytest.mark.parametrize(("share", "expected"), [(0.25, 2.5), (1.0, 10)])
def test_poisson_sampling_waits_for_all_and_needs_nobody(share: float, expected: float) -> None:
    assert sizes(share, 1.0, 0.5, 10, poisson=True) == (expected, 10, 0)


@pytest.mark.parametrize(
    ("given", "poisson", "error"),
    [
        ((0, 1, 1), False, "'clients' is 0, and the relationship 'client' has 10"),
        ((11, 1, 1), False, "'clients' is 11"),
        ((4, 5, 1), False, "'enough' is 5, and only 4"),
        ((4, 4, 5), False, "'at_least' is 5, and only 4"),
        ((1, 1.0, 1), True, "write a share"),
        ((0.0, 1.0, 1), True, "write a share"),
        ((1.5, 1.0, 1), True, "write a share"),
        ((0.5, 0.9, 1), True, "quick clients would win"),
    ],
)
def test_an_impossible_number_of_clients_is_named(given: Any, poisson: bool, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        sizes(*given, 10, poisson=poisson)


@pytest.mark.parametrize(("enough", "clients", "name"), [(2, 4, "enough"), (1.0, 2, "clients")])
def test_a_secure_sum_names_the_option_that_allows_too_few(enough: Any, clients: int, name: str) -> None:
    options: Any = {"updates": ["delta", {"secure-sum": {"threshold": 3}}], "at_least": 1}
    assert FLCoordinator(**options).plan(3, 5, 1)[0].at_least == 3
    with pytest.raises(ValueError, match=f"'{name}' allows 2 in a round, and 'secure-sum' needs 3"):
        FLCoordinator(enough=enough, **options).plan(clients, 5, 1)


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"metric": "clients.loss"}, "add 'evaluate_every'"),
        ({"metric": "clients.loss.worst", "evaluate_every": 1}, "use the mean of the clients"),
        ({"late_weight": 0.5}, "'late_weight' needs single updates"),
        ({"algorithm": "fednova"}, "needs a state of each client"),
        ({"scores": "f2"}, "'scores' has 'f2'"),
        ({"deadline_s": 0}, "'deadline_s' is 0"),
        ({"deadline_s": "soon"}, "'deadline_s' is 'soon'"),
        ({"patience": 1}, "'patience' needs the option 'metric'"),
        ({"target": 1}, "'target' needs the option 'metric'"),
    ],
)
def test_options_that_a_secure_run_cannot_follow_are_refused(options: Any, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        FLCoordinator(updates=["delta", "secure-sum"], **options)


def test_the_record_of_a_round_leaves_out_what_is_empty() -> None:
    this = Round(3, None, None, None, 1, asked={B, A}, lost={B}, nbytes=9, update_nbytes=4, result={"a": 1})
    assert this.to_metrics() == {
        "a": 1, "participants": ["a/trainer", "b/trainer"], "lost": ["b/trainer"], "seconds": 0, "bytes": 9,
        "update_bytes": 4, "contributions": {},
    }  # fmt: skip
    this = replace(this, failed={A: "why"}, evaluation={"b": 2}, result=None)
    assert (this.to_metrics()["failed"], this.measured) == ({"a/trainer": "why"}, {"b": 2})
    assert this.to_args().keys() & {"result", "evaluation"} == {"evaluation"}


@pytest.mark.parametrize(("given", "limited"), [(None, False), ("auto", True), (0.5, True)])
def test_a_deadline_that_is_not_learned_yet_is_still_a_limit(given: Any, limited: bool) -> None:
    assert RoundDeadline(given).limited is limited


@pytest.mark.parametrize(
    ("given", "values"), [(3, [3]), ((1, 2), [1, 2]), ({0: 4, 9: 5}, [4, 5]), ("math.sqrt", [])]
)
def test_a_schedule_knows_its_values_unless_it_is_a_function(given: Any, values: Any) -> None:
    assert Schedule(given).values == values


def test_a_list_has_no_value_after_its_end_and_other_mappings_are_values() -> None:
    with pytest.raises(ValueError, match="has 2 values for 3 rounds"):
        Schedule([1, 2])(2)
    for value in ({"type": "a", "size": 1}, {"options": {}}, {0: 1, "x": 2}):
        assert Schedule(value)(1) == value


@pytest.mark.parametrize(
    ("name", "mode"),
    [("loss", "min"), ("loss_5", "min"), ("score", "max"), ("f1_score", "max"), ("rate", None), ("", None)],
)
def test_lower_is_better_only_if_the_name_says_so(name: str, mode: Any) -> None:
    assert (mode_of(name), lower_is_better(name)) == (mode, mode == "min")


@pytest.mark.parametrize(
    ("name", "tested", "plain"),
    [("loss", "test_loss", "loss"), ("val_loss", "test_loss", "loss"),
     ("clients.val_f1.q1", "clients.test_f1.q1", "f1"), ("a.count", "test_a.count", "a.count")],
)  # fmt: skip
def test_the_name_of_a_metric_has_one_part(name: str, tested: str, plain: str) -> None:
    assert (of_part("test", {name: 1}), of_part(None, {name: 1})) == ({tested: 1}, {name: 1})
    assert plain_name(name) == plain


@pytest.mark.parametrize(
    ("metrics", "name"),
    [({"auc": math.nan, "loss": 1.0}, None), ({"loss": "nan"}, None), ({"a_loss": -math.inf}, "a_loss")],
)
def test_only_a_loss_fails_by_not_being_finite(metrics: Any, name: str | None) -> None:
    assert failed_loss(metrics) == name


@pytest.mark.parametrize(("name", "best"), [("test_loss", 1), ("test_accuracy", 3), ("val_loss", None)])
def test_only_the_test_part_has_a_best_client(name: str, best: Any) -> None:
    assert summary([(1, {name: 1}), (1, {name: 3})]).get(f"clients.{name}.best") == best


def test_progress_has_the_largest_epsilon_that_was_ever_reported() -> None:
    progress = Progress()
    assert progress.add_epsilons([{"epsilon_of_records": each} for each in (2.0, 3.0, "9", None)]) == 3
    assert progress.add_epsilons([{"epsilon_of_records": 1.0}, {}]) == 3


@pytest.mark.parametrize(("done", "ends"), [(3, False), (4, True)])
def test_patience_counts_rounds_in_a_checkpoint_without_the_last_test(done: int, ends: bool) -> None:
    best = {"round": 1, "value": 0.5, "metrics": {}, "params": None}
    progress = Progress.of_state({"rounds_done": done, "best": best})
    assert (Goal("loss", patience=2).reached(progress) is not None) is ends


def test_a_number_is_better_than_the_nan_of_a_checkpoint() -> None:
    best = {"round": 0, "value": math.nan, "metrics": {}, "params": None}
    progress = Progress.of_state({"rounds_done": 2, "best": best})
    Goal("loss").record(progress, {"loss": 9, "val_loss": 4}, None)
    assert (progress.best.round, progress.best.value) == (1, 4)


def test_a_missing_score_says_how_to_measure_it_and_the_mode_is_only_for_the_goal() -> None:
    with pytest.raises(ValueError, match=r"add 'scores: \[f1\]'"):
        Goal("f1").record(Progress(), {"loss": 1}, None)
    goal = Goal("clients.loss", mode="max")
    assert [goal.mode_of(name) for name in ("val_loss", "error")] == ["max", "min"]


def answer(client: Any, value: Any = None, error: Exception | None = None, *, lost: bool = False) -> Answer:
    return Answer(client, Message({}, {}), value, error, lost, 0)


@pytest.mark.parametrize(
    ("part", "name"), [("validation", "val_loss"), ("test", "test_loss"), ("train", "loss"), (None, "loss")]
)
def test_the_tests_of_clients_have_the_name_of_their_part(part: Any, name: str) -> None:
    measuring, good = Measuring(()), {"part": part, "data_size": 2, "metrics": {"loss": 3}}
    found = measuring.of_clients([answer(A, good), answer(B, 5), answer(C, good, lost=True)], Goal(), LOGGER)
    assert (found[f"clients.{name}"], found[f"clients.{name}.count"]) == (3, 1)
    assert measuring.clients_validate is (part == "validation")


def test_a_test_fails_if_all_clients_that_are_there_fail() -> None:
    lost = answer(C, lost=True)
    assert Measuring(()).of_clients([lost], Goal(), LOGGER) == {}
    with pytest.raises(RuntimeError, match="the first error: of a"):
        Measuring(()).of_clients([answer(B, 5), answer(A, error=HandlerError("of a")), lost], Goal(), LOGGER)


def test_clients_get_only_the_args_that_are_needed() -> None:
    assert Measuring(()).request(None) == {}
    assert Measuring("f1").request("test") == {"part": "test", "scores": ["f1"]}


KEYS = PublicKeys(*[bytes(KEY_BYTES)] * (len(PublicKeys._fields) - 1), b"")
FIELD = Field("w", (0, 2), False)


def receipt(keys: Any = KEYS, fields: Any = (FIELD,), bits: int = min(BITS)) -> Receipt:
    return Receipt(keys, fields, bits, 1)


@pytest.mark.parametrize(
    "wrong",
    [
        {"keys": tuple(KEYS)},
        {"keys": PublicKeys(b"short", *KEYS[1:])},
        {"keys": PublicKeys(*KEYS[:-1], "text")},
        {"bits": 7},
        {"fields": [FIELD]},
        {"fields": (tuple(FIELD),)},
        {"fields": (Field(1, (2,), False),)},
        {"fields": (Field("w", (-1,), False),)},
        {"fields": (Field("w", (1.0,), False),)},
    ],
)
def test_each_part_of_a_receipt_is_checked(wrong: Any) -> None:
    assert checked_receipt(right := receipt(), [FIELD]) is right
    with pytest.raises(ValueError, match="not a receipt"):
        checked_receipt(receipt(**wrong))


def test_a_receipt_for_other_arrays_is_refused() -> None:
    with pytest.raises(ValueError, match=r"does not have 'w' as integers of the shape \(0, 2\)"):
        checked_receipt(receipt(), [Field("w", (0, 2), True)])


@pytest.mark.parametrize(
    ("before", "merged", "after"),
    [
        ({"a": 1}, {"b": 2}, {"b": 2}),
        ({"a": 1}, {}, {"a": 1}),
        ({"a": 1}, [2], [2]),
        ([1], {"a": 2}, {"a": 2}),
    ],
)
def test_what_is_not_a_part_of_the_model_replaces_it(before: Any, merged: Any, after: Any) -> None:
    assert make_algorithm().next_model(before, merged, {}, 1) == after


def test_the_proximal_term_is_half_the_squared_distance_times_its_strength() -> None:
    assert near({"w": np.array([4.0, 5.0])}, {"w": np.array([1.0, 1.0])}, 3) == 37.5


def test_the_metrics_of_two_trainings_are_kept_side_by_side() -> None:
    local = LocalTraining(A, None, lambda prefix: {f"{prefix}loss": len(prefix)})
    local.train()
    local.train(prefix="own_")
    assert local.metrics == {"loss": 0, "own_loss": 4}


def test_fedbn_keeps_named_parameters_but_not_all() -> None:
    params = {"body": 1, "head.w": 2}
    assert FedBN("head.*").travelling(params) == {"body": 1}
    with pytest.raises(ValueError, match="would keep the whole model"):
        FedBN(["*"]).travelling(params)


@pytest.mark.parametrize("steps", [None, 1, -0.5, math.inf, math.nan])
def test_fednova_needs_a_finite_number_of_steps(steps: Any) -> None:
    make_algorithm("fednova").check({"state": 0.0}, {})
    with pytest.raises(ValueError, match="not the number of steps"):
        make_algorithm("fednova").check({"state": steps}, {})


def variate(name: str, change: float, since: str | None = "", weight: float = 1) -> dict[str, Any]:
    return {"weight": weight, "state": {"id": name * 32, "since": since, "change": {"w": np.array([change])}}}


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"more": 1}, "no control variate"),
        ({"id": 5}, "'id'"),
        ({"id": "a"}, "'id'"),
        ({"since": 1}, "'since'"),
        ({"change": {"w": np.zeros(2)}}, "shape"),
        ({"change": {"v": np.zeros(1)}}, "'v'"),
    ],
)
def test_scaffold_checks_each_part_of_a_control_variate(change: Any, error: str) -> None:
    state, params = variate("a", 1, None)["state"], {"w": np.zeros(1)}
    Scaffold().check({"state": state}, params)
    with pytest.raises(ValueError, match=error):
        Scaffold().check({"state": state | change}, params)


@pytest.mark.parametrize(
    ("answers", "clients", "control"),
    [
        ({A: variate("c", 4, "a" * 32, 10)}, [A, B], 3 + 4 / 2),
        ({A: variate("c", 4, "a" * 32, 11)}, [A, B], 3 + 4 / 2),
        ({A: variate("c", 4, "z" * 32, 10)}, [A, B], 3),
        ({B: variate("b", 2, "", 30)}, [A, B], (10 * 6 + 30 * 2) / 40),
        ({A: variate("c", 4, "a" * 32, 10)}, [A, B, C], 10 / 3),
        ({A: variate("c", 4, "a" * 32, 12)}, [A, B], None),
        ({A: variate("c", 4, None, 10)}, [A, B], None),
        ({B: variate("b", 2, "", 10)}, [B], None),
    ],
    ids=["again", "similar weight", "late", "other", "joined", "new weight", "restarted", "left"],
)
def test_the_control_variate_is_the_weighted_mean_of_all_clients_or_begins_anew(
    answers: Any, clients: Any, control: float | None
) -> None:
    first, resumed = Scaffold(), Scaffold()
    first.next_model({}, {}, {A: variate("a", 6, weight=10)}, 2)
    resumed.load_state_dict(first.state_dict())
    assert resumed.state() == {"control": {"w": 3}, "counted": {A: "a" * 32}}
    resumed.clients = clients
    resumed.next_model({}, {}, answers, 99)
    if control is None:
        assert resumed.state() == {"control": {}, "counted": {}}
    else:
        assert resumed.state()["control"]["w"] == pytest.approx([control])


@pytest.mark.parametrize("enough", [1, 1.0])
def test_poisson_sampling_waits_for_all_with_either_spelling_of_one(enough: float) -> None:
    assert sizes(0.5, enough, 0.5, 10, poisson=True) == (5, 10, 0)
