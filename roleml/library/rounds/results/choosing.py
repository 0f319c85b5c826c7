"""The kinds of result, and which run has which. `ResultChoice` is their interface.

- `LastRound`: without a `metric`, a run returns the weights of its last round. `federated.train` sets
  a `metric` by default, unless the run has no validation data.
- `BestRound`: with a `metric`, it returns those of the round with the best value.
- `ConvergedFit`: a solver's rounds approach the fit on all rows, so the last one wins, whatever the metric.
  `EstimatorFit`, for scikit-learn's other estimators, chooses like `BestRound` or `LastRound`.
- `WithPersonalLayers`: each client completes the shared weights with its own layers of the same round.
  That is the best round, or the last one if a client of the final test lacks the best round's layers.
- `WithPersonalModels`: the shared weights are chosen as above, and each client has a model beside them.
  That model is of the last round, or of the best one if the clients choose it and have no final test.
  `WithUndeclaredModels` does the same if the clients say that they have such models.
- `WithAdaptedModels`: the shared weights are chosen as above, and each client makes its model from them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.library.algorithms.base import Algorithm
from roleml.library.algorithms.registry import has_personal_models, may_set_personal, personalizes
from roleml.library.rounds.results.choice import BestRound, LastRound, ResultChoice, RunParts
from roleml.library.rounds.results.personal_models import PersonalClients
from roleml.library.rounds.results.personal_results import (
    KEPT_ROUNDS,
    PERSONAL_ROUND,
    WithAdaptedModels,
    WithPersonalLayers,
    WithPersonalModels,
    WithUndeclaredModels,
)
from roleml.library.rounds.results.solver import ConvergedFit, EstimatorFit, is_estimator, is_solved


def choose_result(
    run: RunParts, algorithm: Algorithm, clients: PersonalClients, state: Mapping[str, Any]
) -> ResultChoice:
    """Return the rule for a run's result. It continues from `state`, which is empty for a new run."""
    shared: ResultChoice
    if is_estimator(run.model()):
        shared = ConvergedFit(run, state) if is_solved(run.model()) else EstimatorFit(run, state)
    else:
        shared = LastRound() if run.goal.metric is None else BestRound(run)
    if algorithm.partial is True:
        return WithPersonalLayers(run, shared, clients, state)
    if personalizes(algorithm) and algorithm.has_personal_model is not True:
        return WithAdaptedModels(run, shared, clients, state)
    if has_personal_models(algorithm):
        return WithPersonalModels(run, shared, clients, state)
    if may_set_personal(algorithm) and clients.can_store_undeclared:
        return WithUndeclaredModels(run, shared, clients, state)
    return shared


class Unchosen(ResultChoice):
    """The placeholder until a run begins. It passes on the entries that any kind has in a checkpoint."""

    def __init__(self, checkpoint: Mapping[str, Any]) -> None:
        keys = ("solver", PERSONAL_ROUND, KEPT_ROUNDS)
        self._state = {key: checkpoint[key] for key in keys if key in checkpoint}

    def state_dict(self) -> dict[str, Any]:
        return self._state
