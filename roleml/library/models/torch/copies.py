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
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from roleml.library.models.arrays import leaves
from roleml.library.models.torch.aliases import address_of, aliases_in
from roleml.library.models.torch.copy_on_write import copy_frozen_weights
from roleml.library.models.torch.frozen import checksum
from roleml.library.models.torch.hooks import tensor_hooks
from roleml.shared.errors import option_error
from roleml.shared.named import for_pickling

#: Reading the hooks of a tensor adds one for a moment, and several clients may copy one module at once.
_READING_HOOKS = threading.Lock()


def copy_module[T](module: T, shared: Iterable[torch.Tensor] = ()) -> T:
    """Return a deep copy of a module, with its hooks and ties, and with functions that refer to the copy.

    `module` may also be a tuple, such as a module and its loss. The copy has the `shared` tensors themselves.
    A function that finds a layer in a global variable still finds that of the original: see `rehearsal.py`.
    Without `shared`, large frozen weights take memory once for all copies: see `copy_on_write.py`.
    """
    shared_by_id = {id(tensor): tensor for tensor in shared}
    modules = [member for member in leaves(module) if isinstance(member, nn.Module)]
    original = _ModuleWithRepairs(
        module, [repair for member in modules for repair in _repairs_of(member, without=shared_by_id)]
    )
    ready: dict[int, Any] = dict(shared_by_id)
    if not shared_by_id:
        for member in modules:
            ready |= copy_frozen_weights(member)
    memo = dict(ready)
    with _DetachingCopies():
        duplicate = copy.deepcopy(original, memo)
        copied_ids = memo.keys() - shared_by_id.keys() - {id(memo)}
        functions = _functions_that_reach(copied_ids, _functions_in(memo.values()))
        if functions:
            del duplicate, memo  # the second copy may use their memory
            duplicate = _copy_with_functions(original, functions, copied_ids, ready)
    copied: T = _repaired(duplicate.module, duplicate.repairs)
    return copied


def copy_error(reason: str) -> Exception:
    """Return the error for a user's module that cannot be copied correctly for each client."""
    return option_error(
        "model",
        f"is a module, of which each client needs a copy, but {reason}; pass its class, or a function that "
        "builds a new module in each call",
    )


def first_difference(module: nn.Module, copied: nn.Module) -> str | None:
    """Compare a module with its copy. Return the name of the first difference, or None if there is none.

    A difference is a missing layer or function, or a parameter or buffer with other values.

    Other attributes may be missing, since a module may leave its caches out of its copies.
    """
    layers = dict(copied.named_modules())
    for path, layer in module.named_modules():
        if path not in layers:
            return str(path)
        for name, value in vars(layer).items():
            if _is_user_callable(name, value) and getattr(layers[path], name, None) is None:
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
    """Return the `id` of each trainable parameter of a module, and of each layer that has buffers."""
    trainable = [weight for weight in module.parameters() if weight.requires_grad]
    with_buffers = [layer for layer in module.modules() if list(layer.buffers(recurse=False))]
    return set(map(id, [*trainable, *with_buffers]))


def _is_user_callable(name: str, value: Any) -> bool:
    """Tell whether a layer's attribute is public and callable, and was not added by `torch.compile`."""
    if name.startswith("_"):
        return False
    return callable(value) and not str(getattr(value, "__module__", "")).startswith("torch._")


# what torch leaves out of a copy


class _ModuleWithRepairs(NamedTuple):
    """A module, with the functions that restore what `deepcopy` and `pickle` lose of it."""

    module: Any
    #: functions that complete a copy; their arguments are copied together with the module
    repairs: list[Callable[[], object]]


class _Pickled:
    """A module that is repaired when it is unpickled."""

    def __init__(self, whole: _ModuleWithRepairs) -> None:
        """Hold a module, and the functions that restore its hooks and tied weights after unpickling."""
        self._whole = whole

    def __reduce__(self) -> tuple[Any, ...]:
        """Make unpickling return the module itself, with its hooks and tied weights restored."""
        return _repaired, tuple(self._whole)


@for_pickling.register
def _module_for_pickling(module: nn.Module) -> Any:
    """Return the object to pickle for a module, so that its gradient hooks and tied weights survive.

    That is a wrapper which restores them, or the module itself if nothing would be lost.
    """
    repairs = _repairs_of(module, without=())
    if repairs:
        return _Pickled(_ModuleWithRepairs(module, repairs))
    return module


def _repaired(module: Any, repairs: Iterable[Callable[[], object]]) -> Any:
    """Call the `repairs`, which restore hooks and tied weights in a copied module. Return the module."""
    for repair in repairs:
        repair()
    return module


def _repairs_of(module: nn.Module, without: Collection[int]) -> list[Callable[[], object]]:
    """Return functions that restore what copying a module loses: views, gradient hooks and attributes.

    Copy the functions together with the module, and then call the copies. Tensors whose `id` is in `without`
    are skipped.
    """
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
            hooks = [
                list(registered.values())
                for registered in tensor_hooks(weight)
                if isinstance(registered, Mapping)
            ]
        if any(hooks):
            repairs.append(partial(_add_hooks, weight, *hooks))
        if type(weight) is nn.Parameter and vars(weight):
            repairs.append(partial(_add_attributes, weight, dict(vars(weight))))
    return repairs


def _tie(layer: nn.Module, name: str, base: torch.Tensor, view: tuple[Any, Any, int], is_leaf: bool) -> None:
    """Make the tensor `layer.<name>` a view of `base` again, after copying has separated them.

    `view` is its `(shape, stride, offset)`. Unless it `is_leaf`, its gradient flows to `base`.
    """
    shape, stride, offset = view
    if is_leaf:
        getattr(layer, name).data = base.data.as_strided(shape, stride, base.storage_offset() + offset)
    else:
        with torch.enable_grad():  # its gradient goes to the base
            setattr(layer, name, base.as_strided(shape, stride, base.storage_offset() + offset))


def _detach_parameters(module: nn.Module) -> None:
    """Detach the parameters of a copied TorchScript module, whose gradients would go to the original."""
    for weight in module.parameters():
        if not weight.is_leaf:
            weight.detach_().requires_grad_()


def _add_hooks(weight: Any, before_accumulation: Iterable[Any], after_accumulation: Iterable[Any]) -> None:
    """Register hooks on a parameter, to run before and after its gradient is accumulated."""
    for hook in before_accumulation:
        weight.register_hook(hook)
    for hook in after_accumulation:
        weight.register_post_accumulate_grad_hook(hook)


def _add_attributes(weight: nn.Parameter, attributes: Mapping[str, Any]) -> None:
    """Set a user's custom attributes on a copied parameter, since `deepcopy` drops them."""
    vars(weight).update(attributes)


class _DetachingCopies(TorchFunctionMode):
    """A context in which `deepcopy` accepts lazy buffers, and computed tensors such as those of `prune`."""

    def __torch_function__(
        self, func: Any, types: Any, args: Any = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        """Run a torch function, but handle `deepcopy` of lazy buffers and non-leaf tensors, which fails."""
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
    original: _ModuleWithRepairs,
    functions: Iterable[FunctionType],
    copied_ids: Collection[int],
    memo: dict[int, Any],
) -> _ModuleWithRepairs:
    """Deep-copy a module together with `functions`, so that their closures refer to the copy's layers.

    Args:
        functions: functions that refer to the module, such as a lambda that calls one of its layers.
        copied_ids: the `id` of each object that a deep copy of the module duplicates.
        memo: the memo for `copy.deepcopy`.
    """
    cells: dict[int, tuple[CellType, CellType]] = {}
    for function in functions:  # `deepcopy` finds these empty functions in `memo`
        closure = [cells.setdefault(id(cell), (cell, CellType()))[1] for cell in function.__closure__ or ()]
        new_function = FunctionType(
            function.__code__, function.__globals__, function.__name__, None, tuple(closure)
        )
        new_function.__qualname__ = function.__qualname__
        memo[id(function)] = new_function
    copied = copy.deepcopy(original, memo)

    def copy_if_needed(value: Any) -> Any:
        """Deep-copy a function's variable if it refers to the module being copied. Otherwise, return it."""
        if _reaches(value, copied_ids, set()):
            return copy.deepcopy(value, memo)
        return value

    for cell, new_cell in cells.values():
        for value in _cell_values([cell]):
            new_cell.cell_contents = copy_if_needed(value)
    for function in functions:
        new_function = memo[id(function)]
        new_function.__defaults__ = tuple(map(copy_if_needed, function.__defaults__ or ())) or None
        new_function.__kwdefaults__ = {
            name: copy_if_needed(value) for name, value in (function.__kwdefaults__ or {}).items()
        }
        vars(new_function).update({name: copy_if_needed(value) for name, value in vars(function).items()})
    return copied


def _functions_in(values: Iterable[Any]) -> Iterator[FunctionType]:
    """Yield the functions held by the dicts, lists, tuples and partials among `values`.

    Nested tuples are searched too, since the memo of `deepcopy` does not record tuples of functions.
    """
    for value in values:
        if isinstance(value, dict | list | tuple | partial):
            for item in _referents(value):
                if isinstance(item, FunctionType):
                    yield item
                elif isinstance(item, tuple):
                    yield from _functions_in([item])


def _functions_that_reach(
    target_ids: Collection[int], functions: Iterable[FunctionType]
) -> list[FunctionType]:
    """Return the `functions` that refer to an object whose `id` is in `target_ids`, even indirectly.

    Further functions on the way to such an object, as in a closure, are included.
    """
    reaching = []
    waiting: list[Any] = list(functions)
    seen: set[int] = set()
    while waiting:
        value = waiting.pop()
        if id(value) in seen or id(value) in target_ids or not _reaches(value, target_ids, set()):
            continue
        seen.add(id(value))
        waiting.extend(_referents(value))
        if isinstance(value, FunctionType):
            reaching.append(value)
    return reaching


def _reaches(value: Any, target_ids: Collection[int], seen: set[int]) -> bool:
    """Tell whether an object whose `id` is in `target_ids` is reachable from `value` by references.

    `seen` has the ids of objects to skip, and gets those that are visited.
    """
    waiting = [value]
    while waiting:
        current = waiting.pop()
        if id(current) in target_ids:
            return True
        if id(current) not in seen:
            seen.add(id(current))
            waiting.extend(_referents(current))
    return False


def _referents(value: Any) -> list[Any]:
    """Return the objects that a value holds. Classes, Python modules and global variables are left out."""
    if isinstance(value, FunctionType):
        defaults = (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
        return [*_cell_values(value.__closure__ or ()), *defaults, *vars(value).values()]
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


def _cell_values(cells: Iterable[CellType]) -> Iterator[Any]:
    """Yield the values of a closure's cells, and skip the empty ones."""
    for cell in cells:
        with suppress(ValueError):  # the variable has no value yet
            yield cell.cell_contents
