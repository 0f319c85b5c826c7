"""Planners, which select the hyperparameters of each epoch."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from itertools import repeat
from typing import Any


class TrainingPlanner(ABC):
    """The base class of planners, which make a plan for each call of a trainer's `train`.

    One planner serves all calls, and may learn from them.
    """

    @abstractmethod
    def make_plan(self, num_steps: int, **hyperparams: Any) -> Iterable[dict[str, Any]]:
        """Return the hyperparameters for each of `num_steps` epochs, which become options of `model.train`.

        `hyperparams` are the options of the trainer's task. Each step of the plan is read after the report of
        the previous epoch, so a generator can react to the metrics.
        """

    def report(self, result: dict[str, Any]) -> None:  # noqa: B027 - planners need not listen
        """Handle the metrics of the epoch that was just trained. By default, do nothing."""


class FixedTrainingPlanner(TrainingPlanner):
    """A planner that uses the same hyperparameters in every epoch."""

    def make_plan(self, num_steps: int, **hyperparams: Any) -> Iterable[dict[str, Any]]:
        return repeat(hyperparams, num_steps)
