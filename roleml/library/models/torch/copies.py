"""Copies of a user's module that train like the original, within this process and in others.

`copy.deepcopy` and `pickle` lose the hooks of gradients, and separate parameters that share their memory.
`deepcopy` also keeps each function as it is: see `shared/closures.py`.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from roleml.library.models.arrays import leaves
from roleml.library.models.torch.aliases import address_of, aliases_in
from roleml.library.models.torch.copy_on_write import copy_frozen_weights
from roleml.library.models.torch.frozen import checksum
from roleml.library.models.torch.hooks import tensor_hooks
from roleml.shared.closures import deep_copy_with_closures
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
    memo: dict[int, Any] = dict(shared_by_id)
    if not shared_by_id:
        for member in modules:
            memo |= copy_frozen_weights(member)
    with _DetachingCopies():
        duplicate = deep_copy_with_closures(original, memo)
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
