"""Checks before a run that compute with a throwaway model: is its module a faithful copy, and what changes?

If the model cannot compute with the batch, a check finds nothing. The trial or the run reports that failure.
"""

from __future__ import annotations

from collections import OrderedDict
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
from roleml.library.models.torch.calls import call_loss, call_module, is_builtin_loss, unpack_batch
from roleml.library.models.torch.copies import copy_error, copy_module, first_difference
from roleml.library.models.torch.frozen import checksum
from roleml.library.models.torch.trial import FAILURES, eager_mode
from roleml.library.models.turns import on_device


def require_equal_copy(module: nn.Module, copied: nn.Module) -> None:
    """Raise ValueError if a copy of a module lacks a layer or a function, or has other weights."""
    name = first_difference(module, copied)
    if name is not None:
        raise copy_error(f"a copy does not have the same {name!r}")


def lasting_state(module: nn.Module) -> object:
    """Return a value that changes if a trial adds hooks or layers, or changes lazy or frozen weights."""
    hooks = {name: len(value) for name, value in vars(module).items() if isinstance(value, OrderedDict)}
    tensors = (*module.named_parameters(), *module.named_buffers())
    is_lazy = {name: nn.parameter.is_lazy(tensor) for name, tensor in tensors}
    return hooks, is_lazy, list(map(checksum, _frozen_parameters(module)))


def require_independent_copy(model: SimpleTorchModel, original: nn.Module, batch: Any) -> None:
    """Raise ValueError if `model`, built from a copy of `original`, still uses the original's weights.

    The check runs `batch` forward and backward, and watches only trainable weights.

    The original stays as it is, since the first use of such a weight ends the computation.
    """
    module = model.module.train()
    try:
        with on_device(model), _dry_run():
            x = unpack_batch(batch, module, nn.Identity(), model.device)[0]
            with _OriginalWatch(original):
                outputs = call_module(module, x, model.device)
                tensors = [tensor for tensor in leaves(outputs) if getattr(tensor, "requires_grad", False)]
                # given tensors instead of edges, torch would call the hooks of gradients without the watch
                edges = [get_gradient_edge(tensor) for tensor in tensors]
                torch.autograd.backward(edges, [torch.ones_like(tensor) for tensor in tensors])
    except _OriginalUsedError as error:
        raise copy_error(
            f"a copy still computes with {error.name!r} of the original, which no client trains"
        ) from None


def changing_frozen_weights(model: SimpleTorchModel, batch: Any) -> list[str]:
    """Train a throwaway model twice on `batch`. Return the names of frozen weights that changed anyway.

    An example is a moving average of other weights.
    """
    frozen = frozen_weights_of(model)
    assert frozen is not None
    if isinstance(model.criterion, nn.Module):  # the user's loss may have a state
        model.criterion = copy_module(model.criterion)
    trainable: Any = model
    with on_device(model), frozen.watching(), _dry_run():
        trainable.train([batch, batch])  # an average of the weights follows them one step later
    return sorted(frozen.record.changing)


class UntrainedWeights(NamedTuple):
    """The parameters to which a loss passes a gradient, although no client trains them."""

    #: the names of those in the module that the user has passed, of which the clients train copies
    of_original: list[str]
    #: descriptions of all others
    of_loss: list[str]


def untrained_loss_weights(
    model: SimpleTorchModel, batch: Any, original: object, *, classes_last: bool
) -> UntrainedWeights:
    """Find parameters that the loss depends on, but that no client trains: those outside `model.module`.

    Without a batch that fits, these are all parameters of the loss that are not frozen.

    Args:
        original: the module that the user has passed, or its class or function.
        classes_last: True if the class scores are in the last dimension of the outputs.
    """
    loss = model.criterion
    if is_builtin_loss(loss):
        return UntrainedWeights([], [])
    if isinstance(original, nn.Module):
        originals = dict(original.named_parameters())
    else:
        originals = {}
    trainable = {}
    if isinstance(loss, nn.Module):  # the user's loss may have a state
        loss = copy_module(loss, shared=[*_frozen_parameters(loss), *originals.values()])
        trainable = {name: weight for name, weight in loss.named_parameters() if weight.requires_grad}
    used = list(trainable.values())  # if the loss fails
    if batch is not None:
        with on_device(model), _dry_run():
            x, targets, _ = unpack_batch(batch, model.module, loss, model.device)
            outputs = call_module(model.module.eval(), x, model.device)
            used = list(_parameters_behind(call_loss(loss, outputs, targets, classes_last=classes_last)))
            in_module = set(model.module.parameters())  # other objects on devices such as XLA
            used = [weight for weight in used if weight not in in_module]
    used_ids = set(map(id, used))
    in_modules = set(map(id, [*model.module.parameters(), *originals.values()]))
    names = {id(weight): name for name, weight in trainable.items()}
    others = [weight for weight in used if id(weight) not in in_modules]
    return UntrainedWeights(
        of_original=[name for name, weight in originals.items() if id(weight) in used_ids],
        of_loss=sorted(names.get(id(weight), f"one of the shape {tuple(weight.shape)}") for weight in others),
    )


def _parameters_behind(result: torch.Tensor) -> Iterator[nn.Parameter]:
    """Yield the parameters in the autograd graph of `result`: those that `backward` gives a gradient."""
    waiting: list[Any] = [result.grad_fn]
    seen = set()
    while waiting:
        node = waiting.pop()
        if node is not None and node not in seen:
            seen.add(node)
            waiting.extend(earlier for earlier, _ in node.next_functions)
            weight = getattr(node, "variable", None)
            if isinstance(weight, nn.Parameter):
                yield weight


@contextmanager
def _dry_run() -> Iterator[None]:
    """Run a test computation uncompiled, and restore the random generators afterwards.

    The errors of a model that does not fit its batch are suppressed.
    """
    with rng_state.seeded("rehearsal"), eager_mode(), suppress(*FAILURES):
        yield


def _frozen_parameters(module: nn.Module) -> list[nn.Parameter]:
    """Return the parameters of a module that have `requires_grad=False`."""
    return [weight for weight in module.parameters() if not weight.requires_grad]


class _OriginalUsedError(Exception):
    """A computation uses the parameter `name` of the original module."""

    def __init__(self, name: str) -> None:
        """Store the name of the original module's parameter that a copy has used."""
        super().__init__(name)
        self.name = name


class _OriginalWatch(TorchFunctionMode):
    """A context that raises `_OriginalUsedError` before torch computes with a trained weight of a module."""

    def __init__(self, original: nn.Module) -> None:
        """Note the memory addresses of the trainable weights of `original`, to detect their use."""
        super().__init__()
        self._names: dict[int, str] = {}
        for name, weight in original.named_parameters():
            address = address_of(weight)
            if weight.requires_grad and address is not None:
                self._names[address] = name

    def _refuse_original_weights(self, values: Any) -> None:
        """Raise `_OriginalUsedError` if a tensor in nested `values` shares memory with a watched weight."""
        for value in leaves(values):
            if isinstance(value, torch.Tensor) and address_of(value) in self._names:
                raise _OriginalUsedError(self._names[address_of(value) or 0])

    def __torch_function__(
        self, func: Any, types: Any, args: Any = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        """Run a torch function, but raise `_OriginalUsedError` if it uses a weight of the watched module."""
        if getattr(func, "__name__", "") == "__get__":
            # reading the shape or the device of the original does no harm, so only the result counts
            attribute = func(*args, **(kwargs or {}))
            self._refuse_original_weights(attribute)
            return attribute
        self._refuse_original_weights((args, kwargs))
        return func(*args, **(kwargs or {}))
