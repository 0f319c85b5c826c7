"""The output of `roleml sweep` about its runs. They run in this process."""

from __future__ import annotations

import csv
import itertools
import re
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from roleml.cli.main import main
from roleml.runs.folder import CONFIG, LOG
from roleml.shared.yaml_files import load_yaml, save_yaml
from roleml.simulation.sweep.plan import PlannedRun
from tests.runs.application import write

SWEEP = ["sweep", "toy.yaml", "--jobs=1", "--set=value=0.25,0.75"]


def carried_out(runs: list[PlannedRun], *_: object) -> Iterator[tuple[PlannedRun, int]]:
    for run in runs:
        run.prepare()
        code = main(["simulate", str(run.folder / CONFIG), "-q", "-o", str(run.folder)])
        (run.folder / LOG).write_text("one\ntwo\nthree\nfour\n", encoding="utf-8")
        yield run, code


@pytest.fixture(autouse=True)
def _project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each run takes a minute."""
    write(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("roleml.simulation.sweep.pool.carried_out", carried_out)
    clock = SimpleNamespace(monotonic=itertools.count(1000, 60).__next__)
    monkeypatch.setattr("roleml.cli.sweep.command.time", clock)


def said(capsys: pytest.CaptureFixture[str]) -> list[str]:
    return re.findall(r"^roleml sweep: (.*(?:\n  \w+$)*)", capsys.readouterr().err, re.MULTILINE)


def test_a_sweep_tells_its_progress_and_continues_with_new_values(capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*SWEEP, "--set=value=0.5"]) == 0
    assert said(capsys) == [
        "3 runs, 1 at a time",
        "1/3 value=0.25,seed=0; about 2 min left",
        "2/3 value=0.75,seed=0; about 60 s left",
        "3/3 value=0.5,seed=0",
        "best by val_accuracy (0.75): value=0.75",
    ]
    assert main([*SWEEP, "--set=value=0.875"]) == 0
    assert said(capsys) == [
        "2 of 3 runs are complete already; --again repeats them",
        "1 run, 1 at a time",
        "1/1 value=0.875,seed=0",
        "best by val_accuracy (0.875): value=0.875",
    ]


def edit_code() -> None:
    with Path("toy_runs.py").open("a", encoding="utf-8") as file:
        file.write("CHANGED = True\n")


def files_of_sweep() -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path("runs/sweep-toy").rglob("*") if path.is_file()}


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("remedy", [["--again"], ["-o", "other"]])
def test_a_sweep_refuses_runs_of_code_that_was_edited(capsys: pytest.CaptureFixture[str], remedy) -> None:
    assert main(SWEEP) == 0
    before = files_of_sweep()
    edit_code()
    capsys.readouterr()
    assert main([*SWEEP, "--set=value=0.5"]) == 2
    table, error = capsys.readouterr()
    assert "(toy_runs.py has been edited); add --again to repeat the runs, or -o with another folder" in error
    assert (table, files_of_sweep()) == ("", before)
    assert main([*SWEEP, *remedy]) == 0
    assert "2 runs, 1 at a time" in said(capsys)


def test_an_edit_during_a_sweep_gives_no_table(capsys: pytest.CaptureFixture[str], monkeypatch) -> None:
    def with_edits(runs: list[PlannedRun], *_: object) -> Iterator[tuple[PlannedRun, int]]:
        for ended in carried_out(runs):
            edit_code()
            yield ended

    monkeypatch.setattr("roleml.simulation.sweep.pool.carried_out", with_edits)
    assert main(SWEEP) == 2
    table, error = capsys.readouterr()
    assert "toy_runs.py changed during the sweep; add --again" in error
    assert "accuracy" not in table


def test_failed_runs_are_shown_with_the_end_of_their_logs(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sweep", "toy.yaml", "--set=note=fail"]) == 1
    log = Path("runs", "sweep-toy", "note=fail,seed=0", LOG)
    assert said(capsys)[1:] == [f"1/1 note=fail,seed=0 failed; see {log}\n  two\n  three\n  four"]


def test_the_csv_has_a_setting_under_its_written_and_its_short_name() -> None:
    assert main(["sweep", "toy.yaml", "--jobs=1", "--set=boss.value=0.25,0.75", "--csv=table.csv"]) == 0
    rows = csv.DictReader(Path("table.csv").read_text().splitlines())
    assert [(row["boss.value"], row["value"]) for row in rows] == [("0.25", "0.25"), ("0.75", "0.75")]


def test_the_runs_of_an_earlier_version_are_used(capsys: pytest.CaptureFixture[str]) -> None:
    """They have no run.json, no seed for the test data, and other names for some folders."""
    config = load_yaml("digits.yaml")
    config["roles"]["client.*"]["trainer"]["impl"]["dataset"]["constructor_args"]["seed"] = 0
    save_yaml(Path("digits.yaml"), config)
    sweep = ["sweep", "digits.yaml", "--jobs=1", "--set=algorithm={type: fedavg}", "--seeds=2", "-o", "old"]
    assert main(sweep) == 0
    for seed, folder in enumerate(sorted(Path("old").glob("*seed*"))):
        (folder / "run.json").unlink()
        config = load_yaml(folder / CONFIG)
        config["roles"]["server"]["coordinator"]["impl"]["dataset"]["constructor_args"].pop("seed", None)
        save_yaml(folder / CONFIG, config)
        folder.rename(f"old/algorithm=fedavg(),seed={seed}")
    capsys.readouterr()
    assert main(sweep) == 0
    assert said(capsys)[0].startswith("2 of 2 runs are complete already")
