"""The keys of the section `devices`, which describes the devices that a simulation imitates."""

from __future__ import annotations

import math
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import (
    Choice,
    Either,
    Field,
    ListOf,
    MappingOf,
    Name,
    Number,
    Record,
    Text,
    without_empty,
)
from roleml.experiments.ranges import Interval, NumberOrRange
from roleml.experiments.traces import read_trace
from roleml.shared.options import HelpGroup, Option
from roleml.shared.system_errors import explain

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks


#: Two keys that the section `experiment` and the short form share.
ClockKey = Annotated[
    Literal["real", "virtual"],
    Option(
        "with 'virtual', waiting takes no real time, and the same seed gives the same run",
        group=HelpGroup.DEVICES,
        in_tests="used",
        on_sites=False,
        absent_in_old_runs=True,
        copied_to_sweeps=False,
    ),
]
SeededNoiseKey = Annotated[
    bool,
    Option(
        "with the virtual clock: DP noise follows the seed, and so protects nothing",
        group=HelpGroup.DEVICES,
        on_sites=False,
        absent_in_old_runs=True,
        copied_to_sweeps=False,
    ),
]

# The networks are assumptions. docs/reference/simulator.md has the sources of the other figures.
_MOBILE = {"up_mbps": 11, "down_mbps": 36, "latency_ms": 20}
_BROADBAND = {"up_mbps": 46, "down_mbps": 86, "latency_ms": 10}

#: The ready devices. The cost is that of MobileNetV2, on the fastest device of each kind.
PROFILES: Mapping[str, Mapping[str, Any]] = {
    "phone": {"seconds_per_sample": 0.029, "speed": (0.35, 1), **_MOBILE},
    "old-phone": {"seconds_per_sample": 0.11, "speed": (0.46, 1), **_MOBILE},
    "raspberry-pi-4": {"seconds_per_sample": 0.23, **_BROADBAND},
    "raspberry-pi-3": {"seconds_per_sample": 0.58, **_BROADBAND},
}

#: The keys that define when a device is connected, and when its process runs: intervals, or two means.
ONLINE = ("online", "mean_on_s", "mean_off_s")
RUNNING = ("running", "mean_running_s", "mean_crashed_s")


class _DeviceEntry(Either):
    """The validator for a simulated device: the name of a profile, or a mapping of its properties."""

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        """Validate a simulated device, including keys that need or exclude each other. Add to `problems`."""
        super().check(value, path, problems)
        if not isinstance(value, Mapping):
            return
        for keys in (ONLINE, RUNNING):
            _check_schedule(value, keys, path, problems)
        device = without_empty(value)
        for key in (*ONLINE[1:], *RUNNING[1:], "trace_period_s"):
            if device.get(key) == math.inf:
                problems.add((*path, key), "expected a finite time in seconds, not inf", at_value=True)
        if "trace" in device and (others := [key for key in ONLINE if key in device]):
            problems.add((*path, "trace"), f"{others[0]!r} also says when the device is online; remove one")
        for key, needed in (("trace_period_s", "trace"), ("random_start", "mean_on_s")):
            if device.get(key) and needed not in device:
                problems.add((*path, key), f"{key!r} has no effect without {needed!r}")


def _check_schedule(
    device: Mapping[str, Any], keys: tuple[str, str, str], path: KeyPath, problems: Problems
) -> None:
    """Add a problem if a device has both fixed intervals and mean durations, or only one of two means.

    `keys` names the three, as in `("online", "mean_on_s", "mean_off_s")`.
    """
    times, *means = keys
    present = [key for key in keys if device.get(key) is not None]
    if len(present) > 1 and times in present:
        problems.add((*path, times), "give either the times, or their means to draw random times from")
    elif len(present) == 1 and times not in present:
        (other,) = set(means) - set(present)
        problems.add((*path, present[0]), f"{present[0]!r} needs {other!r}, too: the two alternate")


def _check_pattern(text: str) -> None:
    """Raise ValueError if `text` is not a valid regular expression."""
    try:
        re.compile(text)
    except re.error as e:
        raise ValueError(f"{text!r} is not a valid regular expression: {e}") from e


_PROFILE = Choice(tuple(PROFILES))
_SECONDS = Number("a time in seconds", 0)
#: A simulation goes through each change of a device, so shorter cycles would exhaust its time and memory.
_MEAN = Number("a time in seconds", 0.001)
_RATE = NumberOrRange(Number("a rate in Mbit/s", 0, above=True))
_MILLISECONDS = NumberOrRange(Number("a time in milliseconds", 0))

#: a number, or a range from which one is drawn
_NumberOrRange = float | Sequence[float]


@dataclass(frozen=True)
class DeviceOptions:
    """An entry of the section `devices`."""

    speed: Annotated[
        _NumberOrRange,
        Field(
            NumberOrRange(Number("a share", 0, above=True)),
            "with 0.25, training takes four times 'seconds_per_sample'; without that key, each handler takes "
            "four times its CPU time",
        ),
    ] = 1.0
    seconds: Annotated[
        Mapping[str, _NumberOrRange],
        Field(
            MappingOf(Text("a channel"), NumberOrRange(_SECONDS), "channels to seconds"),
            "the minimum duration of the handler of each channel, in seconds",
        ),
    ] = field(default_factory=dict)
    up_mbps: Annotated[_NumberOrRange | None, Field(_RATE, "the upload rate, in Mbit/s")] = None
    down_mbps: Annotated[_NumberOrRange | None, Field(_RATE, "the download rate, in Mbit/s")] = None
    latency_ms: Annotated[
        _NumberOrRange, Field(_MILLISECONDS, "the one-way delay between the device and the broker, in ms")
    ] = 0
    jitter_ms: Annotated[
        _NumberOrRange, Field(_MILLISECONDS, "the maximum random delay that is added to the latency, in ms")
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
    profile: Annotated[str | None, Field(_PROFILE, "a device preset; the other keys override its values")] = (
        None
    )
    seconds_per_sample: Annotated[
        _NumberOrRange | None,
        Field(
            NumberOrRange(_SECONDS), "the time to train on one sample for one epoch at speed 1, in seconds"
        ),
    ] = None
    random_start: Annotated[
        bool, "with mean_on_s: begin at a random point of the cycle, so perhaps offline"
    ] = False
    trace: Annotated[
        str | None, "a CSV file with the times when devices are online, in the columns device, begin and end"
    ] = None
    trace_period_s: Annotated[
        float | None, Field(_MEAN, "the time after which the trace repeats, in seconds; by default never")
    ] = None
    outages: Annotated[
        Literal["hidden", "visible"],
        "with 'visible', other actors see that the device is offline, so rounds select among the others; "
        "with 'hidden', an outage only delays its messages",
    ] = "hidden"


DEVICE = Record.of(DeviceOptions, "device", "a device")

#: the section `devices`: patterns of actor names to devices; the first match is used
DEVICES = MappingOf(
    Name("a pattern of actor names", _check_pattern), _DeviceEntry((_PROFILE, DEVICE)), "patterns to devices"
)


def keys_of(entry: Any) -> dict[str, Any]:
    """Return the properties of a simulated device, with the defaults of its profile filled in.

    `entry` is a valid value in the section `devices`: a profile such as "phone", a mapping, or None.
    """
    if isinstance(entry, str):
        properties = {"profile": entry}
    else:
        properties = without_empty(entry or {})
    if "profile" in properties:
        return {**PROFILES[properties["profile"].lower()], **properties}
    return properties


#: each key of a device in words, with a place for its value
_KEY_WORDS = {
    "profile": "the speed and connection of the '{}' preset",
    "seconds_per_sample": "{} s of training per sample",
    "speed": "{} times the normal speed",
    "up_mbps": "{} Mbit/s upload",
    "down_mbps": "{} Mbit/s download",
    "latency_ms": "{} ms latency",
    "jitter_ms": "{} ms jitter",
    "mean_on_s": "online for {} s on average",
    "mean_off_s": "offline for {} s on average",
    "mean_running_s": "a crash after {} s on average",
    "mean_crashed_s": "a restart after {} s on average",
    "trace": "online as listed in {}",
    "trace_period_s": "the trace repeats every {} s",
}


def describe_device(entry: Any) -> str:
    """Return a valid entry of `devices` in words, such as "1 to 10 Mbit/s upload, 20 ms latency"."""
    keys = {"profile": entry} if isinstance(entry, str) else entry or {}
    phrases = [_describe_key(key, value) for key, value in keys.items() if value not in (None, {})]
    return ", ".join(phrases) or "no delays"


def _describe_key(key: str, value: Any) -> str:
    if key in ("online", "running"):
        spans = [f"from {begin} s" + ("" if end is None else f" to {end} s") for begin, end in value]
        if len(spans) > 2:
            return f"{key} in {len(spans):,} intervals"
        return f"{key} {' and '.join(spans)}" if spans else f"never {key}"
    if key == "seconds":
        return ", ".join(f"{_describe_range(each)} s per {name!r} call" for name, each in value.items())
    if key == "outages":
        return "other actors notice its outages" if value == "visible" else "outages only delay messages"
    if key == "random_start":
        return "possibly offline at the start" if value else "online at the start"
    return _KEY_WORDS[key].format(_describe_range(value))


def _describe_range(value: Any) -> str:
    return " to ".join(map(str, value)) if isinstance(value, list | tuple) else str(value)


def has_visible_outages(devices: Mapping[str, Any]) -> bool:
    """Return True if a device of the section `devices` goes offline, and other actors see that."""
    return any(
        keys.get("outages", "").lower() == "visible" and not keys.keys().isdisjoint((*ONLINE, "trace"))
        for keys in map(keys_of, devices.values())
    )


def absolute_traces(devices: Any, folder: Path, marks: Marks | None = None) -> Any:
    """Return a section `devices` in which the paths of availability traces (CSV files) are absolute.

    Invalid entries are left as they are.

    A relative path starts at the file that names it, or at `folder` if `marks` do not know that file.
    """
    if not isinstance(devices, Mapping):
        return devices
    resolved = dict(devices)
    for pattern, entry in devices.items():
        if isinstance(entry, Mapping) and isinstance(trace := entry.get("trace"), str | os.PathLike):
            file = ""
            if marks is not None and (pattern, "trace") in marks:
                file = marks[pattern, "trace"].file
            if os.path.isfile(file):
                start = Path(file).parent
            else:
                start = folder
            resolved[pattern] = {**entry, "trace": os.path.abspath(start / os.path.expanduser(trace))}
    return resolved


def with_absolute_traces(config: Any, folder: Path, marks: Marks | None) -> Any:
    """Return a run configuration in which the paths of the devices' availability traces are absolute.

    They start at the YAML file that names them, or else at `folder`.
    """
    section = None
    if isinstance(config, Mapping):
        section = config.get("experiment")
    if not isinstance(section, Mapping):
        return config
    devices = absolute_traces(section.get("devices"), folder, _device_marks(marks))
    if devices == section.get("devices"):
        return config
    return {**config, "experiment": {**section, "devices": devices}}


def _device_marks(marks: Marks | None) -> Marks | None:
    """Return the file positions of the keys below `experiment.devices`, or None without `marks`."""
    if marks is None:
        return None
    return marks.below(("experiment", "devices"))


def check_simulated(section: Mapping[str, Any], marks: Marks | None, problems: Problems) -> None:
    """Check the simulated devices of a section `experiment`, and add the errors to `problems`.

    Availability traces must be readable. `speed` without `seconds_per_sample` works neither on the virtual
    clock nor with stacked models.
    """
    devices = absolute_traces(section.get("devices") or {}, Path(), _device_marks(marks))
    for pattern, entry in devices.items():
        device = keys_of(entry)
        path = ("experiment", "devices", pattern)
        if "trace" in device:
            _check_trace(device, path, problems)
        if "speed" not in device or "seconds_per_sample" in device:
            continue
        if isinstance(device["speed"], Sequence):
            slowest = device["speed"][0]
        else:
            slowest = device["speed"]
        if str(section.get("clock")).lower() == "virtual" and slowest < 1:
            problems.add(
                (*path, "speed"),
                "on the virtual clock, computing takes no time, so 'speed' needs a cost to scale; add one, "
                "such as 'seconds_per_sample: 0.01' or 'profile: phone', or use 'seconds' instead of 'speed'",
            )
        elif (section.get("stack") or section.get("batch") or 1) > 1:
            key = "stack" if section.get("stack") else "batch"
            problems.add(
                ("experiment", key),
                "models that are trained together have no CPU time of their own, which 'speed' of "
                f"devices needs; remove {key!r}, or use 'seconds' instead of 'speed'",
            )
            return


def _check_trace(device: Mapping[str, Any], path: KeyPath, problems: Problems) -> None:
    """Add a problem if a device's availability trace cannot be read, or lasts longer than its period."""
    try:
        trace = read_trace(device["trace"])
    except (OSError, ValueError) as error:
        if isinstance(error, OSError):
            text = explain(error)
        else:
            text = str(error)
        problems.add((*path, "trace"), text, at_value=True, cause=error)
        return
    if trace.end_s > device.get("trace_period_s", trace.end_s):
        text = f"an interval of the trace ends at {trace.end_s:.10g}; all must end within the period"
        problems.add((*path, "trace_period_s"), text, at_value=True)


def check_devices(devices: Any, marks: Marks | None = None) -> None:
    """Check a section `devices` that is a separate document. Raises ConfigError with all errors."""
    problems = Problems(marks)
    DEVICES.check(devices, (), problems)
    problems.raise_if_any()
