"""Reproducible training of torch models that use the global generators, as dropout and `DataLoader` do."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from roleml.core.actor import rng_state
from roleml.core.role.base import Role

__all__ = ["LIKE_THE_SERVER", "seeded_training"]

LIKE_THE_SERVER = {"model": "server/coordinator.model"}
"""With this as `_seeded_like`, a role's model has the same first weights as that of the classic server."""

#: For each kind of model and data, whether its first step has drawn a number.
_draws: dict[tuple[Any, ...], bool] = {}


@contextmanager
def seeded_training(role: Role, step: int, model: Any, data: Any) -> Iterator[None]:
    """Seed the global generators for one step of a role, if its actor has a seed.

    Only one thread can use these generators at a time. So the first step of each kind of model runs alone,
    and later ones run side by side unless it has drawn a number.
    """
    kind = _kind(model, data) if role.ctx.seeded else None
    if kind is None or not _draws.get(kind, True):
        yield
        return
    with rng_state.seeded(f"{role.ctx.seed}/{role.id}/{step}"):
        before = _positions()
        yield
        _draws.setdefault(kind, _positions() != before)


def _kind(model: Any, data: Any) -> tuple[Any, ...] | None:
    """Return the classes of a model and its data, and its layers with their rates. None without layers."""
    module: Any = getattr(sys.modules.get("torch.nn"), "Module", ())
    parts = [part for part in (model, *getattr(model, "__dict__", {}).values()) if isinstance(part, module)]
    layers = [layer for part in parts for layer in part.modules()]
    rates = [value for layer in layers for value in vars(layer).values() if isinstance(value, float)]
    is_random = getattr(data, "is_random", False) is True
    return (type(model), type(data), is_random, *map(type, layers), *rates) if layers else None


def _positions() -> list[Any]:
    states = rng_state.capture()
    on_devices = [state for name in states if name.startswith("torch.") for state in states[name]]
    arrays = [states["torch"], *on_devices, *states.get("numpy", ())]
    return [random.getstate(), *(each.tolist() if hasattr(each, "tolist") else each for each in arrays)]
