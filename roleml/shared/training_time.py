"""The time that training takes on a simulated device."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar

from roleml.shared.accounting.scopes import current_scope

training_pace: ContextVar[Callable[[float, float], None] | None] = ContextVar(
    "roleml_training_pace", default=None
)
"""The function behind `pace_training`. A simulation sets it for the handlers of a device with a cost."""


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
