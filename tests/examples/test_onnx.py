"""The application of `examples/onnx`, with its systemd units and the model of the guide to own devices."""

from __future__ import annotations

import configparser
import json
import shlex
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pandas as pd
import pytest
import yaml

from roleml import federated
from roleml.cli.export import contract_lines
from roleml.cli.main import main, parser
from roleml.runs.newest_model import NEWEST
from tests.examples.javascript import NodeProgram
from tests.export.caller import contract_in
from tests.manual import DOCS, code_blocks
from tests.programs import ROOT

pytestmark = pytest.mark.system

EXAMPLE = ROOT / "examples/onnx"
GUIDE = DOCS / "deploy/own-devices.md"
LOG = Path("readings.csv")
HEADER = "time,temp,vibration,state\n"
RELEASED_FILES = ROOT / "tests/released/stored/samples/701e8d1/exported"


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)


def lines_at(minutes: Any) -> str:
    """Return two readings for each of these minutes, some of them faulty."""
    random = np.random.default_rng(minutes[0])
    lines = []
    for seconds in (60 * minute + offset for minute in minutes for offset in (0, 30)):
        temp = random.normal(60 + 15 * np.sin(seconds / 1500), 2)
        cell = (
            random.choice(["ERR", "65535", ""]) if seconds % 60 and random.random() < 0.2 else f"{temp:.2f}"
        )
        time = pd.Timestamp("2026-01-01") + pd.Timedelta(seconds=seconds)
        lines.append(f"{time},{cell},{random.uniform(10, 30):.2f},{'worn' if temp > 60 else 'fine'}\n")
    return "".join(lines)


def train_and_export(seed: int) -> Any:
    (nightly,) = [block for block in code_blocks(GUIDE, "yml") if block.startswith("# nightly.yaml")]
    options = yaml.safe_load(nightly)["federated"]
    for only_for_fleets in ("start_from", "per_round", "deadline_s", "updates"):
        del options[only_for_fleets]
    run = federated.train(**options | {"data": LOG, "rounds": 1, "clients": 2, "seed": seed, "quiet": True})
    assert main(["export", str(run.folder), "wear.onnx"]) == 0
    return run


def append(text: str) -> None:
    with LOG.open("a") as log:
        log.write(text)


def assert_answers_as_predict(app: NodeProgram, run: Any) -> None:
    (answer,) = run.predict(LOG, latest=1)
    line = app.line_with(f"{answer['time'].isoformat()}.000Z,{run.export('other.onnx')['run']},")
    prediction, probabilities = line.split(",")[2:]
    assert prediction == answer["prediction"]
    expected = run.predict_proba(LOG, latest=1)[0]
    assert list(map(float, probabilities.split())) == pytest.approx(expected, abs=1e-4)


def test_the_application_follows_the_log_and_notices_a_new_model() -> None:
    LOG.write_text("time,temp,vibration,state\n" + lines_at(range(600)))
    first = train_and_export(seed=0)
    with NodeProgram(EXAMPLE / "app.js", "wear.onnx", str(LOG), example=EXAMPLE) as app:
        assert_answers_as_predict(app, first)
        append(
            lines_at([600]) + "2026-01-01 10:01:00,9\n" + lines_at([606, 607])
        )  # torn, and five empty steps
        assert_answers_as_predict(app, first)
        second = train_and_export(seed=1)
        assert_answers_as_predict(app, second)

        append(lines_at(range(614, 643)))  # six empty steps are a gap
        assert second.predict(LOG, latest=1) == []
        assert app.line_within("T10:42:", seconds=1.5) is None
        append(lines_at([643]) + "2026-01-01 10:44:00,61.5,20.5,wo")
        assert_answers_as_predict(app, second)


def test_the_application_names_a_column_that_the_log_lacks() -> None:
    LOG.write_text("time,temp,vibration,state\n" + lines_at(range(600)))
    train_and_export(seed=0)
    LOG.write_text(LOG.read_text().replace("vibration", "shaking"))
    with NodeProgram(EXAMPLE / "app.js", "wear.onnx", str(LOG), example=EXAMPLE) as app:
        assert app.line_with("readings.csv has no column vibration")


@pytest.fixture(scope="module")
def exported(tmp_path_factory) -> dict[str, tuple[Any, Path]]:
    """Return an anomaly model that skips bad lines and a forecast that does not, each with its file."""
    folder = tmp_path_factory.mktemp("exported")
    (folder / LOG).write_text(HEADER + lines_at(range(200)))
    options = {"time_column": "time", "resample": "1min", "window": 4, "valid": {"temp": [-40, 125]}}
    options |= {"columns": ["temp", "vibration"], "rounds": 1, "clients": 1, "quiet": True}
    tasks = {"anomaly": {"target": False, "bad_lines": "skip"}, "forecast": {"target": "temp", "horizon": 1}}
    models = {}
    for name, task in tasks.items():
        run = federated.train("mlp", folder / LOG, output=folder / name, **options, **task)
        run.export(folder / f"{name}.onnx")
        models[name] = run, folder / f"{name}.onnx"
    return models


def start_app(file: Path) -> NodeProgram:
    return NodeProgram(EXAMPLE / "app.js", str(file), str(LOG), example=EXAMPLE)


def assert_next_answer(app: NodeProgram, expected: dict[str, Any]) -> None:
    time, _, number, *_ = app.line_with("Z,").split(",")
    assert pd.Timestamp(time) == pd.Timestamp(expected["time"], tz="UTC")
    assert float(number) == pytest.approx(np.ravel(expected.get("score") or expected["prediction"]), rel=1e-3)


@pytest.mark.parametrize("has_key", [True, False], ids=["today", "as 1.3.0"])
def test_an_anomaly_model_answers_for_the_last_whole_step(has_key: bool, exported) -> None:
    run, file = exported["anomaly"]
    if not has_key:
        contract = contract_in(file)
        del contract["whole_steps_only"]
        model = onnx.load(file)
        onnx.helper.set_model_props(model, {"roleml": json.dumps(contract)})
        file = Path("released.onnx")
        onnx.save(model, file)
    LOG.write_text(HEADER + lines_at(range(20)))
    with start_app(file) as app:
        assert_next_answer(app, run.predict(LOG, latest=2)[0])
        append(lines_at([21, 22]))
        assert_next_answer(app, run.predict(LOG, latest=2)[0])


@pytest.mark.parametrize("minutes", [[21], range(30, 34)], ids=["empty step", "gap"])
def test_the_application_waits_if_the_last_whole_step_has_no_answer(minutes: Any, exported) -> None:
    run, file = exported["anomaly"]
    LOG.write_text(HEADER + lines_at(range(20)))
    with start_app(file) as app:
        app.line_with("T00:18:")
        append(lines_at(minutes))
        assert len(run.predict(LOG, latest=2)) == 1
        assert app.line_within("Z,", seconds=1) is None
        append(lines_at([minutes[-1] + 1]))
        assert_next_answer(app, run.predict(LOG, latest=2)[0])


def test_the_application_reads_a_fast_log_as_far_back_as_its_window(exported) -> None:
    run, file = exported["anomaly"]
    times = pd.date_range("2026-01-01", "2026-01-01 00:20:30", freq="20ms")
    rising = np.linspace(50, 70, len(times))
    pd.DataFrame({"time": times, "temp": rising, "vibration": 20.0}).to_csv(LOG, index=False)
    assert LOG.stat().st_size > 20 * 100_000, "the first reading of 200 kB has fewer than two steps"
    with start_app(file) as app:
        assert_next_answer(app, run.predict(LOG, latest=1)[0])


def test_only_an_anomaly_model_asks_its_caller_for_whole_steps(exported) -> None:
    for name, (_, file) in exported.items():
        contract = contract_in(file)
        duties = [text for label, text in contract_lines(contract) if label == "caller"]
        is_asked = any("unfinished" in each for each in duties)
        assert contract.get("whole_steps_only", False) == is_asked == (name == "anomaly")


@pytest.mark.parametrize(("name", "time"), [("live", "11:00"), ("machines", "11:59")])
def test_a_released_file_answers_for_the_newest_step(name: str, time: str) -> None:
    times = pd.date_range("2026-01-01", "2026-01-01 11:59", freq="1min")
    pd.DataFrame({"time": times, "temp": 20, "load": 5, "flow": 3}).to_csv(LOG, index=False)
    with start_app(RELEASED_FILES / f"{name}.onnx") as app:
        assert app.line_with("Z,").startswith(f"2026-01-01T{time}:00.000Z,")


@pytest.mark.parametrize(
    ("form", "line_end"),
    [
        ("%Y-%m-%d %H:%M:%S+00:00", "\n"),
        ("%Y-%m-%dT%H:%M:%S.123456-08:00", "\r\n"),
        ("%Y-%m-%d %H:%M:%S +0530", "\n"),
        ("%Y-%m-%d %H:%M:%S.5+01", "\n"),
        ("%Y-%m-%dT%H:%M:%SZ", "\r\n"),
        ("%Y-%m-%dT%H:%M", "\n"),
    ],
)
def test_the_application_reads_times_as_predict_does(form: str, line_end: str, exported, monkeypatch) -> None:
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    run, file = exported["forecast"]
    LOG.write_text(HEADER + lines_at(range(20)))
    table = pd.read_csv(LOG, parse_dates=["time"])[["temp", "vibration", "time"]]
    table.to_csv(LOG, index=False, date_format=form, lineterminator=line_end)
    (expected,) = run.predict(LOG, latest=1)
    append("60.5,20.5,2026-01-")  # still being written
    with start_app(file) as app:
        assert_next_answer(app, expected)


@pytest.mark.parametrize(
    ("name", "time", "count"),
    [
        ("forecast", "noon", 1),
        ("forecast", "2026-02-30 00:00:00", 1),
        ("forecast", "", 4),
        ("anomaly", "01/02/2026 00:20", 4),
        ("anomaly", "1767226800", 4),
    ],
)
def test_the_application_stops_at_a_time_that_it_cannot_read(
    name: str, time: str, count: int, exported
) -> None:
    line = f"{time},60.5,20.5,fine"
    LOG.write_text(HEADER + lines_at(range(600)) + f"{line}\n" * count)
    with start_app(exported[name][1]) as app:
        assert app.end() == 1
        assert f'cannot read the line "{line}" of readings.csv' in app.text


def test_the_application_skips_a_torn_time_if_the_model_skips_bad_lines(exported) -> None:
    run, file = exported["anomaly"]
    LOG.write_text(HEADER + lines_at(range(20)) + "2026-01-01 00:2" + lines_at([20]))
    with start_app(file) as app:
        assert_next_answer(app, run.predict(LOG, latest=1)[0])


def test_the_application_has_under_forty_lines() -> None:
    assert len((EXAMPLE / "app.js").read_text(encoding="utf-8").splitlines()) < 40


def test_the_units_of_the_example_export_the_model_that_they_watch() -> None:
    units = configparser.ConfigParser(interpolation=None)
    for block in code_blocks(EXAMPLE / "README.md", "ini"):
        units.read_string(block)
    arguments = parser().parse_args(shlex.split(units["Service"]["ExecStart"])[1:])
    assert arguments.command == "export"
    assert (
        units["Path"]["PathChanged"] == units["Unit"]["ConditionPathExists"] == f"{arguments.folder}/{NEWEST}"
    )
    assert arguments.file.startswith(f"/var/lib/{units['Service']['StateDirectory']}/")
