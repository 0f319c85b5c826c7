"""`federated.client()`, which tells the user's training code for which client and round it runs."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any, NamedTuple

from roleml.core.role.base import Role
from roleml.core.role.channels import ROUND_HINT
from roleml.library.data.batching.batches import Batches
from roleml.library.models.assumed_round import assumed_round

#: the environment variables of a script with its `Client`, the run's seed, and the round, as JSON
CLIENT, SEED, ROUND = "ROLEML_CLIENT", "ROLEML_SEED", "ROLEML_ROUND"


class Client(NamedTuple):
    """The place of a client among the simulated clients."""

    number: int
    """Counted from 0."""
    total: int

    @property
    def seed(self) -> int:
        """The seed of the run, for your own random numbers. Outside of a run, it is 0."""
        turn = _turn.get()
        if turn is None:
            return int(os.environ.get(SEED, "0"))
        return turn.seed

    @property
    def round(self) -> int:
        """The round of the run that is being trained, counted from 0 as in schedules. Outside of a run, 0.

        Raises:
            RuntimeError: the client is not training, or the server has not sent the round.
        """
        number = current_round()
        if number is None:
            raise RuntimeError(
                "the round is unknown here; only 'fit' and a script's loop get it. A coordinator of your own "
                "must send its 'training_options'"
            )
        return number


@dataclass(frozen=True)
class _Turn:
    """The training or test that a thread is running."""

    client: Client
    seed: int
    round: int | None


_turn: ContextVar[_Turn | None] = ContextVar("roleml_turn", default=None)


def client() -> Client:
    """Return the number of this client and that of all clients. Outside of simulations, this is `(0, 1)`.

    Call it in a script, or in the functions `fit` and `evaluate`. The result also has the run's `seed` and
    the current `round`.
    """
    turn = _turn.get()
    if turn is None:
        return Client(*json.loads(os.environ.get(CLIENT, "[0, 1]")))
    return turn.client


def current_round() -> int | None:
    """Return `client().round`, or None if it is unknown."""
    turn = _turn.get()
    if turn is not None:
        return assumed_round.get() if turn.round is None else turn.round
    number: int | None = json.loads(os.environ.get(ROUND, "0"))
    return number


@contextmanager
def as_client(role: Role, data: Any, round_number: int | None = None) -> Iterator[None]:
    """Let `client()` describe the owner of `data` while a role trains or tests in this thread."""
    owner = Client(0, 1)
    if isinstance(data, Batches) and data.dataset.client is not None:
        owner = Client(data.dataset.client, len(data.dataset.data.clients))
    token = _turn.set(_Turn(owner, role.ctx.seed if role.ctx.seeded else 0, round_number))
    try:
        yield
    finally:
        _turn.reset(token)


def round_hint(coordinator: Any, number: int) -> dict[str, int]:
    """Return the training option that tells clients the round, or `{}` if none of their code could read it.

    The coordinator or its model declares `reads_round` if clients run a training loop of the user.
    """
    if any(getattr(each, "reads_round", False) is True for each in (coordinator, coordinator.model())):
        return {ROUND_HINT: number}
    return {}
