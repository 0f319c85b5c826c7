"""The file `run.json`: its states, its limits, and the folders of versions that had none."""

from __future__ import annotations

import json
import os
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from roleml.runs.finding import find_folder
from roleml.runs.folder import CONFIG, OUTCOME, RUN
from roleml.runs.listing import table
from roleml.runs.run import Run, set_aside
from roleml.shared.usage import CommandError

BEGAN = "2020-01-02T03:04:05.000+00:00"
BEGAN_S = datetime.fromisoformat(BEGAN).timestamp()


@pytest.fixture(autouse=True)
def _empty_folder_without_git(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))


def saved(name: str, **facts: Any) -> Run:
    run = Run(Path(name), **{"id": name, "began": BEGAN, "state": "complete", **facts})
    run.folder.mkdir()
    run.save()
    return run


def test_a_running_run_without_its_process_was_interrupted() -> None:
    with Run.begin(Path("live")):
        assert Run.read(Path("live")).state == "running"
    dead = Run.read(saved("dead", state="running").folder)
    assert (dead.state, dead.reason) == ("interrupted", "its process is gone")


def test_a_run_that_has_ended_keeps_its_state() -> None:
    with saved("a", state="running") as run:
        run.end("failed", "told")
    assert (Run.read(run.folder).state, Run.read(run.folder).reason) == ("failed", "told")


def test_a_resumed_run_loses_its_end_and_keeps_its_settings() -> None:
    folder = saved("a", state="failed", reason="why", ended=BEGAN, result=1, settings={"n": 1}).folder
    (folder / OUTCOME).write_text("{}")
    with Run.resume(folder):
        run = Run.read(folder)
    assert (run.state, run.reason, run.ended, run.result, run.settings) == (
        "running",
        None,
        None,
        None,
        {"n": 1},
    )
    assert (len(run.resumed), (folder / OUTCOME).exists()) == (1, False)


@pytest.mark.parametrize(
    ("name", "number", "resume", "same"),
    [
        ("x", 1, True, True),
        ("y", 1, True, False),
        ("x", 2, True, False),
        ("x", 1.0, True, False),
        ("x", 1, False, False),
    ],
)
def test_a_run_is_continued_only_on_request_with_its_name_and_settings(
    name: str, number: float, resume: bool, same: bool
) -> None:
    Run.begin(Path("a"), name="x", settings={"n": 1}).end()
    with Run.begin_or_resume(Path("a"), name, {"n": number}, resume=resume) as run:
        assert (bool(run.resumed), run.earlier is None) == (same, same)


@pytest.mark.parametrize("change", [{"format": 2}, {"state": "paused"}, {"began": "yesterday"}])
def test_a_description_that_is_not_understood_is_refused_and_set_aside_as_damaged(
    change: dict[str, Any],
) -> None:
    run = saved("a")
    (run.folder / RUN).write_text(json.dumps(run.to_json() | change))
    with pytest.raises(CommandError, match=r"run\.json cannot be read"):
        Run.read(run.folder)
    assert set_aside(run.folder) == Path("a.damaged")


@pytest.mark.parametrize(
    ("result", "kept"),
    [("x" * 20_000, "x" * 20_000), ("x" * 20_001, None), ({"loss": 0.5, "model": [0] * 9000}, {"loss": 0.5})],
    ids=["fits", "too long", "with numbers"],
)
def test_of_a_long_result_only_the_numbers_are_described(result: Any, kept: Any) -> None:
    assert Run(Path(), "a", result=result).to_json()["result"] == kept


def test_the_hashes_of_changed_code_are_joined() -> None:
    later = [{"code": {"hash": each}} for each in ("a", None, "b")]
    assert Run(Path(), "x", code={"hash": "a"}, resumed=list(later)).code_hash == "a+b"
    assert Run(Path(), "x").code_hash is None


def test_files_within_a_tick_of_a_run_belong_to_it() -> None:
    folder = saved("a", ended=BEGAN).folder
    for later_s in (-1, -0.01, 0.01, 1):
        (folder / str(later_s)).touch()
        os.utime(folder / str(later_s), (BEGAN_S + later_s,) * 2)
    set_aside(folder)
    assert sorted(os.listdir(folder)) == ["-1", "1"]


@pytest.mark.parametrize(
    ("times", "outcome", "state"),
    [
        ({"began": 1e9}, {}, "interrupted"),
        ({"began": 1e9}, {"result": 1}, "complete"),
        ({"began": 1e9, "ended": 2e9}, {}, "complete"),
        ({}, {}, "complete"),
    ],
)
def test_a_run_of_an_earlier_version_is_described_by_its_files(times: Any, outcome: Any, state: str) -> None:
    for name, content in {
        "actors.json": times,
        OUTCOME: outcome,
        CONFIG: {"experiment": {"seed": 7}},
    }.items():
        Path(name).write_text(json.dumps(content))
        os.utime(name, (1.5e9, 1.5e9))
    run = Run.read(Path())
    assert (run.state, run.seed, run.result, run.time) == (
        state,
        7,
        outcome.get("result"),
        times.get("began", 1.5e9),
    )
    assert (run.ended and datetime.fromisoformat(run.ended).timestamp()) == times.get("ended")


def test_four_characters_of_an_id_find_a_run_if_no_other_has_them() -> None:
    for name, each in {"a": "12345", "b": "12346", "c": "98765"}.items():
        saved(name, id=each)
    assert (find_folder("9876"), find_folder("12346")) == (Path("c"), Path("b"))
    with pytest.raises(CommandError, match="there is no folder 987, and no run with this id"):
        find_folder("987")
    with pytest.raises(CommandError, match="several runs have the id 1234; write a or b"):
        find_folder("1234")


@pytest.mark.parametrize(("count", "usual", "more"), [(6, 6, ""), (8, 0, " and 2 more")])
def test_of_many_differences_a_list_shows_six_unusual_ones(count: int, usual: int, more: str) -> None:
    runs = [
        saved(name, settings={f"k{n}": value for n in range(count)})
        for name, value in zip("abc", (1, 1, 2), strict=True)
    ]
    _, first, _, last = table(runs).splitlines()
    assert first.count("=1") == usual
    assert last.endswith(f"k0=2 k1=2 k2=2 k3=2 k4=2 k5=2{more}")
