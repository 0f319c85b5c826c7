"""Metrics: numbers about the progress of a role, for any recorder that subscribes to them."""

from __future__ import annotations

import time
from typing import Any

from roleml.core.role.channels import Event

METRICS = "metrics"
"""The event channel that recorders subscribe to."""


class Metrics(Event):
    """Declaration of the event channel ``metrics`` of a role, regardless of the attribute's name.

    Write ``metrics = rml.Metrics()`` in the class and ``self.metrics.log(epoch, loss=0.3)`` in its methods.
    Each call emits one event, which costs next to nothing while there is no recorder.
    """

    def __init__(self, channel_name: str | None = None) -> None:
        super().__init__(channel_name or METRICS)

    def log(self, step: int | None = None, /, **values: Any) -> None:
        """Emit values, with the current time of this machine's clock.

        ``step`` is any counter of the role: epochs, rounds, gradients. Values are numbers, strings, or lists
        and mappings of them. By convention, ``seconds`` is the duration of the step that has just ended, and
        is drawn as a duration. Raises the errors of :meth:`Event.emit`.
        """
        self.emit({"time": time.time(), "step": step, "values": values})
