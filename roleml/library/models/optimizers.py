"""The rules for optimisers whose layers have their own learning rates. They need no framework."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

#: The training option with the `lr` that the optimiser was built with.
BASE_LR = "base_lr"


def takes_named_parameters(optimizer: Any) -> bool:
    """Return True if `optimizer` is a function or class whose first parameter is `named_parameters`."""
    if not callable(optimizer):
        return False
    return next(iter(inspect.signature(optimizer).parameters), None) == "named_parameters"


def options_for_group(options: Mapping[str, Any], group_lr: Any) -> Mapping[str, Any]:
    """Return an epoch's options for a parameter group whose own learning rate is `group_lr`.

    With `BASE_LR`, the option `lr` is scaled so that the groups keep the ratios of their rates.
    """
    if BASE_LR not in options or "lr" not in options:
        return options
    return {**options, "lr": options["lr"] * (group_lr / options[BASE_LR])}
