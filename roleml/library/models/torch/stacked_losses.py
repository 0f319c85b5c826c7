"""The losses of a stack of modules, each with its own parameters and its own batch."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Sequence
from itertools import chain
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.func import functional_call, vmap

from roleml.library.models.torch.batches import OF_CLASSES, as_batch, fitted, loss_of
from roleml.library.models.torch.hooks import layer_has_hooks
from roleml.library.models.torch.kinds import BATCH_NORM
from roleml.library.models.torch.stacked_steps import Tensors

__all__ = ["Batch", "Losses", "WithLoss"]

#: samples and labels, as arrays or tensors
Batch = tuple[Any, Any]

#: layers that change each number by itself, and have no parameters
_ELEMENTWISE = (nn.Identity, nn.ReLU, nn.LeakyReLU, nn.ELU, nn.GELU, nn.SiLU, nn.Sigmoid, nn.Tanh)


class WithLoss(nn.Module):
    """A module together with its loss."""

    def __init__(self, module: nn.Module, criterion: nn.Module) -> None:
        super().__init__()
        self.module, self.criterion = module, criterion

    def forward(self, x: torch.Tensor, y: torch.Tensor, *before: torch.Tensor) -> Any:
        return loss_of(self.module, self.criterion, x, y, (before[0], before[1]) if before else None)

    def tensors(self) -> Tensors:
        """Return the parameters and buffers. Tied ones have only their first name."""
        return dict(chain(self.named_parameters(), self.named_buffers()))


class Losses:
    """The computation of the losses for all modules with the structure of an example, which is copied.

    `vmap` computes any module, but costs more than a step of a small one. So a plain sequence of linear
    layers is computed directly. Such layers keep the samples apart, so short batches can be padded.
    """

    def __init__(self, example: WithLoss, device: torch.device | str) -> None:
        self.example, self._device = copy.deepcopy(example), device
        module, criterion = self.example.module, self.example.criterion
        names = {id(each): name for name, each in self.example.tensors().items()}
        every = chain(
            *(each(remove_duplicate=False) for each in (example.named_parameters, example.named_buffers))
        )
        self._has_ties = len(list(every)) > len(names)
        self._has_norms = any(isinstance(layer, BATCH_NORM) for layer in module.modules())
        self._is_cross_entropy = (
            type(criterion) is nn.CrossEntropyLoss
            and (criterion.weight, criterion.reduction) == (None, "mean")
            and not layer_has_hooks(criterion)
        )
        layers = list(_layers(module))
        #: for a plain sequence: each layer, with the names of its parameters
        self._layers = [(each, [names[id(one)] for one in each.parameters()]) for each in layers if each]
        self.is_plain = all(layer is not None for layer in layers)

    def pads(self, batch: Batch) -> bool:
        """Tell whether such a batch can be computed together with batches of other sizes."""
        return self.is_plain and self._is_cross_entropy and batch[1].ndim == 1 and batch[0].ndim > 1

    def needs_before(self, batch: Batch) -> bool:
        """Tell whether a batch may be trained together with the one before it: see `outputs_of`."""
        return self._has_norms and len(batch[1]) == 1

    def of(
        self, values: Tensors, batches: Sequence[Batch], before: Sequence[Batch] = ()
    ) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the loss and the labels of each row of `values`, whose buffers change as in a training."""
        x, y = self._stacked(batches)
        module, criterion = self.example.module, self.example.criterion
        if self.is_plain and x.dim() > 2:
            outputs = self._plain_outputs(values, x)
        elif self._is_cross_entropy and not self.needs_before(batches[0]):
            own = {name.removeprefix("module."): each for name, each in values.items()}
            outputs = self._mapped(module, own, x)
        else:
            losses, labels = self._mapped(
                self.example, values, x, y, *(self._stacked(before) if before else ())
            )
            return losses.reshape(len(batches)), labels
        if self._is_cross_entropy and not y.is_floating_point():
            return self._cross_entropies(outputs, y), y
        of_loss = {name: each for name, each in values.items() if name.startswith("criterion.")}
        losses, _ = self._mapped(WithLoss(nn.Identity(), criterion), of_loss, outputs, y)
        return losses.reshape(len(batches)), y

    def criterion_with(self, values: Tensors) -> nn.Module:
        """Return the loss with the class weights of one client, which the mean of its losses needs."""
        criterion = self.example.criterion
        if type(criterion) in OF_CLASSES and "criterion.weight" in values:
            criterion = copy.deepcopy(criterion)
            criterion.weight = values["criterion.weight"]
        return criterion

    def _converted(self, x: Any, y: Any) -> tuple[torch.Tensor, torch.Tensor]:
        return as_batch(self.example.module, self.example.criterion, x, y, self._device)

    def _stacked(self, batches: Sequence[Batch]) -> tuple[torch.Tensor, torch.Tensor]:
        x, y = self._converted(*map(_joined, zip(*batches, strict=True)))
        sizes = [len(labels) for _, labels in batches]
        shape = len(sizes), max(sizes)
        if min(sizes) < max(sizes):
            is_real = (torch.arange(max(sizes)) < torch.tensor(sizes)[:, None]).flatten()
            places, size = is_real.nonzero()[:, 0].to(x.device), len(is_real)
            x = x.new_zeros(size, *x.shape[1:]).index_copy_(0, places, x)
            y = y.new_full((size,), self._ignored).index_copy_(0, places, y)
        return x.view(*shape, *x.shape[1:]), y.view(*shape, *y.shape[1:])

    @property
    def _ignored(self) -> Any:
        return self.example.criterion.ignore_index

    def _plain_outputs(self, values: Tensors, x: torch.Tensor) -> torch.Tensor:
        for layer, names in self._layers:
            if type(layer) is nn.Linear:
                weight, *bias = (values[name] for name in names)
                rows = x.flatten(1, -2)
                rows = torch.baddbmm(bias[0].unsqueeze(1), rows, weight.mT) if bias else rows.bmm(weight.mT)
                x = rows if x.dim() == 3 else rows.view(*x.shape[:-1], -1)
            else:
                x = x.flatten(2) if type(layer) is nn.Flatten else layer(x)
        return x

    def _mapped(self, module: nn.Module, values: Tensors, *inputs: torch.Tensor) -> Any:
        def call(own: Tensors, *inputs: torch.Tensor) -> Any:
            given = dict(own)
            result = functional_call(module, own, inputs, tie_weights=self._has_ties)
            return result, {name: each for name, each in own.items() if each is not given[name]}

        mapped: Callable[..., Any] = vmap(call)
        result, replaced = mapped(values, *inputs)
        with torch.no_grad():
            for name, each in replaced.items():  # buffers that the module assigns anew
                values[name].copy_(each)
        return result

    def _cross_entropies(self, outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        criterion: Any = self.example.criterion
        outputs = outputs.flatten(0, 1)
        losses = nn.functional.cross_entropy(
            outputs,
            fitted(criterion, outputs, y.flatten(0, 1)),
            reduction="none",
            ignore_index=self._ignored,
            label_smoothing=criterion.label_smoothing,
        )
        counts: torch.Tensor = (y != self._ignored).flatten(1).sum(1)
        return losses.view(len(y), -1).sum(1) / counts.clamp_(min=1)


def _layers(module: nn.Module) -> Iterator[nn.Module | None]:
    """Yield the layers of a sequence in their order, with None for each one that is not plain."""
    if layer_has_hooks(module) or "forward" in vars(module):
        yield None
    elif type(module) is nn.Sequential:
        yield from chain.from_iterable(map(_layers, module))
    elif type(module) is nn.Flatten:
        yield module if (module.start_dim, module.end_dim) == (1, -1) else None
    elif type(module) is nn.Linear:
        is_usual = [name for name, _ in module.named_parameters()] == ["weight", "bias"][
            : 2 - (module.bias is None)
        ]
        yield module if is_usual else None
    else:
        yield module if type(module) in _ELEMENTWISE else None


def _joined(parts: Sequence[Any]) -> Any:
    return torch.cat(list(parts)) if isinstance(parts[0], torch.Tensor) else np.concatenate(parts)
