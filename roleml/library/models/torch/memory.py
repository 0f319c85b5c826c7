"""The memory of a torch model, which can be freed while its client is idle."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, MutableMapping, Sequence
from contextlib import contextmanager
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer
from torch.optim.swa_utils import AveragedModel

from roleml.library.models.arrays import leaves
from roleml.library.models.disk_copies import copy_to_disk
from roleml.library.models.parameters import size_of
from roleml.library.models.torch.aliases import address_of, aliased_ids
from roleml.library.models.torch.attributes import deep_copy
from roleml.library.models.torch.copy_on_write import shares_pages
from roleml.shared.allocator import LARGE_BYTES, return_freed_memory
from roleml.shared.errors import option_error


class FreeableModel:
    """A model that can free the memory of its module, of its optimisers, and of averaged copies."""

    can_drop_gradients = True
    """True if a trainer may call `drop_gradients` after a round."""

    _module: nn.Module
    #: the parameters without values, with their size and stride
    _dropped: dict[str, tuple[torch.Tensor, torch.Size, tuple[int, ...]]]

    @property
    def module(self) -> nn.Module:
        """The torch module. Raises RuntimeError while parameters that `free` has discarded are missing."""
        if self._dropped:
            raise RuntimeError(
                "the parameters of this model were dropped while its client was idle, because its server "
                "sends new ones for each training; to keep the models of all clients in memory, write "
                "'idle_models_mb: .inf' in the section 'experiment'"
            )
        return self._module

    @module.setter
    def module(self, module: nn.Module) -> None:
        """Replace the torch module."""
        self._module = module

    def nbytes(self) -> int:
        """Return the bytes that `free` would release, assuming that each trained parameter has a gradient."""
        # does not read gradients, as another thread may be training
        unique = {id(tensor): tensor for tensor in self._unshared_tensors()}
        sizes = [(1 + tensor.requires_grad) * tensor.nbytes for tensor in unique.values()]
        return sum([*sizes, *(tensor.nbytes for tensor in self._optimizer_and_average_tensors())])

    def free(
        self, *, replaced: Collection[str] = ()
    ) -> tuple[list[torch.Tensor], Callable[[Sequence[torch.Tensor]], None]]:
        """Take all tensors out of an idle model. Return their values, and a function that puts them back.

        The parameters named in `replaced` are dropped instead. The model then needs new ones first.
        Tensors that are views of each other keep their memory, since new memory would separate them.
        """
        self._drop(replaced)
        aliased = aliased_ids(self._module)
        tensors = [tensor for tensor in self._tensors() if id(tensor) not in aliased]
        values = [tensor.data for tensor in tensors]
        strides = [tensor.stride() for tensor in tensors]

        def fill(values: Sequence[torch.Tensor]) -> None:
            """Allocate memory for the emptied tensors again, and copy their saved `values` into it."""
            for tensor, value, stride in zip(tensors, values, strides, strict=True):
                tensor.data = torch.empty_strided(
                    value.size(), stride, dtype=tensor.dtype, device=tensor.device
                ).copy_(value)

        for tensor in tensors:
            tensor.data = tensor.new_empty(0)
        return values, fill

    def drop_gradients(self) -> None:
        """Free the memory of the gradients."""
        for parameter in self._module.parameters():
            parameter.grad = None

    def _drop(self, names: Collection[str]) -> None:
        """Discard the values and gradients of the named parameters to save memory, but note their shapes.

        Tied weights are noted under each of their names. Views of other tensors keep their values.
        """
        tensors = self._tensors_by_name() if names else {}
        dropped_ids = {id(tensors[name]) for name in names if name in tensors}
        if dropped_ids:
            dropped_ids -= aliased_ids(self._module)
        for name, tensor in tensors.items():
            if id(tensor) in dropped_ids and name not in self._dropped:
                self._dropped[name] = tensor, tensor.size(), tensor.stride()
        for tensor, _, _ in self._dropped.values():
            tensor.grad = None
            tensor.data = tensor.new_empty(0)

    def _allocate(self, names: Collection[str]) -> None:
        """Allocate uninitialised memory for those of the named parameters whose values were discarded."""
        for name in [name for name in self._dropped if name in names]:
            tensor, size, stride = self._dropped.pop(name)
            tensor.data = torch.empty_strided(size, stride, dtype=tensor.dtype, device=tensor.device)

    def _tensors(self) -> list[torch.Tensor]:
        """Return each non-empty tensor once: parameters, buffers, gradients, optimiser states, averages."""
        in_module = self._unshared_tensors()
        gradients = [tensor.grad for tensor in in_module if tensor.grad is not None]
        tensors = [*in_module, *gradients, *self._optimizer_and_average_tensors()]
        return list({id(tensor): tensor for tensor in tensors if tensor.numel()}.values())

    def _unshared_tensors(self) -> list[torch.Tensor]:
        """Return the module's tensors, without the frozen weights whose memory other models share."""
        return [tensor for tensor in self._tensors_by_name().values() if not shares_pages(tensor)]

    def _optimizer_and_average_tensors(self) -> Iterator[torch.Tensor]:
        """Yield the state tensors of the model's optimisers, and the weights of its `AveragedModel`s.

        Tensors in other attributes are left out, since they may belong to several models.
        """
        for attribute in list(vars(self).values()):
            if isinstance(attribute, AveragedModel):
                yield from (*attribute.parameters(), *attribute.buffers())
            elif isinstance(attribute, Optimizer):
                states = [value for state in list(attribute.state.values()) for value in list(state.values())]
                yield from (value for value in states if isinstance(value, torch.Tensor))

    def _tensors_by_name(self) -> dict[str, torch.Tensor]:
        """Return the module's own parameter and buffer tensors by name. Freed ones are empty."""
        state = self._module.state_dict(keep_vars=True)
        return {name: value for name, value in state.items() if not is_extra(name)}


@contextmanager
def weights_on_disk(module: nn.Module) -> Iterator[None]:
    """Map the trained weights of a large module from a temporary file, within a block. It stays usable."""
    aliased = aliased_ids(module)
    weights = [
        weight
        for weight in module.parameters()
        if weight.requires_grad and address_of(weight) and weight.is_cpu and id(weight) not in aliased
    ]
    if sum(weight.nbytes for weight in weights) < LARGE_BYTES:
        yield
        return
    for weight, values in zip(weights, copy_to_disk([weight.data for weight in weights]), strict=True):
        weight.data = values
    yield
    for weight in weights:  # after an error, there may be no memory for this
        weight.data = weight.data.clone()


def copy_optimizer_state(state: dict[str, Any]) -> Any:
    """Return a copy of an optimiser's state dict. A large one on the CPU waits on disk."""
    if size_of(state) < LARGE_BYTES:
        return deep_copy(state)
    has_graph = any(isinstance(value, torch.Tensor) and value.requires_grad for value in leaves(state))
    return deep_copy(state) if has_graph else copy_to_disk(state)


def load_optimizer_state(optimizer: Optimizer, state: dict[str, Any]) -> None:
    """Give an optimiser a copy of a state dict. A large copy takes the memory of the old state."""
    replaces_whole_state = getattr(type(optimizer), "load_state_dict", None) is Optimizer.load_state_dict
    if replaces_whole_state and size_of(state) >= LARGE_BYTES:
        saved_sizes = [len(group["params"]) for group in state["param_groups"]]
        own_sizes = [len(group["params"]) for group in optimizer.param_groups]
        if saved_sizes == own_sizes:  # else torch refuses the new state, and the old one must stay
            optimizer.state = defaultdict(dict)
        return_freed_memory()  # another thread may have allocated it
    optimizer.load_state_dict(deep_copy(state))  # it would keep these tensors


def clear_optimizer(optimizer: Optimizer) -> None:
    """Give an optimiser, and those that it wraps, the state of a new one. Its options stay.

    Raises:
        ValueError: it counts its steps in its parameter groups, whose first values are unknown.
    """
    if any(group.keys() & {"k", "step"} for group in optimizer.param_groups):
        raise option_error(
            "optimizer",
            f"is {type(optimizer).__name__}, which keeps state in its parameter groups, so 'reset_optimizer' "
            "and 'personalize_copy' cannot clear it; use another optimiser",
        )
    clear_optimizer_state(optimizer.state, optimizer.param_groups)
    for inner in vars(optimizer).values():
        if isinstance(inner, Optimizer):
            clear_optimizer(inner)


def clear_optimizer_state(state: MutableMapping[Any, Any], groups: Sequence[Mapping[str, Any]]) -> None:
    """Reset the `state` of an optimiser, or that in its state dict. Only Adagrad does not begin empty."""
    first = {}
    for group in groups:
        for key in group["params"] if "initial_accumulator_value" in group else ():
            if "sum" in state.get(key, ()):
                sums = torch.full_like(state[key]["sum"], group["initial_accumulator_value"])
                first[key] = {"step": torch.zeros_like(state[key]["step"]), "sum": sums}
    state.clear()
    state.update(first)


def is_extra(name: str) -> bool:
    """Tell whether an entry of a state dict is the extra state of a module, which may be any value."""
    return name.rpartition(".")[2] == "_extra_state"  # torch reserves this name
