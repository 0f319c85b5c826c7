"""The properties of a simulated device: its computing speed, its connection, and its availability.

Each device has its own random generators, one for each purpose. Their seeds are made of the seed of the
simulation and the name of the actor. The n-th draw of a device is therefore the same in every run, regardless
of the other devices.
"""

from __future__ import annotations

import logging
import math
import random
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from roleml.core.logs import warn_once
from roleml.core.role.naming import to_standardized_name
from roleml.experiments.device_profiles import DEVICE, DEVICES, RUNNING, DeviceOptions, check_devices, keys_of
from roleml.experiments.ranges import drawn
from roleml.experiments.traces import Trace, read_trace
from roleml.library.conductor.helpers import match_actors
from roleml.shared.suggestions import nearest
from roleml.simulation.simulated_devices.availability import ALWAYS, Availability, Intervals, OnOff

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
#: This stands among the channels that an actor has handled, if one of its handlers has trained.
TRAINED = "(training)"


@dataclass(frozen=True)
class Device:
    """The device of one actor. Rates are in bytes per second; ``inf`` means no limit."""

    #: with 0.25, `seconds_per_sample` counts four times, or without it the processor time of handlers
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
    #: the time to train on one sample at a speed of 1
    seconds_per_sample: float | None = None
    #: True if other actors see it as lost while it is offline
    shows_outages: bool = False

    @property
    def slows_handlers(self) -> bool:
        """True if handlers take longer on this device than they really compute."""
        return self.speed < 1.0 or bool(self.seconds) or self.seconds_per_sample is not None

    @property
    def delays_messages(self) -> bool:
        """True if the connection has a limited rate, a latency, or outages."""
        limited = min(self.up_bytes_per_s, self.down_bytes_per_s) < math.inf
        return limited or self.latency_s + self.jitter_s > 0 or self.online is not ALWAYS

    @property
    def crashes(self) -> bool:
        """True if the actor's process is down at some time."""
        return self.running is not ALWAYS

    def draws(self, purpose: str) -> random.Random:
        """Return a new random generator of this device for the given purpose."""
        return random.Random(f"{self.seed}/{purpose}")


def warn_of_unmatched(
    devices: Iterable[str],
    actors: Collection[str],
    conductor: str | None = None,
    name_of: Callable[[str], str] = str,
) -> None:
    """Warn of each pattern in `devices` that matches no actor, or whose settings cannot have an effect.

    `name_of` returns the user's name for an actor.
    """
    for pattern, own in _actors_by_pattern(devices, actors).items():
        given = keys_of(devices[pattern]) if isinstance(devices, Mapping) else {}
        speed = given.get("speed", 1)
        if isinstance(speed, Sequence):
            speed = max(speed)
        text = None
        if not own and match_actors(actors, pattern):
            text = "has no effect, as an earlier pattern matches each of its actors; move it up"
        elif not own:
            near = nearest(pattern, [*actors, *map(name_of, actors)])
            text = f"matches none of the {len(actors)} actors"
            if near:
                text += f"; the nearest is {near}"
        elif speed > 1 and "seconds_per_sample" not in given:
            text = "has a speed above 1, which counts as 1; slow the other devices instead"
        elif own == [conductor] and given.keys() & set(RUNNING):
            text = "only matches the Conductor, which never crashes"
        if text is not None:
            warn_once(logger, f"devices: {_pattern_with_user_names(pattern, name_of)!r} {text}")


def warn_of_unused(
    devices: Mapping[str, Any],
    actors: Collection[str],
    paced: Mapping[str, Collection[str]],
    name_of: Callable[[str], str] = str,
) -> None:
    """Warn of device settings that have slowed nothing. `paced` has the handled channels of each actor."""
    for pattern, own in _actors_by_pattern(devices, actors).items():
        if not own:
            continue
        shown = _pattern_with_user_names(pattern, name_of)
        device = device_of(own[0], devices, 0)
        called = {each for name in own for each in paced.get(name, ())}
        if device.seconds_per_sample and TRAINED not in called:
            logger.warning(
                "devices: 'seconds_per_sample' of %r slowed nothing: no handler of these actors has trained "
                "on a known number of samples; your own handlers tell it with pace_training()",
                shown,
            )
        called.discard(TRAINED)
        if device.seconds_per_sample is None and device.speed < 1 and not called:
            text = "devices: 'speed' of %r slowed nothing: it slows handlers, not run(), and none has run"
            logger.warning(text, shown)
        unused = [name for name in device.seconds if to_standardized_name(name) not in called]
        if unused:
            logger.warning(
                "devices: 'seconds' of %r slowed nothing for %s, which these actors never handled; %s. "
                "Measurements, such as tests, take no simulated time",
                shown,
                ", ".join(map(repr, unused)),
                f"they handled {', '.join(sorted(called))}" if called else "none of their handlers ran",
            )


def _pattern_with_user_names(pattern: str, name_of: Callable[[str], str]) -> str:
    """Return a pattern such as "client1|client2" with the user's names, as in "north|south"."""
    return "|".join(map(name_of, pattern.split("|")))


def _actors_by_pattern(patterns: Iterable[str], actors: Collection[str]) -> dict[str, list[str]]:
    """Return for each pattern the actors that no earlier one matches."""
    found = {}
    taken = set[str]()
    for pattern in patterns:
        found[pattern] = [name for name in match_actors(actors, pattern) if name not in taken]
        taken.update(found[pattern])
    return found


def device_of(actor: str, devices: Mapping[str, Any], seed: int) -> Device:
    """Return the device for the first pattern that matches the actor's name, or a perfect device."""
    for pattern, spec in devices.items():
        if match_actors([actor], pattern):
            known = {key: value for key, value in keys_of(spec).items() if key in DEVICE.fields}
            return _draw_device(DeviceOptions(**known), actor, seed)
    return Device(seed=f"{seed}/{actor}")


def _draw_device(options: DeviceOptions, actor: str, seed: int) -> Device:
    """Create an actor's device from an entry of `devices`, drawing a value from each range."""
    perfect = Device(seed=f"{seed}/{actor}")

    def value(key: str) -> float:
        """Return an option's number, which is drawn if it is a range, and infinite if it is not set."""
        given = getattr(options, key)
        if given is None:
            return math.inf
        return drawn(given, perfect.draws(key))

    online = running = ALWAYS
    if options.trace is not None:
        online = Intervals(
            _intervals_from_trace(read_trace(options.trace), actor, seed), options.trace_period_s
        )
    elif options.online is not None:
        online = Intervals(options.online)
    elif options.mean_on_s and options.mean_off_s:
        draws = perfect.draws("online")
        online = OnOff(options.mean_on_s, options.mean_off_s, draws, random_start=options.random_start)
    if options.running is not None:
        running = Intervals(options.running)
    elif options.mean_running_s and options.mean_crashed_s:
        running = OnOff(options.mean_running_s, options.mean_crashed_s, perfect.draws("running"))
    return Device(
        speed=value("speed"),
        seconds_per_sample=None if options.seconds_per_sample is None else value("seconds_per_sample"),
        seconds=options.seconds,
        up_bytes_per_s=_bytes_per_s(value("up_mbps")),
        down_bytes_per_s=_bytes_per_s(value("down_mbps")),
        latency_s=value("latency_ms") / 1000,
        jitter_s=value("jitter_ms") / 1000,
        online=online,
        running=running,
        shows_outages=options.outages.lower() == "visible",
        seed=perfect.seed,
    )


def _intervals_from_trace(trace: Trace, actor: str, seed: int) -> list[tuple[float, float]]:
    """Return an actor's online intervals: those under its name in the trace, or those of a random device.

    The number in a name such as `client7` is a place in the shuffled devices. So numbered actors only share a
    device if the trace has too few.
    """
    if actor in trace.intervals:
        return trace.intervals[actor]
    stem = re.sub(r"\d+$", "", actor)
    names = _shuffled_device_names(trace, f"{seed}/{stem}")
    return trace.intervals[names[int(actor.removeprefix(stem) or 0) % len(names)]]


@lru_cache(maxsize=8)
def _shuffled_device_names(trace: Trace, seed: str) -> list[str]:
    """Return the names of a trace's devices in a random order that depends only on the seed."""
    return random.Random(seed).sample(sorted(trace.intervals), len(trace.intervals))


def _bytes_per_s(mbps: float) -> float:
    """Convert a rate from Mbit/s to bytes per second."""
    return mbps * 1e6 / BITS_PER_BYTE
