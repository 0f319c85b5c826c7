"""The application of `examples/onnx`, with the model and the systemd units of the guide to own devices."""

from __future__ import annotations

import configparser
import shlex
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import yaml

from roleml import federated
from roleml.cli.main import main, parser
from roleml.runs.newest_model import NEWEST
from tests.examples.javascript import NodeProgram
from tests.manual import DOCS, code_blocks
from tests.programs import ROOT

pytestmark = pytest.mark.system

EXAMPLE = ROOT / "examples/onnx"
GUIDE = DOCS / "deploy/own-devices.md"
LOG = Path("readings.csv")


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


def test_the_application_follows_the_log_and_notices_a_new_model(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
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


def test_the_application_names_a_column_that_the_log_lacks(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    LOG.write_text("time,temp,vibration,state\n" + lines_at(range(600)))
    train_and_export(seed=0)
    LOG.write_text(LOG.read_text().replace("vibration", "shaking"))
    with NodeProgram(EXAMPLE / "app.js", "wear.onnx", str(LOG), example=EXAMPLE) as app:
        assert app.line_with("readings.csv has no column vibration")


def test_the_application_has_under_forty_lines() -> None:
    assert len((EXAMPLE / "app.js").read_text(encoding="utf-8").splitlines()) < 40


def test_the_units_of_the_guide_export_the_model_that_they_watch() -> None:
    units = configparser.ConfigParser(interpolation=None)
    for block in code_blocks(GUIDE, "ini"):
        units.read_string(block)
    arguments = parser().parse_args(shlex.split(units["Service"]["ExecStart"])[1:])
    assert arguments.command == "export"
    assert (
        units["Path"]["PathChanged"] == units["Unit"]["ConditionPathExists"] == f"{arguments.folder}/{NEWEST}"
    )
    assert arguments.file.startswith(f"/var/lib/{units['Service']['StateDirectory']}/")
