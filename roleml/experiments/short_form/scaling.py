"""The decision whether a model learns the standardised numbers of a regression, or the real ones."""

from __future__ import annotations

import math
from collections.abc import Callable
from itertools import islice
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.experiments.short_form.plan import Plan
from roleml.library.data.data import Data
from roleml.library.data.schema import Schema
from roleml.library.data.sources import Array
from roleml.library.models.arrays import as_array
from roleml.shared.errors import option_error

__all__ = ["own_training", "predicts_target", "scale_of", "scales_own_outputs"]

#: losses of differences, which work on standardised numbers too
_OF_DIFFERENCES = (None, "mse", "mae", "huber")
#: the number of batches on which a module is tried
_BATCHES = 8
#: A module counts as trained if its squared error is below this share of that of its alternatives.
_BETTER = 0.8
#: Outputs have the level of the target if their squared error is below this share of that of zeros.
_MUCH_BETTER = 0.1
#: Gates and skip connections multiply the result of a layer by up to this factor, and convert no unit.
_PLAIN_FACTOR = 2.5
#: the largest result that a layer is expected to learn with a usual learning rate
_LARGEST_RESULT = 20
#: the number of random samples on which a module is tried if there are no real ones
_MADE_UP_SAMPLES = 32


def scale_of(plan: Plan, is_trained: Callable[[], bool], *, wraps: bool) -> list[list[float]] | None:
    """Return the means and deviations that convert a model's outputs to the target's unit, or None.

    Args:
        is_trained: tells whether the model predicts the real numbers already.
        wraps: True if `fit` and `loss` would get the converted outputs, as they do of a torch module.

    Raises:
        ValueError: the option `scale_target`, or the model of `start_from`, does not fit the others.
    """
    options = plan.options
    if plan.schema.task != "regression":
        plan.refuse({"scale_target"}, f"on the task {plan.schema.task}")
        return None
    seen_by, is_raw = own_training(plan), plan.is_raw
    if plan.earlier is not None and plan.earlier.schema.task == "regression":
        scale: list[list[float]] | None = plan.earlier.scale
        learnt = f"has learnt {'standardised' if scale else 'the real'} numbers"
        if options.scale_target not in (None, bool(scale)):
            raise option_error(
                "scale_target", f"does not fit the model of 'start_from', which {learnt}; remove it"
            )
        if scale and (is_raw or (seen_by and (options.script or not wraps))):
            raise option_error(
                "start_from",
                f"has a model that {learnt}, and {'raw' if is_raw else seen_by!r} trains on the "
                "real ones; train the first model with 'scale_target: false'",
            )
        return scale
    if options.scale_target and seen_by:
        raise option_error(
            "scale_target", f"does not fit {seen_by!r}, which gets the real numbers; remove one of them"
        )
    if is_raw:
        if options.scale_target:
            raise option_error(
                "scale_target", "has no effect on raw batches; scale the target in the dataset"
            )
        return None
    if seen_by or options.scale_target is False or (options.scale_target is None and is_trained()):
        return None
    return _mean_and_deviation(plan.schema)


def own_training(plan: Plan) -> str | None:
    """Return the option whose code sees the outputs of the model, if there is one."""
    options = plan.options
    own = {"script": options.script, "fit": options.fit, "loss": options.loss not in _OF_DIFFERENCES}
    return next((name for name, given in own.items() if given), None)


def predicts_target(plan: Plan, make: Callable[[], Any]) -> bool:
    """Guess whether a model is trained: its outputs fit the target better than zeros and converted ones."""
    if plan.data is None:
        return False
    model = make()
    if not model.has_scores:
        return False
    inputs, y = _first_batches(plan.data)
    outputs = np.concatenate([as_array(model.scores(x)).reshape(len(x), -1) for x in inputs])
    if outputs.shape != y.shape or y.shape[1] != len(plan.schema.target_mean):
        return False
    return _Target(plan.schema, y).is_predicted_by(outputs)


def scales_own_outputs(plan: Plan, model: Any) -> bool:
    """Guess whether a torch module converts the results of its layers to the target's unit, trained or not.

    Examples are reversible instance normalisation (RevIN), a forecaster that adds the last value of its
    window, and a fixed mean and deviation. A module that ends with a layer does not.
    """
    from roleml.library.models.torch.output_units import measure_output_unit  # needs torch

    if not model.has_scores:
        return False
    inputs, y = _made_up_batches(plan) if plan.data is None else _first_batches(plan.data)
    with rng_state.seeded("sample"):
        unit = measure_output_unit(model, inputs)
    if unit is None or unit.offsets.shape != y.shape or y.shape[1] != len(plan.schema.target_mean):
        return False
    target = _Target(plan.schema, y)
    if target.is_predicted_by(unit.offsets):
        return True
    if not unit.factor or target.is_predicted_after_conversion(unit.offsets):
        return False
    if target.has_level_of(unit.offsets) or _is_nearer_than_one(_magnitude(unit.offsets), _magnitude(y)):
        return True
    is_scaled = not 1 / _PLAIN_FACTOR <= unit.factor <= _PLAIN_FACTOR
    can_reach_target = _magnitude(y - unit.offsets) <= _LARGEST_RESULT * unit.factor
    return is_scaled and can_reach_target and _is_nearer_than_one(unit.factor, target.deviation.mean())


class _Target:
    """The labels of some samples, with which outputs are compared as they are, and after a conversion."""

    def __init__(self, schema: Schema, y: Array) -> None:
        self.y = y
        self.mean, self.deviation = map(np.array, _mean_and_deviation(schema))

    def is_predicted_by(self, outputs: Array) -> bool:
        alternatives = min(self._error(0), self._error(self._converted(outputs)))
        return self._error(outputs) < _BETTER * alternatives

    def is_predicted_after_conversion(self, outputs: Array) -> bool:
        alternatives = min(self._error(self.mean), self._error(outputs))
        return self._error(self._converted(outputs)) < _BETTER * alternatives

    def has_level_of(self, outputs: Array) -> bool:
        """Tell whether outputs are far nearer to the labels than zeros are."""
        return self._error(outputs) < _MUCH_BETTER * self._error(0)

    def _converted(self, outputs: Array) -> Array:
        return np.asarray(outputs * self.deviation + self.mean)

    def _error(self, predictions: Array | float) -> float:
        return float(np.mean(((predictions - self.y) / self.deviation) ** 2))


def _mean_and_deviation(schema: Schema) -> list[list[float]]:
    return [list(schema.target_mean), [each or 1.0 for each in schema.target_std]]


def _first_batches(data: Data) -> tuple[list[Any], Array]:
    """Return the inputs of the first training batches, and their labels with a row for each sample."""
    with rng_state.seeded("sample"):  # items, samplers and transforms may draw numbers
        batches = list(islice(data.batches("train"), _BATCHES))
    labels = np.concatenate([as_array(y).reshape(len(y), -1) for _, y in batches])
    return [x for x, _ in batches], labels


def _made_up_batches(plan: Plan) -> tuple[list[Any], Array]:
    """Return random inputs and labels in place of `_first_batches`, if only the devices have data.

    Inputs that are not standardised get the target's unit, as the past values of a time series have.
    """
    random = np.random.default_rng(0)
    mean, deviation = _mean_and_deviation(plan.schema)
    labels = random.normal(mean, deviation, (_MADE_UP_SAMPLES, len(mean)))
    inputs = random.normal(size=(_MADE_UP_SAMPLES, *plan.schema.shape))
    if not plan.reading.get("normalize", bool(plan.schema.inputs)):
        inputs = inputs * np.mean(deviation) + np.mean(mean)
    return [inputs.astype(np.float32)], labels


def _magnitude(values: Array) -> float:
    """Return the root mean square."""
    return float(np.sqrt(np.mean(np.square(values, dtype=float))))


def _is_nearer_than_one(size: float, other: float) -> bool:
    """Tell whether the ratio of `size` to `other` is more even than its ratio to 1, the standardised size."""
    return size > 0 and other > 0 and abs(math.log(size / other)) < abs(math.log(size))
