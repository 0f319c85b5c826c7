"""The rules by which the option `lr` applies to the optimisers of users. They need no framework."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from roleml.core.advisories import OptionalSearch
from roleml.core.logs import warn_once
from roleml.shared.errors import option_error
from roleml.shared.signatures import signature_of

logger = logging.getLogger("roleml.models")

#: The training option with the `lr` that the optimiser was built with.
BASE_LR = "base_lr"
#: The training option that makes an epoch this many steps. A user's model may have its own `local_steps`.
LOCAL_STEPS = "rml_local_steps"
#: The options of a run that change how torch gets from a loss to a step: see `StepOptions`.
STEP_OPTIONS = ("precision", "accumulate", "max_grad_norm")


def takes_named_parameters(optimizer: Any) -> bool:
    """Return True if `optimizer` is a function or class whose first parameter is `named_parameters`."""
    if not callable(optimizer):
        return False
    return next(iter(signature_of(optimizer).parameters), None) == "named_parameters"


def options_for_group(options: Mapping[str, Any], group_lr: Any) -> Mapping[str, Any]:
    """Return an epoch's options for a parameter group whose own learning rate is `group_lr`.

    With `BASE_LR`, the option `lr` is scaled so that the groups keep the ratios of their rates.
    """
    if BASE_LR not in options or "lr" not in options:
        return options
    return {**options, "lr": options["lr"] * (group_lr / options[BASE_LR])}


@OptionalSearch("the learning rate")
def warn_of_high_rate(lr: float, optimizer: Any, own_rate: float) -> None:
    """Warn if `lr` replaces a much lower rate of a model's own optimiser, and so may be meant for SGD."""
    name = type(optimizer).__name__
    if name != "SGD" and 0 < 10 * own_rate < lr:
        warn_once(
            logger,
            f"'lr' raises the rate of the model's own {name} from {own_rate:.3g} to {lr:.3g}; if that rate "
            "is meant for SGD, add 'optimizer: sgd'",
        )


def can_reset_optimizer(model: object) -> bool:
    """Return True if a model, or a class of models, can begin again with an optimiser without state."""
    return hasattr(model, "_forget_optimizer_state")


def reset_optimizer(model: Any) -> None:
    """Clear the state of a model's optimisers, such as their momentum. Raises ValueError if it cannot."""
    if not can_reset_optimizer(model):
        raise unknown_optimizer_error(type(model).__qualname__)
    model._forget_optimizer_state()


def unknown_optimizer_error(model_name: str) -> Exception:
    """Build the error for `reset_optimizer` with a model that does not support it."""
    return option_error(
        "reset_optimizer",
        f"has no effect on {model_name}, which has no optimiser that RoleML knows; remove it, or use 'mlp' "
        "or a torch module as the model",
    )
