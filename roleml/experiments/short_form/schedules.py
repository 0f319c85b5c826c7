"""The options `lr` and `epochs` as schedules.

Their values are computed before the run. So a wrong value is refused early, and neither a hub nor a site
needs the user's function.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Mapping
from numbers import Real
from typing import Any

from roleml.core.builders.errors import ConfigError
from roleml.library.compat import declared
from roleml.library.models.elements import is_instance_by_name
from roleml.library.models.optimizers import BASE_LR
from roleml.library.rounds.schedules import Schedule
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects


def is_schedule(value: Any) -> bool:
    """Return True if the value of `lr` or `epochs` is a schedule, and not a single number."""
    return not isinstance(value, int | float | None)


def epochs_by_round(written: Any, rounds: int) -> list[int]:
    """Return the epochs of each round. A named schedule is rounded. Raises ValueError for a wrong value."""
    values, is_named = _evaluate("epochs", written, rounds)
    if is_named:
        return [max(1, round(value)) for value in values]
    for number, value in enumerate(values):
        if value < 1 or not value.is_integer():
            raise option_error("epochs", f"is {value:g} in round {number}; write an integer of at least 1")
    return list(map(int, values))


def rates_by_round(written: Any, rounds: int) -> list[float]:
    """Return the learning rate of each round. Raises ValueError for a wrong value."""
    values, _ = _evaluate("lr", written, rounds)
    for number, value in enumerate(values):
        if value < 0:
            raise option_error("lr", f"is {value:g} in round {number}; write a rate that is not negative")
    if not any(values):
        raise option_error("lr", "is 0 in all rounds, so nothing would be learnt; write a rate above 0")
    return values


def _evaluate(option: str, written: Any, rounds: int) -> tuple[list[float], bool]:
    """Return an option's finite number for each round, and whether its schedule has a name like `cosine`."""
    if type(written) is str and "." not in written:
        written = {"type": written}
    if is_instance_by_name(with_objects(written), "keras.optimizers.schedules", "LearningRateSchedule"):
        raise option_error(option, "is a schedule of Keras, which counts steps; set it in 'compile'")
    if isinstance(written, Mapping):
        _check_keys(option, written)
    try:
        schedule = Schedule(with_objects(written), rounds)
        schedule.require_rounds(rounds)
        values = [_value_in_round(schedule, number) for number in range(rounds)]
    except (ConfigError, ValueError, TypeError, ArithmeticError, LookupError) as error:
        raise option_error(option, f"is neither a number nor a valid schedule: {error}") from error
    for number, value in enumerate(values):
        if isinstance(value, bool) or not isinstance(value, Real) or not math.isfinite(value):
            raise option_error(
                option,
                f"is {value!r} in round {number}; a schedule gives a finite number for each round, as in "
                "[3, 2, 1], {0: 3, 10: 1} or {type: cosine, options: {start: 3}}",
            )
    return list(map(float, values)), schedule.is_named


def _check_keys(option: str, written: Mapping[Any, Any]) -> None:
    """Raise ValueError unless the keys of a schedule are rounds, or else `type` and `options`."""
    for key in written:
        if "type" in written and key not in ("type", "options"):
            raise option_error(option, f"has the key {key!r} beside 'type'; move it into 'options'")
        if "type" not in written and not str(key).isdigit():
            raise option_error(option, f"has the key {key!r}; write rounds from 0, or 'type' and 'options'")


def _value_in_round(schedule: Schedule, number: int) -> Any:
    """Return a schedule's value in a round. A tensor without dimensions becomes a number."""
    try:
        value = schedule(number)
    except (ArithmeticError, LookupError) as error:
        raise ValueError(f"{error} in round {number}") from error
    if getattr(value, "ndim", None) == 0:
        return value.item()
    return value


def base_rate(rates: list[float]) -> float:
    """Return the rate with which a model's optimiser is built: the first one of its schedule above 0."""
    return next(filter(None, rates))


def rate_schedules(rates: list[float], model: Mapping[str, Any]) -> dict[str, Any]:
    """Return the coordinator's option `schedules` for the learning rates of a model's configuration.

    Raises:
        ValueError: the model's method `train` would ignore the rate.
    """
    cls = as_definition(model["class"])
    if not (declared(cls, "applies_lr") or "lr" in inspect.signature(cls.train).parameters):
        raise option_error(
            "lr",
            "is a schedule, and this model keeps one rate; write a number, or use a torch module, 'mlp', or "
            "a class whose method 'train' has the parameter 'lr'",
        )
    is_own_optimizer = "." in str(value_at(model, "constructor_args", "optimizer"))
    if is_own_optimizer and declared(cls, "applies_lr"):  # it may give layers their own rates
        return {"lr": rates, BASE_LR: base_rate(rates)}
    return {"lr": rates}


def describe_schedule(values: list[Any]) -> str:
    """Summarise the values of all rounds by the first, the highest and the last: "0.02 to 0.1 to 0.001"."""
    corners = [values[0], values[-1]]
    if max(values) > max(corners):
        corners.insert(1, max(values))
    return " to ".join(f"{value:.3g}" for value in corners)
