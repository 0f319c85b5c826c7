"""Terms that an algorithm adds to the loss of each batch."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from weakref import WeakSet

import torch
from torch.optim import Optimizer

from roleml.shared.errors import option_error

__all__ = ["add_gradients", "backward", "expecting_term"]

_expecting: WeakSet[Optimizer] = WeakSet()


@contextmanager
def expecting_term(optimizer: Optimizer) -> Iterator[None]:
    """Tell `backward` that a term needs the graph of each loss of this optimiser."""
    outer = optimizer in _expecting
    _expecting.add(optimizer)
    try:
        yield
    finally:
        if not outer:
            _expecting.discard(optimizer)


def backward(loss: torch.Tensor, optimizer: Optimizer) -> None:
    """Compute the gradients of a loss. Keep its graph if a term needs it."""
    torch.autograd.backward(loss, retain_graph=optimizer in _expecting)


def add_gradients(term: object) -> None:
    """Add the gradients of what a `loss_term` has returned. 0 means that this batch has no term."""
    if isinstance(term, int | float) and term == 0:
        return
    if not isinstance(term, torch.Tensor):
        raise option_error(
            "loss_term", f"must return a tensor, or 0 for no term, not {type(term).__name__}", TypeError
        )
    if term.numel() != 1:
        raise option_error("loss_term", f"returned the shape {tuple(term.shape)}; use .sum() or .mean()")
    if not term.requires_grad:
        raise option_error(
            "loss_term",
            "returned a constant; compute it from its argument or from outputs of layers, not "
            "from copies such as local.weights(). For no term, return 0",
        )
    try:
        torch.autograd.backward(term)
    except RuntimeError as error:
        if "a second time" not in str(error):
            raise
        raise RuntimeError(
            "'loss_term' uses outputs of layers whose graph is freed; pass keep_graph=True beside it, and "
            "detach outputs of earlier batches. A training loop of your own needs retain_graph=True"
        ) from error
