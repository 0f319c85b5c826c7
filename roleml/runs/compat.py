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
from roleml.runs.run import Run
from roleml.runs.settings import settings
from roleml.shared.collections.nested import value_at

__all__ = ["LossUnit", "has_first_guesses"]

#: the key in the details of a run that 5c1518a has begun, and that a later version has continued
_EARLIER_LOSSES = "earlier_losses"
#: the name of a loss that cannot be converted to the target's unit
STANDARDISED_LOSS = "standardised_loss"
#: the power of the target's deviation in each loss that can be converted
_POWERS = {"mse": 2, "mae": 1}
#: the score that has the same value as such a loss in the target's unit, and its power
_EQUAL_SCORES = {"mse": ("rmse", 2), "mae": ("mae", 1)}


def has_first_guesses(run_settings: Any) -> bool:
    """Tell whether version 5c1518a has written the settings of a run or of its checkpoints.

    Settings have all defaults, and that version had no key `clock`.
    """
    section = value_at(run_settings, "experiment")
    return isinstance(section, Mapping) and "clock" not in section


class LossUnit:
    """The conversion of a run's losses to today's unit. It changes nothing for the runs of later versions."""

    def __init__(self, run: Run) -> None:
        #: the number by which each loss is multiplied; None if no number gives the loss in the target's unit
        self.factor = _factor_of_loss(run)
        #: the part of the record that 5c1518a has written: its `factor`, and the time `until` it ends
        self._earlier = run.details.get(_EARLIER_LOSSES) or {"factor": self.factor, "until": math.inf}

    def details_for_continuing(self) -> dict[str, Any]:
        """Return the details that a run needs if this version now adds losses to its record."""
        if self.factor == 1:
            return {}
        return {_EARLIER_LOSSES: {"factor": self.factor, "until": time.time()}}

    def converted(self, run: Run) -> Run:
        """Return a run with the names and values of today in its result."""
        if self.factor == 1 or not isinstance(run.result, Mapping):
            return run
        return replace(run, result=_converted(run.result, self.factor))

    def converted_entry(self, entry: Entry) -> Entry:
        """Return an entry of the run's record with the names and values of today."""
        factor = self._earlier["factor"]
        if factor == 1 or entry.time > self._earlier["until"]:
            return entry
        return entry._replace(values=_converted(entry.values, factor))


def _converted(values: Mapping[str, Any], factor: float | None) -> dict[str, Any]:
    """Multiply the losses. Without a factor, rename them, since they must not be compared with others."""
    converted = {}
    for metric, value in values.items():
        if not _is_loss(metric):
            converted[metric] = value
        elif factor is None:
            before, _, after = metric.rpartition("loss")
            converted[f"{before}{STANDARDISED_LOSS}{after}"] = value
        else:
            converted[metric] = value * factor if isinstance(value, float) else value
    return converted


def _is_loss(metric: str) -> bool:
    """Tell whether a metric is a loss, such as `clients.val_loss.worst`. Its `count` is not one."""
    words = metric.split(".")
    return words[-1] != "count" and any(word in ("loss", "val_loss", "test_loss") for word in words)


def _factor_of_loss(run: Run) -> float | None:
    arguments = _arguments_of_scaled_module(run)
    if arguments is None or arguments.get("evaluate"):  # the user's own test has always had the real numbers
        return 1.0
    loss = str(arguments.get("loss") or "mse").lower()
    if _equals_score(run.result, loss):  # the module had outputs that are never scaled, such as images
        return 1.0
    deviations = set(arguments["scale"][1])
    if loss not in _POWERS or len(deviations) > 1:
        return None
    return float(deviations.pop() ** _POWERS[loss])


def _arguments_of_scaled_module(run: Run) -> Mapping[str, Any] | None:
    """Return the arguments of the torch module of a regression, if 5c1518a has trained it with a scale."""
    if not has_first_guesses(run.settings):
        return None
    for setting in settings(run.settings):
        if setting.path[-1] == "model" and value_at(setting.value, "class") == "torch-module":
            arguments: Mapping[str, Any] = setting.value.get("constructor_args") or {}
            if isinstance(arguments.get("scale"), list):
                return arguments
    return None


def _equals_score(result: Any, loss: str) -> bool:
    """Tell whether the scores in a result show that its loss is in the target's unit already."""
    if loss not in _EQUAL_SCORES or not isinstance(result, Mapping):
        return False
    score, power = _EQUAL_SCORES[loss]
    for prefix in ("test_", "val_", "", "clients.test_"):
        values = result.get(f"{prefix}loss"), result.get(f"{prefix}{score}")
        if isinstance(values[0], float) and isinstance(values[1], float):
            return math.isclose(values[0], values[1] ** power, rel_tol=1e-3)
    return False
