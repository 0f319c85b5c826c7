"""The check that lets simulated clients share a torch model: has a task changed more than the weights?"""

from __future__ import annotations

import io
import pickle
import sys
import weakref
import zlib
from collections import Counter
from collections.abc import Collection, Mapping, Sequence, Sized
from types import CodeType, FunctionType, ModuleType
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.optim import Optimizer

from roleml.library.declarations import declared, may_be_edited
from roleml.library.models.own_code import OwnCode
from roleml.library.models.parameters import size_of
from roleml.library.models.torch.aliases import aliased_ids
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.copy_on_write import unmap_shared_pages
from roleml.library.models.torch.devices import using_device
from roleml.library.models.torch.hooks import hooks_at, tensor_hooks
from roleml.shared.allocator import LARGE_BYTES
from roleml.shared.referents import contents_of, referents_of

#: The types of the tables in which a layer or an optimiser keeps its hooks.
_TABLES = (dict, set)
#: No copy of a larger model is kept for `restore`.
_MOST_RESTORED_BYTES = 1_000_000


class SharedModel:
    """A torch model that simulated clients use in turn. It implements the protocol `Shared`.

    The fingerprint covers the attributes of the model, its layers, its loss and its optimiser, and all that
    they refer to. The modes of the layers (training or evaluation) are not in it: each client has its own.

    Code can also keep a state outside of the model, such as an optimiser in a dict with the model as its key.
    So the references to the model and its parts are counted, too.
    """

    def __init__(self, model: SimpleTorchModel, names: Collection[str]) -> None:
        """Take a snapshot of an unused model, except for the weights `names`, which each task overwrites."""
        self.model = model
        state = model.module.state_dict(keep_vars=True)
        self._weights = {id(state[name]): state[name] for name in names if torch.is_tensor(state.get(name))}
        self._layers = {id(layer): layer for layer in model.module.modules()}
        self._weight_hooks = {identity: tensor_hooks(weight) for identity, weight in self._weights.items()}
        self._first_modes = self._training_flags()
        self.fingerprint = self._take_fingerprint()
        #: the objects by which code can tell this model from another one
        self._parts = [model, model.optimizer, *self._layers.values(), *self._weights.values()]
        self._references: list[int] = []
        self._saved_state: Mapping[str, Any] | None = None
        self._state_bytes = size_of(state)

    @staticmethod
    def of(model: Any, names: Collection[str]) -> SharedModel | None:
        """Wrap a torch model for use by several simulated clients, whose tasks overwrite weights `names`.

        Return None if sharing is unsafe: the model's state cannot be checked for changes, it loads weights in
        its own way, or `get_params` does not return copies.
        """
        if not isinstance(model, SimpleTorchModel) or not model.copy_on_get_params:
            return None
        if not declared(model, "allows_views") or not all(map(_has_default_loading, model.module.modules())):
            return None  # it may keep some of its weights, or mix them with the new ones
        shared = SharedModel(model, names)
        if shared.fingerprint is None:
            return None
        return shared

    def is_known_outside(self) -> bool:
        """Tell whether other code refers to this model or its layers, which makes sharing it unsafe."""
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
        """Prepare for a client's task: count the references to the model, and set its `training` flags.

        `modes` has a byte for each layer, as `leave` returned for this client. None means the initial flags.
        """
        self._references = self._count_references()  # before a variable of this method refers to a layer
        for layer, mode in zip(self._layers.values(), modes or self._first_modes, strict=True):
            if layer.training != mode:
                layer.training = bool(mode)

    def leave(self) -> tuple[bytes, bool]:
        """End a client's task. Return the layers' `training` flags, and whether other state has changed.

        New weights do not count as a change, but a new reference to the model or a layer does.
        """
        counts = zip(self._count_references(), self._references, strict=True)
        has_new_reference = any(now > before for now, before in counts)
        return self._training_flags(), has_new_reference or self._take_fingerprint() != self.fingerprint

    def prepare_restoring(self) -> bool:
        """Save the model's state once. Return False for a large model, and for a user's own class.

        One state serves all clients, since a model is lent only while its fingerprint is the same.
        """
        if self._saved_state is None:
            if self._state_bytes > _MOST_RESTORED_BYTES or may_be_edited(type(self.model)):
                return False
            self._saved_state = self.model.state_dict()
        return True

    def restore(self) -> None:
        """Load the state that `prepare_restoring` has saved."""
        assert self._saved_state is not None
        self.model.load_state_dict(self._saved_state)
        self._saved_state = None  # the model may refer to its parts

    def is_part_of(self, value: Any) -> bool:
        """Tell whether a value may refer to a layer of this model, or to the memory of its weights."""
        try:
            _ReferenceSearch(self._weights, self._layers).dump(value)
        except Exception:  # noqa: BLE001  # as for the fingerprint
            return True
        return False

    def release_weights(self) -> None:
        """Swap large weights for uninitialised tensors, which use no RAM until the next task writes them."""
        weights = [weight for weight in self._weights.values() if weight.is_cpu]
        if sum(weight.nbytes for weight in weights) >= LARGE_BYTES:
            tied = aliased_ids(self.model.module)
            for weight in weights:
                if id(weight) not in tied:
                    weight.data = torch.empty_like(weight)

    def _has_outside_holder(self, inside: Counter[int], held: set[int]) -> bool:
        """Tell whether outside code holds a reference to the model, its optimiser, a layer or a weight.

        Args:
            inside: the number of references from within the model, by the `id` of their target.
            held: the `id` of each object within the model, to recognise its own weak references.
        """
        torch_callbacks = _callbacks_of_new_modules()
        for number, part in zip(_reference_counts(self._parts), self._parts, strict=True):
            if number > inside[id(part)]:
                return True
            if part is self.model:
                continue
            for reference in weakref.getweakrefs(part):
                if id(reference) not in held and _callback_code(reference) not in torch_callbacks:
                    return True
        return False

    def _count_references(self) -> list[int]:
        """Return the strong and weak reference counts of the model, its optimiser, layers and weights."""
        return [*_reference_counts(self._parts), *map(weakref.getweakrefcount, self._parts)]

    def _training_flags(self) -> bytes:
        """Return a byte for each layer: 1 in training mode, and 0 in evaluation mode."""
        return bytes(layer.training for layer in self._layers.values())

    def _take_fingerprint(self) -> bytes | None:
        """Serialise the model's state without its weights, to detect changes. Return None if that fails."""
        file = io.BytesIO()
        try:
            _Fingerprint(file, self._weight_hooks, self._layers).dump(vars(self.model))
        except Exception:  # noqa: BLE001  # pickling runs the code of any class, and the answer is then no
            return None
        unmap_shared_pages(self.model.module.parameters())
        return file.getvalue()


def _reference_counts(objects: list[Any]) -> list[int]:
    """Return the number of references to each object, without those that the counting itself needs."""
    *counts, overhead = map(sys.getrefcount, [*objects, object()])
    return [count - overhead for count in counts]


def _callbacks_of_new_modules() -> set[CodeType]:
    """Return the code objects of the weakref callbacks that torch itself attaches to every new module.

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
    """Count the references among all objects that are reachable from `root`.

    Return the number of references to each object by its `id`, and the set of all these objects' ids.
    """
    contents = contents_of(root)
    references = Counter(id(referent) for holder in contents for referent in referents_of(holder))
    return references, set(map(id, contents))


def set_modes(model: SimpleTorchModel, modes: bytes) -> None:
    """Set the `training` flag of each layer of a model. `modes` has one byte, 0 or 1, for each layer."""
    for layer, mode in zip(model.module.modules(), modes, strict=False):
        layer.training = bool(mode)


class _Fingerprint(pickle.Pickler):
    """A pickler whose output is only compared. It also writes the state that pickles leave out."""

    def __init__(
        self, file: io.BytesIO, weight_hooks: Mapping[int, Sequence[Sized]], layers: Collection[int]
    ) -> None:
        """Create a pickler that writes a comparable snapshot of a model to `file`.

        `weight_hooks` has the `tensor_hooks` of the weights by their ids; their values are left out. `layers`
        has the ids of the layers whose `training` flag is left out.
        """
        super().__init__(file)
        self._weight_hooks = weight_hooks
        self._layers = layers

    def reducer_override(self, value: Any) -> Any:
        """Tell pickle to write a comparable summary of a tensor, module, optimiser, class or function.

        The summary includes gradients, hooks and closures. Other objects are pickled as usual.
        """
        if value is tuple:
            return NotImplemented
        if isinstance(value, type | ModuleType):
            return tuple, (id(value),)
        if isinstance(value, torch.Tensor):
            if id(value) in self._weight_hooks:
                values = None
                hooks = self._weight_hooks[id(value)]
            else:
                values = _checksum(value)
                hooks = tensor_hooks(value)
            gradient = value.grad if value.is_leaf else None
            return tuple, (values, value.requires_grad, gradient, vars(value), *map(len, hooks))
        if isinstance(value, nn.Module | Optimizer):
            # most attributes are empty tables of hooks
            state = {
                name: attribute
                for name, attribute in vars(value).items()
                if not isinstance(attribute, _TABLES) or attribute
            }
            if id(value) in self._layers:
                del state["training"]
            if isinstance(value, Optimizer):  # loading a state changes the order
                state["param_groups"] = [sorted(group.items()) for group in value.param_groups]
            return tuple, (id(type(value)),), state
        if isinstance(value, FunctionType):
            cells = [cell.cell_contents for cell in value.__closure__ or ()]
            return tuple, (id(value.__code__),), [cells, value.__defaults__, vars(value)]
        return NotImplemented


class _ReferenceSearch(_Fingerprint):
    """A pickler that raises LookupError at one of these layers, or at a view of one of these weights."""

    def __init__(self, weights: Mapping[int, torch.Tensor], layers: Collection[int]) -> None:
        """Prepare to search values for references to a model's `weights` and `layers`, both given by `id`."""
        super().__init__(io.BytesIO(), {}, layers)
        storages = (weight.untyped_storage() for weight in weights.values())
        self._memory = [
            range(storage.data_ptr(), storage.data_ptr() + storage.nbytes()) for storage in storages
        ]

    def reducer_override(self, value: Any) -> Any:
        """Raise LookupError if pickle meets a layer of the model, or an array in its weights' memory."""
        if id(value) in self._layers:
            raise LookupError
        if isinstance(value, torch.Tensor) or (isinstance(value, np.ndarray) and not value.dtype.hasobject):
            if isinstance(value, torch.Tensor):
                address = value.data_ptr()
            else:
                address = value.ctypes.data
            if any(address in addresses for addresses in self._memory):
                raise LookupError
            return tuple, ()
        return super().reducer_override(value)


def _has_default_loading(layer: nn.Module) -> bool:
    """Tell whether a layer loads a state dict with torch's code alone, without overrides or pre-hooks."""
    user_classes = [cls for cls in type(layer).__mro__ if not cls.__module__.startswith("torch.")]
    for owner in (layer, *user_classes):
        for name, member in vars(owner).items():
            if callable(member) and "load" in name and name.endswith("state_dict"):
                return False
    return not hooks_at(layer.register_load_state_dict_pre_hook)


def _checksum(tensor: torch.Tensor) -> tuple[Any, ...]:
    """Return a tensor's shape, its dtype, and the CRC-32 of its bytes."""
    if not tensor.is_cpu:
        with using_device(tensor.device):
            tensor = tensor.detach().cpu()
    content = tensor.detach().contiguous().reshape(-1).view(torch.uint8).numpy()
    return tuple(tensor.shape), str(tensor.dtype), zlib.crc32(content.data)
