"""Reproducible training of torch models that use the global generators, as dropout and `DataLoader` do."""

from __future__ import annotations

import random
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from types import CodeType, FunctionType, MethodType
from typing import Any

from roleml.core.actor import rng_state
from roleml.core.role.base import Role

LIKE_THE_SERVER = {"model": "server/coordinator.model"}
"""With this as `_seeded_like`, a role's model has the same first weights as that of the classic server."""

#: For each kind of model and data, whether its steps may draw a number.
_draws: dict[tuple[Any, ...], bool] = {}


@contextmanager
def seeded_training(role: Role, step: int, model: Any, data: Any) -> Iterator[None]:
    """Seed the global generators for one step of a role, if its actor has a seed.

    Only one thread can use these generators at a time. So the first step of each kind of model runs alone,
    and later ones run side by side unless it has drawn a number, or the model may begin to draw later.
    """
    if role.ctx.seeded:
        kind = _training_signature(model, data)
    else:
        kind = None
    if kind is None or not _draws.get(kind, True):
        yield
        return
    with rng_state.seeded(f"{role.ctx.seed}/{role.id}/{step}"):
        before = _generator_states()
        yield
        if kind not in _draws:
            _draws[kind] = _generator_states() != before or _may_draw_later(model)


def _training_signature(model: Any, data: Any) -> tuple[Any, ...] | None:
    """Return a key that models with the same use of random numbers share. None without torch layers."""
    layers = _layers_of(model)
    if not layers:
        return None
    settings: list[Any] = []
    for layer in layers:
        for name, value in vars(layer).items():
            if isinstance(value, float | bool) and name != "training":
                settings.append(value)
    is_random = getattr(data, "is_random", False) is True
    return (type(model), type(data), is_random, *map(type, layers), *settings, *_functions_of(model))


def _layers_of(model: Any) -> list[Any]:
    """Return all torch modules within a model, or within its attributes."""
    module: Any = getattr(sys.modules.get("torch.nn"), "Module", ())
    parts = [part for part in (model, *getattr(model, "__dict__", {}).values()) if isinstance(part, module)]
    return [layer for part in parts for layer in part.modules()]


def _functions_of(model: Any) -> Iterator[CodeType]:
    """Yield the code of the functions that a model holds, such as the user's `fit`."""
    for value in getattr(model, "__dict__", {}).values():
        while isinstance(value, partial):
            value = value.func
        if isinstance(value, FunctionType | MethodType):
            yield value.__code__


def _may_draw_later(model: Any) -> bool:
    """Guess whether a model that has not drawn a number yet will do so, as with dropout after a warm-up."""
    from roleml.library.models.own_code import OwnCode  # needs NumPy

    layers = _layers_of(model)
    if any("Dropout" in type(layer).__name__ and getattr(layer, "p", 0) for layer in layers):
        return True
    layer_names = {name for layer in layers for name, _ in layer.named_children()}
    return OwnCode(model).may_draw_numbers(layer_names)


def _generator_states() -> list[Any]:
    """Return the states of the global random generators, in a form that can be compared."""
    states = rng_state.capture()
    on_devices = [state for name in states if name.startswith("torch.") for state in states[name]]
    arrays = [states["torch"], *on_devices, *states.get("numpy", ())]
    return [random.getstate(), *(each.tolist() if hasattr(each, "tolist") else each for each in arrays)]
