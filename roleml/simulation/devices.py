"""The properties of a simulated device: its computing speed, its connection, and its availability.

Each device has its own random generators, one for each purpose. Their seeds are made of the seed of the
simulation and the name of the actor. The n-th draw of a device is therefore the same in every run, regardless
of the other devices.
"""

from __future__ import annotations

import logging
import math
import random
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from roleml.core.builders.value_types import (
    without_empty,
)
from roleml.core.logs import warn_once
from roleml.core.role.naming import to_standardized_name
from roleml.experiments.device_profiles import DEVICE, DEVICES, ONLINE, RUNNING, DeviceOptions, check_devices
from roleml.experiments.ranges import drawn
from roleml.library.conductor.helpers import match_actors
from roleml.shared.suggestions import nearest
from roleml.simulation.availability import ALWAYS, Availability, Intervals, OnOff

__all__ = [
    "DEVICE",
    "DEVICES",
    "Device",
    "DeviceOptions",
    "check_devices",
    "device_of",
    "warn_of_unmatched",
    "warn_of_unused",
]

logger = logging.getLogger("roleml.simulation")

BITS_PER_BYTE = 8


@dataclass(frozen=True)
class Device:
    """The device of one actor. Rates are in bytes per second; ``inf`` means no limit."""

    #: the speed relative to this machine; with 0.25, handlers take four times as long
    speed: float = 1.0
    #: the minimum duration of a handler, by channel; from a range, a value is drawn for each call
    seconds: Mapping[str, float | Sequence[float]] = field(default_factory=dict)
    up_bytes_per_s: float = math.inf
    down_bytes_per_s: float = math.inf
    latency_s: float = 0.0
    jitter_s: float = 0.0
    online: Availability = ALWAYS
    #: the times when its process runs; otherwise, the actor has crashed
    running: Availability = ALWAYS
    seed: str = ""

    @property
    def slows_handlers(self) -> bool:
        return self.speed < 1.0 or bool(self.seconds)

    @property
    def delays_messages(self) -> bool:
        limited = min(self.up_bytes_per_s, self.down_bytes_per_s) < math.inf
        return limited or self.latency_s + self.jitter_s > 0 or self.online is not ALWAYS

    @property
    def crashes(self) -> bool:
        return self.running is not ALWAYS

    def draws(self, purpose: str) -> random.Random:
        """Return a new random generator of this device for the given purpose."""
        return random.Random(f"{self.seed}/{purpose}")


def warn_of_unmatched(devices: Iterable[str], actors: Sequence[str], conductor: str | None = None) -> None:
    """Log the patterns that give no actor its device, and the settings that cannot have an effect."""
    for pattern, own in _actors_by_pattern(devices, actors).items():
        given = without_empty(devices[pattern] or {}) if isinstance(devices, Mapping) else {}
        speed = given.get("speed", 1)
        text = None
        if not own and match_actors(actors, pattern):
            text = "has no effect, as an earlier pattern matches each of its actors; move it up"
        elif not own:
            near = nearest(pattern, actors)
            text = f"matches none of the {len(actors)} actors" + (f"; the nearest is {near}" if near else "")
        elif (max(speed) if isinstance(speed, Sequence) else speed) > 1:
            text = "has a speed above 1, which counts as 1; slow the other devices instead"
        elif own == [conductor] and given.keys() & set(RUNNING):
            text = "only matches the Conductor, which never crashes"
        if text is not None:
            warn_once(logger, f"devices: {pattern!r} {text}")


def warn_of_unused(
    devices: Mapping[str, Mapping[str, Any]], actors: Sequence[str], paced: Mapping[str, Collection[str]]
) -> None:
    """Log the settings that have slowed nothing in a run. `paced` has the handled channels by actor."""
    for pattern, own in _actors_by_pattern(devices, actors).items():
        if not own:
            continue
        device, called = device_of(own[0], devices, 0), {each for name in own for each in paced.get(name, ())}
        if device.speed < 1 and not called:
            text = "devices: 'speed' of %r slowed nothing: it slows handlers, not run(), and none has run"
            logger.warning(text, pattern)
        if unused := [name for name in device.seconds if to_standardized_name(name) not in called]:
            logger.warning(
                "devices: 'seconds' of %r slowed nothing for %s, which these actors never handled; %s",
                pattern,
                ", ".join(map(repr, unused)),
                f"they handled {', '.join(sorted(called))}" if called else "none of their handlers ran",
            )


def _actors_by_pattern(patterns: Iterable[str], actors: Sequence[str]) -> dict[str, list[str]]:
    """Return for each pattern the actors that no earlier one matches."""
    found, taken = {}, set[str]()
    for pattern in patterns:
        found[pattern] = [name for name in match_actors(actors, pattern) if name not in taken]
        taken.update(found[pattern])
    return found


def device_of(actor: str, devices: Mapping[str, Mapping[str, Any]], seed: int) -> Device:
    """Return the device for the first pattern that matches the actor's name, or a perfect device."""
    for pattern, spec in devices.items():
        if match_actors([actor], pattern):
            known = {key: spec.get(key) for key in DEVICE.fields}
            return _device(DeviceOptions(**without_empty(known)), Device(seed=f"{seed}/{actor}"))
    return Device(seed=f"{seed}/{actor}")


def _device(options: DeviceOptions, perfect: Device) -> Device:
    def value(key: str) -> float:
        given = getattr(options, key)
        return math.inf if given is None else drawn(given, perfect.draws(key))

    return Device(
        speed=value("speed"),
        seconds=options.seconds,
        up_bytes_per_s=_bytes_per_s(value("up_mbps")),
        down_bytes_per_s=_bytes_per_s(value("down_mbps")),
        latency_s=value("latency_ms") / 1000,
        jitter_s=value("jitter_ms") / 1000,
        online=_availability(options, ONLINE, perfect.draws),
        running=_availability(options, RUNNING, perfect.draws),
        seed=perfect.seed,
    )


def _availability(
    options: DeviceOptions, keys: tuple[str, str, str], draws: Callable[[str], random.Random]
) -> Availability:
    times, there_s, away_s = (getattr(options, key) for key in keys)
    if times is not None:
        return Intervals(times)
    if away_s is not None:
        return OnOff(there_s, away_s, draws(keys[0]))
    return ALWAYS


def _bytes_per_s(mbps: float) -> float:
    return mbps * 1e6 / BITS_PER_BYTE
