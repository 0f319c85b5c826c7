"""The forward pass of many clients' models at once, each with its own parameters and its own batch."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.func import functional_call, vmap

from roleml.library.models.torch.batches import CLASS_LOSSES, as_batch, labels_for_loss, loss_of
from roleml.library.models.torch.entry_kinds import BATCH_NORM
from roleml.library.models.torch.hooks import layer_has_hooks
from roleml.library.models.torch.stacks.steps import Tensors

#: samples and labels, as arrays or tensors
Batch = tuple[Any, Any]

#: layers that change each number by itself, and have no parameters
_ELEMENTWISE = (nn.Identity, nn.ReLU, nn.LeakyReLU, nn.ELU, nn.GELU, nn.SiLU, nn.Sigmoid, nn.Tanh)


class WithLoss(nn.Module):
    """A module together with its loss."""

    def __init__(self, module: nn.Module, criterion: nn.Module) -> None:
        """Combine a module and its loss function into one module."""
        super().__init__()
        self.module = module
        self.criterion = criterion

    def forward(self, x: torch.Tensor, y: torch.Tensor, *before: torch.Tensor) -> Any:
        """Return the loss of a batch, and the labels for which it was computed.

        `before` is empty, or the previous batch's `x, y`, which batch norm may need if `x` is one sample.
        """
        previous_batch = (before[0], before[1]) if before else None
        return loss_of(self.module, self.criterion, x, y, previous_batch)

    def tensors(self) -> Tensors:
        """Return the parameters and buffers. Tied ones have only their first name."""
        return dict(chain(self.named_parameters(), self.named_buffers()))


class StackedLosses:
    """A vectorised forward pass that returns the losses of many clients with the same network.

    `vmap` computes any module, but costs more than a step of a small one. So a plain sequence of linear
    layers is computed directly. Such layers keep the samples apart, so short batches can be padded.
    """

    def __init__(self, example: WithLoss, device: torch.device | str) -> None:
        """Copy one client's module and loss, and choose how to compute many such models at once."""
        self.example = copy.deepcopy(example)
        self._device = device
        module = self.example.module
        criterion = self.example.criterion
        names = {id(tensor): name for name, tensor in self.example.tensors().items()}
        with_duplicates = [
            *example.named_parameters(remove_duplicate=False),
            *example.named_buffers(remove_duplicate=False),
        ]
        self._has_ties = len(with_duplicates) > len(names)
        self._has_norms = any(isinstance(layer, BATCH_NORM) for layer in module.modules())
        self._is_cross_entropy = (
            type(criterion) is nn.CrossEntropyLoss
            and (criterion.weight, criterion.reduction) == (None, "mean")
            and not layer_has_hooks(criterion)
        )
        layers = list(_sequential_layers(module))
        #: for a plain sequence: each layer, with the names of its parameters
        self._layers = [
            (layer, [names[id(weight)] for weight in layer.parameters()]) for layer in layers if layer
        ]
        self.is_plain = all(layer is not None for layer in layers)

    def can_pad(self, batch: Batch) -> bool:
        """Tell whether a batch may be padded, to be computed together with other clients' larger batches."""
        return self.is_plain and self._is_cross_entropy and batch[1].ndim == 1 and batch[0].ndim > 1

    def needs_previous_batch(self, batch: Batch) -> bool:
        """Tell whether a batch has only one sample, and the module has batch normalisation.

        Such a batch may have to be joined with the previous one: see `outputs_of`.
        """
        return self._has_norms and len(batch[1]) == 1

    def compute(
        self, values: Tensors, batches: Sequence[Batch], before: Sequence[Batch] = ()
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Run the forward pass of many clients at once. Return their losses and labels, a row per client.

        Args:
            values: the parameters and buffers, with a row per client. Buffers are updated as in training.
            batches: one batch for each client.
            before: each client's previous batch, if batch normalisation needs it.
        """
        x, y = self._stack_batches(batches)
        module = self.example.module
        criterion = self.example.criterion
        if self.is_plain and x.dim() > 2:
            outputs = self._sequential_outputs(values, x)
        elif self._is_cross_entropy and not self.needs_previous_batch(batches[0]):
            module_values = {name.removeprefix("module."): tensor for name, tensor in values.items()}
            outputs = self._vmap_module(module, module_values, x)
        else:
            previous = self._stack_batches(before) if before else ()
            losses, labels = self._vmap_module(self.example, values, x, y, *previous)
            return losses.reshape(len(batches)), labels
        if self._is_cross_entropy and not y.is_floating_point():
            return self._cross_entropies(outputs, y), y
        loss_values = {name: tensor for name, tensor in values.items() if name.startswith("criterion.")}
        losses, _ = self._vmap_module(WithLoss(nn.Identity(), criterion), loss_values, outputs, y)
        return losses.reshape(len(batches)), y

    def criterion_with(self, values: Tensors) -> nn.Module:
        """Return the loss function with one client's class weights, if its tensors `values` have any.

        The mean of that client's losses over several batches needs them.
        """
        criterion = self.example.criterion
        if type(criterion) in CLASS_LOSSES and "criterion.weight" in values:
            criterion = copy.deepcopy(criterion)
            criterion.weight = values["criterion.weight"]
        return criterion

    def _as_tensors(self, x: Any, y: Any) -> tuple[torch.Tensor, torch.Tensor]:
        """Convert samples and labels to tensors on the device, in the dtypes of the module and the loss."""
        return as_batch(self.example.module, self.example.criterion, x, y, self._device)

    def _stack_batches(self, batches: Sequence[Batch]) -> tuple[torch.Tensor, torch.Tensor]:
        """Stack one batch per client into `(x, y)` of the shape `(clients, samples, ...)`.

        Shorter batches are padded with zeros, and with the label that the loss ignores.
        """
        x, y = self._as_tensors(*map(_concatenate, zip(*batches, strict=True)))
        sizes = [len(labels) for _, labels in batches]
        shape = len(sizes), max(sizes)
        if min(sizes) < max(sizes):
            is_sample = (torch.arange(max(sizes)) < torch.tensor(sizes)[:, None]).flatten()
            indices = is_sample.nonzero()[:, 0].to(x.device)
            size = len(is_sample)
            x = x.new_zeros(size, *x.shape[1:]).index_copy_(0, indices, x)
            y = y.new_full((size,), self._ignore_index).index_copy_(0, indices, y)
        return x.view(*shape, *x.shape[1:]), y.view(*shape, *y.shape[1:])

    @property
    def _ignore_index(self) -> Any:
        """The label that the loss ignores, which marks padding."""
        return self.example.criterion.ignore_index

    def _sequential_outputs(self, values: Tensors, x: torch.Tensor) -> torch.Tensor:
        """Run a sequence of linear layers and activations for all clients, with batched matrix products.

        The parameters `values`, the inputs `x` and the result have the clients in their first dimension.
        """
        for layer, names in self._layers:
            if type(layer) is nn.Linear:
                weight, *bias = (values[name] for name in names)
                rows = x.flatten(1, -2)
                if bias:
                    rows = torch.baddbmm(bias[0].unsqueeze(1), rows, weight.mT)
                else:
                    rows = rows.bmm(weight.mT)
                if x.dim() == 3:
                    x = rows
                else:
                    x = rows.view(*x.shape[:-1], -1)
            elif type(layer) is nn.Flatten:
                x = x.flatten(2)
            else:
                x = layer(x)
        return x

    def _vmap_module(self, module: nn.Module, values: Tensors, *inputs: torch.Tensor) -> Any:
        """Run `module` for all clients with `vmap`, and return the stacked outputs.

        Each client has one row of the parameters and buffers `values`, and of the `inputs`. Buffers that the
        module reassigns are written back to `values`.
        """

        def call(client_values: Tensors, *inputs: torch.Tensor) -> Any:
            """Run the module with one client's tensors. Return its outputs, and any reassigned buffers."""
            originals = dict(client_values)
            result = functional_call(module, client_values, inputs, tie_weights=self._has_ties)
            return result, {
                name: tensor for name, tensor in client_values.items() if tensor is not originals[name]
            }

        mapped: Callable[..., Any] = vmap(call)
        result, replaced = mapped(values, *inputs)
        with torch.no_grad():
            for name, tensor in replaced.items():  # buffers that the module assigns anew
                values[name].copy_(tensor)
        return result

    def _cross_entropies(self, outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        """Return each client's mean cross entropy, for logits of the shape `(clients, samples, classes)`."""
        criterion: Any = self.example.criterion
        outputs = outputs.flatten(0, 1)
        losses = nn.functional.cross_entropy(
            outputs,
            labels_for_loss(criterion, outputs, y.flatten(0, 1)),
            reduction="none",
            ignore_index=self._ignore_index,
            label_smoothing=criterion.label_smoothing,
        )
        counts: torch.Tensor = (y != self._ignore_index).flatten(1).sum(1)
        return losses.view(len(y), -1).sum(1) / counts.clamp_(min=1)


def _sequential_layers(module: nn.Module) -> Iterator[nn.Module | None]:
    """Yield the layers of nested `nn.Sequential`s in order, with None for each layer that needs `vmap`.

    Only unmodified `nn.Linear`, `nn.Flatten` and element-wise activations can do without it.
    """
    if layer_has_hooks(module) or "forward" in vars(module):
        yield None
    elif type(module) is nn.Sequential:
        yield from chain.from_iterable(map(_sequential_layers, module))
    elif _is_simple_layer(module):
        yield module
    else:
        yield None


def _is_simple_layer(layer: nn.Module) -> bool:
    """Tell whether a layer is a standard `nn.Linear`, a default `nn.Flatten` or an activation."""
    if type(layer) is nn.Flatten:
        return (layer.start_dim, layer.end_dim) == (1, -1)
    if type(layer) is nn.Linear:
        bias: torch.Tensor | None = layer.bias  # torch's annotation lacks None
        expected = ["weight"] if bias is None else ["weight", "bias"]
        return [name for name, _ in layer.named_parameters()] == expected
    return type(layer) in _ELEMENTWISE


def _concatenate(arrays: Sequence[Any]) -> Any:
    """Concatenate tensors, or NumPy arrays, along their first dimension."""
    if isinstance(arrays[0], torch.Tensor):
        return torch.cat(list(arrays))
    return np.concatenate(arrays)
