"""The round that a user's training code sees while a model runs that code only for a test."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

#: the value of `federated.client().round` if the server has sent none; without one, reading it raises
assumed_round: ContextVar[int | None] = ContextVar("roleml_assumed_round", default=None)


@contextmanager
def first_round_if_unknown() -> Iterator[None]:
    """Let `client().round` be 0 in a client's test, as it is in the server's."""
    token = assumed_round.set(0)
    try:
        yield
    finally:
        assumed_round.reset(token)
