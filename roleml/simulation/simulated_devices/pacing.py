"""Pacing, which makes handlers take as long as on a slower device."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from typing import Any

from roleml.core.actor.native import NATIVE_ROLE_NAME
from roleml.core.role.naming import to_standardized_name
from roleml.experiments.ranges import drawn
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Request
from roleml.shared.accounting.notes import MEASUREMENT
from roleml.shared.accounting.scopes import current_purpose
from roleml.shared.training_time import run_at_device_speed, training_pace
from roleml.simulation.simulated_devices.device import TRAINED, Device
from roleml.simulation.simulated_devices.timeline import Timeline


class Pacer:
    """A pacer that slows down the handlers of services, tasks and events of one actor.

    With ``seconds_per_sample``, a handler pauses in `pace_training`, and processor time is never read.
    Otherwise, with a ``speed`` below 1, the thread of a handler pauses after it, in proportion to the
    processor time that it used. Time spent waiting does not count, because it is the same on a slow device.
    If a handler calls its own actor, the processor time is counted only once.

    With ``seconds`` for its channel, the thread pauses after a handler until that much time has passed.
    Measurements are not slowed, except for the training that they pass to `run_at_device_speed`.
    """

    def __init__(self, device: Device, timeline: Timeline, seen: set[str] | None = None) -> None:
        """Create the pacer. It adds each handled channel to `seen`, and `TRAINED` once a handler trains."""
        self._seen = set() if seen is None else seen
        self._slowdown = 0.0
        if device.seconds_per_sample is None:
            self._slowdown = max(0.0, 1 / device.speed - 1)
        self._device = device
        self._seconds = {to_standardized_name(name): value for name, value in device.seconds.items()}
        self._timeline = timeline
        self._within = threading.local()
        self._lock = threading.Lock()
        self._draws: dict[str, random.Random] = {}

    def __call__(self, request: Request, work: Callable[[], Any]) -> Any:
        """Run the handler `work`, pause for the extra time of the device, and return its result."""
        if request.kind is Kind.CONTROL:
            return work()
        if current_purpose.get() == MEASUREMENT:
            token = run_at_device_speed.set(self._run_slowly)
            try:
                return work()
            finally:
                run_at_device_speed.reset(token)
        if request.target[1] != NATIVE_ROLE_NAME:
            self._seen.add(request.channel)
        return self._run_slowly(work, request.channel)

    def _run_slowly(self, work: Callable[[], Any], channel: str = "") -> Any:
        """Run `work` at the device's speed, and for at least the `seconds` of a channel."""
        if not self._timeline.runs:
            return work()
        outermost = not getattr(self._within, "handler", False)
        least_s = self._draw_minimum_duration_s(channel)
        self._within.handler = True
        scales = outermost and self._slowdown > 0
        began_s = self._timeline.now_s
        computed_s = time.thread_time() if scales else 0.0
        token = training_pace.set(self._pace_training)
        try:
            return work()
        finally:
            training_pace.reset(token)
            if outermost:
                self._within.handler = False
            rest_s = self._slowdown * (time.thread_time() - computed_s) if scales else 0.0
            pause_s = max(rest_s, least_s - (self._timeline.now_s - began_s))
            if pause_s > 0:
                self._timeline.pause(pause_s)

    def _pace_training(self, samples: float, spent_s: float) -> None:
        """Pause for the device's time to train on this number of samples, minus the time already spent."""
        if (cost_s := self._device.seconds_per_sample) is not None and samples > 0:
            self._seen.add(TRAINED)
            pause_s = samples * cost_s / self._device.speed - spent_s
            if pause_s > 0:
                self._timeline.pause(pause_s)

    def _draw_minimum_duration_s(self, channel: str) -> float:
        """Return the device's `seconds` for one call of a channel, or 0 if it has none for that channel."""
        if channel not in self._seconds:
            return 0.0
        with self._lock:
            if channel not in self._draws:
                self._draws[channel] = self._device.draws(f"seconds/{channel}")
            return drawn(self._seconds[channel], self._draws[channel])
