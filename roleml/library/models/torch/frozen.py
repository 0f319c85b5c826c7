"""The frozen parameters of a torch module, which stay out of a model's parameters until they change."""

from __future__ import annotations

import zlib
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.library.models.torch.copy_on_write import unmap_shared_pages
from roleml.library.models.torch.devices import using_device

#: the number of bytes that `checksum` adds up to one number
_BLOCK_BYTES = 4096


@dataclass
class FrozenRecord:
    """The exceptions to the rule that a parameter is trained and sent if it has `requires_grad`."""

    #: the parameters that were frozen at first and have changed, so that they are sent
    changing: set[str] = field(default_factory=set)
    #: the changing parameters that this model's training has found, and that no server has sent yet
    unreported: set[str] = field(default_factory=set)
    #: the parameters that the training has frozen, which still count as trained
    frozen_later: set[str] = field(default_factory=set)
    #: the first values of the changing parameters that `set_params` has replaced
    first_values: dict[str, torch.Tensor] = field(default_factory=dict)
    #: the parameters that `training_unfrozen` has added to the optimiser, in their order
    added_to_optimizer: list[str] = field(default_factory=list)


class FrozenWeights:
    """A tracker of a module's frozen parameters, which a model need not send until they change.

    A tied parameter is recorded under each of its names.
    """

    def __init__(self, module: nn.Module, record: FrozenRecord, *, skips: bool) -> None:
        """Track the parameters of `module` that have `requires_grad=False`.

        Args:
            record: the history of frozen and unfrozen parameters, which this object updates.
            skips: True if the model omits unchanged frozen parameters from `get_params`.
        """
        self._module = module
        self.record = record
        self._skips = skips

    def skipped(self) -> dict[str, nn.Parameter]:
        """Return the frozen, never changed parameters that the model omits from `get_params`, by name."""
        if not self._skips:
            return {}
        sent = self.record.changing | self.record.frozen_later
        return {
            name: weight
            for name, weight in self._parameters().items()
            if not weight.requires_grad and name not in sent
        }

    def first_values(self) -> dict[str, torch.Tensor]:
        """Return the initial values of the frozen parameters by name, where known. Do not modify them.

        The names of a tied parameter have the same tensor.
        """
        return {**self.skipped(), **self.record.first_values}

    def include(self, names: Iterable[str]) -> None:
        """Mark frozen parameters as changing, so that `get_params` includes them from now on.

        Names of parameters that are not omitted are ignored.
        """
        self.record.changing.update(self._skipped_among(set(names)))

    def prepare_to_load(self, params: Mapping[str, Any], without: Collection[str] = ()) -> Mapping[str, Any]:
        """Return the `params` to load, completed with each frozen parameter that is known to change.

        A frozen parameter in `params` that the model has omitted so far is marked as changing, and its
        initial value is kept.

        If `params` lacks a changing parameter, it is from before the change, as a run's best model may be.
        That parameter gets its first value again. If that value is unknown, it keeps its present one.
        The names in `without` are not added.
        """
        record = self.record
        first_copies: dict[int, torch.Tensor] = {}
        for name, weight in self._skipped_among(params).items():
            if id(weight) not in first_copies:
                first_copies[id(weight)] = weight.detach().clone()
            record.first_values[name] = first_copies[id(weight)]
            record.changing.add(name)
        if not record.changing:
            return params
        record.unreported.difference_update(params)
        weights = self._parameters()
        missing = record.changing.difference(params, without)
        return {**params, **{name: record.first_values.get(name, weights[name]) for name in missing}}

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Record which parameters a training freezes, unfreezes, or changes although they are frozen."""
        trainable = {name: weight for name, weight in self._parameters().items() if weight.requires_grad}
        checksums = self._checksums(self.skipped())
        try:
            yield
        finally:
            self._record_changes(trainable, checksums)
            unmap_shared_pages(self._module.parameters())

    def _record_changes(self, trainable: Mapping[str, nn.Parameter], checksums: Mapping[str, int]) -> None:
        """Record which parameters a training has frozen, unfrozen, or modified while they were frozen.

        Args:
            trainable: the parameters that had `requires_grad` before the training.
            checksums: the checksums of the frozen parameters before the training.
        """
        record = self.record
        for name, weight in trainable.items():
            if not weight.requires_grad and name not in record.changing:
                record.frozen_later.add(name)
        if not checksums:
            return
        # the training may have replaced a parameter
        watched = {name: weight for name, weight in self._parameters().items() if name in checksums}
        for name, after in self._checksums(watched).items():
            if watched[name].requires_grad or after != checksums[name]:
                record.changing.add(name)
                record.unreported.add(name)

    def _checksums(self, weights: Mapping[str, nn.Parameter]) -> dict[str, int]:
        """Return the checksum of each weight, and 0 for that of an embedding with `max_norm`.

        Such an embedding shortens a row whenever it reads the row. All copies do, so nothing has to be sent.
        """
        if not weights:
            return {}
        shortened = {
            id(layer.weight)
            for layer in self._module.modules()
            if isinstance(layer, nn.Embedding | nn.EmbeddingBag) and layer.max_norm is not None
        }
        with using_device(next(iter(weights.values())).device):
            return {
                name: 0 if id(weight) in shortened else checksum(weight) for name, weight in weights.items()
            }

    def state_dict(self, optimizer: Optimizer) -> dict[str, Any]:
        """Return for a checkpoint which parameters were frozen, unfrozen or changed; `{}` if none were."""
        record = self.record
        names = sorted(record.changing | record.frozen_later)
        if not names and not record.added_to_optimizer:
            return {}
        weights = self._parameters()
        name_of = {id(weight): name for name, weight in weights.items()}
        groups = [[name_of.get(id(weight)) for weight in group["params"]] for group in optimizer.param_groups]
        return {
            "changing": sorted(record.changing),
            "unreported": sorted(record.unreported),
            "frozen_later": sorted(record.frozen_later),
            "added_to_optimizer": list(record.added_to_optimizer),
            "requires_grad": {name: weights[name].requires_grad for name in names},
            "groups": groups,
        }

    def load_state_dict(
        self, state_dict: Mapping[str, Any], optimizer: Optimizer, optimizer_state: Mapping[str, Any]
    ) -> None:
        """Restore from a checkpoint which parameters are frozen, and which ones the optimiser trains.

        Call this before the optimiser loads its own state, `optimizer_state`.

        A parameter that is sent stays so, since the model may have a server's values for it.
        The optimiser gets the parameter groups of `optimizer_state`, since a training that unfreezes a layer
        may add a group for it.
        """
        record = self.record
        record.changing.update(state_dict.get("changing", ()))
        record.frozen_later.update(state_dict.get("frozen_later", ()))
        record.unreported = set(state_dict.get("unreported", ()))
        added = list(state_dict.get("added_to_optimizer", ()))
        if not (record.changing or record.frozen_later or added or record.added_to_optimizer):
            return
        weights = self._parameters()
        requires_grad = state_dict.get("requires_grad", {})
        for name in record.changing | record.frozen_later:
            weights[name].requires_grad_(requires_grad.get(name, name in record.frozen_later))
        if added != record.added_to_optimizer:
            added_before = {id(weights[name]) for name in record.added_to_optimizer}
            optimized = optimizer.param_groups[0]["params"]
            from_start = [weight for weight in optimized if id(weight) not in added_before]
            optimized[:] = [*from_start, *(weights[name] for name in added)]
            record.added_to_optimizer = added
        saved_groups = optimizer_state.get("param_groups", optimizer.param_groups)
        del optimizer.param_groups[len(saved_groups) :]
        for names in state_dict.get("groups", [])[len(optimizer.param_groups) :]:
            optimizer.add_param_group({"params": [weights[name] for name in names if name is not None]})

    def _parameters(self) -> dict[str, nn.Parameter]:
        """Return all parameters of the module by name. A tied parameter appears under each of its names."""
        return dict(self._module.named_parameters(remove_duplicate=False))

    def _skipped_among(self, names: Collection[str]) -> dict[str, nn.Parameter]:
        """Return those frozen parameters among `names` that the model omits from `get_params`.

        A tied parameter is returned under all of its names, even if only one was asked for.
        """
        skipped = self.skipped()
        named = {id(weight) for name, weight in skipped.items() if name in names}
        return {name: weight for name, weight in skipped.items() if id(weight) in named}


@contextmanager
def training_unfrozen(module: nn.Module, optimizer: Optimizer, record: FrozenRecord) -> Iterator[None]:
    """Let the optimiser also train the parameters that the user's code unfreezes, within the context.

    Each is added at the first step at which it has a gradient, and its name is noted in `record`.
    """
    optimized = _optimized_ids(optimizer)
    waiting = {
        name: weight
        for name, weight in module.named_parameters()
        if id(weight) not in optimized and (name in record.changing or not weight.requires_grad)
    }

    def add_unfrozen(*_: Any) -> None:
        """Before an optimiser step, add the formerly frozen parameters that have a gradient to it."""
        for name in [name for name, weight in waiting.items() if weight.grad is not None]:
            weight = waiting.pop(name)
            if id(weight) not in _optimized_ids(optimizer):  # the training may have added it itself
                optimizer.param_groups[0]["params"].append(weight)
                record.added_to_optimizer.append(name)

    if not waiting:
        yield
        return
    with optimizer.register_step_pre_hook(add_unfrozen):
        yield


def checksum(weight: torch.Tensor) -> int:
    """Return a checksum of a tensor's bits. It reads them once, on their device, and without a copy.

    The result is 0 if the bits are not accessible, as in the tensor subclasses of quantisation libraries.
    """
    if nn.parameter.is_lazy(weight) or weight.is_meta:
        return 0
    values = weight.detach()
    if type(values) is not torch.Tensor:
        return 0
    if values.is_quantized:
        values = values.int_repr()
    if values.layout is not torch.strided:
        values = values.to_dense()
    numbers = values.resolve_conj().resolve_neg().contiguous()
    # a single number counts as contiguous with any stride, but `view` needs a stride of 1
    content = numbers.as_strided((numbers.numel(),), (1,)).view(torch.uint8)
    if content.storage_offset() % 8:  # only aligned bytes can be read as larger numbers
        content = content.clone()
    in_blocks = len(content) - len(content) % _BLOCK_BYTES
    result = zlib.crc32(content[in_blocks:].cpu().numpy().data)
    if in_blocks:
        sums = content[:in_blocks].view(torch.int64).view(-1, _BLOCK_BYTES // 8).sum(dim=1)
        result = zlib.crc32(sums.cpu().numpy().data, result)
    return result


def _optimized_ids(optimizer: Optimizer) -> set[int]:
    """Return the `id` of each parameter that an optimiser updates."""
    return {id(weight) for group in optimizer.param_groups for weight in group["params"]}
