"""Recording a run from outside, and the page with its results."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.recording import Recording
from roleml.library.recorder.writers import Writers
from roleml.runs.reading.reader import Link, Run, Span, in_order
from roleml.runs.report.charts import MOST_BARS, MOST_ROWS
from roleml.runs.report.page import html, write
from tests.actors import DEADLINE_S, Actors, at, in_thread

ROOT = Path(__file__).resolve().parents[2]


class Learner(rml.Role):
    metrics = rml.Metrics()

    @rml.Task(expand=True)
    def learn(self, _: rml.RoleInstanceID, epochs: int, weights: Any = None) -> None:
        for epoch in range(1, epochs + 1):
            self.metrics.log(epoch, loss=1 / epoch, seconds=0.01)


@pytest.fixture
def actors() -> Iterator[Actors]:
    actors = Actors()
    yield actors
    actors.stop()


def entry(time: float, source: str, step: int | None = None, **values: Any) -> Entry:
    return Entry(time, rml.RoleInstanceID.of(source), step, values)


def run_of(
    *entries: Entry, actors: Any = None, folder: Path = Path("runs/7"), config: str | None = None
) -> Run:
    return Run(folder, entries, actors or {}, 100.0, 110.0, config)


# recording


def test_metrics_are_recorded_until_the_end_with_a_report_of_each_actor(
    actors: Actors, tmp_path: Path
) -> None:
    for name in ("c1", "c2"):
        actors.start(name, {"learner": Learner()})
    server = actors.start("server", {"idle": Learner()})
    with Recording(actors.broker, tmp_path / "run") as recording:
        recording.follow(["c1", "c2", "server", "nobody"])
        assert {str(each) for each in recording.sources} == {"c1/learner", "c2/learner", "server/idle"}
        for name in ("c1", "c2"):
            task = server.call_task(
                "idle",
                rml.RoleInstanceID(name, "learner"),
                "learn",
                ({"epochs": 50}, {"weights": bytes(999)}),
            )
            task.result(DEADLINE_S)
        recording.finish()
        assert recording.entries == 100
    run = Run.read(tmp_path / "run")
    assert len(run.entries) == 100
    assert set(run.actors) == {"c1", "c2", "server"}
    assert run.began <= run.entries[0].time <= run.ended
    assert [(link.source, link.target) for link in run.links() if link.nbytes == 999] == [
        ("server", "c1"), ("server", "c2")
    ]  # fmt: skip


def test_metrics_from_before_the_recording_are_not_awaited(actors: Actors, tmp_path: Path) -> None:
    client = actors.start("c1", {"learner": Learner()})
    client.call_task("learner", "learner", "learn", ({"epochs": 3}, {})).result(DEADLINE_S)
    with Recording(actors.broker, tmp_path) as recording:
        recording.follow(["c1"])
        client.call_task("learner", "learner", "learn", ({"epochs": 2}, {})).result(DEADLINE_S)
        in_thread(recording.finish).result(DEADLINE_S)
    assert [each.step for each in Run.read(tmp_path).entries] == [1, 2]


def test_an_actor_that_has_left_keeps_its_last_report(actors: Actors, tmp_path: Path) -> None:
    client = actors.start("c1", {"learner": Learner()})
    with Recording(actors.broker, tmp_path) as recording:
        recording.follow(["c1"])
        client.stop()
        recording.finish(timeout_s=DEADLINE_S)
    told = json.loads((tmp_path / "actors.json").read_text(encoding="utf-8"))
    assert told["actors"]["c1"]["roles"]["learner"]["status"] == "READY"


# reading a folder


def test_roles_with_the_same_name_share_a_plot_with_natural_order() -> None:
    run = run_of(
        entry(101, "c10/trainer", 1, loss=0.5, seconds=1.0, note="x"),
        entry(102, "c10/trainer", 2, loss=0.4, seconds=1.0),
        entry(101, "c9/trainer", None, loss=0.7),
        entry(103, "c9/trainer", None, loss=0.6),
        entry(103, "server/evaluator", 1, accuracy=0.5),
    )
    (curve,) = run.curves()
    assert (curve.role, curve.name) == ("trainer", "loss")
    assert list(curve.series.items()) == [("c9", [(1, 0.7), (2, 0.6)]), ("c10", [(1, 0.5), (2, 0.4)])]


def test_records_with_seconds_become_spans() -> None:
    run = run_of(entry(103.0, "c1/trainer", 1, seconds=2.5), entry(104.0, "c1/trainer", 2, loss=1.0))
    assert run.spans() == [Span(rml.RoleInstanceID("c1", "trainer"), pytest.approx(0.5), 2.5)]


def test_selected_clients_without_metrics_are_missing() -> None:
    both = ["c1/trainer", "c2/trainer"]
    run = run_of(
        entry(101, "c1/trainer", 1, seconds=0.5),
        entry(101.5, "c2/trainer", 1, seconds=1.0),
        entry(102, "server/coordinator", 1, seconds=2.0, participants=both),
        entry(103, "c1/trainer", 2, seconds=0.7),
        entry(104, "server/coordinator", 2, seconds=1.9, participants=both),
    )
    shares = {str(share.source): share for share in run.shares()}
    assert [str(share.source) for share in run.shares()] == ["server/coordinator", "c2/trainer", "c1/trainer"]
    c1, c2 = shares["c1/trainer"], shares["c2/trainer"]
    assert (c1.times, c1.total_s, c1.longest_s, c1.asked, c1.missing) == (2, pytest.approx(1.2), 0.7, 2, 0)
    assert (c2.times, c2.mean_s, c2.asked, c2.missing) == (1, 1.0, 2, 1)


def test_links_connect_known_actors() -> None:
    told = {"s": {"links": {"c": 5, "gone": 9, "d": 0}}, "c": {"links": {"s": 7}}, "d": {}}
    assert run_of(actors=told).links() == [Link("c", "s", 7), Link("s", "c", 5)]


def test_natural_order_compares_numbers_in_names() -> None:
    assert in_order(["c10", "c9", "a", "c9b", "2"]) == ["2", "a", "c9", "c9b", "c10"]


def test_without_reports_the_duration_begins_with_the_first_metric(tmp_path: Path) -> None:
    (tmp_path / "record.jsonl").write_text(entry(12.0, "c/t", 1, seconds=2.0).to_json() + "\n")
    run = Run.read(tmp_path)
    assert (run.began, run.ended, run.seconds, run.actors) == (10.0, 12.0, 2.0, {})


# the page


def test_the_page_is_self_contained_and_escapes_text() -> None:
    text = html(
        run_of(
            entry(101, "c1/trainer", 1, loss=0.5, seconds=1.0),
            entry(102, "c1/trainer", 2, loss=0.25, seconds=1.0),
            folder=Path("runs/<b>"),
            config="name: '<script>alert(1)</script>'",
        )
    )
    assert text.count("<script") == 1  # that of the page
    assert "<title>&lt;b&gt;</title>" in text
    assert re.findall(r"""(?:src|href)=["'](?!#)""", text) == []
    assert "0.25" in text
    assert text.count("<svg") == 2  # a curve, and a row of the timeline


def test_a_page_with_many_actors_says_what_is_left_out() -> None:
    entries = [
        entry(100 + i / 1000, f"c{i % (MOST_ROWS + 5)}/t", i, loss=i % 7, rate=0.1, seconds=0.001)
        for i in range(MOST_BARS + 10)
    ]
    text = html(run_of(*entries))
    assert f"the last {MOST_BARS} of {MOST_BARS + 10} work items" in text
    assert f"the {MOST_ROWS} busiest of {MOST_ROWS + 5} roles" in text
    assert f"mean of {MOST_ROWS + 5}" in text
    assert "t rate was always 0.1." in text


@pytest.mark.parametrize(
    "odd",
    [
        {"step": "last"},
        {"step": 10**400},
        {"participants": ["a/b/c", "c1", 3]},
        {r"$\frac{x$": 1.0},
        {"\x1b[2J\n<script>": 1.0},
        {"\ud800": 1.0},
        {"loss": 1e308},
        {"loss": -(10**400)},
        {"loss": float("inf")},
        {"seconds": 1e300},
        {"seconds": float("inf")},
    ],
    ids=lambda odd: repr(odd)[:30],
)
def test_one_strange_metric_does_not_break_the_page(odd: dict[str, Any], tmp_path: Path) -> None:
    more = dict(odd)
    step = more.pop("step", 2)
    writers = Writers()
    for each in (
        entry(101, "c1/trainer", 1, loss=0.5, seconds=0.5),
        Entry(102, rml.RoleInstanceID("c1", "trainer"), step, {"loss": 0.25, **more}),
        Entry(103, rml.RoleInstanceID("c1", "trainer"), 3, {"loss": 0.125, **more}),
    ):
        writers.write(each, tmp_path, ["jsonl", "csv"])
    writers.close()
    text = write(tmp_path).read_text(encoding="utf-8")
    assert "trainer <b>loss</b>" in text
    assert text.count("<script") == 1
    assert "<h2>Participation</h2>" in text


def test_calls_between_roles_are_listed_with_their_numbers(actors: Actors) -> None:
    for name in ("c1", "c2"):
        actors.start(name, {"learner": Learner()})
    server = actors.start(
        "server", {"idle": Learner()}, relationships={"learner": ["c1/learner", "c2/learner"]}
    )
    for _ in range(3):
        server.call_task("idle", at("c1/learner"), "learn", ({"epochs": 1}, {})).result(DEADLINE_S)
    text = html(run_of(actors={name: server.reports_of([name])[name] for name in ("c1", "c2", "server")}))
    roles = text[text.index('<div class="roles">') : text.index('id="traffic"')]
    assert roles.index("<h3>server</h3>") < roles.index("<h3>c1, c2</h3>"), "callers come first"
    assert "<li>calls <b>learn (3 times)</b> on learner at c1, c2</li>" in roles


@pytest.mark.parametrize("time", ["now", -1, float("inf"), 10**400])
def test_an_impossible_time_is_not_recorded(time: Any) -> None:
    with pytest.raises(ValueError, match=r"c1/trainer logged metrics at .*, which is not a time in seconds"):
        Entry.of_event(at("c1/trainer"), {"time": time, "step": 1, "values": {}})


def test_an_empty_run_has_a_page() -> None:
    assert "<h1>7</h1>" in html(run_of())


@pytest.mark.parametrize(
    ("content", "complaint"), [(None, "No such file or directory"), ("nonsense\n", "record.jsonl:1: ")]
)
def test_a_folder_without_a_record_is_refused(
    content: str | None, complaint: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    if content is not None:
        (tmp_path / "record.jsonl").write_text(content, encoding="utf-8")
    assert main(["report", str(tmp_path)]) == 2
    assert complaint in capsys.readouterr().err


@pytest.mark.parametrize("is_terminal", [False, True])
def test_a_terminal_shows_the_reports_path_once(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, is_terminal: bool
) -> None:
    monkeypatch.chdir(tmp_path)
    for stream in (sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: is_terminal)
    assert main(["train", "digits", "--model", "mlp", "--rounds", "1", "-q", "-o", "run"]) == 0
    out, err = capsys.readouterr()
    page = str(Path("run", "report.html"))
    assert (out.count(page), err.splitlines().count(page)) == (1, 0 if is_terminal else 1)


@pytest.mark.parametrize("is_merged", [False, True])
def test_a_pipe_gets_the_reports_path_and_a_warning_once(tmp_path: Path, is_merged: bool) -> None:
    rows = "".join(f"{number % 7},ward{number % 50},{number % 2}\n" for number in range(100))
    (tmp_path / "t.csv").write_text(f"x,ward,label\n{rows}")
    words = [
        "train",
        "t.csv",
        "--model",
        "trees",
        "--types",
        "{ward: category}",
        "--clients",
        "2",
        "--rounds",
        "1",
    ]
    program = (
        "import sys; from roleml.cli.main import main; from roleml.federated import overview; "
        "overview.SLOW_S = float('inf'); sys.exit(main(sys.argv[1:]))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program, *words, "-o", "run"],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT if is_merged else subprocess.PIPE,
        cwd=tmp_path,
        text=True,
        check=True,
    )
    page = str(Path("run", "report.html"))
    assert (done.stdout.count(page), done.stdout.count("'ward' is ignored")) == (1, 1)
    assert is_merged or done.stderr.splitlines()[-1] == page


def test_a_simulation_is_recorded_with_its_page(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    config = ROOT / "examples" / "fedavg" / "config.yaml"
    folder = tmp_path / "run"
    command = "start --num_rounds 2 --select_ratio 0.5"
    assert main(["simulate", str(config), "-c", command, "-o", str(folder)]) == 0
    assert capsys.readouterr().err.splitlines()[-1] == str(folder / "report.html")
    run = Run.read(folder)
    assert {each.source.instance_name for each in run.entries} == {"coordinator", "trainer"}
    assert len(run.actors) == 12
    assert "FedAvgConductor" in (run.configuration or "")
    assert "<h2>Curves</h2>" in (folder / "report.html").read_text(encoding="utf-8")
