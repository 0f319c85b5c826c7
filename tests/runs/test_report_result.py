"""The top of a report, its bands, and its cost for long runs."""

from __future__ import annotations

import math
import re
from html import unescape
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from roleml.cli.main import main
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.logs import LogLine
from roleml.library.recorder.record import Record
from roleml.runs.reading.curves import MOST_POINTS
from roleml.runs.reading.digest import Digester
from roleml.runs.reading.reader import Reader
from roleml.runs.report.page import html
from roleml.runs.run import Run
from tests.actors import at


def round_of(step: int, **values: Any) -> Entry:
    return Entry(100.0 + step, at("s/coordinator"), step, {"participants": ["c/t"], "bytes": 8, **values})


def recorded(folder: Path, *entries: Entry, result: Any = None, settings: Any = None) -> Run:
    with Run.begin(folder, settings=settings) as run, Record(folder) as record:
        for entry in entries:
            record.add(entry)
        run.result = result
    return run


def words(folder: Path, section: str = "summary") -> str:
    body = html(Reader(folder).read()).partition(f'id="{section}">')[2].partition("</section>")[0]
    return unescape(" ".join(re.sub("<[^>]*>", " ", body).split()))


def test_the_chosen_model_leads_and_not_the_last(tmp_path: Path) -> None:
    dataset = {"constructor": "digits", "constructor_args": {"part": "test"}}
    settings = {"roles": {"s": {"coordinator": {"impl": {"dataset": dataset}}}}}
    rounds = [round_of(step, accuracy=value) for step, value in enumerate([0.5, 0.875, 0.625], 1)]
    recorded(tmp_path, *rounds, result={"accuracy": 0.875, "round": 1}, settings=settings)
    top = words(tmp_path)
    assert "The best model: round 2 of 3 on the server's test data: digits, part test 0.875 accuracy" in top
    assert "0.625" not in top
    assert "may be optimistic." in top


def test_the_test_comes_before_the_validation_and_has_its_classes(tmp_path: Path) -> None:
    test = {"test_f1": 0.7, "test_confusion": [[5, 2], [3, 4]], "test_per_class": {"recall": [0.25, 0.75]}}
    tested = Entry(103.0, at("s/coordinator"), 2, {**test, "chosen_step": 1})
    recorded(tmp_path, round_of(1, val_f1=0.9), round_of(2, val_f1=0.8), tested, result={"val_f1": 0.9})
    assert words(tmp_path).endswith(
        "round 1 of 2 on the server's test data 0.7 test_f1 on the server's validation data 0.9 val_f1"
    )
    assert "0 1 0 5 2 1 3 4 Rows are true" in words(tmp_path, "classes")
    assert "class recall 0 0.25 1 0.75" in words(tmp_path, "classes")
    with Run.resume(tmp_path), Record(tmp_path) as record:
        record.add(round_of(3, val_f1=0.6))
        assert words(tmp_path).endswith("The latest round: 3 on the server's validation data 0.6 val_f1")


def test_trees_are_measured_at_the_clients(tmp_path: Path) -> None:
    tested = Entry(103.0, at("s/coordinator"), 1, {"test_f1": 0.7, "chosen_step": 1})
    settings = {"roles": {"s": {"coordinator": {"class": "tree-server"}}}}
    recorded(tmp_path, round_of(1, val_f1=0.9), tested, settings=settings)
    assert words(tmp_path).endswith(
        "on the clients' test data 0.7 test_f1 on the clients' validation data 0.9 val_f1"
    )


def test_nothing_is_claimed_about_the_data_or_round_of_an_own_algorithm(tmp_path: Path) -> None:
    entries = [Entry(101.0, at("s/boss"), 4, values) for values in ({"<b>": 0.5}, {"loss": 2.0})]
    recorded(tmp_path, *entries, result={"round": 2, "best": 0.75})
    assert words(tmp_path).endswith(
        "The last step: 4 logged by boss 0.5 <b> 2 loss returned by the last command 0.75 best"
    )


def test_a_failure_and_gaps_come_before_the_numbers(tmp_path: Path) -> None:
    run = Run.begin(tmp_path)
    with Record(tmp_path) as record:
        record.add(round_of(1, loss=0.5))
        record.add_gap("it lacks 3")
    run.end("failed", "<disk> is full")
    assert "The run failed <disk> is full The record is incomplete it lacks 3 The latest" in words(tmp_path)


def test_a_run_that_failed_before_its_record_has_a_report(tmp_path: Path) -> None:
    Run.begin(tmp_path).end("failed", "no data")
    assert words(tmp_path).endswith("The run failed no data")


def test_a_metric_over_clients_is_one_curve_with_a_band() -> None:
    spread = {"": 5, ".q1": 3, ".median": 4, ".q3": 7, ".worst": 1, ".count": 9}
    rounds = [round_of(n, **{f"clients.f1{end}": n * x for end, x in spread.items()}) for n in (1, 2)]
    (curve,) = [each for each in Digester().add(rounds).curves if each.name != "bytes"]
    assert (curve.name, curve.series["mean"], curve.series["worst client"]) == (
        "clients.f1",
        [(1, 5), (2, 10)],
        [(1, 1), (2, 2)],
    )
    assert list(curve.bands.values()) == [([(1, 3), (2, 6)], [(1, 7), (2, 14)])]


def test_many_actors_are_their_mean_with_a_band() -> None:
    entries = [Entry(1.0, at(f"c{i}/t"), step, {"loss": i * step}) for step in (1, 2) for i in range(11)]
    (curve,) = Digester().add(entries).curves
    assert curve.series == {"mean of 11": [(1, 5), (2, 10)]}
    assert list(curve.bands.values()) == [([(1, 0), (2, 0)], [(1, 10), (2, 20)])]


def test_a_long_curve_has_few_points_and_keeps_its_spike() -> None:
    odd = {1234: 99.0, 2000: math.nan, 4999: 0.5}
    (curve,) = Digester().add(Entry(1.0, at("a/t"), n, {"loss": odd.get(n, 1.0)}) for n in range(5000)).curves
    assert MOST_POINTS / 2 <= len(curve.series["a"]) <= MOST_POINTS
    ((_, high),) = curve.bands.values()
    assert max(high, key=lambda point: point[1]) == (pytest.approx(1234, abs=16), 99.0)
    assert (curve.last, curve.left_out) == ([0.5], 1)


def test_an_entry_that_is_written_after_its_round_is_not_missing() -> None:
    (share,) = Digester().add([round_of(1), round_of(2), round_of(3), Entry(101.5, at("c/t"), 1, {})]).shares
    assert (share.asked, share.missing) == (3, 2)


def test_a_refresh_reads_only_what_is_new_and_gives_the_same_page(tmp_path: Path) -> None:
    reader = Reader(tmp_path)
    with Record(tmp_path) as record, mock.patch.object(Entry, "of_json", wraps=Entry.of_json) as parse:
        for step in range(1, 6):
            record.add(round_of(step, loss=1 / step, seconds=0.5))
            record.add_log(LogLine(100.0 + step, "s", "INFO", "roleml", f"line {step}"))
            page = html(reader.read())
    assert (parse.call_count, page.count("line 1<")) == (5, 1)
    assert page == html(Reader(tmp_path).read())


def test_a_reader_does_not_mix_two_runs_of_one_folder(tmp_path: Path) -> None:
    reader = Reader(tmp_path / "run")
    for name in ("a", "b"):
        recorded(tmp_path / "run", round_of(1, **{name: 1.0}))
        assert reader.read().digest.names == {"bytes", name}


def test_the_command_takes_an_id_or_the_last_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    first, _ = recorded(Path("runs/a")), recorded(Path("runs/b"))
    assert [main(["report", *name]) for name in ([first.id], ["last"], [], ["nothing"])] == [0, 0, 0, 2]
    assert [Path(line).parent.name for line in capsys.readouterr().out.splitlines()] == ["a", "b", "b"]
