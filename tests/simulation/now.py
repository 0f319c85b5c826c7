"""A simulated clock that tests control."""

from __future__ import annotations

import threading

from roleml.simulation.simulated_devices.timeline import Timeline
from tests.actors import DEADLINE_S


class Now(Timeline):
    """A timeline whose time only moves in `move_to` and `pause`."""

    def __init__(self) -> None:
        self.set_s = 0.0
        self.paused: list[float] = []
        super().__init__()
        self.begin()

    @property
    def now_s(self) -> float:
        return self.set_s

    def move_to(self, time_s: float) -> None:
        """Set the time, and wait until all events that are due have happened."""
        with self._condition:
            self.set_s = time_s
            self._condition.notify()
        happened = threading.Event()
        self.at(time_s, happened.set)
        assert happened.wait(DEADLINE_S)

    def pause(self, seconds: float) -> None:
        self.paused.append(seconds)
        self.move_to(self.set_s + seconds)
