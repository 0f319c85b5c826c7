"""Availability from a trace file."""

from __future__ import annotations

import math
from pathlib import Path

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.experiments.device_profiles import check_devices
from roleml.experiments.keys import check_section
from roleml.experiments.traces import read_trace
from roleml.simulation.simulated_devices.device import device_of

TRACE = "device,begin,end\na,0,10\nb,5.5,20\na,30,\n"


def saved(folder: Path, content: str | bytes) -> str:
    (file := folder / "trace.csv").write_bytes(content.encode() if isinstance(content, str) else content)
    return str(file)


@pytest.mark.parametrize(
    "content",
    [
        TRACE,
        TRACE.replace(",", ";").replace("\n", "\r\n").encode("utf-8-sig"),
        TRACE.replace(",", "\t"),
        TRACE.partition("\n")[2],
        'My phones\n\nEnd, Device, Begin, model\n10, "a", 0, x\n,,,\n# later\n20, b, 5.5, y\n, a, 30, x',
    ],
)
def test_a_trace_is_read_as_people_save_it(tmp_path: Path, content: str | bytes) -> None:
    intervals = read_trace(saved(tmp_path, content)).intervals
    assert intervals == {"a": [(0, 10), (30, math.inf)], "b": [(5.5, 20)]}


@pytest.mark.parametrize(
    ("content", "complaint"),
    [
        (f"{TRACE}c,9,3", "line 5: the interval must end after it begins"),
        (f"{TRACE}c,9", "line 5: expected 3 values, not 2"),
        (f"{TRACE}c,9,5,12", "line 5: expected 3 values, not 4"),
        (f"{TRACE},1,2", "line 5: the device has no name"),
        (f"{TRACE}c,-1,2", "line 5: expected the seconds since the start"),
        (f"{TRACE}c,nan,2", "line 5: expected the seconds since the start"),
        ("id,start,stop\na,1,2", "line 1: .* not 'start'; a trace has the columns device, begin and end"),
        ("a;1,5;2", "line 1: .* not '1,5'"),
        (b"a,1,2\n\x80\x04", "line 2: this is not text in UTF-8"),
        ("device,begin,end\n", "has no intervals"),
        (TRACE, "trace_period_s: an interval of the trace ends at inf"),
    ],
)
def test_a_bad_trace_is_refused_with_its_line(tmp_path: Path, content: str | bytes, complaint: str) -> None:
    with pytest.raises(ConfigError, match=complaint):
        check_section({"devices": {"a": {"trace": saved(tmp_path, content), "trace_period_s": 50}}}, None)


@pytest.mark.parametrize(
    "row",
    [
        "Total,35.5,60",
        "TOTAL:,,60",
        "Grand Total,9",
        "a Total,30,40",
        "Total (2 devices),1,2",
        ",Sum,60",
        "Average,9,15",
    ],
)
def test_a_row_of_totals_is_left_out_with_a_warning(
    tmp_path: Path, row: str, caplog: pytest.LogCaptureFixture
) -> None:
    intervals = read_trace(saved(tmp_path, TRACE + row)).intervals
    assert intervals == {"a": [(0, 10), (30, math.inf)], "b": [(5.5, 20)]}
    assert "has totals, first in line 5, which are ignored" in caplog.text


def test_subtotals_between_the_devices_are_left_out(tmp_path: Path) -> None:
    trace = read_trace(saved(tmp_path, "a,0,10\nSubtotal,0,10\nb,5,20\nSubtotal,5,20\nTotal,5,30"))
    assert trace.intervals == {"a": [(0, 10)], "b": [(5, 20)]}
    assert trace.end_s == 20


@pytest.mark.parametrize("devices", ["slow average fast", "slow average average", "totalphone summer"])
def test_a_device_may_have_a_name_that_resembles_a_total(
    tmp_path: Path, devices: str, caplog: pytest.LogCaptureFixture
) -> None:
    content = "".join(f"{name},{at},{at + 1}\n" for at, name in enumerate(devices.split()))
    assert read_trace(saved(tmp_path, content)).intervals.keys() == set(devices.split())
    assert not caplog.records


def test_a_missing_trace_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"devices.a.trace: cannot use .*absent.csv"):
        check_section({"devices": {"a": {"trace": str(tmp_path / "absent.csv")}}}, None)


def test_a_trace_is_read_again_only_after_a_change(tmp_path: Path) -> None:
    first = read_trace(file := saved(tmp_path, TRACE))
    assert read_trace(file) is first
    assert "c" in read_trace(saved(tmp_path, f"{TRACE}c,1,2")).intervals


def test_the_seed_deals_out_the_devices_of_a_trace(tmp_path: Path) -> None:
    devices = {".*": {"trace": saved(tmp_path, "".join(f"p{each},{each},99\n" for each in range(10)))}}

    def dealt(stem: str, seed: int) -> list[float]:
        return [device_of(f"{stem}{each}", devices, seed).online.next_online(0) for each in range(10)]

    assert dealt("p", 0) == sorted(dealt("client", 0)) == list(range(10))
    assert dealt("client", 0) == dealt("client", 0) != dealt("client", 1)
    assert device_of("server", devices, 0).online.next_online(0) < 10


@pytest.mark.parametrize(("period_s", "expected_s"), [(None, math.inf), (100, 105)])
def test_a_device_stays_offline_after_its_trace_unless_that_repeats(
    tmp_path: Path, period_s: float | None, expected_s: float
) -> None:
    devices = {"a": {"trace": saved(tmp_path, "a,5,20"), "trace_period_s": period_s}}
    assert device_of("a", devices, 0).online.next_online(20) == expected_s


@pytest.mark.parametrize(
    ("begin", "ending"), [(1_700_000_000, "each time"), (1_700_000_000_000, "to seconds")]
)
def test_unix_timestamps_are_refused_with_the_remedy(tmp_path: Path, begin: int, ending: str) -> None:
    with pytest.raises(ValueError, match=f"Unix timestamps.* subtract {begin} .*{ending}$"):
        read_trace(saved(tmp_path, f"a,{begin + 9},{begin + 99}\nb,{begin},"))
    assert read_trace(saved(tmp_path, f"a,0,9\nnever,{begin},")).intervals["never"] == [(begin, math.inf)]


@pytest.mark.parametrize("seconds", [1e-9, math.inf, math.nan])
@pytest.mark.parametrize(
    "key", ["mean_on_s", "mean_off_s", "mean_running_s", "mean_crashed_s", "trace_period_s"]
)
def test_a_cycle_that_cannot_be_simulated_is_refused(key: str, seconds: float) -> None:
    with pytest.raises(ConfigError, match=f"{key}: expected a (finite )?time in seconds"):
        check_devices({"a": {key: seconds}})
