"""The check that lets simulated clients share a torch model: has a task changed more than the weights?"""

from __future__ import annotations

import io
import pickle
import sys
import weakref
import zlib
from collections import Counter
from collections.abc import Collection, Mapping
from types import CodeType, FunctionType, ModuleType
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.optim import Optimizer

from roleml.library.compat import declared
from roleml.library.models.own_code import OwnCode, contents_of, referents_of
from roleml.library.models.torch.aliases import aliased_ids
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.hooks import hooks_at, tensor_hooks

__all__ = ["SharedModel", "set_modes"]

#: From this size on, an idle model frees the memory of its weights.
LARGE_BYTES = 32_000_000


class SharedModel:
    """A torch model that is `Shared`.

    The fingerprint covers the attributes of the model, its layers, its loss and its optimiser, and all that
    they refer to. The modes of the layers (training or evaluation) are not in it: each client has its own.

    Code can also keep a state outside of the model, such as an optimiser in a dict with the model as its key.
    So the references to the model and its parts are counted, too.
    """

    def __init__(self, model: SimpleTorchModel, names: Collection[str]) -> None:
        self.model = model
        state = model.module.state_dict(keep_vars=True)
        self._weights = {id(each): each for name in names if torch.is_tensor(each := state.get(name))}
        self._layers = {id(layer): layer for layer in model.module.modules()}
        self._first_modes = self._modes()
        self.fingerprint = self._take_fingerprint()
        #: the objects by which code can tell this model from another one
        self._parts = [model, model.optimizer, *self._layers.values(), *self._weights.values()]
        self._references: list[int] = []

    @staticmethod
    def of(model: Any, names: Collection[str]) -> SharedModel | None:
        """Return None for a model that cannot be checked, or whose answers would be its own tensors."""
        if not isinstance(model, SimpleTorchModel) or not model.copy_on_get_params:
            return None
        if not declared(model, "allows_views") or not all(map(_loads_plainly, model.module.modules())):
            return None  # it may keep some of its weights, or mix them with the new ones
        shared = SharedModel(model, names)
        return shared if shared.fingerprint is not None else None

    def is_known_outside(self) -> bool:
        if OwnCode(self.model).uses_identities():
            return True
        inside, held = _references_within(self)
        inside[id(self.model)] += 1  # that of its element
        if self._has_outside_holder(inside, held):
            return True
        # a loss that others hold is usually one object for all clients, so its references tell nothing
        if isinstance(self.model.criterion, nn.Module):
            self._parts.append(self.model.criterion)
            inside[id(self.model.criterion)] += 1
            if self._has_outside_holder(inside, held):
                self._parts.pop()
        return False

    def enter(self, modes: bytes | None) -> None:
        self._references = self._count_references()  # before a variable of this method refers to a layer
        for layer, mode in zip(self._layers.values(), modes or self._first_modes, strict=True):
            if layer.training != mode:
                layer.training = bool(mode)

    def leave(self) -> tuple[bytes, bool]:
        counts = zip(self._count_references(), self._references, strict=True)
        is_kept = any(now > before for now, before in counts)
        return self._modes(), is_kept or self._take_fingerprint() != self.fingerprint

    def is_part_of(self, value: Any) -> bool:
        """Tell whether a value may refer to a layer of this model, or to the memory of its weights."""
        try:
            _Search(self._weights, self._layers).dump(value)
        except Exception:  # noqa: BLE001  # as for the fingerprint
            return True
        return False

    def rest(self) -> None:
        """Free the memory of large weights, which the next task replaces. New memory is free until then."""
        weights = [each for each in self._weights.values() if each.is_cpu]
        if sum(each.nbytes for each in weights) >= LARGE_BYTES:
            tied = aliased_ids(self.model.module)
            for each in weights:
                if id(each) not in tied:
                    each.data = torch.empty_like(each)

    def _has_outside_holder(self, inside: Counter[int], held: set[int]) -> bool:
        """Tell whether a part has references beside those that `_references_within` has found."""
        of_torch = _callbacks_of_new_modules()
        for number, part in zip(_reference_counts(self._parts), self._parts, strict=True):
            if number > inside[id(part)]:
                return True
            if part is self.model:
                continue
            for reference in weakref.getweakrefs(part):
                if id(reference) not in held and _callback_code(reference) not in of_torch:
                    return True
        return False

    def _count_references(self) -> list[int]:
        return [*_reference_counts(self._parts), *map(weakref.getweakrefcount, self._parts)]

    def _modes(self) -> bytes:
        return bytes(layer.training for layer in self._layers.values())

    def _take_fingerprint(self) -> bytes | None:
        file = io.BytesIO()
        try:
            _Fingerprint(file, self._weights, self._layers).dump(vars(self.model))
        except Exception:  # noqa: BLE001  # pickling runs the code of any class, and the answer is then no
            return None
        return file.getvalue()


def _reference_counts(parts: list[Any]) -> list[int]:
    """Return the number of references to each object, without those that the counting itself needs."""
    *counts, of_unused = map(sys.getrefcount, [*parts, object()])
    return [count - of_unused for count in counts]


def _callbacks_of_new_modules() -> set[CodeType]:
    """Return the code of the callbacks of those weak references that every new module gets.

    Once anything in the process has been compiled, torch registers each new module in a weak dictionary.
    """
    module = nn.Module()
    codes = map(_callback_code, weakref.getweakrefs(module))
    return {code for code in codes if code is not None}


def _callback_code(reference: object) -> CodeType | None:
    """Return the code that runs when the object of a weak reference dies, or None if there is none."""
    if not issubclass(type(reference), weakref.ref):  # a proxy passes even `__class__` on to its object
        return None
    callback = getattr(reference, "__callback__", None)
    return getattr(callback, "__code__", None)


def _references_within(root: object) -> tuple[Counter[int], set[int]]:
    """Return how often the contents of an object refer to each `id`, and the `id` of each content."""
    contents = contents_of(root)
    references = Counter(id(each) for holder in contents for each in referents_of(holder))
    return references, set(map(id, contents))


def set_modes(model: SimpleTorchModel, modes: bytes) -> None:
    """Give the layers of a client's own model the modes that `SharedModel.leave` has returned."""
    for layer, mode in zip(model.module.modules(), modes, strict=False):
        layer.training = bool(mode)


class _Fingerprint(pickle.Pickler):
    """A pickler whose output is only compared. It also writes the state that pickles leave out."""

    def __init__(self, file: io.BytesIO, weights: Collection[int], layers: Collection[int]) -> None:
        super().__init__(file)
        self._weights, self._layers = weights, layers

    def reducer_override(self, part: Any) -> Any:
        if part is tuple:
            return NotImplemented
        if isinstance(part, type | ModuleType):
            return tuple, (id(part),)
        if isinstance(part, torch.Tensor):
            values = None if id(part) in self._weights else _checksum(part)
            gradient, hooks = part.grad if part.is_leaf else None, map(len, tensor_hooks(part))
            return tuple, (values, part.requires_grad, gradient, vars(part), *hooks)
        if isinstance(part, nn.Module | Optimizer):
            # most attributes are empty tables of hooks
            state = {name: each for name, each in vars(part).items() if not _is_empty(each)}
            if id(part) in self._layers:
                del state["training"]
            if isinstance(part, Optimizer):  # loading a state changes the order
                state["param_groups"] = [sorted(group.items()) for group in part.param_groups]
            return tuple, (id(type(part)),), state
        if isinstance(part, FunctionType):
            cells = [cell.cell_contents for cell in part.__closure__ or ()]
            return tuple, (id(part.__code__),), [cells, part.__defaults__, vars(part)]
        return NotImplemented


class _Search(_Fingerprint):
    """A pickler that raises LookupError at one of these layers, or at a view of one of these weights."""

    def __init__(self, weights: Mapping[int, torch.Tensor], layers: Collection[int]) -> None:
        super().__init__(io.BytesIO(), weights, layers)
        storages = (each.untyped_storage() for each in weights.values())
        self._memory = [range(each.data_ptr(), each.data_ptr() + each.nbytes()) for each in storages]

    def reducer_override(self, part: Any) -> Any:
        if id(part) in self._layers:
            raise LookupError
        if isinstance(part, torch.Tensor) or (isinstance(part, np.ndarray) and not part.dtype.hasobject):
            address = part.data_ptr() if isinstance(part, torch.Tensor) else part.ctypes.data
            if any(address in each for each in self._memory):
                raise LookupError
            return tuple, ()
        return super().reducer_override(part)


def _loads_plainly(layer: nn.Module) -> bool:
    """Tell whether only torch's own code loads a state dict into a layer."""
    classes = (each for each in type(layer).__mro__ if not each.__module__.startswith("torch."))
    methods = (name for owner in (layer, *classes) for name, each in vars(owner).items() if callable(each))
    is_own = any("load" in name and name.endswith("state_dict") for name in methods)
    return not (is_own or hooks_at(layer.register_load_state_dict_pre_hook))


def _is_empty(value: Any) -> bool:
    return isinstance(value, dict | set) and not value


def _checksum(tensor: torch.Tensor) -> tuple[Any, ...]:
    content = tensor.detach().cpu().contiguous().reshape(-1).view(torch.uint8).numpy()
    return tuple(tensor.shape), str(tensor.dtype), zlib.crc32(content.data)
