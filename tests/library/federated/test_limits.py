"""Options, goals and scores of a coordinator at their limits, and what it asks of the roles beside it."""

from __future__ import annotations

import math
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest

from roleml.core.role.exceptions import ChannelNotFoundError
from roleml.library.federated.aggregate_protocol import AggregateProtocol
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.federated.server_roles import ServerRoles
from roleml.library.rounds.results.stopping import Goal, Progress
from roleml.library.scoring.tally import Tally
from tests.actors import at

NOISE = ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]
A, B, C = (at(f"{name}/trainer") for name in "abc")


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ({"enough": 1.0, "at_least": 2}, {"enough": 1.1}),
        ({"at_least": 0.1}, {"at_least": 0}),
        ({"late_weight": 1}, {"late_weight": 1.1}),
        ({"sampling": "poisson"}, {"sampling": "other"}),
        ({"metric": "loss"}, {"mode": "low"}),
        ({"scores": ["mae", "r2"]}, {"scores": ["mae", "f1"]}),
        ({"updates": NOISE}, {"test_at_clients": True}),
        ({"updates": NOISE}, {"algorithm": "scaffold"}),
        ({"updates": NOISE}, {"algorithm": "fedbn"}),
    ],
)
def test_an_option_beyond_its_limit_is_named(right: Any, wrong: Any) -> None:
    FLCoordinator(**right)
    with pytest.raises(ValueError, match=f"^'{next(iter(wrong))}'"):
        FLCoordinator(**right | wrong)


@pytest.mark.parametrize(
    ("goal", "values", "reason", "best"),
    [
        (Goal("loss", target=2), [3, 2], "loss is 2, and the target 2", 1),
        (Goal("accuracy", target=2), [1, 2], "accuracy is 2, and the target 2", 1),
        (Goal("loss", patience=2), [3, 2, 2, None], "loss has not improved for 2 rounds", 1),
        (Goal("accuracy", patience=1), [1, 1], "accuracy has not improved for 1 rounds", 0),
        (Goal("loss", patience=2), [math.nan, None, math.nan], "loss has been NaN in each test", None),
        (Goal(max_seconds=6), [1, 1], "the rounds have taken 6 s of at most 6 s", None),
        (Goal(max_bytes=10), [1, 1], "10 bytes were sent, of at most 10", None),
    ],
)
def test_a_run_ends_in_the_round_that_reaches_its_goal(
    goal: Goal, values: Any, reason: str, best: Any
) -> None:
    progress, reasons = Progress(), []
    for value in values:
        progress.add(3, 5, None)
        goal.record(progress, {goal.metric or "": value}, None)
        reasons.append(goal.reached(progress))
    assert (reasons, progress.best and progress.best.round) == ([None] * (len(values) - 1) + [reason], best)


class Echo:
    def scores(self, x: Any) -> Any:
        return np.array(x)


def tally(names: str, scores: Any, labels: Any) -> Tally:
    return Tally(names.split()).count(Echo(), [([], []), (scores, np.array(labels))])


@pytest.mark.parametrize(
    ("scores", "labels", "confusion"),
    [
        ([0, 1, 0.6], [0, 1, 0], [[1, 1], [0, 1]]),
        ([[1, 0], [1, 0], [1, 0]], [-100, 2, 1], [[0, 0], [1, 0]]),
        ([[0.75, 0.25]], [[0.25, 0.75]], [[0, 0], [1, 0]]),
        ([[0.5, 0.75]], [[1, 0.5]], [[[0, 0], [1, 0]], [[0, 1], [0, 0]]]),
    ],
    ids=["one output", "ignored labels", "soft labels", "several labels"],
)
def test_each_form_of_labels_is_counted(scores: Any, labels: Any, confusion: Any) -> None:
    assert tally("confusion", scores, labels).scores() == {"confusion": confusion}


@pytest.mark.parametrize(
    ("names", "scores", "error"),
    [
        ("f1", [1.5], "predicts numbers"),
        ("f1", [-0.5], "predicts numbers"),
        ("mae", [[0, 1]], "predicts classes"),
    ],
)
def test_scores_of_another_task_are_refused(names: str, scores: Any, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        tally(names, scores, [1])


def test_ties_count_half_and_one_class_has_no_area_also_in_a_sum() -> None:
    tied = tally("auc", [0.1, 0.4, 0.4, 0.8], [0, 0, 1, 1])
    assert tied.scores() == Tally(["auc"]).add_terms(tied.to_terms()).scores() == {"auc": 0.875}
    assert math.isnan(tally("auc", [0.1, 0.4], [1, 1]).scores()["auc"])
    assert Tally(["mae"]).scores() == {}


@pytest.mark.parametrize(
    ("name", "right", "wrong"),
    [
        ("classes", [1, 0], [0, 1]),
        ("classes", [99_999, 1], [100_000, 1]),
        ("pairs", [0, 0, 0], [0, 0, -1]),
        ("pairs", [0, 0, 2**40 - 1], [0, 0, 2**40]),
        ("sums", [0, 0, -1], [0, 0, math.inf]),
        ("sums", [0, 0, 1], [0, 1]),
    ],
)
def test_impossible_counts_of_a_client_are_refused(name: str, right: Any, wrong: Any) -> None:
    Tally(["f1"]).add({name: np.array([right], float)})
    for message in (
        {name: np.array([wrong], float)},
        {name: np.array([right])},
        {name: [right]},
        {"x": 1},
        [],
    ):
        with pytest.raises(ValueError, match="no valid counts"):
            Tally(["f1"]).add(message)


def beside(parameters: Any, answer: Any = None) -> tuple[ServerRoles, Mock]:
    """Return roles whose channels all have these parameters, and give this answer."""
    role = Mock(
        ctx=Mock(group_trainers={}),
        base=SimpleNamespace(parameters=Mock(return_value=[parameters])),
        call=Mock(return_value=answer),
        _clients=Mock(removals=Mock(return_value=0)),
    )
    roles = ServerRoles(role)
    roles.ask()
    return roles, role


@pytest.mark.parametrize(
    ("parameters", "wanted", "away", "asked", "number"),
    [
        (None, 0.75, [], {"ratio": 0.75, "count": 3, "without": []}, 2),
        (["ratio", "count"], 0.75, [], {"ratio": 0.75, "count": None}, 2),
        (["ratio", "count"], 3, [B, C], {"ratio": None, "count": 3}, 3),
        (["count"], None, [B, C], {"count": None}, 2),
    ],
)
def test_a_round_counts_on_the_choice_of_a_selector_unless_clients_were_missing(
    parameters: Any, wanted: Any, away: Any, asked: Any, number: int
) -> None:
    roles, role = beside(parameters, [A, A])
    assert (roles.select_first(wanted, 4, away)[1], role.call.call_args.args[2]) == (number, asked)


@pytest.mark.parametrize(("answer", "weight", "used"), [({"weight": 2}, 5, 2), ({}, 5, 5), (None, 0, 1)])
def test_a_model_has_the_weight_that_the_aggregator_says(answer: Any, weight: float, used: float) -> None:
    assert beside(None, answer)[0].add(A, None, weight) == used


def test_an_aggregator_that_cannot_merge_one_by_one_is_asked_again_in_the_next_run() -> None:
    roles, role = beside(["size"], "it is special")
    for _ in range(2):
        roles.begin({"mean": 1, "size": 2, "other": 3})
    assert (role.call.call_args_list[0].args[2], role.call.call_count) == ({"size": 2, "mean": 1}, 2)
    assert roles.why_aggregate([A]) == "it is special"
    roles.ask()
    assert roles.why_aggregate([A]) is None


def test_clients_are_asked_for_their_task_and_their_size_until_they_have_answered() -> None:
    roles, role = beside(None)
    role.base.parameters.side_effect = [[[], TimeoutError()], [ChannelNotFoundError("")]]
    role.base.reports_of = lambda *_: {"b": {"roles": {"trainer": {"tasks": ["train"]}}}}
    assert [roles.why_aggregate([A, B]) for _ in range(2)] == [None, "b/trainer has no task 'train2'"]
    role.call_group.return_value = [(A, 5), (B, 0)]
    protocol = AggregateProtocol(roles)
    assert [protocol.without_samples([A, B]) for _ in range(2)] == [{B}] * 2
    assert role.call_group.call_args.args[0] == [B]
