"""Facts about the hooks of a `LightningModule` and of its callbacks, which are known without a training.

Guesses from bytecode miss helper functions. They may lead to a warning, but must not decide
how a module runs.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Iterable, Iterator
from types import FunctionType
from typing import Any

from roleml.library.models.recognition import lightning_package_of, overrides_hook

START_HOOKS = ("on_fit_start", "on_train_start")
END_HOOKS = ("on_train_end", "on_fit_end")


def any_callback_has(callbacks: Iterable[Any], hooks: Iterable[str]) -> bool:
    """Return True if one of the callbacks implements one of the hooks."""
    return any(overrides_hook(callback, hook, "Callback") for callback in callbacks for hook in hooks)


def is_pruning(callback: Any) -> bool:
    """Return True for Lightning's `ModelPruning`."""
    return isinstance(callback, lightning_package_of(callback, "Callback").callbacks.ModelPruning)


def may_stop_trainer(module: Any) -> bool:
    """Return True if a method of the module names `trainer.should_stop`."""
    return any("should_stop" in method.__code__.co_names for _, method in _own_methods(module))


def may_keep_training_objects(module: Any) -> bool:
    """Guess whether a module would notice new optimisers, schedulers or callbacks in each epoch."""
    for name, method in _own_methods(module):
        names = method.__code__.co_names
        if name == "configure_optimizers":
            may_keep = any(each.opname == "STORE_ATTR" for each in dis.get_instructions(method))
        else:
            may_keep = "add_param_group" in names or (name in START_HOOKS and "optimizers" in names)
        if may_keep:
            return True
    return overrides_hook(module, "configure_callbacks")


def steps_in_evaluation(module: Any) -> bool:
    """Guess whether a module steps a scheduler at the end of a validation."""
    return any(
        name.startswith("on_validation") and "step" in method.__code__.co_names
        for name, method in _own_methods(module)
    )


def _own_methods(module: Any) -> Iterator[tuple[str, FunctionType]]:
    """Yield the methods that a module's classes add to `LightningModule`, with their names."""
    inherited = lightning_package_of(module).LightningModule.__mro__
    for cls in type(module).__mro__:
        if cls not in inherited:
            for name, member in vars(cls).items():
                if inspect.isfunction(member) and inspect.isfunction(inspect.unwrap(member)):
                    yield name, inspect.unwrap(member)
