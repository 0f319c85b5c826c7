"""The properties of simulated devices."""

from __future__ import annotations

import logging
import math
import random
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from roleml.core.builders.errors import ConfigError
from roleml.experiments.device_profiles import PROFILES
from roleml.experiments.keys import check_section
from roleml.shared.yaml_files import load_yaml_with_marks
from roleml.simulation.simulated_devices.availability import ALWAYS, Availability, Intervals, OnOff
from roleml.simulation.simulated_devices.device import check_devices, device_of, warn_of_unmatched

times = st.floats(0, 1000, allow_nan=False)


def test_the_first_pattern_that_matches_counts() -> None:
    devices = {"client1": {"speed": 0.5}, "client.*": {"up_mbps": 8, "latency_ms": 5, "jitter_ms": 1}}
    first, second, third = (device_of(name, devices, 0) for name in ("client1", "client2", "server"))
    assert (first.speed, first.delays_messages, first.slows_handlers) == (0.5, False, True)
    assert second.up_bytes_per_s == 1e6
    assert second.down_bytes_per_s == math.inf
    assert (second.latency_s, second.jitter_s) == (0.005, 0.001)
    assert (second.delays_messages, second.slows_handlers) == (True, False)
    assert (third.delays_messages, third.slows_handlers) == (False, False)
    assert third.online is ALWAYS


@pytest.mark.parametrize(
    ("time_s", "expected"), [(0, 1), (1, 1), (4.9, 4.9), (5, 10), (9, 10), (12, 12), (20, math.inf)]
)
def test_a_device_is_online_in_its_intervals(time_s: float, expected: float) -> None:
    assert Intervals([[10, 20], [1, 5]]).next_online(time_s) == expected


def test_the_last_interval_may_be_open() -> None:
    assert Intervals([[3, None]]).next_online(1e9) == 1e9


@given(times, times, st.integers(0, 5))
def test_the_online_times_do_not_depend_on_earlier_queries(one: float, other: float, seed: int) -> None:
    asked_twice = OnOff(5, 2, random.Random(seed))
    asked_twice.next_online(other)
    assert asked_twice.next_online(one) == OnOff(5, 2, random.Random(seed)).next_online(one)


@given(times, st.integers(0, 5))
def test_an_offline_device_always_returns(time_s: float, seed: int) -> None:
    online = OnOff(5, 2, random.Random(seed))
    back_s = online.next_online(time_s)
    assert time_s <= back_s < math.inf
    assert online.next_online(back_s) == back_s
    assert online.next_online(0) == 0


def test_the_online_share_follows_from_the_means() -> None:
    online = OnOff(6, 2, random.Random(1))
    there = sum(online.next_online(t / 4) == t / 4 for t in range(80_000)) / 80_000
    assert 0.7 < there < 0.8


@pytest.mark.parametrize(
    ("begin_s", "work_s", "expected"),
    [
        (0, 1, 2),
        (0, 4, 5),
        (2, 4, 11),
        (0, 6, 12),
        (4, 11, 20),
        (4, 12, math.inf),
        (30, 1, math.inf),
        (0, 0, 1),
    ],
)
def test_a_transfer_pauses_while_the_device_is_offline(
    begin_s: float, work_s: float, expected: float
) -> None:
    assert Intervals([[1, 5], [10, 20]]).done(begin_s, work_s) == expected


def test_a_device_that_is_always_online_works_without_pauses() -> None:
    assert ALWAYS.done(3, 4) == 7


@given(times, st.floats(0, 50), st.integers(0, 5))
def test_the_duration_of_a_transfer_is_its_work_plus_the_offline_times(
    begin_s: float, work_s: float, seed: int
) -> None:
    online: Availability = OnOff(5, 2, random.Random(seed))
    end_s = online.done(begin_s, work_s)
    connected_s, time_s = 0.0, begin_s
    while time_s < end_s:
        come_s, go_s = online.interval(time_s)
        connected_s += max(0.0, min(go_s, end_s) - max(come_s, time_s))
        time_s = go_s
    assert connected_s == pytest.approx(work_s, abs=1e-6)


def test_each_device_gets_one_value_from_a_range() -> None:
    devices = {".*": {"speed": [0.2, 0.4], "latency_ms": [10, 20], "up_mbps": [8, 16]}}
    drawn = [device_of(name, devices, 7) for name in ("a", "b", "a")]
    assert all(0.2 <= device.speed <= 0.4 for device in drawn)
    assert all(0.01 <= device.latency_s <= 0.02 for device in drawn)
    assert all(1e6 <= device.up_bytes_per_s <= 2e6 for device in drawn)
    assert drawn[0] == drawn[2] != drawn[1]
    assert device_of("a", devices, 8) != drawn[0]
    # a value does not depend on the other random ones
    assert device_of("a", {"a": {"speed": [0.2, 0.4]}}, 7).speed == drawn[0].speed


@pytest.mark.parametrize(
    ("spec", "complaint"),
    [
        ({"sped": 1}, "unknown key 'sped' of a device; did you mean 'speed'?"),
        ({"speed": 0}, "expected a share above 0, not 0"),
        ({"speed": "fast"}, "expected a share above 0 or a range [low, high] of them, not 'fast'"),
        ({"speed": [0.5]}, "a range is [low, high], not [0.5]"),
        ({"speed": [0, 1]}, "a.speed[0]: expected a share above 0, not 0"),
        ({"speed": [2, 1]}, "a range is [low, high], and 2 > 1"),
        ({"latency_ms": -1}, "expected a time in milliseconds of at least 0, not -1"),
        ({"up_mbps": 0}, "expected a rate in Mbit/s above 0"),
        ({"online": [[1, 2], [5, 4]]}, "a.online[1]: the interval must end after it begins; it ends at 4"),
        ({"online": [[1]]}, "expected [begin, end] in seconds"),
        ({"online": [["a", 2]]}, "expected a time in seconds"),
        ({"seconds": {"train": -1}}, "a.seconds.train: expected a time in seconds"),
        ({"mean_on_s": 1}, "a.mean_on_s: 'mean_on_s' needs 'mean_off_s'"),
        ({"mean_off_s": 1}, "a.mean_off_s: 'mean_off_s' needs 'mean_on_s'"),
        ({"mean_running_s": 1}, "a.mean_running_s: 'mean_running_s' needs 'mean_crashed_s'"),
        ({"mean_crashed_s": 1, "running": [[1, 2]]}, "a.running: give either the times, or their means"),
        ({"mean_on_s": 1, "mean_off_s": 1, "online": [[1, 2]]}, "give either the times, or their means"),
        ("phon", "not 'phon'; did you mean 'phone'?"),
        ({"profile": "phon"}, "not 'phon'; did you mean 'phone'?"),
        ({"seconds_per_sample": -1}, "expected a time in seconds of at least 0"),
        ({"random_start": True}, "'random_start' has no effect without 'mean_on_s'"),
        ({"trace_period_s": 5}, "'trace_period_s' has no effect without 'trace'"),
        ({"trace": "a.csv", "online": [[1, 2]]}, "'online' also says when the device is online"),
    ],
)
def test_an_invalid_device_is_refused(spec: Any, complaint: str) -> None:
    with pytest.raises(ConfigError) as caught:
        check_devices({"a": spec})
    assert complaint in str(caught.value)


def test_an_invalid_pattern_is_refused() -> None:
    with pytest.raises(ConfigError, match="is not a valid regular expression"):
        check_devices({"a(": {}})


def test_an_error_in_a_device_file_has_its_place(tmp_path: Path) -> None:
    file = tmp_path / "devices.yaml"
    file.write_text("client1: {speed: 0.5}\nclient2:\n  latncy_ms: 3\n")
    with pytest.raises(ConfigError, match=r"devices.yaml:3:3: client2.latncy_ms: unknown key .*'latency_ms'"):
        check_devices(*load_yaml_with_marks(file))


def test_a_pattern_without_a_match_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.WARNING):
        warn_of_unmatched(["client.*", "sever"], ["client1", "server"])
    (record,) = caplog.records
    assert "'sever' matches none of the 2 actors; the nearest is server" in record.getMessage()


@given(st.lists(st.tuples(st.integers(0, 20), st.integers(1, 10))), st.integers(0, 100), st.booleans())
def test_intervals_may_overlap_and_repeat(spans: list[tuple[int, int]], time_s: int, repeats: bool) -> None:
    online = Intervals([(begin, begin + length) for begin, length in spans], 30 if repeats else None)
    seconds = {second for begin, length in spans for second in range(begin, begin + length)}
    later = [each for each in range(time_s, 300) if (each % 30 if repeats else each) in seconds]
    assert online.next_online(time_s) == min(later, default=math.inf)
    assert online.done(time_s, 3) == (later[2] + 1 if len(later) > 2 else math.inf)


def test_a_period_that_floats_cannot_represent_loses_no_interval() -> None:
    assert Intervals([(0.05, 0.1)], 0.1).done(0, 50.025) == pytest.approx(100.075)


def test_a_process_crashes_between_intervals_that_touch() -> None:
    assert Intervals([(0, 5), (5, 10)]).interval(0) == (0, 5)


def test_with_a_random_start_the_share_online_is_the_same_at_all_times() -> None:
    devices = {".*": {"mean_on_s": 1, "mean_off_s": 3, "random_start": True}}
    fleet = [device_of(f"client{number}", devices, 0).online for number in range(1000)]
    for time_s in (0, 0.5, 2, 20):
        assert 210 < sum(each.next_online(time_s) == time_s for each in fleet) < 290


def test_other_keys_override_those_of_a_profile() -> None:
    ready = device_of("a", {"a": "phone"}, 0)
    changed = device_of("a", {"a": {"profile": "phone", "seconds_per_sample": [1, 2]}}, 0)
    assert ready == device_of("a", {"a": dict(PROFILES["phone"])}, 0)
    assert (ready.seconds_per_sample, changed.speed) == (0.029, ready.speed)
    assert 1 < (changed.seconds_per_sample or 0) < 2
    check_devices(PROFILES)


def test_a_speed_above_1_counts_with_a_cost(caplog: pytest.LogCaptureFixture) -> None:
    warn_of_unmatched({"a": {"profile": "phone", "speed": 2}}, ["a"])
    assert not caplog.messages


def test_the_virtual_clock_refuses_a_speed_without_a_cost() -> None:
    with pytest.raises(ConfigError, match=r"devices.a.speed: on the virtual clock.*seconds_per_sample: 0.01"):
        check_section({"clock": "virtual", "devices": {"a": {"speed": [0.5, 1]}}}, None)
    for device in ("phone", {"speed": 0.5, "seconds_per_sample": 0}, {"seconds": {"train": 1}}):
        check_section({"clock": "virtual", "batch": 2, "devices": {"a": device}}, None)
