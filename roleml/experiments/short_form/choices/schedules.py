"""The options `lr` and `epochs` as schedules.

Their values are computed before the run. So a wrong value is refused early, and neither a hub nor a site
needs the user's function. Only a very long run, as with `patience`, computes them on demand.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise
from typing import Any

from roleml.core.builders.errors import ConfigError
from roleml.library.frameworks.table import ModelChoice
from roleml.library.models.elements import is_instance_by_name
from roleml.library.models.optimizers import BASE_LR
from roleml.library.rounds.schedules import ON_DEMAND, OnDemand
from roleml.shared.errors import option_error
from roleml.shared.named import with_objects

#: The configuration of a longer run has its schedules themselves, and not their values.
MOST_LISTED_ROUNDS = 100_000
#: the number of rounds of such a run whose values are checked before it begins
CHECKED_ROUNDS = 1000


def is_schedule(value: Any) -> bool:
    """Return True if the value of `lr` or `epochs` is a schedule, and not a single number."""
    return not isinstance(value, int | float | None)


def epochs_by_round(written: Any, rounds: int) -> list[int]:
    """Return the epochs of each round, or of a very long run's first ones. Raises ValueError if wrong."""
    return list(map(int, _evaluate("epochs", written, rounds)))


def rates_by_round(written: Any, rounds: int) -> list[float]:
    """Return the rate of each round, or of a very long run's first ones. Raises ValueError if wrong."""
    values = _evaluate("lr", written, rounds)
    if not any(values):
        raise option_error("lr", "is 0 in all rounds, so nothing would be learnt; write a rate above 0")
    return values


def schedule_config(option: str, written: Any, values: Any, rounds: int) -> Any:
    """Return `lr` or `epochs` for a role: its computed `values`, or an `OnDemand` if they lack rounds."""
    if not isinstance(values, list) or len(values) == rounds:
        return values
    if isinstance(written, Mapping):  # as in a stored configuration
        written = {str(key): value for key, value in written.items()}
    options = {"option": option, "schedule": written}
    if _parse(option, written, rounds).schedule.depends_on_length:  # any other run may be extended
        options["length"] = rounds
    return {"type": ON_DEMAND, "options": options}


def _evaluate(option: str, written: Any, rounds: int) -> list[float]:
    """Return an option's checked value for each of the rounds that are computed before the run."""
    value_in = _parse(option, written, rounds)
    if rounds <= MOST_LISTED_ROUNDS or isinstance(written, list | tuple):
        return list(map(value_in, range(rounds)))
    if isinstance(written, Mapping) and "type" not in written:
        for step in written:  # a wrong value of a later step is refused now
            value_in(int(step))
    return list(map(value_in, range(CHECKED_ROUNDS)))


def _parse(option: str, written: Any, rounds: int) -> OnDemand:
    """Return the function that gives an option's value in a round. Raises ValueError for a wrong form."""
    if type(written) is str and "." not in written:
        written = {"type": written}
    if is_instance_by_name(with_objects(written), "keras.optimizers.schedules", "LearningRateSchedule"):
        raise option_error(option, "is a schedule of Keras, which counts steps; set it in 'compile'")
    if isinstance(written, Mapping):
        _check_keys(option, written)
    try:
        parsed = OnDemand(option, with_objects(written), rounds)
        parsed.schedule.require_rounds(rounds)
    except (ConfigError, ValueError, TypeError, ArithmeticError, LookupError) as error:
        raise option_error(option, f"is neither a number nor a valid schedule: {error}") from error
    return parsed


def _check_keys(option: str, written: Mapping[Any, Any]) -> None:
    """Raise ValueError unless the keys of a schedule are rounds, or else `type` and `options`."""
    for key in written:
        if "type" in written and key not in ("type", "options"):
            raise option_error(option, f"has the key {key!r} beside 'type'; move it into 'options'")
        if "type" not in written and not str(key).isdigit():
            raise option_error(option, f"has the key {key!r}; write rounds from 0, or 'type' and 'options'")


def base_rate(rates: list[float]) -> float:
    """Return the rate with which a model's optimiser is built: the first one of its schedule above 0."""
    return next(filter(None, rates))


def rate_after_warmup(rates: list[float]) -> float:
    """Return the peak that a schedule reaches before it first falls. Without a warm-up, it is `base_rate`."""
    return next((rate for rate, following in pairwise(rates) if following < rate), rates[-1])


def rate_schedules(rates: list[float], model: ModelChoice) -> dict[str, Any]:
    """Return the coordinator's option `schedules` for the learning rates of a model.

    Raises:
        ValueError: the model's method `train` would ignore the rate.
    """
    if not model.framework.follows_lr_schedule:
        raise option_error(
            "lr",
            "is a schedule, and this model keeps one rate; write a number, or use a torch module, 'mlp', or "
            "a class whose method 'train' has the parameter 'lr'",
        )
    is_own_optimizer = "." in str(model.arguments.get("optimizer"))
    if is_own_optimizer and model.framework.applies_lr:  # it may give layers their own rates
        return {"lr": rates, BASE_LR: base_rate(rates)}
    return {"lr": rates}


def describe_schedule(values: list[Any]) -> str:
    """Summarise the values of all rounds by the first, the highest and the last: "0.02 to 0.1 to 0.001"."""
    corners = [values[0], values[-1]]
    if max(values) > max(corners):
        corners.insert(1, max(values))
    return " to ".join(f"{value:.3g}" for value in corners)
