"""The parts of a trainer's checkpoint that its model and its dataset do not save themselves."""

from __future__ import annotations

import copy
import logging
import sys
from collections.abc import Sequence
from typing import Any

from roleml.core.advisories import OptionalSearch
from roleml.core.logs import warn_once
from roleml.core.role.elements import Element
from roleml.core.role.types import Stateful


def params_to_save(model_element: Element[Any], logger: logging.Logger) -> dict[str, Any]:
    """Return `{"model": parameters}`, or `{}` if there is no model or it has a `state_dict` of its own."""
    if not model_element.implemented:
        return {}
    model = model_element()
    if isinstance(model, Stateful):
        return {}
    _warn_of_unsaved_parts(model, logger)
    return {"model": copy.deepcopy(model.get_params())}  # they may be the model's own arrays


@OptionalSearch("the unsaved parts of the model")
def _warn_of_unsaved_parts(model: Any, logger: logging.Logger) -> None:
    parts = getattr(model, "__dict__", {}).items()
    # networks can be called, and their state is in the parameters
    lost = [name for name, part in parts if isinstance(part, Stateful) and not callable(part)]
    if lost:
        warn_once(
            logger,
            f"only the parameters of {type(model).__qualname__} are saved, and not {', '.join(lost)}; to "
            "continue with all of it after a resume, give it the methods state_dict and load_state_dict",
        )


def shuffling_states(dataset: Element[Any], epoch: int) -> list[Any]:
    """Return the states of the generators with which a `DataLoader` shuffles. Before epoch 0, return none."""
    if epoch < 0 or "torch.utils.data" not in sys.modules or not dataset.implemented:
        return []
    return [generator.get_state() for generator in shuffling_generators(dataset())]


def restore_shuffling(dataset: Element[Any], states: Sequence[Any] | None) -> None:
    """Give the generators of a `DataLoader` the result of `shuffling_states`."""
    if states and dataset.implemented:
        for generator, state in zip(shuffling_generators(dataset()), states, strict=False):
            generator.set_state(state)


def shuffling_generators(loader: Any) -> list[Any]:
    """Return the torch generators of a `DataLoader` and its samplers. Other datasets have none."""
    torch_data = sys.modules.get("torch.utils.data")
    if torch_data is None or not isinstance(loader, torch_data.DataLoader):
        return []
    users = (loader, loader.sampler, getattr(loader.batch_sampler, "sampler", None))
    found = (getattr(user, "generator", None) for user in users)
    return [generator for generator in found if isinstance(generator, sys.modules["torch"].Generator)]
