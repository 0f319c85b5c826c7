"""Checks before a run that compute with a throwaway model: is its module a faithful copy, and what changes?

If the model cannot compute with the batch, a check finds nothing. The trial or the run reports that failure.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import torch
from torch import nn
from torch.autograd.graph import get_gradient_edge

from roleml.core.actor import rng_state
from roleml.library.models.arrays import leaves
from roleml.library.models.frozen import frozen_weights_of
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.calls import call, unpacked
from roleml.library.models.torch.copies import (
    OriginalUsedError,
    OriginalWatch,
    copy_error,
    copy_module,
    first_difference,
)
from roleml.library.models.torch.trial import FAILURES, eagerly

__all__ = ["changing_frozen_weights", "require_equal_copy", "require_independent_copy"]


def require_equal_copy(module: nn.Module) -> None:
    """Raise ValueError if a copy of a module lacks one of its attributes, or has other values."""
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
            with OriginalWatch(original):
                outputs = call(module, x, model.device)
                tensors = [each for each in leaves(outputs) if getattr(each, "requires_grad", False)]
                # given tensors instead of edges, torch would call the hooks of gradients without the watch
                edges = [get_gradient_edge(each) for each in tensors]
                torch.autograd.backward(edges, [torch.ones_like(each) for each in tensors])
    except OriginalUsedError as error:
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


@contextmanager
def _rehearsing() -> Iterator[None]:
    """Compute without a change to the random generators, and ignore that a model does not fit the batch."""
    with rng_state.seeded("rehearsal"), eagerly(), suppress(*FAILURES):
        yield


def _frozen_parameters(module: nn.Module) -> list[nn.Parameter]:
    return [weight for weight in module.parameters() if not weight.requires_grad]
