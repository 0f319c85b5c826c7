"""The time that training takes on a simulated device."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from roleml.shared.accounting.scopes import current_scope

training_pace: ContextVar[Callable[[float, float], None] | None] = ContextVar(
    "roleml_training_pace", default=None
)
"""The function behind `pace_training`. A simulation sets it for the handlers of a device with a cost."""
run_at_device_speed: ContextVar[Callable[[Callable[[], Any]], Any]] = ContextVar(
    "roleml_run_at_device_speed", default=lambda work: work()
)
"""A function that runs a part of a measurement, and charges it to the simulated device as training."""


@contextmanager
def pacing_afterwards() -> Iterator[None]:
    """Postpone the pauses of `pace_training` to the end of a block that holds something which others need."""
    pace = training_pace.get()
    if pace is None:
        yield
        return
    began_s = time.perf_counter()
    trained: list[float] = []
    token = training_pace.set(lambda samples, _: trained.append(samples))
    try:
        yield
    finally:
        training_pace.reset(token)
    pace(sum(trained), time.perf_counter() - began_s)


def pace_training(samples: float, spent_s: float = 0.0) -> None:
    """Pause a handler for the time that its simulated device needs to train on this number of samples.

    Call it after the training, or after each epoch. It returns at once unless the actor's device has
    `seconds_per_sample`, so the call can stay in deployed code. Reports show the time of such a handler as
    training.

    Args:
        spent_s: the time that this training has already taken. The pause is shorter by this time.
    """
    scope = current_scope.get()
    if scope is not None:
        scope.has_trained = True
    if (pace := training_pace.get()) is not None:
        pace(samples, spent_s)
