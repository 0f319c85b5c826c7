"""The best round, while clients come and go."""

from __future__ import annotations

import logging
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Message
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.results.evaluation import Measuring
from roleml.library.rounds.results.stopping import Goal, Progress, leave_best_so_far
from roleml.library.scoring.tally import Tally

ACCURACY = Goal("clients.accuracy")


def answer_of(right: float) -> dict[str, Any]:
    """Return the answer of a client whose model is right for this share of ten positive samples."""
    chances = (np.arange(10) < round(10 * right)).astype(float)
    tally = Tally(["recall"]).count(SimpleNamespace(scores=lambda x: x), [(chances, np.ones(10, int))])
    return {
        "data_size": 10,
        "metrics": {"accuracy": right},
        "part": "validation",
        "tally": tally.to_message(),
    }


def after(rounds: list[dict[str, float]], goal: Goal = ACCURACY, known: str = "tests") -> Progress:
    """Return the progress after rounds with these accuracies by client. It is restored after each one."""
    progress, measuring = Progress(), Measuring(["recall"])
    for number, values in enumerate(rounds):
        answers = [
            Answer(RoleInstanceID(name, "t"), Message({}, {}), answer_of(x)) for name, x in values.items()
        ]
        measured = measuring.of_clients(answers, goal, logging.getLogger())
        tests = {"tests": measuring.tests, "names": {"validation": dict.fromkeys(values)}, "count": None}
        progress.add(0, 0, None)
        goal.record(progress, measured, number, tests=tests[known])
        progress = Progress.of_state(progress.to_state())
    return progress


@pytest.mark.parametrize("known", ["tests", "names", "count"])
@pytest.mark.parametrize(
    ("rounds", "best"),
    [
        ([{"a": 0.7, "hard": 0.3}, {"a": 0.9}, {"a": 1.0}, {"a": 0.7, "hard": 0.2}], 0),
        ([{"a": 0.9}, {"a": 0.6, "hard": 0.2}, {"a": 0.7, "hard": 0.3}], 2),
        ([{"a": 0.7, "hard": 0.3}, {"a": 0.7, "hard": 0.2}, {"a": 0.9}], 0),
        ([{"a": 0.5, "hard": 0.3}, {"a": 0.7}, {"a": 0.9}, {"a": 0.8}], 2),
    ],
    ids=["it returns", "it comes late", "it misses the end", "it misses most"],
)
def test_a_round_does_not_win_because_the_hardest_client_missed_it(
    rounds: Any, best: int, known: str
) -> None:
    assert after(rounds, known=known).best.params == best


@pytest.mark.parametrize("metric", ["clients.accuracy", "clients.accuracy.worst", "clients.recall"])
@pytest.mark.parametrize(
    ("later", "best"),
    [
        ([{"a": 0.7, "b": 0.7}, {"a": 0.7, "b": 0.7}], 0),
        ([{"a": 0.9, "b": 0.9}, {"b": 1.0, "hard": 0.2}], 2),
        ([{"a": 0.9, "hard": 0.3}, {"a": 0.8, "b": 1.0}], 1),
    ],
)
def test_rounds_with_different_clients_are_compared_on_the_common_ones(
    metric: str, later: Any, best: int
) -> None:
    assert after([{"a": 0.8, "b": 0.8, "hard": 0.1}, *later], Goal(metric)).best.params == best


def test_neither_the_target_nor_the_patience_is_reached_through_an_absence() -> None:
    rounds = [*[{"a": 0.7, "hard": x} for x in (0.1, 0.2, 0.3)], {"a": 0.8}, {"a": 0.9}, {"a": 0.9}]
    goal = Goal("clients.accuracy", patience=2, target=0.8)
    assert goal.reached(after(rounds, goal)) is None
    assert "not improved for 2 rounds" in goal.reached(after([*rounds, {"a": 0.7, "hard": 0.1}], goal))


def test_a_cancelled_run_leaves_its_best_model_or_else_its_last() -> None:
    given: list[int] = []
    model, progress = SimpleNamespace(set_params=given.append), after([{"a": 0.9}, {"a": 0.5}])
    result = leave_best_so_far(
        SimpleNamespace(_leave_best_so_far=lambda: progress.leave_best(model, private=False))
    )
    assert (given, result["round"], result["clients.val_accuracy"]) == ([0], 0, 0.9)
    assert Progress(rounds_done=1, result={"loss": 2}).leave_best(model, private=False) == {"loss": 2}
    assert (Progress().leave_best(model, private=False), leave_best_so_far(object()), given) == (
        None,
        None,
        [0],
    )


@pytest.mark.parametrize("prefix", ["", "val_", "clients.val_"])
@pytest.mark.parametrize("seed", range(5))
def test_the_loss_decides_between_rounds_with_the_same_score(prefix, seed):
    random = np.random.default_rng(seed)
    accuracies = random.choice([0.3, 0.1 + 0.2, 0.2], 20).tolist()  # the first two differ by rounding
    losses = random.random(20).tolist()
    progress = Progress()
    for number, (accuracy, loss) in enumerate(zip(accuracies, losses, strict=True)):
        progress.add(0, 0, None)
        measured = {f"{prefix}accuracy": accuracy, f"{prefix}loss": loss}
        Goal(f"{prefix}accuracy").record(progress, measured, number)
        progress = Progress.of_state(progress.to_state())
    assert progress.best.round == np.lexsort((losses, -np.round(accuracies, 3)))[0]


@pytest.mark.parametrize(("loss", "best"), [(0.6, 0), (0.4, 1)])
def test_a_tie_is_decided_by_the_loss_of_the_common_clients(loss, best):
    progress, measuring = Progress(), Measuring([])
    for number, losses in enumerate([{"a": 0.5, "hard": 9.0}, {"a": loss}, {"a": 0.7}]):
        answers = [
            Answer(
                RoleInstanceID(name, "t"),
                Message({}, {}),
                {"data_size": 10, "metrics": {"accuracy": 0.9, "loss": own}, "part": "validation"},
            )
            for name, own in losses.items()
        ]
        progress.add(0, 0, None)
        measured = measuring.of_clients(answers, ACCURACY, logging.getLogger())
        ACCURACY.record(progress, measured, number, tests=measuring.tests)
    assert progress.best.round == best
