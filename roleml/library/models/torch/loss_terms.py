"""Terms that an algorithm adds to the loss of each batch."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from weakref import WeakSet

import torch
from torch.optim import Optimizer

from roleml.shared.errors import option_error

_expecting: WeakSet[Optimizer] = WeakSet()


@contextmanager
def expecting_term(optimizer: Optimizer) -> Iterator[None]:
    """Make this file's `backward` retain the autograd graph for `optimizer`, within the context.

    An algorithm's extra loss term needs that graph if it uses the outputs of layers.
    """
    is_nested = optimizer in _expecting
    _expecting.add(optimizer)
    try:
        yield
    finally:
        if not is_nested:
            _expecting.discard(optimizer)


def expects_term(optimizer: Optimizer) -> bool:
    """Return True within `expecting_term(optimizer)`."""
    return optimizer in _expecting


def backward(loss: torch.Tensor, optimizer: Optimizer) -> None:
    """Backpropagate a loss. Within `expecting_term(optimizer)`, retain its graph for an extra loss term."""
    torch.autograd.backward(loss, retain_graph=optimizer in _expecting)


def _checked_term(term: object, hook: str) -> torch.Tensor | None:
    """Return the result of an algorithm's `hook`, a scalar tensor with a gradient, or None if it is 0."""
    if isinstance(term, int | float) and term == 0:
        return None
    if not isinstance(term, torch.Tensor):
        raise option_error(
            hook, f"must return a tensor, or 0 for no term, not {type(term).__name__}", TypeError
        )
    if term.numel() != 1:
        raise option_error(hook, f"returned the shape {tuple(term.shape)}; use .sum() or .mean()")
    if not term.requires_grad:
        raise option_error(
            hook,
            "returned a constant; compute it from its argument or from outputs of layers, not "
            "from copies such as local.weights(). For no term, return 0",
        )
    return term


def with_batch_term(loss: torch.Tensor, term: object) -> torch.Tensor:
    """Return a batch's loss plus the result of an algorithm's `batch_term`."""
    checked = _checked_term(term, "batch_term")
    return loss if checked is None else loss + checked.reshape(())


def add_gradients(term: object) -> None:
    """Backpropagate an algorithm's extra loss term, which adds to the parameters' gradients.

    `term` must be a scalar tensor with a gradient, or 0 if this batch has no term.
    """
    checked = _checked_term(term, "loss_term")
    if checked is None:
        return
    try:
        torch.autograd.backward(checked)
    except RuntimeError as error:
        if "a second time" not in str(error):
            raise
        raise RuntimeError(
            "'loss_term' uses outputs of layers whose graph is freed; pass keep_graph=True beside it, and "
            "detach outputs of earlier batches. A training loop of your own needs retain_graph=True"
        ) from error
