"""Checks before a run that compute with a throwaway model: is its module a faithful copy, and what changes?

If the model cannot compute with the batch, a check finds nothing. The trial or the run reports that failure.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.autograd.graph import get_gradient_edge
from torch.overrides import TorchFunctionMode

from roleml.core.actor import rng_state
from roleml.library.models.arrays import leaves
from roleml.library.models.frozen import frozen_weights_of
from roleml.library.models.torch.aliases import address_of
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.calls import call, is_usual, loss_for, unpacked
from roleml.library.models.torch.copies import copy_error, copy_module, first_difference
from roleml.library.models.torch.trial import FAILURES, eagerly

__all__ = [
    "UntrainedWeights",
    "changing_frozen_weights",
    "require_equal_copy",
    "require_independent_copy",
    "weights_of_loss",
]


def require_equal_copy(module: nn.Module) -> None:
    """Raise ValueError if a copy of a module lacks a layer or a function, or has other weights."""
    name = first_difference(module, copy_module(module, shared=_frozen_parameters(module)))
    if name is not None:
        raise copy_error(f"a copy does not have the same {name!r}")


def require_independent_copy(model: SimpleTorchModel, original: nn.Module, batch: Any) -> None:
    """Raise ValueError if a model's outputs or gradients depend on trained weights of the original module.

    The original stays as it is, since the first use of such a weight ends the computation.
    """
    module = model.module.train()
    try:
        with _rehearsing():
            x = unpacked(batch, module, nn.Identity(), model.device)[0]
            with _OriginalWatch(original):
                outputs = call(module, x, model.device)
                tensors = [each for each in leaves(outputs) if getattr(each, "requires_grad", False)]
                # given tensors instead of edges, torch would call the hooks of gradients without the watch
                edges = [get_gradient_edge(each) for each in tensors]
                torch.autograd.backward(edges, [torch.ones_like(each) for each in tensors])
    except _OriginalUsedError as error:
        raise copy_error(
            f"a copy still computes with {error.name!r} of the original, which no client trains"
        ) from None


def changing_frozen_weights(model: SimpleTorchModel, batch: Any) -> list[str]:
    """Return the frozen weights that change in the first steps of a training, such as a moving average."""
    frozen = frozen_weights_of(model)
    assert frozen is not None
    if isinstance(model.criterion, nn.Module):  # the user's loss may have a state
        model.criterion = copy_module(model.criterion)
    trainable: Any = model
    with frozen.watching(), _rehearsing():
        trainable.train([batch, batch])  # an average of the weights follows them one step later
    return sorted(frozen.record.changing)


class UntrainedWeights(NamedTuple):
    """The parameters to which a loss passes a gradient, although no client trains them."""

    #: the names of those in the module that the user has passed, of which the clients train copies
    of_original: list[str]
    #: descriptions of all others
    of_loss: list[str]


def weights_of_loss(
    model: SimpleTorchModel, batch: Any, original: object, *, classes_last: bool
) -> UntrainedWeights:
    """Find the parameters outside of a model's module to which its loss passes a gradient.

    Without a batch that fits, these are all parameters of the loss that are not frozen.

    Args:
        original: the module that the user has passed, or its class or function.
    """
    loss = model.criterion
    if is_usual(loss):
        return UntrainedWeights([], [])
    originals = dict(original.named_parameters()) if isinstance(original, nn.Module) else {}
    trainable = {}
    if isinstance(loss, nn.Module):  # the user's loss may have a state
        loss = copy_module(loss, shared=[*_frozen_parameters(loss), *originals.values()])
        trainable = {name: weight for name, weight in loss.named_parameters() if weight.requires_grad}
    used = list(trainable.values())  # if the loss fails
    if batch is not None:
        with _rehearsing():
            x, targets, _ = unpacked(batch, model.module, loss, model.device)
            outputs = call(model.module.eval(), x, model.device)
            used = list(_parameters_behind(loss_for(loss, outputs, targets, classes_last=classes_last)))
    used_ids = set(map(id, used))
    in_modules = set(map(id, [*model.module.parameters(), *originals.values()]))
    names = {id(weight): name for name, weight in trainable.items()}
    others = [weight for weight in used if id(weight) not in in_modules]
    return UntrainedWeights(
        of_original=[name for name, weight in originals.items() if id(weight) in used_ids],
        of_loss=sorted(names.get(id(each), f"one of the shape {tuple(each.shape)}") for each in others),
    )


def _parameters_behind(result: torch.Tensor) -> Iterator[nn.Parameter]:
    """Yield the parameters to which `backward` would pass a gradient."""
    waiting: list[Any] = [result.grad_fn]
    seen = set()
    while waiting:
        node = waiting.pop()
        if node is not None and node not in seen:
            seen.add(node)
            waiting.extend(earlier for earlier, _ in node.next_functions)
            if isinstance(weight := getattr(node, "variable", None), nn.Parameter):
                yield weight


@contextmanager
def _rehearsing() -> Iterator[None]:
    """Compute without a change to the random generators, and ignore that a model does not fit the batch."""
    with rng_state.seeded("rehearsal"), eagerly(), suppress(*FAILURES):
        yield


def _frozen_parameters(module: nn.Module) -> list[nn.Parameter]:
    return [weight for weight in module.parameters() if not weight.requires_grad]


class _OriginalUsedError(Exception):
    """A computation uses the parameter `name` of the original module."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.name = name


class _OriginalWatch(TorchFunctionMode):
    """A context that raises `_OriginalUsedError` before torch computes with a trained weight of a module."""

    def __init__(self, original: nn.Module) -> None:
        super().__init__()
        self._names = {
            address: name
            for name, weight in original.named_parameters()
            if weight.requires_grad and (address := address_of(weight)) is not None
        }

    def __torch_function__(
        self, func: Any, types: Any, args: Any = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        result = None
        is_attribute = getattr(func, "__name__", "") == "__get__"
        if is_attribute:  # reading the shape or the device of the original does no harm
            result = func(*args, **(kwargs or {}))
        for value in leaves(result if is_attribute else (args, kwargs)):
            if isinstance(value, torch.Tensor) and address_of(value) in self._names:
                raise _OriginalUsedError(self._names[address_of(value) or 0])
        return result if is_attribute else func(*args, **(kwargs or {}))
