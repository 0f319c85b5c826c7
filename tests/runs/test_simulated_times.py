"""Reports, comparisons, lists and trackers say that the times of a virtual clock are simulated."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import pytest

from roleml import runs
from roleml.cli.main import main
from roleml.library.recorder.logs import LogFile, LogLine
from roleml.runs.log_times import log_time
from roleml.runs.reading.reader import Reader
from roleml.runs.report.page import html
from roleml.runs.run import Run
from roleml.runs.tracking import tracked
from roleml.shared.waiting import VIRTUAL_EPOCH_S

HOUR_S = 3600


@pytest.fixture(autouse=True)
def _empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def record(name, round_s, clock="virtual", state="complete"):
    """Record four of five rounds, in which a client works for half of the time."""
    settings = {"kind": name, "experiment": {"clock": clock}}
    run = Run(Path("runs", name), name, settings=settings, seed=0, state=state, began="2026-03-04T05:06:07")
    run.folder.mkdir(parents=True)
    rows = []
    for step in range(1, 5):
        at = {"time": VIRTUAL_EPOCH_S + step * round_s, "step": step}
        done = {"val_accuracy": step / 5, "total_seconds": step * round_s, "steps": 5}
        rows.append({**at, "source": "client/trainer", "seconds": round_s / 2})
        rows.append({**at, "source": "server/coordinator", "participants": ["client/trainer"], **done})
    (run.folder / "record.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    times = {"began": VIRTUAL_EPOCH_S, "ended": VIRTUAL_EPOCH_S + 4 * round_s}
    (run.folder / "actors.json").write_text(json.dumps(times))
    (run.folder / "outcome.json").write_text(json.dumps({"real_seconds": 12.5}))
    line = LogLine(time=VIRTUAL_EPOCH_S + round_s, actor="client", level="INFO", logger="x", text="done")
    log = LogFile()
    log.write(run.folder, [line])
    log.close()
    run.save()
    return run


def words(page):
    return re.sub(r"(?s)<(style|script)>.*?</\1>|<[^>]*>", " ", page)


def test_a_report_has_the_real_date_and_simulated_times(capsys):
    run = Reader(record("week", 42 * HOUR_S).folder).read()
    text = words(html(run))
    for expected in ("began 2026-03-04 05:06:07", "7.0 d simulated in 12.5 s", " 6 d ", "+1d 18:00:00.000"):
        assert expected in text
    assert re.search(
        r"mean \(h\)\s+longest \(h\)\s+total \(d\) .*client/trainer\s+4\s+21.000\s+21.000\s+3.50\s+50 %", text
    )
    assert "2001" not in text
    assert " left " not in words(html(run, live="page"))  # the pace in simulated time tells no real time
    assert main(["logs", "runs/week"]) == 0
    assert capsys.readouterr().out == "+1d 18:00:00.000 client INFO [x] done\n"


def test_a_record_without_an_end_gives_a_lower_bound_of_the_time():
    folder = record("stuck", HOUR_S, state="failed").folder
    (folder / "actors.json").write_text(json.dumps({"began": VIRTUAL_EPOCH_S}))
    (folder / "outcome.json").unlink()
    assert " at least 4.0 h simulated " in words(html(Reader(folder).read()))


def test_nobody_is_missing_in_rounds_that_take_no_time():
    (share,) = Reader(record("instant", 0).folder).read().shares()
    assert (share.asked, share.missing) == (4, 0)


def test_the_time_of_a_log_is_rounded_as_a_whole():
    assert log_time(VIRTUAL_EPOCH_S + 86_399.9996, virtual=True) == "+1d 00:00:00.000"
    assert log_time(VIRTUAL_EPOCH_S + 61.25, virtual=True) == "+00:01:01.250"


@pytest.mark.parametrize(
    ("round_s", "symbol", "plural"),
    [(1, "s", "seconds"), (60, "min", "minutes"), (HOUR_S, "h", "hours"), (24 * HOUR_S, "d", "days")],
)
def test_a_comparison_has_a_fitting_unit(round_s, symbol, plural):
    folders = [record("slow", round_s).folder, record("fast", round_s / 2).folder]
    table = runs.compare(folders, target=0.6)
    header, *lines = str(table).splitlines()
    assert header.endswith(f"simulated {plural} to target")
    assert {line.split()[0]: line.split()[-1] for line in lines} == {"slow": "3.00", "fast": "1.50"}
    assert {row["kind"]: (row["seconds to target"], row["clock"]) for row in table.rows()} == {
        "slow": (3 * round_s, "virtual"),
        "fast": (1.5 * round_s, "virtual"),
    }
    assert f"total simulated {plural}" in str(runs.compare(folders))
    (axes,) = table.plot(x="seconds").axes
    assert axes.get_xlabel() == f"simulated training time ({symbol})"
    assert [list(line.get_xdata()) for line in axes.lines if line.get_label() == "slow"] == [[1, 2, 3, 4]]


def test_real_and_simulated_times_are_compared_with_a_warning(capsys):
    table = runs.compare([record("one", HOUR_S).folder, record("other", 1, "real").folder])
    assert "warning: times are simulated in the run 'one', and real in the others" in str(table)
    assert table.plot(x="seconds").axes[0].get_xlabel() == "real or simulated training time (s)"
    assert main(["runs"]) == 0
    header, *lines = capsys.readouterr().out.splitlines()
    at = header.index("simulated")
    assert sorted(line[at : at + 9].strip() for line in lines) == ["", "4.0 h"]


@pytest.mark.long
@pytest.mark.extra
@pytest.mark.filterwarnings("default")  # a warning of MLflow about SQLAlchemy
def test_a_tracker_gets_real_dates_and_the_simulated_time_as_a_metric(tmp_path, monkeypatch):
    monkeypatch.delenv("MLFLOW_TRACKING_URI", raising=False)
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    from mlflow import MlflowClient

    run, began_s = record("tracked", HOUR_S, state="running"), time.time()
    with tracked(run, ["mlflow"], ["trainer"], []):
        pass
    client = MlflowClient(f"sqlite:///{tmp_path}/runs/mlflow.db")
    known = run.details["trackers"]["mlflow"]["id"]
    history = client.get_metric_history(known, "server/coordinator/simulated_seconds")
    assert [each.value for each in history] == [HOUR_S * n for n in range(1, 5)]
    assert all(began_s - 1 <= each.timestamp / 1000 <= time.time() + 1 for each in history)
