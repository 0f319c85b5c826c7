"""The keys of the section `devices`, which describes the devices that a simulation imitates."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated, Any

from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import Field, ListOf, MappingOf, Name, Number, Record, Text
from roleml.experiments.ranges import Interval, NumberOrRange

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks

__all__ = ["DEVICE", "DEVICES", "ONLINE", "RUNNING", "DeviceOptions", "check_devices"]

#: The keys that define when a device is connected, and when its process runs: intervals, or two means.
ONLINE = ("online", "mean_on_s", "mean_off_s")
RUNNING = ("running", "mean_running_s", "mean_crashed_s")


class _Devices(MappingOf):
    """Patterns to devices. The keys of a device may depend on each other."""

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        super().check(value, path, problems)
        if isinstance(value, Mapping):
            for pattern, device in value.items():
                if isinstance(device, Mapping):
                    for keys in (ONLINE, RUNNING):
                        _check_times(device, keys, (*path, pattern), problems)


def _check_times(
    device: Mapping[str, Any], keys: tuple[str, str, str], path: KeyPath, problems: Problems
) -> None:
    times, *means = keys
    given = [key for key in keys if device.get(key) is not None]
    if len(given) > 1 and times in given:
        problems.add((*path, times), "give either the times, or their means to draw random times from")
    elif len(given) == 1 and times not in given:
        (other,) = set(means) - set(given)
        problems.add((*path, given[0]), f"{given[0]!r} needs {other!r}, too: the two alternate")


def _check_pattern(text: str) -> None:
    try:
        re.compile(text)
    except re.error as e:
        raise ValueError(f"{text!r} is not a valid regular expression: {e}") from e


_SECONDS = Number("a time in seconds", 0)
_MEAN = Number("a time in seconds", 0, above=True)
_RATE = NumberOrRange(Number("a rate in Mbit/s", 0, above=True))
_MILLISECONDS = NumberOrRange(Number("a time in milliseconds", 0))

#: a number, or a range from which one is drawn
_Drawn = float | Sequence[float]


@dataclass(frozen=True)
class DeviceOptions:
    """An entry of the section `devices`."""

    speed: Annotated[
        _Drawn,
        Field(
            NumberOrRange(Number("a share", 0, above=True)),
            "the speed relative to this machine; with 0.25, a handler takes four times its processor time",
        ),
    ] = 1.0
    seconds: Annotated[
        Mapping[str, _Drawn],
        Field(
            MappingOf(Text("a channel"), NumberOrRange(_SECONDS), "channels to seconds"),
            "the minimum duration of the handler of each channel, in seconds",
        ),
    ] = field(default_factory=dict)
    up_mbps: Annotated[_Drawn | None, Field(_RATE, "the upload rate, in Mbit/s")] = None
    down_mbps: Annotated[_Drawn | None, Field(_RATE, "the download rate, in Mbit/s")] = None
    latency_ms: Annotated[
        _Drawn, Field(_MILLISECONDS, "the one-way delay between the device and the broker, in ms")
    ] = 0
    jitter_ms: Annotated[
        _Drawn, Field(_MILLISECONDS, "the maximum random delay that is added to the latency, in ms")
    ] = 0
    online: Annotated[
        Sequence[Any] | None,
        Field(
            ListOf(Interval(_SECONDS), "intervals"),
            "when the device is online: a list of [begin, end], in seconds from the start; null for "
            "an open end",
        ),
    ] = None
    mean_on_s: Annotated[float | None, Field(_MEAN, "the mean time online, in seconds; needs mean_off_s")] = (
        None
    )
    mean_off_s: Annotated[float | None, Field(_MEAN, "the mean time offline, in seconds")] = None
    running: Annotated[
        Sequence[Any] | None,
        Field(
            ListOf(Interval(_SECONDS), "intervals"),
            "when the process runs: a list of [begin, end], in seconds from the start; it crashes at "
            "each end",
        ),
    ] = None
    mean_running_s: Annotated[
        float | None,
        Field(_MEAN, "the mean time until the process crashes, in seconds; needs mean_crashed_s"),
    ] = None
    mean_crashed_s: Annotated[
        float | None, Field(_MEAN, "the mean time until the process restarts, in seconds")
    ] = None


DEVICE = Record.of(DeviceOptions, "device", "a device")

#: the section `devices`: patterns of actor names to devices; the first match is used
DEVICES = _Devices(Name("a pattern of actor names", _check_pattern), DEVICE, "patterns to devices")


def check_devices(devices: Any, marks: Marks | None = None) -> None:
    """Check a section `devices` that is a separate document. Raises ConfigError with all errors."""
    problems = Problems(marks)
    DEVICES.check(devices, (), problems)
    problems.raise_if_any()
