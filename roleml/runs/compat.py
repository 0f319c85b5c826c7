"""The runs of version 5c1518a, whose files have the same format as later ones, but not the same meaning.

That version guessed differently about some data, and it reported the loss of a torch regression for
standardised numbers. Later versions report it in the target's unit.
"""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from roleml.library.recorder.entries import Entry
from roleml.runs.config_reader import options_of, type_of
from roleml.runs.run import EARLIER_LOSSES, Run, has_first_guesses
from roleml.runs.settings import settings
from roleml.shared.collections.nested import value_at

#: the name of a loss that cannot be converted to the target's unit
STANDARDISED_LOSS = "standardised_loss"
#: the power of the target's deviation in each loss that can be converted
_POWERS = {"mse": 2, "mae": 1}
#: the score that has the same value as such a loss in the target's unit, and its power
_EQUAL_SCORES = {"mse": ("rmse", 2), "mae": ("mae", 1)}


class LossUnit:
    """The conversion of old runs' regression losses from standardised units to the target's unit.

    It changes only the runs of the release 5c1518a.
    """

    def __init__(self, run: Run) -> None:
        """Work out the factor that converts this run's losses to the unit of its regression target."""
        #: the number by which each loss is multiplied; None if no number gives the loss in the target's unit
        self.factor = _loss_conversion_factor(run)
        #: the part of the record that 5c1518a has written: its `factor`, and the time `until` it ends
        self._earlier = run.details.get(EARLIER_LOSSES) or {"factor": self.factor, "until": math.inf}

    def details_for_continuing(self) -> dict[str, Any]:
        """Return entries for `Run.details` that mark the losses logged so far as being in the old unit.

        A resumed run needs them, since its new losses are in the target's unit. Return {} if nothing needs
        converting.
        """
        if self.factor == 1:
            return {}
        return {EARLIER_LOSSES: {"factor": self.factor, "until": time.time()}}

    def converted(self, run: Run) -> Run:
        """Return the run with the losses in its final result converted to the regression target's unit."""
        return replace(run, result=self.converted_result(run.result))

    def converted_result(self, result: Any) -> Any:
        """Return a stored result with its losses converted to the regression target's unit."""
        if self.factor == 1 or not isinstance(result, Mapping):
            return result
        return _convert_losses(result, self.factor)

    def converted_entry(self, entry: Entry) -> Entry:
        """Return an entry of the metrics log with its losses converted to the regression target's unit."""
        factor = self._earlier["factor"]
        if factor == 1 or entry.time > self._earlier["until"]:
            return entry
        return entry._replace(values=_convert_losses(entry.values, factor))


def _convert_losses(values: Mapping[str, Any], factor: float | None) -> dict[str, Any]:
    """Return metrics with each loss multiplied by `factor`.

    If `factor` is None, rename `loss` to `standardised_loss` instead, so that it is not compared with others.
    """
    converted = {}
    for metric, value in values.items():
        if not _is_loss(metric):
            converted[metric] = value
        elif factor is None:
            before, _, after = metric.rpartition("loss")
            converted[f"{before}{STANDARDISED_LOSS}{after}"] = value
        else:
            if isinstance(value, float):
                converted[metric] = value * factor
            else:
                converted[metric] = value
    return converted


def _is_loss(metric: str) -> bool:
    """Tell whether a metric is a loss, such as `clients.val_loss.worst`. Its `count` is not one."""
    words = metric.split(".")
    return words[-1] != "count" and any(word in ("loss", "val_loss", "test_loss") for word in words)


def _loss_conversion_factor(run: Run) -> float | None:
    """Return the factor that converts a run's losses from standardised units to the target's unit.

    It is 1 if they need no conversion, and None if no factor can do it, as for the Huber loss.
    """
    arguments = _arguments_of_scaled_module(run)
    if arguments is None or arguments.get("evaluate"):  # the user's own test has always had the real numbers
        return 1.0
    loss = str(arguments.get("loss") or "mse").lower()
    if _loss_is_in_target_unit(
        run.result, loss
    ):  # the module had outputs that are never scaled, such as images
        return 1.0
    deviations = set(arguments["scale"][1])
    if loss not in _POWERS or len(deviations) > 1:
        return None
    return float(deviations.pop() ** _POWERS[loss])


def _arguments_of_scaled_module(run: Run) -> Mapping[str, Any] | None:
    """Return the torch model's constructor arguments, if an old run trained it on a standardised target.

    Return None for any other model, and for runs that are not from the release 5c1518a.
    """
    if not has_first_guesses(run.settings):
        return None
    for setting in settings(run.settings):
        if setting.path[-1] == "model" and value_at(setting.value, "class") == "torch-module":
            arguments: Mapping[str, Any] = setting.value.get("constructor_args") or {}
            if isinstance(arguments.get("scale"), list):
                return arguments
    return None


def _loss_is_in_target_unit(result: Any, loss: str) -> bool:
    """Return True if a run's loss, named "mse" or "mae", agrees with the RMSE or MAE score in its result."""
    if loss not in _EQUAL_SCORES or not isinstance(result, Mapping):
        return False
    score, power = _EQUAL_SCORES[loss]
    for prefix in ("test_", "val_", "", "clients.test_"):
        loss_value = result.get(f"{prefix}loss")
        score_value = result.get(f"{prefix}{score}")
        if isinstance(loss_value, float) and isinstance(score_value, float):
            return math.isclose(loss_value, score_value**power, rel_tol=1e-3)
    return False


def round_shape_by_name(architecture: Any) -> str:
    """Return the `RoundShape` of a run that has not stored it. This never imports a user's class."""
    name = type_of(architecture)
    if options_of(architecture).get("mode") == "push":
        return "turns"
    shapes = {"server": "star", "hierarchy": "groups", "gossip": "neighbours"}
    return shapes.get(name, "own" if "." in name else "")
