"""A trainer for baselines: it trains a model of its own, without any other."""

from __future__ import annotations

import copy
import math
from collections.abc import Mapping, Sequence
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import ROUND_HINT, Task
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import Message
from roleml.library.compat import validation_data
from roleml.library.models.frozen import changed_frozen_error, frozen_weights_of
from roleml.library.rounds.local_training import Request
from roleml.library.rounds.scores import Tally
from roleml.library.rounds.seeding import LIKE_THE_SERVER
from roleml.library.rounds.stopping import Best, Goal, Progress
from roleml.library.trainers.epoch import EpochTrainer


class LoneTrainer(EpochTrainer):
    """A trainer that runs all rounds by itself, and chooses the best of them on its `dataset_validation`."""

    made_on_demand = trains_in_groups = True
    _seeded_like = LIKE_THE_SERVER
    honours = ("min_count", "columns")
    """Its scores have no noise, and are in no sum."""
    reads_gradients = False
    needs_no_checkpoint = True
    """Each task begins with the first weights."""

    @Task(expand=True)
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
        progress, aim, model = Progress(), Goal(**goal), self.model()
        frozen = frozen_weights_of(model)
        if frozen is not None:
            frozen.include(changing)
        with self.lock, self._model_kept():
            self.current_epoch = -1
            while progress.rounds_done < rounds and aim.reached(progress) is None:
                check_cancelled()
                options = {ROUND_HINT: progress.rounds_done}
                # not a `Schedule`, since a message must not name a function to import
                for name, value in {"num_epochs": num_epochs, **(schedules or {})}.items():
                    options[name] = value[progress.rounds_done] if isinstance(value, Sequence) else value
                self._take_part(Request.of(caller, Message(options, {})))
                if frozen is not None and frozen.record.unreported:  # their first values are lost
                    raise changed_frozen_error(frozen.record.unreported, "a baseline")
                progress.add(0.0, 0, None)
                if aim.metric and validation_data(self) and (found := self._measure(caller, scores)):
                    if _wins_tie(found, progress.best, aim.metric):
                        progress.best = None
                    aim.record(progress, found, model.get_params())
            progress.leave_best(model, private=False)
            if returns_model:
                return {"update": copy.deepcopy(model.get_params())}
            return self.evaluate(caller, {"part": "test", "scores": scores}, {})  # type: ignore[arg-type]  # as a handler

    def _measure(self, caller: RoleInstanceID, scores: Sequence[str]) -> dict[str, Any]:
        answer = self.evaluate(caller, {"scores": scores}, {})  # type: ignore[arg-type]  # as a handler
        if "tally" not in answer:
            return dict(answer["metrics"])
        (tally := Tally(scores)).add(answer["tally"])
        return {**answer["metrics"], **tally.scores()}


def _wins_tie(found: Mapping[str, Any], best: Best | None, metric: str) -> bool:
    """Break a tie by the loss. A client's few samples often tie, and the first such round is undertrained."""
    if best is None or found.get(metric) != best.value:
        return False
    return bool(found.get("loss", math.nan) < best.metrics.get("loss", math.nan))
