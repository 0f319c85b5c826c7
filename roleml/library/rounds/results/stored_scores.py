"""The scores of the best rounds in a checkpoint, which another version of RoleML may have measured.

A metric can change its meaning between versions, as the unit of a regression's loss once did. A stored score
and a new one can then not be compared, so a continued run measures its stored models again.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping
from typing import Any

from roleml.library.rounds.results.stopping import Best, Goal, Progress, Tests
from roleml.shared.build import build_id

#: the metrics of a model, and the tests of the clients that have measured it
Measurement = tuple[Mapping[str, Any], Tests]

#: the key in a coordinator's state for the build of RoleML that has measured its best rounds
_MEASURED_BY = "measured_by"
#: Scores that differ by less than this share differ only by rounding.
_ROUNDING = 1e-3


class StoredScores:
    """The part of a coordinator that knows whether this version has measured the best rounds of its run."""

    def __init__(self) -> None:
        #: False from the loading of another version's checkpoint until all its scores are measured again
        self._are_current = True
        #: the rounds that are still to be measured, with the number of clients that once measured each
        self._open_rounds: dict[int, int] | None = None
        #: True if the checkpoint is of 5c1518a or earlier, whose torch regressions had a standardised loss
        self.may_have_standardised_loss = False

    def state_dict(self) -> dict[str, Any]:
        """Return the entries for the coordinator's state."""
        return {_MEASURED_BY: build_id() if self._are_current else None}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Read the coordinator's state, which earlier versions have saved without those entries."""
        self._are_current = state_dict.get(_MEASURED_BY) == build_id()
        self._open_rounds = None
        progress = state_dict["progress"] or (state_dict.get("finished") or {}).get("progress")
        self.may_have_standardised_loss = progress is not None and "runner_up" not in progress

    def forget(self) -> None:
        """Forget the loaded scores, since a new run begins."""
        self._are_current = True

    def measure_again(
        self,
        progress: Progress,
        goal: Goal,
        measure: Callable[[Best], Measurement | None],
        logger: logging.Logger,
    ) -> None:
        """Replace the scores of another version in `progress`. Call this before each comparison of rounds.

        `measure` tests the model of a round, or returns None if no client can do that now. A round is
        measured again in later calls until it has as many clients as it had in the checkpoint.
        """
        if self._are_current:
            return
        if self._open_rounds is None:
            candidates = filter(None, [progress.best, progress.runner_up])
            self._open_rounds = {each.round: goal.clients_in(each.metrics) for each in candidates}
            if progress.best is not None and not progress.full_tests:  # 5c1518a did not count its tests
                progress.full_tests = progress.rounds_done
        wanted_clients = self._open_rounds
        still_open = {}
        for name in ("best", "runner_up"):
            stored = getattr(progress, name)
            if stored is None or stored.round not in wanted_clients:
                continue
            measurement = measure(stored)
            renewed = goal.with_scores(stored, *(measurement or ({}, {})))
            setattr(progress, name, renewed)
            if measurement is None or renewed.clients < wanted_clients[stored.round]:
                still_open[stored.round] = wanted_clients[stored.round]
            else:
                _warn_of_other_value(stored, renewed, goal, logger)
        self._open_rounds = still_open
        self._are_current = not still_open


def _warn_of_other_value(stored: Best, renewed: Best, goal: Goal, logger: logging.Logger) -> None:
    """Warn if a stored round's metric differs from its new measurement by more than rounding."""
    if not math.isclose(renewed.value, stored.value, rel_tol=_ROUNDING):
        logger.warning(
            "another version of RoleML stored round %d with the %s %.4g, and this version measures %.4g. "
            "Either the metric has changed its meaning, or your program has passed other samples. The run "
            "compares its rounds by the new value, and its record keeps the earlier values",
            stored.round + 1,
            goal.metric,
            stored.value,
            renewed.value,
        )
