"""Names, texts and numbers that a user's code can produce, in tables, JSON, pages and scrapes."""

from __future__ import annotations

import json
import math
import subprocess
import sys
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from dataclasses import asdict
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from prometheus_client import Metric

import roleml.essentials as rml
from roleml.cli.hub.submit import say_result
from roleml.cli.main import main
from roleml.cli.prometheus.collector import families
from roleml.cli.prometheus.hub_collector import hub_families
from roleml.hub.at_user.watching import watch
from roleml.hub.common.messages import Activity, Overview, RunView, from_mapping
from roleml.hub.ui.hub_pages import overview_page
from roleml.monitoring.survey import Sight
from roleml.runs.reading.reader import Reader
from roleml.runs.run import Run
from roleml.shared.printable import shortened, strict_json
from tests.actors import Actors
from tests.cli.surveys import surveyed
from tests.cli.test_prometheus import Samples, Server, samples, scrape, value
from tests.examples.test_alerts import installed
from tests.runs.test_compare import record

HUGE = "x" * 3_000_000
LONG = "a" * 80
#: The first two are equal once they are escaped, and the last two differ only in their middle.
ODD = ["caf\udce9", r"caf\udce9", "\x1b[2J\0\r", 'two\n"lines"\\', f"{HUGE}1{HUGE}", f"{HUGE}2{HUGE}"]

Output = Callable[..., str]


@pytest.fixture
def output(capsys: pytest.CaptureFixture[str]) -> Output:
    """Return a function that runs a command, and gives its standard output."""

    def run(*words: object) -> str:
        assert main(list(map(str, words))) == 0
        return capsys.readouterr().out

    return run


def parse_strictly(text: str) -> Any:
    """Parse JSON as other languages do, which reject NaN, Infinity and lone surrogates."""
    parsed = json.loads(text, parse_constant=pytest.fail)
    json.dumps(parsed, ensure_ascii=False).encode()
    return parsed


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (np.float32(0.25), 0.25),
        (np.int64(40), 40),
        (np.float32(0.25) > 0.9, False),
        (np.longdouble(0.5), 0.5),
        (Decimal("0.5"), 0.5),
        (np.array([[1, np.nan], [-np.inf, 0]], np.float32), [[1.0, None], [-sys.float_info.max, 0.0]]),
        ({np.int64(3): (np.uint8(1),), np.True_: np.array(2)}, {"3": [1], "true": 2}),
        (np.datetime64("2024-02-01T00:00:00", "ns"), "2024-02-01T00:00:00.000000000"),
        (np.zeros(1 << 21, np.int8), "[0 0 0 ... 0 0 0]"),
    ],
    ids=lambda each: type(each).__name__,
)
def test_numbers_of_other_libraries_are_printed_as_numbers(value: Any, expected: Any) -> None:
    assert strict_json(value) == json.dumps(expected)


def test_strict_json_differs_from_json_only_where_that_is_invalid() -> None:
    usual = {"a": [1, 2.5, None, True, ("löss", LONG)], 3: {}, None: "NaN", "\\": 'a" Infinity'}
    assert strict_json(usual, indent=2) == json.dumps(usual, indent=2)
    odd = {"caf\udce9": [math.nan, (math.inf, -math.inf)], (1, 2): b"\xff"}
    expected = {r"caf\udce9": [None, [sys.float_info.max, -sys.float_info.max]], "(1, 2)": r"b'\xff'"}
    assert parse_strictly(strict_json(odd)) == expected


def test_whole_json_keeps_a_name_that_is_not_utf_8() -> None:
    assert json.loads(strict_json({"classes": ODD}, whole=True)) == {"classes": ODD}


def test_a_path_in_json_still_names_its_file() -> None:
    assert json.loads(strict_json(Path("caf\udce9"))) == "caf\udce9"


def test_json_shortens_huge_keys_and_strings_unless_it_must_be_whole() -> None:
    content = dict.fromkeys(ODD[-2:], HUGE)
    assert len(strict_json(content)) < 200_000
    assert len(json.loads(strict_json(content))) == 2
    assert json.loads(strict_json(content, whole=True)) == content


@pytest.mark.parametrize("length", [99, 100, 101, 5000])
def test_a_shortened_text_keeps_its_ends_and_is_not_shortened_again(length: int) -> None:
    text = "val_".ljust(length - 6, "x") + ".worst"
    short = shortened(text, 100)
    assert (short == text) == (length <= 100)
    assert (short[:4], short[-6:], shortened(short, 100)) == ("val_", ".worst", short)


# actors


def reporting(name: str, texts: list[str]) -> Sight:
    """Return an actor whose report has these texts wherever a label comes from."""
    actors = Actors()
    try:
        report = actors.start(name, {"server": Server()}).report()
    finally:
        actors.stop()
    numbers = {text: number for number, text in enumerate(texts, 1)}
    role = report["roles"]["server"]
    role["events"] = numbers
    role["durations"] = {text: {"number": 7, "seconds": 1.0, "buckets": [1] * 7} for text in texts}
    report |= {
        "rejected": numbers,
        "links": numbers,
        "calls": [{"role": "server", "target": text, "channel": text, "number": 1} for text in texts],
        "progress": {"server": {"rounds_done": 1, "rounds": 2, "scores": numbers}},
        "waits": [
            {"role": "server", "channel": "", "reason": text, "for_s": 10.0 * number, "lacks_quorum": False}
            for text, number in numbers.items()
        ],
    }
    return Sight(name, "online", report)


def accepted_by_prometheus(metrics: Iterable[Metric]) -> Samples:
    """Return the samples of a scrape that is small, has no series twice, and that promtool can parse."""
    text = scrape(metrics)
    assert len(text) < 200_000
    command = [installed("promtool"), "check", "metrics"]
    checked = subprocess.run(command, input=text.encode(), capture_output=True, check=False)
    assert checked.returncode in (0, 3), checked.stderr  # 3 is advice about the names of metrics
    assert b"not unique" not in checked.stderr
    found = samples(text)
    assert len(found) == sum(not line.startswith("#") for line in text.splitlines())
    return found


@pytest.mark.posix
@pytest.mark.system
def test_an_actors_odd_labels_cost_no_metrics() -> None:
    usual = ["löss\N{ZERO WIDTH NON-JOINER}", "two\n\tlines", "r" * 500]
    good = reporting("good", usual)
    survey = surveyed(reporting("bad", ODD), good, certificates=dict.fromkeys(ODD, 0.0))
    found = accepted_by_prometheus(families(survey))
    assert samples(scrape(families(surveyed(good)))).items() <= found.items()
    for number, text in enumerate(usual, 1):
        assert value(found, "roleml_score", actor="good", role="server", metric=text) == number
    of_role = {"actor": "bad", "role": "server"}
    assert value(found, "roleml_rejected_messages_total", actor="bad", reason=ODD[1]) == 1 + 2
    assert value(found, "roleml_wait_seconds", reason=ODD[1], **of_role) == 20
    assert value(found, "roleml_handling_seconds_count", channel=ODD[1], **of_role) == 7 + 7
    assert sum(name == "roleml_score" and ("actor", "bad") in labels for name, labels in found) == 5


@pytest.mark.parametrize("score", [None, "high", [1, 2], 10**400], ids=type)
def test_a_sample_without_a_number_is_left_out(score: object) -> None:
    sight = reporting("a", ["loss", "f1"])
    assert sight.report is not None
    sight.report["progress"]["server"]["scores"] = {"loss": score, "f1": 0.5}
    found = samples(scrape(families(surveyed(sight))))
    assert [number for (name, _), number in found.items() if name == "roleml_score"] == [0.5]


def test_status_is_small_and_its_json_is_strict(monkeypatch: pytest.MonkeyPatch, output: Output) -> None:
    sight = reporting("a", [LONG, *ODD])
    assert sight.report is not None
    sight.report = {**sight.report, "passes": [math.nan, b"\xff"]}
    surveyor = SimpleNamespace(look=lambda _: surveyed(sight))
    monkeypatch.setattr("roleml.cli.status.command.surveying", lambda _: nullcontext(surveyor))
    monkeypatch.setenv("COLUMNS", "0")
    table, as_json = output("status"), output("status", "--json")
    assert len(table.encode()) < 100_000
    assert f"{LONG} 1" in table
    assert len(as_json) < 1_000_000
    assert parse_strictly(as_json)["a"]["report"]["progress"]["server"]["scores"][LONG] == 1


# a hub's runs


def earlier_hubs_overview() -> Overview:
    """Return ten usual runs, and odd ones from a hub that shortens nothing."""
    usual = [RunView(n, "alice", "study", "running", metrics={LONG: math.nan}) for n in range(10)]
    odd = {"owner": ODD[0], "name": ODD[2], "state": "running"}
    runs = [
        *map(asdict, usual),
        {**odd, "number": 10, "metrics": dict.fromkeys(reversed(ODD), math.inf)},
        {**odd, "number": 11, "failures": {"north": HUGE}},
        {**odd, "number": 12, "state": "failed", "reason": HUGE, "refusals": {"hub": HUGE}},
    ]
    return from_mapping(Overview, {"user": "alice", "runs": runs})


def test_a_hubs_list_of_runs_is_small_and_its_json_is_strict(
    monkeypatch: pytest.MonkeyPatch, output: Output
) -> None:
    client = SimpleNamespace(overview=earlier_hubs_overview)
    monkeypatch.setattr("roleml.cli.hub.submitted.connected", lambda _: nullcontext(client))
    table, as_json = output("runs", "--broker"), output("runs", "--broker", "--json")
    assert len(table.encode()) < 50_000
    assert f"{LONG} nan" in table
    assert len(as_json) < 100_000
    assert parse_strictly(as_json)[0]["metrics"] == {LONG: None}


def test_a_hubs_page_and_the_lines_of_watch_are_small(monkeypatch: pytest.MonkeyPatch) -> None:
    overview = earlier_hubs_overview()
    assert len(overview_page(overview)) < 100_000
    client: Any = SimpleNamespace(follow=lambda _: overview.runs[10:])
    warnings = SimpleNamespace(read_new=lambda _: [])
    monkeypatch.setattr("roleml.hub.at_user.watching.RunWarnings", lambda *_: warnings)
    said: list[str] = []
    watch(client, 12, lambda *lines: said.extend(lines))
    assert 0 < sum(map(len, said)) < 50_000


@pytest.mark.posix
@pytest.mark.system
def test_a_runs_odd_labels_cost_no_metrics() -> None:
    found = accepted_by_prometheus(hub_families(earlier_hubs_overview(), {}))
    assert math.isnan(value(found, "roleml_hub_run_score", run="0", owner="alice", name="study", metric=LONG))
    assert sum(name == "roleml_hub_run_running" for name, _ in found) == 12


def test_the_report_of_a_runs_process_is_small() -> None:
    activity = Activity("failed", HUGE, failure=HUGE, metrics={LONG: 1.0, HUGE: 2.0})
    assert len(json.dumps(asdict(activity))) < 50_000
    assert activity.metrics[LONG] == 1


# run folders


class Diverging(rml.Role):
    @rml.Task(expand=True)
    def train(self, _: rml.RoleInstanceID) -> dict[str, float]:
        return {"loss": math.nan, "model_epsilon": math.inf}


def test_one_runs_huge_texts_do_not_widen_the_list_of_runs(tmp_path: Path, output: Output) -> None:
    name = f"{HUGE}.accuracy"
    record(tmp_path / "usual", {f"{LONG}.accuracy": [0.25]})
    folder = record(tmp_path / "odd", {name: [0.5]})
    Run(folder, "odd", state="failed", reason=HUGE, began="2026-01-01", result={name: 0.5}).save()
    table = output("runs", tmp_path)
    assert len(table) < 20_000
    assert "x.accuracy 0.5" in table
    assert f"{LONG}.accuracy 0.25" in table
    assert len(output("runs", tmp_path, "--json")) < 100_000
    output("report", folder)
    assert (folder / "report.html").stat().st_size < 200_000
    assert name in (folder / "run.json").read_text(encoding="utf-8")


@pytest.mark.parametrize("options", [{}, {"model": "mlp"}], ids=["any run", "training"])
@pytest.mark.parametrize("names", [[HUGE], [f"m{n}" for n in range(3000)]], ids=["huge", "many"])
def test_the_result_that_watch_and_fetch_print_is_small(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], names: list[str], options: dict[str, str]
) -> None:
    result = {"loss": 0.25, **dict.fromkeys(names, 0.5)}
    folder = record(tmp_path / "run", {name: [number] for name, number in result.items()})
    Run(
        folder, "odd", state="complete", began="2026-01-01", result=result, details={"options": options}
    ).save()
    say_result(Reader(folder).read())
    said = capsys.readouterr().err
    assert len(said) < 25_000
    assert "loss 0.25" in said


def test_a_diverged_simulation_prints_null_and_stores_nan(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, output: Output
) -> None:
    monkeypatch.chdir(tmp_path)
    config = {
        "profiles": [{"name": "lab"}],
        "roles": {"lab": {"trainer": f"{__name__}.Diverging"}},
        "relationship_rules": {"conductor": {"trainer": "lab"}},
        "experiment": {"commands": ["call trainer train"]},
    }
    file = tmp_path / "config.json"
    file.write_text(json.dumps(config))
    printed = output("simulate", file, "--json", "--quiet")
    assert parse_strictly(printed)["result"] == {"loss": None, "model_epsilon": sys.float_info.max}
    (stored,) = tmp_path.glob("runs/*/outcome.json")
    assert math.isnan(json.loads(stored.read_text())["result"]["loss"])
    (listed,) = parse_strictly(output("runs", stored.parent.parent, "--json"))
    assert listed["result"] == parse_strictly(printed)["result"]


@pytest.mark.slow
def test_a_run_with_very_many_metrics_is_listed(tmp_path: Path, output: Output) -> None:
    record(tmp_path / "many", {f"layer{number}.loss": [1.0] for number in range(50_000)})
    assert len(output("runs", tmp_path)) < 1000
