"""Checkpoints of a torch model's attributes besides its module and optimiser, such as a scheduler."""

from __future__ import annotations

import copy
import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import is_dataclass
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from roleml.core.logs import warn_once
from roleml.messaging.codec import Codec
from roleml.messaging.exceptions import EncodeError

logger = logging.getLogger("roleml.models")

#: Methods that read and replace a state: of schedulers and modules, of torch's generators, and of `Random`.
METHODS = (("state_dict", "load_state_dict"), ("get_state", "set_state"), ("getstate", "setstate"))
#: Types whose objects have attributes, but no state.
CODE = (type, ModuleType, FunctionType, MethodType, partial, logging.Logger)
SIMPLE = frozenset({type(None), bool, int, float, str})

Access = tuple[Callable[[], Any], Callable[[Any], object]]


class Part(NamedTuple):
    """An attribute of a model, with the functions that read it for a checkpoint and restore it.

    It is a stateful object such as a scheduler, or plain data such as a counter. A list, tuple or dict is one
    `Part` if it has only plain data. Otherwise, each item is one.
    """

    #: such as `scheduler`, or `schedulers.0` in a list
    name: str
    value: Any
    is_data: bool
    read: Callable[[], Any]
    write: Callable[[Any], object]


def parts_in(
    values: Mapping[str, Any], replace: Callable[[str, Any], object], known: Collection[int]
) -> Iterator[Part]:
    """Yield a reader and writer (`Part`) for each of a model's attributes that a checkpoint stores.

    Args:
        values: the attributes by name, such as a scheduler or a counter.
        replace: sets the attribute of a name to a restored value.
        known: the ids of objects to skip, such as the tensors of the model's module.
    """
    for name, value in values.items():
        yield from _parts_of(name, value, partial(replace, name), known)


def save(parts: Iterable[Part], owner: str) -> dict[str, dict[str, Any]]:
    """Return the checkpoint entries of a model's extra attributes, such as a scheduler, by name.

    Attributes that cannot be serialised are left out, with one warning that names the model class `owner`.
    """
    saved = {}
    lost = []
    for part in parts:
        try:
            entry = _checkpoint_entry(part)
            if entry:
                saved[part.name] = entry
        except EncodeError:
            lost.append(part.name)
    if lost:
        warn_once(
            logger,
            f"the saved state of {owner} lacks {', '.join(lost)}, which is neither data nor an object with "
            "state_dict and load_state_dict. So it is new after a resume. The method 'saved_parts' of the "
            "model defines what is saved",
        )
    return saved


def restore(
    parts: Iterable[Part], saved: Mapping[str, Mapping[str, Any]] | None, owner: str, device: Any
) -> None:
    """Restore a model's extra attributes, such as a scheduler, from a checkpoint.

    Attributes that the checkpoint lacks stay as they are, with a warning.

    Args:
        saved: the result of `save`, or None if an earlier version saved the model without its attributes.
        owner: the name of the model's class, for warnings.
        device: the device for data that was on an accelerator.
    """
    not_restored = []
    unused = dict(saved or {})
    for part in parts:
        if part.is_data and "state" in unused.get(part.name, {}):
            continue  # such as None, until the first training makes a scheduler
        entry = unused.pop(part.name, {})
        if part.is_data and "data" in entry:
            data = deep_copy(entry["data"])
            if entry["accelerated"]:
                data = _to_device(data, device)
            part.write(data)
        elif not part.is_data and "state" in entry:
            part.write(deep_copy(entry["state"]))
        elif entry or ((saved is None or not part.is_data) and _is_saved(part)):
            not_restored.append(part.name)
    if not_restored:
        warn_once(
            logger, f"the saved state of {owner} has nothing for {', '.join(not_restored)}, which is new"
        )
    if unused:
        warn_once(
            logger,
            f"{owner} cannot continue with the saved {', '.join(unused)}, which it does not have yet; create "
            "it in 'build_model'",
        )


def deep_copy(value: Any) -> Any:
    """Return a deep copy. For dicts of tensors, this is several times as fast as `copy.deepcopy`."""
    if isinstance(value, torch.Tensor):
        return value.detach().clone()
    if type(value) is dict:
        return {key: deep_copy(item) for key, item in value.items()}
    if type(value) in SIMPLE:
        return value
    return copy.deepcopy(value)


def _checkpoint_entry(part: Part) -> dict[str, Any]:
    """Return the checkpoint entry of one model attribute: a dict with its `state`, or its plain `data`.

    It is `{}` for an empty state, and for a constant such as a device. Raises EncodeError if the attribute
    has a state that cannot be serialised.
    """
    state = part.read()
    if part.is_data:
        entry = {"data": state, "accelerated": any(tensor.device.type != "cpu" for tensor in _tensors(state))}
    elif isinstance(state, Mapping) and not state:
        return {}
    else:
        entry = {"state": state}
    if not isinstance(part.value, nn.Module | Optimizer):  # whose states are tensors
        try:
            Codec().encode(entry)
        except EncodeError:
            if (
                hasattr(part.value, "__dict__")
                or isinstance(part.value, Iterable)
                or is_dataclass(part.value)
            ):
                raise
            return {}  # such as a torch device, or a lock
    return entry


def _is_saved(part: Part) -> bool:
    """Tell whether a model attribute has a state or data that a checkpoint can store."""
    try:
        return bool(_checkpoint_entry(part))
    except EncodeError:
        return False


def _parts_of(
    name: str, value: Any, replace: Callable[[Any], object], known: Collection[int]
) -> Iterator[Part]:
    """Yield the checkpoint readers and writers (`Part`) for one attribute of a model.

    A container of stateful objects gives one for each item. `replace` sets the attribute to a restored value.
    Functions, classes and objects whose `id` is in `known` give none.
    """
    if isinstance(value, MethodType) and isinstance(value.__self__, LRScheduler | Optimizer):
        value = value.__self__  # a model may hold only `scheduler.step`
    if id(value) in known or isinstance(value, CODE):
        return
    access = _state_accessors(value, known)
    if access is not None:
        yield Part(name, value, False, *access)
        return
    items = _items(value)
    if SIMPLE.issuperset(type(item) for _, item in items):
        items = []  # numbers and strings need no closer look
    inner = [
        list(_parts_of(f"{name}.{key}", item, partial(_set_item, value, key), known)) for key, item in items
    ]
    if all(len(parts) == 1 and parts[0].is_data for parts in inner):
        if isinstance(value, defaultdict):
            data = dict(value)
        else:
            data = value
        yield Part(name, value, True, lambda: data, partial(_restore_data, value, replace))
    else:
        for parts in inner:
            yield from parts


def _state_accessors(value: Any, known: Collection[int]) -> Access | None:
    """Return `(get state, set state)` functions of an object such as a scheduler; None for plain data.

    The state of a module leaves out the tensors whose `id` is in `known`.
    """
    if type(value) in SIMPLE:
        return None
    if isinstance(value, nn.Parameter):  # an optimiser may refer to it
        return value.detach, partial(_set_data, value)
    if isinstance(value, nn.Module):
        return partial(_module_state, value, known), partial(_load_module, value)
    if hasattr(value, "bit_generator"):  # a numpy.random.Generator
        generator = value.bit_generator
        return lambda: generator.state, partial(setattr, generator, "state")
    for read, write in METHODS:
        if hasattr(value, read) and hasattr(value, write):
            return getattr(value, read), getattr(value, write)
    return None


def _module_state(module: nn.Module, known: Collection[int]) -> dict[str, Any]:
    """Return a module's state dict without the tensors whose `id` is in `known`, as they are saved anyway.

    For example, a compiled module has the tensors of the model's main module.
    """
    state = module.state_dict(keep_vars=True)
    return {
        name: value.detach() if isinstance(value, torch.Tensor) else value
        for name, value in state.items()
        if id(value) not in known
    }


def _load_module(module: nn.Module, state: Mapping[str, Any]) -> None:
    """Load a partial state dict into a module. Missing entries keep their values."""
    module.load_state_dict({**module.state_dict(), **state})


def _set_data(parameter: nn.Parameter, data: torch.Tensor) -> None:
    """Replace a parameter's values, but keep the parameter object and its device."""
    parameter.data = data.to(parameter.device)


def _set_item(container: Any, key: Any, value: Any) -> None:
    """Set `container[key] = value`. Do nothing if the container is a tuple."""
    if not isinstance(container, tuple):
        container[key] = value


def _restore_data(value: Any, replace: Callable[[Any], object], data: Any) -> None:
    """Overwrite an attribute's current `value` with `data` from a checkpoint, by calling `replace(data)`.

    A dict is refilled in place instead, as it may be a defaultdict.
    """
    if isinstance(value, dict) and isinstance(data, dict):
        value.clear()
        value.update(data)
    else:
        replace(data)


def _items(value: Any) -> list[tuple[Any, Any]]:
    """Return a dict's `(key, item)` pairs, a list's or tuple's `(index, item)` pairs, or else `[]`."""
    if isinstance(value, dict):
        return list(value.items())
    if not isinstance(value, list | tuple):
        return []
    return list(enumerate(value))


def _tensors(data: Any) -> Iterator[torch.Tensor]:
    """Yield all tensors in nested dicts, lists and tuples."""
    if isinstance(data, torch.Tensor):
        yield data
    for _, item in _items(data):
        yield from _tensors(item)


def _to_device(data: Any, device: Any) -> Any:
    """Return nested dicts, lists and tuples with all their tensors on `device`."""
    if isinstance(data, dict):
        return {key: _to_device(item, device) for key, item in data.items()}
    if isinstance(data, list | tuple):
        return type(data)(_to_device(item, device) for item in data)
    if isinstance(data, torch.Tensor):
        return data.to(device)
    return data
