"""`experiment.result`: the value of one role's `run()` as the result of a run."""

from __future__ import annotations

import json
import math
import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import yaml

from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.core.context import RoleInstanceID
from roleml.experiments.checks.files import check_file
from roleml.experiments.checks.launches import read_launches
from roleml.experiments.outcome import MOST_RESULT_BYTES, run_result
from roleml.hub.at_user.fetched_result import report_lines
from roleml.runs.reading.reader import Reader
from roleml.simulation import Experiment, RunEndedError, run

ROLES = """
import os, threading, time
import numpy as np
import roleml.essentials as rml

class Idle(rml.Role):
    pass

class Scoring(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self, x=1, work_s=0):
        super().__init__()
        self.x, self.work_s = x, work_s

    def run(self):
        time.sleep(self.work_s)
        self.metrics.log(0, x=self.x)
        return {"cost": np.float32(self.x / 2), "count": np.int64(42), "who": self.profile.name}

class Local(Scoring):
    def run(self):
        return {"pid": os.getpid()}

class Locking(Scoring):
    def run(self):
        return {"lock": threading.Lock()}

class Long(Scoring):
    def run(self):
        return {"text": "<b>" * 10_000}
"""
ROLE = RoleInstanceID("center", "learner")
RESULT = {"cost": 0.5, "count": 42, "who": "a2"}
FORMS = pytest.mark.parametrize("form", ["list", "run configuration"])


@pytest.fixture(autouse=True)
def _folder_with_roles(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("result_roles.py").write_text(ROLES)


def written(form: str = "list", cls: str = "Scoring", work_s: float = 0, **section: Any) -> str:
    """Write a file with the actors a1 and a2, whose result is that of a2 by default. Return its name."""
    role = {"class": f"result_roles.{cls}", "options": {"x": 1, "work_s": work_s}}
    roles = {"main": role, "idle": "result_roles.Idle"}
    config: dict[str, Any] = {"profiles": [{"name": "a", "count": 2}], "roles": {"a.*": roles}}
    if form == "list":
        config = {"profiles": [{"name": name, "roles": roles} for name in ("a1", "a2")]}
    config |= {"experiment": {"result": "a2/main", **section}, "fleet": {"elastic": True}}
    Path("app.yaml").write_text(yaml.safe_dump(config))
    return "app.yaml"


def simulated(*arguments: Any, **keys: Any) -> Any:
    return run(Experiment.load(written(*arguments, **keys))).result


def test_numbers_of_numpy_become_those_of_json() -> None:
    value = {"a": np.float32(0.5), "b": (np.bool_(True), np.eye(2, dtype=int)), "c": {np.int64(3): None}}
    assert repr(run_result(ROLE, value)) == repr({"a": 0.5, "b": [True, [[1, 0], [0, 1]]], "c": {"3": None}})
    assert math.isnan(run_result(ROLE, {"loss": np.float32("nan")})["loss"])  # as after a divergence


def test_the_limit_counts_the_bytes_of_the_json() -> None:
    longest = "é" * ((MOST_RESULT_BYTES - len('{"ab": ""}')) // 2)
    assert run_result(ROLE, {"ab": longest}) == {"ab": longest}
    with pytest.raises(RunEndedError, match="it has more than 64 KiB"):
        run_result(ROLE, {"abc": longest})


def circular() -> dict[str, Any]:
    value: dict[str, Any] = {}
    value["self"] = value
    return value


@pytest.mark.parametrize(
    ("value", "reason"),
    [
        (None, "it is None; return a dict"),
        ([1], "it is of the type list; return a dict"),
        ({"a": {1}}, "it is not JSON .*set"),
        ({"a": np.complex64(1)}, "it is not JSON .*complex"),
        ({(1, 2): 1}, "it is not JSON .*tuple"),
        (circular(), "it is not JSON"),
        ({"a": np.broadcast_to(0.0, (10**6, 10**6))}, "it has more than 64 KiB"),
        # Each of these would fill the memory if it were converted before it is measured.
        ({"a": np.empty((10**12, 0))}, "it has more than 64 KiB"),
        ({"a": [np.zeros(60_000)] * 10**6}, "it has more than 64 KiB"),
        ({"a": [[[0] * 10**4] * 10**4] * 10**4}, "it has more than 64 KiB"),
        ({"a": ["x" * 10**7] * 10**4}, "it has more than 64 KiB"),
    ],
)
def test_another_value_gives_an_error_with_the_role_and_the_reason(value: Any, reason: str) -> None:
    with pytest.raises(RunEndedError, match=rf"run\(\) of center/learner .*: {reason}"):
        run_result(ROLE, value)


@FORMS
@pytest.mark.parametrize("clock", ["real", pytest.param("virtual", marks=pytest.mark.slow)])
def test_the_named_role_gives_the_result(form: str, clock: str) -> None:
    assert simulated(form, clock=clock) == RESULT


@FORMS
def test_without_the_key_no_value_counts_and_the_stored_settings_lack_it(form: str) -> None:
    commands = {} if form == "list" else {"commands": []}
    experiment = Experiment.load(written(form, "Locking", **commands))
    del experiment.config["experiment"]["result"]
    outcome = run(experiment, record=Path("run"))
    assert outcome.result is None
    assert "result" not in outcome.run.settings["experiment"]


@pytest.mark.slow
@FORMS
def test_a_role_in_a_worker_process_gives_the_result(form: str) -> None:
    assert simulated(form, "Local", workers=2)["pid"] != simulated(form, "Local")["pid"]
    with pytest.raises(RunEndedError, match=r"a2/main .* is not JSON .*lock"):
        simulated(form, "Locking", workers=2)


@pytest.mark.slow
@FORMS
def test_a_result_survives_a_later_crash_and_a_restarted_run_gives_one(form: str) -> None:
    def crashing(running: list[Any]) -> Any:
        devices = {"a1": {"running": [[0, 1], [20, None]]}, "a2": {"running": running}}
        return simulated(form, work_s=5, clock="virtual", devices=devices)

    assert crashing([[0, 6]]) == RESULT
    assert crashing([[0, 2], [3, None]]) == RESULT
    with pytest.raises(RunEndedError, match="no result, since a2/main has crashed"):
        crashing([[0, 2]])


@FORMS
@pytest.mark.parametrize(
    ("name", "error"),
    [
        ("a2/mian", "the run has no role a2/mian; did you mean 'a2/main'?"),
        ("b/main", "the run has no role b/main"),
        ("conductor/conductor", "the run has no role conductor/conductor"),
        ("a1/idle", "a1/idle has no run()"),
        ("a2", "expected 'actor/role'"),
        ("a2/main/x", "main/x"),
    ],
)
def test_check_and_simulate_name_a_wrong_role(form: str, name: str, error: str) -> None:
    (problem,) = check_file(written(form, result=name)).errors
    assert problem.path == ("experiment", "result")
    assert error in problem.text
    with pytest.raises(ConfigError, match=re.escape(error)):
        simulated(form, result=name)


@FORMS
def test_check_accepts_the_result_and_the_fleet(form: str) -> None:
    assert check_file(written(form)).sorted() == []


def test_a_list_with_a_fleet_is_checked_like_any_list(caplog: pytest.LogCaptureFixture) -> None:
    profiles = [{"name": "a", "roles": {"main": "result_roles.Missing"}}]
    Path("app.yaml").write_text(yaml.safe_dump({"profiles": profiles, "fleet": {"elastc": True}}))
    assert {problem.path[0] for problem in check_file("app.yaml").errors} == {"profiles", "fleet"}
    assert (len(read_launches("app.yaml")), caplog.records) == (1, [])


@pytest.mark.parametrize(
    ("flags", "error"),
    [
        (["--command", "call a1/idle work"], "remove 'result', or the commands"),
        (["--processes", "--broker", "amqp://127.0.0.1:1"], "remove --processes or 'result'"),
    ],
)
def test_a_run_that_cannot_have_this_result_is_refused(
    flags: list[str], error: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["simulate", written("run configuration"), *flags]) == 2
    assert error in capsys.readouterr().err


def test_the_console_the_folder_and_the_report_have_the_result(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["simulate", written(), "-o", "run"]) == 0
    assert "result: cost 0.5000, count 42, who a2" in capsys.readouterr().out
    assert json.loads(Path("run/run.json").read_text())["result"] == RESULT
    page = re.sub(r"(<[^>]+>|\s)+", " ", Path("run/report.html").read_text(encoding="utf-8"))
    assert re.search(r"The result of a2/main cost 0.5 count 42 who \S+a2", page)
    assert "last command" not in page
    assert 'the result of a2/main: cost 0.5, count 42, who "a2"' in report_lines(Reader(Path("run")).read())


def test_a_long_result_is_stored_whole_and_shown_in_part() -> None:
    assert main(["simulate", written(cls="Long"), "-o", "run"]) == 0
    assert json.loads(Path("run/run.json").read_text())["result"] == {"text": "<b>" * 10_000}
    assert 0 < Path("run/report.html").read_text(encoding="utf-8").count("&lt;b&gt;") < 100


@pytest.mark.long
@pytest.mark.slow
def test_a_sweep_compares_the_results(capsys: pytest.CaptureFixture[str]) -> None:
    file = written("run configuration")
    assert main(["sweep", file, "--set", "x=4,2", "-m", "cost", "-m", "count", "-o", "sweep"]) == 0
    head, *rows = map(str.split, capsys.readouterr().out.splitlines())
    assert head == ["x", "runs", "cost", "count"]
    assert [list(map(float, row)) for row in rows] == [[2, 1, 1, 42], [4, 1, 2, 42]]
