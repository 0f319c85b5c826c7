"""The server's part in rounds that fit an estimator of scikit-learn: convergence, and the fit's caveats."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from roleml.library.caveats import CaveatKind
from roleml.library.frameworks.scikit_learn.options import UNTIL_CONVERGED
from roleml.library.models.elements import is_instance_by_name
from roleml.library.recorder.entries import CAVEATS, SOLVER_END
from roleml.library.rounds.results.choice import BestRound, RunParts
from roleml.library.rounds.results.stopping import Best, Progress
from roleml.library.rounds.round import Round
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.secure import WIDER
from roleml.library.updates.step import Stage

if TYPE_CHECKING:
    from roleml.library.frameworks.scikit_learn.model import EstimatorModel

#: the limit of a solver's rounds, unless the user sets one
MOST_ROUNDS = 500
#: The weights may oscillate, so a single small step proves nothing.
_CALM_ROUNDS = 5


def is_estimator(model: Any) -> bool:
    """Tell whether a model is an `EstimatorModel`, without importing scikit-learn."""
    return is_instance_by_name(model, "roleml.library.frameworks.scikit_learn.model", "EstimatorModel")


def is_solved(model: Any) -> bool:
    """Tell whether the rounds of a model converge to the fit on all rows, so that the last one is best."""
    return is_estimator(model) and model.consensus is not None and model.consensus.is_solver


@dataclass
class Solver:
    """The convergence of a run, judged only from the means of the clients' answers."""

    #: the last mean, for standardised inputs
    mean: Any = None
    #: the number of the latest rounds whose steps were all negligible
    calm_rounds: int = 0
    lacks_clients: bool = False
    #: True if the last round lacks a client whose update was too large for the secure sum
    exceeds_limit: bool = False

    def complete_round(self, model: EstimatorModel, current_round: Round) -> None:
        """Judge the mean that a round has left in the model, and apply the server's part of the penalty."""
        consensus = model.consensus
        assert consensus is not None
        self.lacks_clients = len(current_round.contributions) < consensus.clients
        self.exceeds_limit = any(WIDER in reason for reason in current_round.failed.values())
        if not current_round.contributions:
            return
        before = self.mean
        self.mean = consensus.standardised_weights(model.estimator)
        if before is None:  # the clients have begun with their own fits, which have the whole penalty
            return
        is_calm = consensus.is_negligible_step(before, self.mean, _count_rows(current_round))
        self.calm_rounds = self.calm_rounds + 1 if is_calm else 0
        consensus.shrink(model.estimator)

    def reason_to_stop(self, model: Any) -> str | None:
        """Return why the run needs no further round, or None if it continues."""
        if self.calm_rounds >= _CALM_ROUNDS and model.consensus.corrects == UNTIL_CONVERGED:
            return "the weights have converged"
        return None

    def caveats(self, model: EstimatorModel, updates: Pipeline) -> list[CaveatKind]:
        """Return the reasons why a model that several clients have trained is not the fit on all rows."""
        consensus = model.consensus
        if consensus is None:
            return [] if hasattr(model.estimator, "partial_fit") else [CaveatKind.FITS_AVERAGED]
        if consensus.clients == 1:
            return []
        kinds = []
        has_converged = self.calm_rounds >= _CALM_ROUNDS
        is_rounded = any(spec.cls.stage is Stage.ROUND for spec in updates.specs)
        if self.exceeds_limit:
            kinds.append(CaveatKind.SUM_LIMIT_EXCEEDED)
        elif not consensus.is_solver or self.lacks_clients or is_rounded:
            kinds.append(CaveatKind.FIT_APPROXIMATE)
        elif not consensus.has_scales:
            if not has_converged or consensus.may_have_stalled(self.mean):
                kinds.append(CaveatKind.NOT_CONVERGED_UNSCALED)
        elif not has_converged:
            kinds.append(CaveatKind.NOT_CONVERGED)
        if getattr(model.estimator, "class_weight", None) == "balanced":
            kinds.append(CaveatKind.BALANCED_BY_CLIENT)
        return kinds


class EstimatorFit(BestRound):
    """The best or last round of an estimator, with caveats on how it differs from the fit on all rows."""

    def __init__(self, run: RunParts, state: Mapping[str, Any]) -> None:
        super().__init__(run)
        self._solver = Solver(**state.get("solver", {}))

    def state_dict(self) -> dict[str, Any]:
        return {} if self._solver.mean is None else {"solver": dict(vars(self._solver))}

    def reason_to_stop(self) -> str | None:
        return self._solver.reason_to_stop(self._run.model())

    def conclude(self, progress: Progress) -> None:
        if not progress.rounds_done:
            return
        kinds = self._solver.caveats(self._run.model(), self._run.aggregation.updates)
        if kinds and self._run.merges_clients():
            self._run.metrics.log(progress.rounds_done, **{CAVEATS: [kind.value for kind in kinds]})
        elif reason := self.reason_to_stop():
            self._run.metrics.log(progress.rounds_done, **{SOLVER_END: reason})


class ConvergedFit(EstimatorFit):
    """The last round of a solver, which is the closest to the fit on all rows."""

    reports_client_scores = ends_by_itself = True

    def after_training(self, this: Round) -> None:
        self._solver.complete_round(self._run.model(), this)

    def conclude(self, progress: Progress) -> None:
        if progress.rounds_done and (progress.best or progress.clients_validate):
            value = progress.best.value if progress.best else math.nan
            params = self._run.model().get_params()
            progress.best = Best(progress.rounds_done - 1, value, progress.result or {}, params)
            progress.runner_up = None
        super().conclude(progress)


def _count_rows(current_round: Round) -> float:
    """Return the number of rows behind a round's mean, as far as the clients have told it."""
    sizes = (answer.get("data_size") for answer in current_round.answers.values())
    return current_round.training.get("train_samples") or sum(
        size for size in sizes if isinstance(size, int | float)
    )
