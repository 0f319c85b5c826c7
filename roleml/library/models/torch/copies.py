"""Copies of a user's module that train like the original, within this process and in others.

`copy.deepcopy` and `pickle` lose the hooks of gradients, and separate parameters that share their memory.
`deepcopy` also keeps each function as it is, so a lambda of the copy would call the layers of the original.
"""

from __future__ import annotations

import copy
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from types import CellType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple, TypeVar

import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from roleml.library.models.arrays import leaves
from roleml.library.models.torch.aliases import address_of, aliases_in
from roleml.library.models.torch.frozen import checksum
from roleml.library.models.torch.hooks import tensor_hooks
from roleml.shared.errors import option_error
from roleml.shared.named import for_pickling

__all__ = ["copy_error", "copy_module", "first_difference", "have_common_state"]

T = TypeVar("T")

#: Reading the hooks of a tensor adds one for a moment, and several clients may copy one module at once.
_READING_HOOKS = threading.Lock()


def copy_module(module: T, shared: Iterable[torch.Tensor] = ()) -> T:
    """Return a deep copy of a module, with its hooks and ties, and with functions that refer to the copy.

    `module` may also be a tuple, such as a module and its loss. The copy has the `shared` tensors themselves.
    A function that finds a layer in a global variable still finds that of the original: see `rehearsal.py`.
    """
    kept = {id(tensor): tensor for tensor in shared}
    modules = [each for each in leaves(module) if isinstance(each, nn.Module)]
    whole = _Whole(module, [repair for each in modules for repair in _repairs_of(each, without=kept)])
    memo: dict[int, Any] = dict(kept)
    with _DetachingCopies():
        made = copy.deepcopy(whole, memo)
        parts = memo.keys() - kept.keys() - {id(memo)}
        functions = _functions_that_reach(parts, _functions_in(memo.values()))
        if functions:
            del made, memo  # the second copy may use their memory
            made = _copy_with_functions(whole, functions, parts, dict(kept))
    copied: T = _repaired(made.module, made.repairs)
    return copied


def copy_error(reason: str) -> Exception:
    """Return the error for a user's module that has no faithful copy."""
    return option_error(
        "model",
        f"is a module, of which each client needs a copy, but {reason}; pass its class, or a function that "
        "builds a new module in each call",
    )


def first_difference(module: nn.Module, copied: nn.Module) -> str | None:
    """Return the name of a layer or function that a copy lacks, or of a tensor with other values there.

    Other attributes may be missing, since a module may leave its caches out of its copies.
    """
    layers = dict(copied.named_modules())
    for path, layer in module.named_modules():
        if path not in layers:
            return str(path)
        for name, value in vars(layer).items():
            if _is_own_function(name, value) and getattr(layers[path], name, None) is None:
                return f"{path}.{name}".lstrip(".")
    tensors = {**dict(copied.named_parameters()), **dict(copied.named_buffers())}
    for name, tensor in (*module.named_parameters(), *module.named_buffers()):
        if name not in tensors:
            return name
        if address_of(tensor) is not None and checksum(tensor) != checksum(tensors[name]):
            return name
    return None


def have_common_state(first: nn.Module, second: nn.Module) -> bool:
    """Tell whether the training of one module would change the other one.

    That is so if they have a trainable parameter in common, or a layer with buffers.
    """
    return not _ids_of_state(first).isdisjoint(_ids_of_state(second))


def _ids_of_state(module: nn.Module) -> set[int]:
    trainable = [weight for weight in module.parameters() if weight.requires_grad]
    with_buffers = [layer for layer in module.modules() if list(layer.buffers(recurse=False))]
    return set(map(id, [*trainable, *with_buffers]))


def _is_own_function(name: str, value: Any) -> bool:
    """Tell whether an attribute can be called, and is not one of the helpers that `torch.compile` adds."""
    if name.startswith("_"):
        return False
    return callable(value) and not str(getattr(value, "__module__", "")).startswith("torch._")


# what torch leaves out of a copy


class _Whole(NamedTuple):
    module: Any
    #: functions that complete a copy; their arguments are copied together with the module
    repairs: list[Callable[[], object]]


class _Pickled:
    """A module that is repaired when it is unpickled."""

    def __init__(self, whole: _Whole) -> None:
        self._whole = whole

    def __reduce__(self) -> tuple[Any, ...]:
        return _repaired, tuple(self._whole)


@for_pickling.register
def _module_for_pickling(module: nn.Module) -> Any:
    repairs = _repairs_of(module, without=())
    return _Pickled(_Whole(module, repairs)) if repairs else module


def _repaired(module: Any, repairs: Iterable[Callable[[], object]]) -> Any:
    for repair in repairs:
        repair()
    return module


def _repairs_of(module: nn.Module, without: Collection[int]) -> list[Callable[[], object]]:
    """Return the repairs for a copy of a module, except for the tensors with the ids in `without`."""
    repairs: list[Callable[[], object]] = []
    for alias in aliases_in(module):
        if id(alias.tensor) not in without and id(alias.base) not in without:
            offset = int(alias.tensor.storage_offset() - alias.base.storage_offset())
            view = (tuple(alias.tensor.shape), alias.tensor.stride(), offset)
            repairs.append(partial(_tie, alias.layer, alias.name, alias.base, view, alias.tensor.is_leaf))
    if any(isinstance(layer, torch.jit.ScriptModule) for layer in module.modules()):
        repairs.append(partial(_detach_parameters, module))
    for weight in module.parameters():
        if id(weight) in without or nn.parameter.is_lazy(weight):
            continue
        with _READING_HOOKS:
            hooks = [list(each.values()) for each in tensor_hooks(weight) if isinstance(each, Mapping)]
        if any(hooks):
            repairs.append(partial(_add_hooks, weight, *hooks))
        if type(weight) is nn.Parameter and vars(weight):
            repairs.append(partial(_add_attributes, weight, dict(vars(weight))))
    return repairs


def _tie(layer: nn.Module, name: str, base: torch.Tensor, view: tuple[Any, Any, int], is_leaf: bool) -> None:
    """Make a layer's tensor a view of another tensor again."""
    shape, stride, offset = view
    if is_leaf:
        getattr(layer, name).data = base.data.as_strided(shape, stride, base.storage_offset() + offset)
    else:
        with torch.enable_grad():  # its gradient goes to the base
            setattr(layer, name, base.as_strided(shape, stride, base.storage_offset() + offset))


def _detach_parameters(module: nn.Module) -> None:
    """Make the parameters of copied TorchScript trainable. Their gradients would go to the original."""
    for weight in module.parameters():
        if not weight.is_leaf:
            weight.detach_().requires_grad_()


def _add_hooks(weight: Any, before_accumulation: Iterable[Any], after_accumulation: Iterable[Any]) -> None:
    for hook in before_accumulation:
        weight.register_hook(hook)
    for hook in after_accumulation:
        weight.register_post_accumulate_grad_hook(hook)


def _add_attributes(weight: nn.Parameter, attributes: Mapping[str, Any]) -> None:
    vars(weight).update(attributes)


class _DetachingCopies(TorchFunctionMode):
    """A context in which `deepcopy` accepts lazy buffers, and computed tensors such as those of `prune`."""

    def __torch_function__(
        self, func: Any, types: Any, args: Any = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        if func is torch.Tensor.__deepcopy__:
            tensor = args[0]
            if isinstance(tensor, nn.UninitializedBuffer):
                lazy_buffer: Any = nn.UninitializedBuffer  # its type stub lacks these arguments
                return lazy_buffer(device=tensor.device, dtype=tensor.dtype)
            if not tensor.is_leaf:
                return tensor.detach().clone()
        return func(*args, **(kwargs or {}))


# functions that refer to parts of the module


def _copy_with_functions(
    whole: _Whole, functions: Iterable[FunctionType], parts: Collection[int], memo: dict[int, Any]
) -> _Whole:
    """Copy a module together with some functions. Their variables get the copies of the module's `parts`."""
    cells: dict[int, tuple[CellType, CellType]] = {}
    for function in functions:  # `deepcopy` finds these empty functions in `memo`
        closure = [cells.setdefault(id(cell), (cell, CellType()))[1] for cell in function.__closure__ or ()]
        made = FunctionType(function.__code__, function.__globals__, function.__name__, None, tuple(closure))
        made.__qualname__ = function.__qualname__
        memo[id(function)] = made
    copied = copy.deepcopy(whole, memo)

    def copy_if_needed(value: Any) -> Any:
        return copy.deepcopy(value, memo) if _reaches(value, parts, set()) else value

    for cell, new_cell in cells.values():
        for value in _contents([cell]):
            new_cell.cell_contents = copy_if_needed(value)
    for function in functions:
        made = memo[id(function)]
        made.__defaults__ = tuple(map(copy_if_needed, function.__defaults__ or ())) or None
        made.__kwdefaults__ = {
            name: copy_if_needed(value) for name, value in (function.__kwdefaults__ or {}).items()
        }
        vars(made).update({name: copy_if_needed(value) for name, value in vars(function).items()})
    return copied


def _functions_in(values: Iterable[Any]) -> Iterator[FunctionType]:
    """Yield the functions that the copied containers hold. `deepcopy` does not record tuples of functions."""
    for value in values:
        if isinstance(value, dict | list | tuple | partial):
            for each in _referents(value):
                if isinstance(each, FunctionType):
                    yield each
                elif isinstance(each, tuple):
                    yield from _functions_in([each])


def _functions_that_reach(parts: Collection[int], functions: Iterable[FunctionType]) -> list[FunctionType]:
    """Return the functions that refer to one of the parts, and the functions through which they do so."""
    found = []
    waiting: list[Any] = list(functions)
    seen: set[int] = set()
    while waiting:
        value = waiting.pop()
        if id(value) in seen or id(value) in parts or not _reaches(value, parts, set()):
            continue
        seen.add(id(value))
        waiting.extend(_referents(value))
        if isinstance(value, FunctionType):
            found.append(value)
    return found


def _reaches(value: Any, parts: Collection[int], seen: set[int]) -> bool:
    """Tell whether a value is one of the parts, or refers to one."""
    waiting = [value]
    while waiting:
        each = waiting.pop()
        if id(each) in parts:
            return True
        if id(each) not in seen:
            seen.add(id(each))
            waiting.extend(_referents(each))
    return False


def _referents(value: Any) -> list[Any]:
    """Return the objects that a value holds. Classes, Python modules and global variables are left out."""
    if isinstance(value, FunctionType):
        defaults = (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
        return [*_contents(value.__closure__ or ()), *defaults, *vars(value).values()]
    if isinstance(value, partial):
        return [value.func, *value.args, *value.keywords.values()]
    if isinstance(value, MethodType):
        return [value.__self__]
    if isinstance(value, dict):
        return list(value.values())
    if isinstance(value, list | tuple | set):
        return list(value)
    if isinstance(value, type | ModuleType):
        return []
    return list(getattr(value, "__dict__", {}).values())


def _contents(cells: Iterable[CellType]) -> Iterator[Any]:
    for cell in cells:
        with suppress(ValueError):  # the variable has no value yet
            yield cell.cell_contents
