"""The choice of a run's result: which weights the run returns, and which test describes them.

`choose_result` in `choosing.py` picks one implementation of `ResultChoice` before the first round.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from roleml.core.role.metrics import Metrics
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.results.stopping import Goal, Progress
from roleml.library.rounds.round import Round


@dataclass(frozen=True)
class RunParts:
    """The parts of a coordinator that a `ResultChoice` may use."""

    aggregation: Aggregation
    goal: Goal
    model: Callable[[], Any]
    metrics: Metrics
    #: returns False if each model is trained by a single client
    merges_clients: Callable[[], bool]
    #: True if the run has no complete round yet
    is_new: bool


class ResultChoice:
    """The rule for a run's result. A coordinator calls these methods in their order, in the run's thread.

    The run returns the weights that its model has after `finish`. The result has the metrics of
    `progress.best`, or of the last round if that is None, and the final test's metrics.
    """

    #: True if the result of the last round includes the scores that the clients have measured
    reports_client_scores = False
    #: True if clients that measure any round must also measure the last one
    needs_last_validation = False
    #: True if the option `rounds` is only a limit, so that baselines get as many rounds as the run took
    ends_by_itself = False

    def state_dict(self) -> dict[str, Any]:
        """Return this object's entries of a checkpoint. Its constructor reads them."""
        return {}

    def reopen(self) -> None:
        """Prepare a finished run for more rounds."""

    def can_clients_test_earlier_rounds(self) -> bool:
        """Return True if the server's weights of a round suffice to repeat that round's validation."""
        return True

    # in each round

    def reason_to_stop(self) -> str | None:
        """Return why the result needs no further round, or None."""
        return None

    def after_training(self, this: Round) -> None:
        """Complete the model that a round has trained, before it is measured."""

    def after_comparison(self, progress: Progress) -> None:
        """Keep what the result may need of the last round, which has been compared with `progress.best`."""

    # at the end

    def conclude(self, progress: Progress) -> None:
        """Settle `progress.best` without asking any client. A cancelled run ends with this call."""

    def finish(self, progress: Progress, test: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        """Give the model the weights of the result, and return the metrics of the final `test`, or {}.

        The model begins with the weights of the last round.
        """
        return test()

    def args_for_test(self) -> dict[str, Any]:
        """Return the args that a request needs so that its client tests the result, and no other model."""
        return {}


class LastRound(ResultChoice):
    """The result of a run without a `metric`: the weights of the last round."""


class BestRound(ResultChoice):
    """The weights of the round with the best `metric`, or of the last one if it never had a value."""

    def __init__(self, run: RunParts) -> None:
        self._run = run

    def finish(self, progress: Progress, test: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        metric = self._run.goal.metric
        if progress.best is not None:
            self._run.model().set_params(progress.best.params)
        elif metric is not None:
            logger = self._run.aggregation.role.logger
            logger.warning("%s had no value in any round, so the result is the last model", metric)
        return test()
