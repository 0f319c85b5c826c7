"""An algorithm's `batch_term` on its way to the training loop, which adds it to the loss of each batch."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

BatchTerm = Callable[[Any, Any], Any]
"""A function that gets a batch and the model's outputs, and returns a term for the loss."""


@dataclass
class _Offer:
    term: BatchTerm
    #: the optimiser of the model that the term is for
    optimizer: object
    is_taken: bool = False


_offer: ContextVar[_Offer | None] = ContextVar("roleml_batch_term", default=None)


@contextmanager
def adding_batch_term(model: object, term: BatchTerm) -> Iterator[None]:
    """Let a model's training loop add a term, within the context. Raises TypeError if the loop has not."""
    offer = _Offer(term, getattr(model, "optimizer", None))
    token = _offer.set(offer)
    try:
        yield
    finally:
        _offer.reset(token)
    if not offer.is_taken:
        raise TypeError(
            "the algorithm's 'batch_term' needs RoleML's training loop, and this model has another one; "
            "train a plain torch module without 'fit', or take your own steps with local.batches()"
        )


def has_batch_term() -> bool:
    """Return True within `adding_batch_term`."""
    return _offer.get() is not None


def take_batch_term(optimizer: object) -> BatchTerm | None:
    """Return the term that a training loop with this optimiser must add, or None."""
    offer = _offer.get()
    if offer is None or offer.optimizer is not optimizer:
        return None
    offer.is_taken = True
    return offer.term
