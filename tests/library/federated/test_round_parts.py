"""The parts of a federated round that work without actors."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
import pytest
import torch

from roleml.library.models.parameters import apply_change, size_of, validate_update
from roleml.library.rounds.clients.deadline import RoundDeadline
from roleml.library.rounds.metrics import checked_test, mode_of, summary
from roleml.library.rounds.results.stopping import Goal, Progress
from roleml.library.rounds.schedules import Schedule

MODEL = {"w": np.zeros((2, 3), np.float32), "b": np.zeros(3, np.float32), "seen": np.array(0)}


def changed(**values: Any) -> dict[str, Any]:
    return {name: value for name, value in {**MODEL, **values}.items() if value is not None}


def test_a_valid_update_is_accepted_without_a_copy() -> None:
    update = changed(w=np.ones((2, 3), np.float32))
    got = validate_update(update, MODEL)
    assert got == update
    assert got["w"] is update["w"]


@pytest.mark.parametrize(
    ("update", "reason"),
    [
        (None, "the update is a NoneType, not a mapping of names"),
        (changed(w=None), "the update lacks 'w'"),
        (changed(backdoor=np.zeros(1)), "the update has 'backdoor', which the server's model does not have"),
        (
            changed(w=np.zeros((3, 2), np.float32)),
            r"'w' has the shape \(3, 2\), and the server's model \(2, 3\)",
        ),
        (changed(w=np.full((2, 3), np.nan, np.float32)), "'w' has values that are not finite"),
        (changed(b=np.array([0, np.inf, 0], np.float32)), "'b' has values that are not finite"),
        (changed(b=np.array([0, 1e200, 0])), "'b' has values that are not finite"),  # infinite in 32 bits
        (changed(w=np.full((2, 3), "x")), "'w' holds <U1, not real numbers"),
        (changed(w=np.zeros((2, 3), complex)), "'w' holds complex128, not real numbers"),
        (changed(w=torch.zeros(2, 3)), "'w' is a Tensor, not a ndarray as in the server's model"),
        (changed(w="rubbish"), "'w' is a str, not a ndarray"),
        (changed(w=[[0.0] * 3] * 2), "'w' is a list, not a ndarray"),
    ],
)
def test_an_invalid_update_is_refused_with_the_reason(update: Any, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        validate_update(update, MODEL)


def test_an_update_gets_the_types_of_the_server() -> None:
    got = validate_update(changed(w=np.ones((2, 3))), MODEL)
    assert got["w"].dtype == np.float32
    tensor = validate_update({"w": torch.ones(2, dtype=torch.float64)}, {"w": torch.zeros(2)})
    assert tensor["w"].dtype == torch.float32


def test_infinities_are_accepted_if_the_model_has_them() -> None:
    mask = {"mask": torch.tensor([0.0, -torch.inf])}
    assert validate_update(mask, mask)["mask"] is mask["mask"]


def test_models_may_be_lists_and_numbers() -> None:
    assert validate_update([1, 2.5], [0, 0.0]) == [1, 2.5]
    with pytest.raises(ValueError, match="is not a list of 2 values"):
        validate_update([1], [0, 0])
    with pytest.raises(ValueError, match=r"'\[1\]' has values that are not finite"):
        validate_update([0.0, float("nan")], [0.0, 0.0])


def test_a_change_is_applied_to_another_model() -> None:
    before, after = {"w": np.array([1.0]), "seen": 3}, {"w": np.array([3.0]), "seen": 9}
    assert apply_change({"w": np.array([10.0]), "seen": 5}, before, after, 0.5) == {
        "w": np.array([11.0]),
        "seen": 5,
    }


def test_the_size_of_a_model_is_that_of_its_arrays() -> None:
    assert size_of({"update": {"w": np.zeros(3)}, "more": [torch.zeros(2)], "epochs": 3}) == 32


def halving(round: int) -> float:
    return 0.5**round


class Linear:
    def __init__(self, slope: float) -> None:
        self.slope = slope

    def __call__(self, round: int) -> float:
        return self.slope * round


@pytest.mark.parametrize(
    ("given", "values"),
    [
        (0.1, [0.1, 0.1, 0.1]),
        ("adam", ["adam", "adam", "adam"]),
        ([1, 2, 3], [1, 2, 3]),
        ({0: 5, 2: 1}, [5, 5, 1]),
        ({"0": 5, "1": 1}, [5, 1, 1]),
        ({"beta": 0.9}, [{"beta": 0.9}] * 3),
        (halving, [1, 0.5, 0.25]),
        (f"{__name__}.halving", [1, 0.5, 0.25]),
        ({"type": f"{__name__}.Linear", "options": {"slope": 3}}, [0, 3, 6]),
    ],
)
def test_a_schedule_gives_the_value_of_each_round(given: Any, values: list[Any]) -> None:
    schedule = Schedule(given)
    schedule.require_rounds(3)
    assert [schedule(number) for number in range(3)] == values


def test_a_schedule_that_is_too_short_says_what_to_write() -> None:
    with pytest.raises(
        ValueError, match=r"has 2 values for 5 rounds; add values, or write \{0: first, 10: later\}"
    ):
        Schedule([1, 2]).require_rounds(5)
    with pytest.raises(ValueError, match="begins with round 3; add a value for round 0"):
        Schedule({3: 1})


def test_a_deadline_is_learned_from_earlier_answers() -> None:
    assert RoundDeadline().seconds is None
    assert RoundDeadline(3).seconds == 3
    deadline = RoundDeadline("auto")
    for seconds in (9.0, 10.0, 10.0, 11.0):
        deadline.record(seconds)
    assert deadline.seconds is None  # too few answers
    deadline.record(1000.0)
    assert deadline.seconds == 20  # twice the median
    for seconds in (5.0, 5.0, 15.0, 15.0):
        deadline.record(seconds)
    assert deadline.seconds == pytest.approx(10 + 6 * 1.4826 * 5)


def test_a_learned_deadline_is_at_least_a_second() -> None:
    deadline = RoundDeadline("auto")
    for _ in range(10):
        deadline.record(0.01)
    assert deadline.seconds == 1


def test_test_results_of_clients_are_summarised_with_their_spread() -> None:
    tests = [
        (1.0, {"accuracy": 0.2, "loss": 4.0}),
        (3.0, {"accuracy": 0.6, "loss": 1.0}),
        (0.0, {"accuracy": 1.0}),
    ]
    assert summary(tests) == pytest.approx(
        {
            "clients.accuracy": 0.5,
            "clients.accuracy.q1": 0.4,
            "clients.accuracy.median": 0.6,
            "clients.accuracy.q3": 0.8,
            "clients.accuracy.worst": 0.2,
            "clients.accuracy.count": 3,
            "clients.loss": 1.75,
            "clients.loss.q1": 1.75,
            "clients.loss.median": 2.5,
            "clients.loss.q3": 3.25,
            "clients.loss.worst": 4.0,
            "clients.loss.count": 2,
        }
    )
    assert summary([(0.0, {"accuracy": 0.2}), (0.0, {"accuracy": 0.4})])["clients.accuracy"] == pytest.approx(
        0.3
    )


def test_a_metric_that_is_nan_at_a_client_is_left_out_of_its_mean() -> None:
    tests = [
        checked_test({"metrics": {"accuracy": 0.5, "auc": auc, "f1": math.nan}, "data_size": 10})
        for auc in (math.nan, 0.6, 0.8)
    ]
    found = summary(tests)
    assert (found["clients.accuracy"], found["clients.accuracy.count"]) == (0.5, 3)
    assert (found["clients.auc"], found["clients.auc.count"]) == (pytest.approx(0.7), 2)
    assert math.isnan(found["clients.f1"])
    assert found["clients.f1.count"] == 0


def test_an_infinite_metric_of_a_client_is_not_hidden() -> None:
    found = summary([(1.0, {"ppl": 3.0}), (1.0, {"ppl": math.inf}), (1.0, {"ppl": math.inf})])
    assert found["clients.ppl"] == found["clients.ppl.worst"] == math.inf


def test_the_worst_client_is_only_known_with_the_direction_of_the_metric() -> None:
    tests = [(1.0, {"cost": 3.0}), (1.0, {"cost": 5.0})]
    assert "clients.cost.worst" not in summary(tests)
    for metric in ("clients.cost", "clients.cost.worst"):
        assert summary(tests, Goal(metric, mode="min").mode_of)["clients.cost.worst"] == 5.0
        assert summary(tests, Goal(metric, mode="max").mode_of)["clients.cost.worst"] == 3.0


NUMBERS = [np.float32(0.5), np.float64(0.5), np.array(0.5), np.array([0.5]), torch.tensor(0.5), 0.5]


@pytest.mark.parametrize("value", NUMBERS)
def test_metrics_may_be_numbers_of_numpy_and_torch(value: Any) -> None:
    size, metrics = checked_test({"metrics": {"accuracy": value, "confusion": np.eye(2)}, "data_size": value})
    assert (size, metrics) == (0.5, {"accuracy": 0.5})
    progress, _ = run(Goal("accuracy"), value)
    assert progress.best is not None
    assert type(progress.best.value) is float


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (7, "no 'metrics'"),
        ({"metrics": 1, "data_size": 1}, "no 'metrics'"),
        ({"metrics": {"loss": math.nan}, "data_size": 1}, "'loss' is nan"),
        ({"metrics": {"valLoss": math.inf}, "data_size": 1}, "'valLoss' is inf"),
        ({"metrics": {}, "data_size": -1}, "'data_size' of the answer is -1"),
        ({"metrics": {}, "data_size": float("inf")}, "'data_size' of the answer is inf"),
        ({"metrics": {}}, "'data_size' of the answer is None"),
    ],
)
def test_an_invalid_test_result_is_refused(answer: Any, reason: str) -> None:
    with pytest.raises(ValueError, match=reason):
        checked_test(answer)


def run(goal: Goal, *values: float, metric: str = "accuracy") -> tuple[Progress, str | None]:
    """Report rounds with these values until the goal is reached."""
    progress = Progress()
    for number, value in enumerate(values):
        if reason := goal.reached(progress):
            return progress, reason
        progress.add(1.0, 100, {metric: value})
        goal.record(progress, {metric: value}, {"w": np.array([number])})
    return progress, goal.reached(progress)


def test_the_best_model_is_kept_with_its_round() -> None:
    progress, reason = run(Goal("accuracy"), 0.1, 0.5, 0.4)
    assert reason is None
    assert progress.best is not None
    assert (progress.best.round, progress.best.value, progress.best.params["w"]) == (1, 0.5, 1)


def test_the_best_loss_is_the_lowest() -> None:
    progress, _ = run(Goal("loss"), math.nan, 3.0, 2.0, 2.5, math.nan, metric="loss")
    assert progress.best is not None
    assert progress.best.round == 2


LOW = "loss val_loss valLoss clients.loss.worst log_loss error_rate cross_entropy ppl mse seconds"
HIGH = "accuracy top5_accuracy recall@10 f1_macro r2 mIoU share clients.score clients.accuracy.median"
UNKNOWN = "terror_rate closs glossary mirror accuracy_drop neg_log_loss brier_score epsilon accuracy.count"


@pytest.mark.parametrize(("names", "mode"), [(LOW, "min"), (HIGH, "max"), (UNKNOWN, None)])
def test_the_direction_of_usual_metrics_is_known(names: str, mode: Any) -> None:
    assert {name: mode_of(name) for name in names.split()} == dict.fromkeys(names.split(), mode)


def test_the_direction_of_other_metrics_is_an_option() -> None:
    for name in ("terror_rate", "clients.closs", "clients.cost.worst"):
        with pytest.raises(ValueError, match=f"'metric' is {name}, .*; add 'mode: min' or 'mode: max'"):
            Goal(name)
    for mode, best in (("min", 1), ("max", 2)):
        progress, _ = run(Goal("cost", mode=mode), 2.0, 1.0, 3.0, metric="cost")  # type: ignore[arg-type]
        assert progress.best is not None
        assert progress.best.round == best
    assert run(Goal("cost", target=1.5, mode="min"), 2.0, 1.0, 3.0, metric="cost")[0].rounds_done == 2
    with pytest.raises(ValueError, match="'mode' is 'lower'; write min"):
        Goal("cost", mode="lower")  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="'mode' needs the option 'metric'"):
        Goal(mode="min")


def test_patience_ends_a_run_whose_metric_is_nan() -> None:
    progress, reason = run(Goal("auc", patience=2), *[math.nan] * 9, metric="auc")
    assert (progress.rounds_done, progress.best) == (3, None)
    assert reason == "auc has been NaN in each test"
    progress, reason = run(Goal("auc", patience=2), math.nan, 0.5, *[math.nan] * 9, metric="auc")
    assert (progress.rounds_done, reason) == (4, "auc has not improved for 2 rounds")


@pytest.mark.parametrize(
    ("goal", "rounds", "reason"),
    [
        (Goal("accuracy", patience=2), 4, "accuracy has not improved for 2 rounds"),
        (Goal("accuracy", target=0.5), 2, "accuracy is 0.5, and the target 0.5"),
        (Goal(max_seconds=3), 3, "3 s"),
        (Goal(max_bytes=400), 4, "bytes"),
        (Goal("accuracy"), 6, None),
    ],
)
def test_a_run_ends_when_its_goal_is_reached(goal: Goal, rounds: int, reason: str | None) -> None:
    progress, why = run(goal, 0.1, 0.5, 0.4, 0.5, 0.5, 0.9)
    assert progress.rounds_done == rounds
    assert why is None if reason is None else reason in (why or "")


def test_the_error_for_an_unreported_metric_lists_the_others() -> None:
    with pytest.raises(ValueError, match=r"no role reports the metric 'acc' .*available: 'accuracy'"):
        run(Goal("acc"), 0.1)
    with pytest.raises(ValueError, match=r"'metric' is acuracy, .*did you mean 'accuracy'"):
        Goal("acuracy")


def test_a_goal_of_the_clients_waits_for_their_tests() -> None:
    goal, progress = Goal("clients.accuracy", patience=1), Progress()
    progress.add(1.0, 0, {})
    goal.record(progress, {"accuracy": 0.5}, None)
    assert progress.best is None
    assert goal.reached(progress) is None


def test_a_metric_may_be_missing_after_it_was_reported() -> None:
    goal, progress = Goal("clients.auc", patience=2), Progress()
    for number, measured in enumerate(
        [{"clients.auc": 0.5}, {"clients.accuracy": 0.9}, {"clients.auc": 0.7}]
    ):
        progress.add(1.0, 0, measured)
        goal.record(progress, measured, number)
        assert goal.reached(progress) is None
    assert progress.best is not None
    assert progress.best.params == 2
    with pytest.raises(ValueError, match=r"no role reports the metric 'clients\.auc'"):
        goal.record(Progress(rounds_done=1), {"clients.accuracy": 0.9}, None)


def test_progress_can_be_saved_in_a_checkpoint() -> None:
    progress, _ = run(Goal("accuracy"), 0.1, 0.5)
    assert Progress.of_state(progress.to_state()) == progress
    assert Progress.of_state(Progress("a").to_state()) == Progress("a")


def test_patience_ends_a_run_only_after_a_test_without_improvement() -> None:
    """The clients test the model in every third round."""
    goal, progress = Goal("clients.accuracy", patience=2), Progress()
    ends = []
    for number, value in enumerate([0.5, None, None, 0.6, None, None, 0.4]):
        progress.add(1.0, 1, None)
        goal.record(progress, {} if value is None else {"clients.accuracy": value}, {})
        ends += [number] if goal.reached(progress) else []
    assert ends == [6]
