"""The cards of runs and sites in `roleml ui`."""

from __future__ import annotations

import datetime
import re
from dataclasses import replace
from html import unescape

import pytest

from roleml.hub.common.messages import DeviceView, Overview, RunView, SiteModel
from roleml.hub.ui.hub_pages import overview_page, run_banner, stop_confirmation
from roleml.hub.ui.layout import RunFilter

HOSTS = {"a": "a", "client2": "b"}


def test_open_runs_come_first_and_then_the_newest_ended_ones() -> None:
    states = ["finished", "running", "failed", "queued"]
    runs = [RunView(number, "alice", "study", state, hosts=HOSTS) for number, state in enumerate(states, 1)]
    devices = [DeviceView("a", "busy"), DeviceView("b", "offline"), DeviceView("c", "idle")]
    page = overview_page(Overview("alice", runs, devices))
    assert re.findall(r'class="button[^"]*" href="runs/([^"]+)"', page) == [
        "2/stop",
        "4/stop",
        "3/run.zip",
        "1/run.zip",
    ]
    assert "<b>2 of 3</b>sites online" in page
    assert "None" not in page


def test_each_model_name_has_its_history_with_the_scores_and_the_model_in_use() -> None:
    night = RunView(0, "alice", "nightly", "finished", deliver_as="wear")
    runs = [replace(night, number=n, metrics={"clients.test_mae": n / 10}) for n in range(1, 11)]
    runs[-1] = replace(runs[-1], held_back="it is <worse>")
    devices = [DeviceView("a", "free", models=[SiteModel("alice", "wear", 2, 2)])]
    page = overview_page(Overview("alice", runs, devices, models_in_use=[2]))
    shown, folded = page.partition("<h3>alice/wear</h3>")[2].partition("<h2>")[0].split("2 earlier runs")
    rows = [re.sub("<.*?>", " ", row).split() for row in re.findall("<tr>(.*?)</tr>", shown)]
    assert rows[0][-1] == "test_mae"
    assert rows[1] == ["10", "held", "back:", "it", "is", "&lt;worse&gt;", "1"]
    assert rows[-1] == ["2", "in", "use", "1", "0.2"]
    assert re.findall(r'href="runs/(\d+)/', folded) == ["3", "1"]
    assert "<dt>model</dt><dd>&#x27;alice/wear&#x27; from run 2</dd>" in page
    assert "Needs attention" not in page


def test_an_empty_hub_says_how_to_begin() -> None:
    page = overview_page(Overview("alice"))
    assert re.findall(r"None[^<]*", page) == [
        "None. Start one with: roleml submit FILE",
        "None yet. Add one with: roleml join",
    ]
    assert "Ended runs" not in page


@pytest.mark.parametrize(("position", "widths"), [("round 3/12", ["25"]), ("round 3", []), ("", [])])
def test_a_run_with_a_known_end_has_a_bar(position: str, widths: list[str]) -> None:
    page = run_banner(RunView(1, "alice", "study", "running", position=position, hosts=HOSTS))
    assert re.findall(r'<i style="width:(\d+)%', page) == widths
    assert ">Sites: a, client2 on b</p>" in page


def test_a_refusal_is_marked_and_escaped() -> None:
    page = run_banner(RunView(1, "alice", "study", "refused", refusals={"a": "<no>"}))
    assert '<p class="faint bad">a: &lt;no&gt;</p>' in page
    assert "Download" not in page


@pytest.mark.parametrize(
    ("error", "lines"),
    [
        (
            "HandlerError: server/coordinator.run raised RuntimeError: 2 of 2 clients failed, "
            "the first of them client2/trainer: client2/trainer.train2 raised ValueError: "
            "no column 'agee'; did you mean 'age'?",
            ["failed: 2 of 2 clients failed", "b: no column 'agee'; did you mean 'age'?"],
        ),
        ("HandlerError: server/r.run raised KeyError: 'x'", ["failed: why", "hub: KeyError: 'x'"]),
        ("ValueError: a, b; write c", ["failed: why", "hub: a, b; write c"]),
    ],
)
def test_a_failed_run_shows_its_cause_and_keeps_the_chain_folded(error: str, lines: list[str]) -> None:
    page = unescape(
        run_banner(RunView(1, "alice", "study", "failed", "why", hosts=HOSTS, refusals={"hub": error}))
    )
    assert re.findall(r'<p class="faint bad">(.*?)</p>', page) == lines
    assert error in page.partition("Full error")[2]


@pytest.mark.parametrize(
    ("run_filter", "numbers"),
    [
        (RunFilter(), "321"),
        (RunFilter(state="refused"), "32"),
        (RunFilter("ALICE 2026-03-02"), "2"),
        (RunFilter("north", "finished"), "1"),
        (RunFilter('"><script>'), ""),
    ],
)
def test_ended_runs_are_dated_lines_that_can_be_filtered(run_filter: RunFilter, numbers: str) -> None:
    runs = [
        RunView(
            day,
            "alice",
            "study",
            state,
            refusals={"north": "no"},
            submitted=datetime.datetime(2026, 3, day).timestamp(),
        )
        for day, state in enumerate(["finished", "refused", "refused"], 1)
    ]
    page = overview_page(Overview("alice", runs, invited=["west"]), run_filter)
    assert re.findall(r"<summary><b>(\d) study.*?2026-03-0\1 00:00", page) == list(numbers)
    assert "has not joined" in page
    assert "<script>" not in page
    assert "faint bad" not in page


def test_the_page_of_a_run_has_the_filter_for_its_queues() -> None:
    assert "@(1f|2e)" in run_banner(RunView(7, "alice", "study", "running", queue_filter="@(1f|2e)"))
    assert "RabbitMQ" not in run_banner(RunView(7, "alice", "study", "finished"))


def test_a_problem_with_an_undecodable_name_does_not_break_the_overview() -> None:
    page = overview_page(Overview("alice", [], [DeviceView("a", "paused", detail='<i>"caf\udce9')]))
    assert "Needs attention" in page
    assert "<i>" not in page


def test_the_full_error_leads_to_the_prints_only_if_the_run_has_any() -> None:
    run = RunView(3, "alice", "study", "failed", hosts=HOSTS, refusals={"a": "its process died"})
    assert "roleml logs 3" not in run_banner(run)
    assert "roleml logs 3" in run_banner(replace(run, printed_lines=2))


@pytest.mark.parametrize(("state", "asks"), [("queued", True), ("running", True), ("finished", False)])
def test_only_an_open_run_can_be_stopped(state: str, asks: bool) -> None:
    page = stop_confirmation(RunView(3, "alice", "study", state))
    assert ("<form" in page, "will end" in page, "already ended" in page) == (asks, asks, not asks)
