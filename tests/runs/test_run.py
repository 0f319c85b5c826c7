"""A run has its own folder, a state, and all that is needed to trace its numbers."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import numpy as np
import pytest

from roleml import runs
from roleml.cli.main import main
from roleml.library.recorder.entries import read_record
from roleml.runs.compare.comparison import compare
from roleml.runs.compare.recorded_run import RecordedRun
from roleml.runs.compare.table import to_text
from roleml.runs.finding import find_folder, runs_in
from roleml.runs.reading.reader import Reader
from roleml.runs.run import Run
from roleml.shared.usage import CommandError
from tests.programs import Program
from tests.runs.application import TOY, simulate

pytestmark = pytest.mark.usefixtures("project")


def test_a_run_describes_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["/bin/roleml", "simulate", "--broker", "amqp://me:secret@host"])
    own = simulate("toy", "--seed", "3", value=0.25)
    assert re.fullmatch(r"runs/\d{8}-\d{6}-toy", str(own.folder))
    assert (own.state, own.seed, own.command) == (
        "complete",
        3,
        "roleml simulate --broker amqp://me:...@host",
    )
    assert own.settings["profiles"][0]["roles"]["boss"]["options"] == {
        "value": 0.25,
        "note": "",
        "workers": 1,
    }
    assert own.versions["numpy"] == np.__version__
    with zipfile.ZipFile(own.folder / "code.zip") as archive:
        assert archive.read(f"{own.code_hash}/toy_runs.py").decode() == TOY


def test_runs_of_other_code_are_told_apart() -> None:
    git = ["git", "-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false"]
    for command in ("init -q", "add .", "commit -qm first"):
        subprocess.run([*git, *command.split()], check=True)
    commit = subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip()
    first = simulate("toy")
    Path("toy_runs.py").write_text(TOY.replace("1 - self", "10 - self"))
    second = simulate("toy")
    assert [(each.code["commit"], each.code["changed"]) for each in (first, second)] == [
        (commit, False),
        (commit, True),
    ]
    assert {row["code"]: row["accuracy"] for row in runs.compare().rows()} == {
        first.code_hash: 0.5,
        second.code_hash: 9.5,
    }


def test_an_earlier_run_stays_whole_beside_its_folder(capsys: pytest.CaptureFixture[str]) -> None:
    with Run.begin(Path("runs/1")) as first:
        (first.folder / "best.pt").write_text("first")
    Path("runs/1/input.csv").touch()
    os.utime("runs/1/input.csv", (0, 0))
    for value in (0.25, 0.75):
        simulate("toy", "-o", "runs/1", value=value)
    oldest, older, newest = runs_in()
    assert f"the earlier run of runs/1 is now in {older.folder}\n" in capsys.readouterr().err
    assert list(Path("runs").glob("*/best.pt")) == [oldest.folder / "best.pt"]
    assert (
        list(Path("runs").glob("*/input.csv")) == [newest.folder / "input.csv"] == [Path("runs/1/input.csv")]
    )
    for each, value in ((older, 0.25), (newest, 0.75)):
        assert [entry.values["val_accuracy"] for entry in read_record(each.folder / "record.jsonl")] == [
            value
        ] * 2


def test_a_run_in_the_folder_of_the_project_leaves_its_files_alone() -> None:
    shutil.copy("toy.yaml", "config.yaml")
    for value in (0.25, 0.75):
        simulate("config", "-o", ".", value=value)
    assert Path("config.yaml").read_text() == Path("toy.yaml").read_text()
    assert len(runs_in()) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("end", "reason"), [("kill", "its process is gone"), ("interrupt", None)])
def test_an_interrupted_run_is_left_out(
    project: Path, capsys: pytest.CaptureFixture[str], end: str, reason: str | None
) -> None:
    with Program(
        project, "roleml", "simulate", "toy.yaml", "-q", "-o", "runs/1", "--set", "value=0"
    ) as program:
        program.line_with("waiting")
        assert simulate("toy", "-o", "runs/1", code=2).state == "running"
        assert "another run is writing to runs/1" in capsys.readouterr().err
        getattr(program, end)()
        program.end()
    assert [(each.state, each.reason) for each in runs_in()] == [("interrupted", reason)]
    complete = simulate("toy")
    assert [(row["ids"], row["accuracy"]) for row in runs.compare().rows()] == [(complete.id, 0.5)]
    assert "skipped: runs/1 (interrupted" in str(runs.compare())


def test_runs_are_listed_and_found_by_id(capsys: pytest.CaptureFixture[str]) -> None:
    first, failed = (
        simulate("toy", "-o", "a", value=0.25, note="x"),
        simulate("toy", "-o", "b", note="fail", code=1),
    )
    assert "toy_runs.py, line" in failed.reason
    capsys.readouterr()
    assert main(["runs"]) == 0
    _, one, two, _, why = capsys.readouterr().out.splitlines()
    assert one.split() == f"{first.id} a complete 2 val_accuracy 0.25 value=0.25 note=x".split()
    assert two.split()[:3] == [failed.id, "b", "failed"]
    assert why.endswith("the disk is full")
    for command, text in (
        (f"logs {first.id[:6]}", "value is 0.25"),
        ("logs last", "value is 0.5"),
        ("report last", "b/report.html"),
    ):
        assert main(command.split()) == 0
        assert text in capsys.readouterr().out
    with pytest.raises(CommandError, match="none of these runs is complete"):
        runs.compare("last")
    with pytest.raises(CommandError, match="no run with this id"):
        find_folder("nothing")


def test_runs_are_grouped_by_their_real_settings() -> None:
    simulate("toy")
    simulate("toy")
    simulate("toy", "--seed", "1", "--stack", "2", value=0.5)  # the default, written out
    simulate("toy", workers=2)  # the role's own option
    (simulate("toy", "--seed", "2").folder / "gaps.txt").write_text("client1 was not heard\n")
    table = runs.compare()
    assert [(row["workers"], row["runs"], row["accuracy"]) for row in table.rows()] == [
        ("1", 2, 1.0),
        ("2", 1, 0.5),
    ]
    assert "the same settings, seed and results" in str(table)
    assert "client1 was not heard" in str(table)


def test_a_mean_of_fewer_runs_says_so() -> None:
    both = [RecordedRun(Path(name), {}, {name: {1: 0.5}}, [name]) for name in "ab"]
    assert to_text(compare(both)).splitlines()[1] == "2     0.5000 (n=1)  0.5000 (n=1)"


def test_a_recording_continues_only_a_recording() -> None:
    ids = [simulate("toy", "-o", "a").id]
    for _ in range(2):
        with Run.begin_or_resume(Path("a"), "record") as own:
            ids.append(own.id)
    assert ids[0] != ids[1] == ids[2]


def test_a_damaged_run_does_not_hide_the_others(caplog: pytest.LogCaptureFixture) -> None:
    (simulate("toy", "-o", "a").folder / "run.json").write_text("{")
    assert [simulate("toy")] == runs_in()
    assert "a/run.json cannot be read" in caplog.text
    assert simulate("toy", "-o", "a").folder == Path("a")


def test_another_configuration_of_the_user_is_not_replaced(capsys: pytest.CaptureFixture[str]) -> None:
    shutil.copy("digits.yaml", "config.yaml")
    assert main(["simulate", "toy.yaml", "-o", "."]) == 2
    assert "would replace your file config.yaml" in capsys.readouterr().err
    assert Path("config.yaml").read_text() == Path("digits.yaml").read_text()


def test_the_second_of_two_commands_has_the_final_value() -> None:
    own = simulate("digits", "-c", "call coordinator run", "-c", "call coordinator run num_rounds=1")
    assert runs.compare().rows()[0]["loss"] == own.result["loss"]
    curves = Reader(own.folder).read().curves()
    (loss,) = (each for each in curves if (each.role, each.name) == ("coordinator", "loss"))
    assert loss.series == {"server": [(1, own.result["loss"])]}


def test_a_mean_that_is_not_over_seeds_has_a_warning() -> None:
    first, second = simulate("toy"), simulate("toy", "--seed=1")
    assert "warning" not in str(runs.compare())
    shutil.copy(first.folder / "record.jsonl", second.folder)
    assert f"{first.id}, {second.id} have different seeds, but the same results" in str(runs.compare())
    third = simulate("toy", "--seed=1")
    assert f"{second.id}, {third.id} have the same settings, code and seed" in runs.compare().to_latex()


def test_a_simulation_runs_without_a_record_if_the_default_folder_cannot_be_made(
    capsys: pytest.CaptureFixture[str],
) -> None:
    Path("runs").write_text("a file")
    assert main(["simulate", "toy.yaml", "-q"]) == 0
    assert "the run is not recorded: cannot use runs" in capsys.readouterr().err
    assert Path("runs").read_text() == "a file"
