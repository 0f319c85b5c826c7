"""Lists and comparisons do not parse the record of a run that has ended, and show what the record says."""

from __future__ import annotations

import json
import math
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pandas as pd
import pytest

import roleml
from roleml import federated
from roleml.cli.main import main
from roleml.core.context import RoleInstanceID
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.recorder.entries import RECORD, Entry, RecordReader
from roleml.runs.compare.recorded_run import RecordedRun, read_run
from roleml.runs.finding import runs_in
from roleml.runs.folder import SCORE_CACHE
from roleml.runs.listing import table
from roleml.runs.reading.curves import Curves
from roleml.runs.reading.reader import Reader
from roleml.runs.report.page import write_page
from roleml.runs.run import Run
from tests.runs.application import simulate

pytestmark = pytest.mark.usefixtures("project")


def test_ended_runs_show_the_same_without_their_records_being_parsed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def shown() -> list[str]:
        capsys.readouterr()
        assert main(["runs"]) == 0
        return [capsys.readouterr().out, *(repr(read_run(run.folder)) for run in runs_in())]

    federated.train("mlp", "digits", clients=3, rounds=2, quiet=True)
    simulate("toy", "--clock", "virtual")
    simulate("toy", note="fail", code=1)
    with monkeypatch.context() as patch:
        patch.delattr(RecordReader, "new")
        cached = shown()
    for run in runs_in():
        (run.folder / SCORE_CACHE).unlink()
    assert shown() == cached
    assert not list(Path().rglob(SCORE_CACHE)), "reading changes no folder"


def test_the_end_of_a_run_and_a_report_each_parse_the_record_once(monkeypatch: pytest.MonkeyPatch) -> None:
    parsed: list[str] = []
    parse = Entry.of_json
    monkeypatch.setattr(Entry, "of_json", lambda line: parsed.append(line) or parse(line))
    federated.train("mlp", "digits", clients=3, rounds=2, quiet=True, output="run")
    lines = Path("run", RECORD).read_text().splitlines(keepends=True)
    assert parsed == lines
    assert main(["report", "run"]) == 0
    assert parsed == 2 * lines


def test_a_change_between_reading_and_caching_counts() -> None:
    folder = simulate("toy", value=0.25).folder
    stored = Reader(folder, keeps_steps=True).read()
    edit_record(folder)
    write_page(stored)
    assert "val_accuracy 0.75" in table(runs_in())


def test_cached_curves_are_the_means_that_pandas_finds_in_the_record() -> None:
    run = simulate("digits")
    rows = pd.read_json(run.folder / RECORD, lines=True, precise_float=True)
    expected = rows[rows["source"].str.endswith("/trainer")].groupby("step")["seconds"].mean()
    assert read_run(run.folder).curves["trainer.seconds"] == pytest.approx(expected.to_dict())


def test_a_list_does_not_read_the_cached_curves(monkeypatch: pytest.MonkeyPatch) -> None:
    run = simulate("toy", value=0.25)
    stamp, cells, _ = (run.folder / SCORE_CACHE).read_text().splitlines(keepends=True)
    (run.folder / SCORE_CACHE).write_text(stamp + cells)
    monkeypatch.delattr(RecordReader, "new")
    assert "val_accuracy 0.25" in table([run])


def edit_record(folder: Path) -> None:
    file = folder / RECORD
    file.write_text(file.read_text().replace('"val_accuracy": 0.25', '"val_accuracy": 0.75'))


def edit_result(folder: Path) -> None:
    replace(Run.read(folder), result={"val_accuracy": 0.75}).save()


@pytest.mark.parametrize(
    ("change", "best"),
    [
        (edit_record, "val_accuracy 0.75"),
        (edit_result, "val_accuracy 0.75"),
        (lambda folder: (folder / "gaps.txt").write_text("lost\n"), "0.25 (the record has gaps)"),
        (lambda folder: (folder / RECORD).write_text("{\n"), "the record cannot be read"),
    ],
)
def test_a_change_after_the_end_counts(change: Callable[[Path], object], best: str) -> None:
    change(simulate("toy", value=0.25).folder)
    assert best in table(runs_in())


def test_another_release_ignores_the_cache_until_it_writes_the_report(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    run = simulate("toy", value=0.25)
    file = run.folder / SCORE_CACHE
    file.write_text(file.read_text().replace("val_accuracy 0.25", "an older choice"))
    monkeypatch.setattr(roleml, "__version__", "9.0.0")
    assert "val_accuracy 0.25" in table([run])
    assert main(["report", str(run.folder)]) == 0
    monkeypatch.delattr(RecordReader, "new")
    assert "val_accuracy 0.25" in table([run])


@pytest.mark.parametrize(("right", "wrong"), [("0.25", "0.75"), ('"in_rounds"', '"unknown_field"')])
def test_the_report_rebuilds_a_wrong_cache_from_the_record(right: str, wrong: str) -> None:
    run = simulate("toy", value=0.25)
    file = run.folder / SCORE_CACHE
    whole = file.read_text()
    assert right in whole
    file.write_text(whole.replace(right, wrong))
    assert main(["report", str(run.folder)]) == 0
    assert file.read_text() == whole


def test_a_cache_that_is_cut_off_anywhere_changes_nothing() -> None:
    run = simulate("toy")
    file = run.folder / SCORE_CACHE
    whole, expected = file.read_bytes(), (table([run]), read_run(run.folder))
    for end in range(0, len(whole), 23):
        file.write_bytes(whole[:end])
        assert (table([run]), read_run(run.folder)) == expected


def test_a_cache_that_cannot_be_written_does_not_fail_the_report() -> None:
    run = simulate("toy", value=0.25)
    (run.folder / SCORE_CACHE).unlink()
    (run.folder / SCORE_CACHE).mkdir()
    assert main(["report", str(run.folder)]) == 0
    assert "val_accuracy 0.25" in table([run])


def test_a_copied_run_and_one_that_is_set_aside_keep_their_caches(monkeypatch: pytest.MonkeyPatch) -> None:
    for value in (0.25, 0.75):
        simulate("toy", "--output", "runs/same", value=value)
    shutil.copytree("runs/same", "runs/copy")
    monkeypatch.delattr(RecordReader, "new")
    assert sorted(read_run(run.folder).last_value("val_accuracy") for run in runs_in()) == [0.25, 0.75, 0.75]


def test_odd_steps_values_and_caveats_survive_the_cache() -> None:
    run = Run(Path("run"), "1")
    caveat = Caveat(CaveatKind.CLASSES_NOT_TESTED, ("é",), ("north",), may_be_forgotten=True)
    curves = {"loss": {1: math.nan, 2.0: math.inf, 2.5: 0.1 + 0.2}}
    recorded = RecordedRun(
        run.folder, None, curves, ["loss"], run, ["lost"], "a", True, [caveat], "1 s", True
    )
    restored = RecordedRun.of_plain(run, json.loads(json.dumps(recorded.to_plain())))
    assert repr(restored) == repr(recorded)
    assert str(restored.caveats[0]) == str(caveat)


def test_a_continued_run_replaces_the_step_from_which_it_continues() -> None:
    curves, server = Curves(), RoleInstanceID("server", "coordinator")
    for step, values in [
        (1, {"loss": 9}),
        (2, {"loss": 8}),
        (1, {"steps": 2, "participants": []}),
        (1, {"loss": 5}),
    ]:
        curves.add(Entry(0, server, step, values))
    assert curves.means()["coordinator", "loss"] == {1: 5}
