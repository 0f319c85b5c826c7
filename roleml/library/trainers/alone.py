"""A trainer for baselines: it trains a model of its own, without any other."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import ROUND_HINT, Task
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import Message
from roleml.library.models.frozen import changed_frozen_error, frozen_weights_of
from roleml.library.rounds.results.stopping import Goal, Progress
from roleml.library.rounds.schedules import Schedule, is_on_demand, needs_function
from roleml.library.rounds.validation_data import validation_data
from roleml.library.scoring.tally import Tally
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.trainers.local_testing import restoring_model
from roleml.library.trainers.local_training import Request
from roleml.library.trainers.seeding import LIKE_THE_SERVER

_Task = Callable[[dict[str, Any]], dict[str, Any]]


class LoneTrainer(EpochTrainer):
    """A trainer that runs all rounds by itself, and chooses the best of them on its `dataset_validation`."""

    made_on_demand = trains_in_groups = True
    _seeded_like = LIKE_THE_SERVER
    honours = ("min_count", "columns")
    """Its scores have no noise, and are in no sum."""
    reads_gradients = False
    needs_no_checkpoint = True
    """Each task begins with the first weights."""

    @Task(expand=True, self_contained=True)
    def train_alone(
        self,
        caller: RoleInstanceID,
        rounds: int,
        num_epochs: int | Sequence[int],
        goal: Mapping[str, Any],
        scores: Sequence[str] = (),
        returns_model: bool = False,
        changing: Sequence[str] = (),
        schedules: Mapping[str, Any] | None = None,
    ) -> dict[str, Any]:
        """Train from the first weights, and answer like `evaluate` on the test part, or with the `update`.

        `goal` has the arguments of `Goal`. `changing` names the frozen weights that the training changes.
        `num_epochs`, and the options in `schedules` such as `lr`, may be lists with a value for each round.
        Afterwards, the role has its first weights again.
        """
        self.require_public()
        run = LoneRun(rounds, num_epochs, goal, scores, returns_model, changing, schedules)
        with self.lock:
            self.current_epoch = -1
            return run.train(
                self.model(),
                lambda options: self._take_part(Request.of(caller, Message(options, {}))),
                lambda args: self.evaluate(caller, args, {}),  # type: ignore[arg-type]  # as a handler
                validates=validation_data(self) is not None,
            )


@dataclass(frozen=True)
class LoneRun:
    """All rounds of a client that trains alone. The fields are the args of `LoneTrainer.train_alone`."""

    rounds: int
    num_epochs: int | Sequence[int]
    goal: Mapping[str, Any]
    scores: Sequence[str] = ()
    returns_model: bool = False
    changing: Sequence[str] = ()
    schedules: Mapping[str, Any] | None = None

    def train(self, model: Any, train_round: _Task, evaluate: _Task, *, validates: bool) -> dict[str, Any]:
        """Run the rounds, return the best model or its test, and restore the model's first weights.

        `train_round` and `evaluate` do the work of the tasks `train2` and `evaluate`, given their args.
        """
        progress = Progress()
        goal = Goal(**self.goal)
        frozen = frozen_weights_of(model)
        if frozen is not None:
            frozen.include(self.changing)
        with restoring_model(model):
            while progress.rounds_done < self.rounds and goal.reached(progress) is None:
                check_cancelled()
                train_round(self._options_of_round(progress.rounds_done))
                if frozen is not None and frozen.record.unreported:  # their first values are lost
                    raise changed_frozen_error(frozen.record.unreported, "a baseline")
                progress.add(0.0, 0, None)
                if not goal.is_measurement_due(progress.rounds_done - 1, progress.rounds_done, self.rounds):
                    continue
                if goal.metric and validates and (metrics := self._validation_metrics(evaluate)):
                    goal.record(progress, metrics, model.get_params())
            progress.leave_best(model, private=False)
            if self.returns_model:
                return {"update": copy.deepcopy(model.get_params())}
            return evaluate({"part": "test", "scores": self.scores})

    def _options_of_round(self, number: int) -> dict[str, Any]:
        options = {ROUND_HINT: number}
        for name, value in {"num_epochs": self.num_epochs, **(self.schedules or {})}.items():
            if isinstance(value, Sequence):
                value = value[number]
            elif is_on_demand(value) and not needs_function(value):  # a message must not name one to import
                value = Schedule(value)(number)
            options[name] = value
        return options

    def _validation_metrics(self, evaluate: _Task) -> dict[str, Any]:
        answer = evaluate({"scores": self.scores})
        if "tally" not in answer:
            return dict(answer["metrics"])
        tally = Tally(self.scores)
        tally.add(answer["tally"])
        return {**answer["metrics"], **tally.scores()}
