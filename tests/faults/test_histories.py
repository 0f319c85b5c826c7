"""A few short histories keep the guarantees, and the rules find bugs. `make histories` runs more."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.faults.histories.history import History
from tests.faults.histories.rules import DEAD_SUBSCRIPTION, check
from tests.faults.histories.running import EDITED, Plan, run_histories
from tests.faults.histories.schedule import ACTORS, BROKER, SEEDS_PER_BROKER, Fault, faults_of, restarts_of

PLANTED_BUGS = Path(__file__).with_name("histories") / "planted_bugs.py"
#: In these, a role loses its last task, and a source gains an event after its subscribers have started.
SEEDS = (4, 5, 8)


def violated_rules(history: History) -> set[str]:
    return {finding.rule for finding in check(history) if finding.is_violation}


@pytest.mark.long
@pytest.mark.cold_starts
@pytest.mark.timeout(600)
def test_short_histories_break_no_rule_unless_bugs_are_planted(breakable_node, tmp_path: Path) -> None:
    plans = [Plan(tmp_path / str(seed), seed, faults_of(seed)) for seed in (1, 7)]
    cuts = [Fault.parse(text) for text in ("4+6:cut:a", "12+6:cut:b", "20+0:reset:a")]
    bugs = dict.fromkeys(ACTORS, PLANTED_BUGS)
    plans.append(Plan(tmp_path / "bugs", 0, cuts, workloads=bugs, settling_timeout_s=1))
    *sound, flawed = run_histories(breakable_node, plans)

    for history in sound:
        assert [finding for finding in check(history) if finding.is_violation] == []
        assert all(history[what] for what in ("fault", "exit", "start", "receive", "inspection"))
    found = {
        "a task runs twice in one process",
        "limited tasks overlap",
        "events are missed without a warning",
    }
    assert found <= violated_rules(flawed)


@pytest.mark.long
@pytest.mark.cold_starts
@pytest.mark.timeout(600)
def test_restarts_with_other_code_break_no_rule(breakable_node, tmp_path: Path) -> None:
    plans = [Plan(tmp_path / str(seed), seed, restarts_of(seed), workloads=EDITED) for seed in SEEDS]
    for history in run_histories(breakable_node, plans):
        assert [finding for finding in check(history) if finding.is_violation] == []
        assert len(history["code"]) > len(ACTORS)
        assert all(history[what] for what in ("start", "receive"))


def test_the_text_of_a_schedule_replays_it_and_neighbouring_seeds_share_the_brokers_fault() -> None:
    for seed in range(200):
        faults = faults_of(seed)
        assert [Fault.parse(str(fault)) for fault in faults] == faults
        first = faults_of(seed - seed % SEEDS_PER_BROKER)
        assert {each for each in faults if each.victim == BROKER} == {
            each for each in first if each.victim == BROKER
        }
    with pytest.raises(ValueError, match="needs a victim"):
        Fault.parse("1+0:freeze:broker")


def call(number: int, kind: str = "task") -> dict[str, Any]:
    return {"what": "call", "process": "a1", "id": f"a1-{number}", "callee": "b", "kind": kind, "lane": "b"}


def step(what: str, number: int, process: str = "b1", **facts: Any) -> dict[str, Any]:
    usual = {"process": process, "id": f"a1-{number}", "callee": "b", "is_limited": False, "error": ""}
    return {"what": what, **usual, **facts}


def kill(process: str) -> dict[str, Any]:
    return {"what": "fault", "kind": "kill", "process": process, "victim": process[0], "seconds": 0}


def tick(what: str, number: int, process: str) -> dict[str, Any]:
    return step(what, number, process, channel="tick", is_wanted=True, is_last=False)


def inspection(**facts: Any) -> dict[str, Any]:
    usual = {"backlogs": {}, "threads": 5, "idle_mb": 40, "peak_mb": 90, "temporary_files": 0}
    return {"what": "inspection", "process": "b1", **usual, **facts}


@pytest.mark.parametrize(
    ("rule", "entries"),
    [
        (None, [call(0), step("start", 0), kill("b1"), step("start", 0, "b2"), step("end", 0, "a1")]),
        (None, [inspection()]),
        ("a call never ends", [call(0), step("start", 0)]),
        ("an accepted task never runs", [call(0, "huge task"), step("accepted", 0, "a1"), kill("a1")]),
        ("a task fails", [call(0), kill("b1"), step("end", 0, "a1", error="lost")]),
        ("a service fails for no reason", [call(0, "service"), step("end", 0, "a1", error="lost")]),
        ("a call has two outcomes", [call(0), step("end", 0, "a1"), step("end", 0, "a1")]),
        ("a service runs twice", [call(0, "service"), step("start", 0), step("start", 0, "b2"), kill("a1")]),
        ("calls start out of order", [call(0), call(1), step("start", 1), step("start", 0), kill("a1")]),
        ("a payload is damaged", [step("damage", 0)]),
        ("a process exits by itself", [step("exit", 0, code=1)]),
        ("a traceback is logged", [step("warning", 0, text="failed\nTraceback\nKeyError")]),
        ("messages are left in a queue", [inspection(backlogs={"q.b.node.tasks": 3})]),
        ("a process takes too much memory", [inspection(peak_mb=900)]),
        ("threads, memory or files are left", [inspection(temporary_files=1)]),
        ("an undisturbed subscriber is warned", [step("warning", 0, text="missed 1 event of a/node.tick")]),
        ("events are missed without a warning", [tick("emit", 0, "a1")]),
        (
            "events arrive twice or out of order",
            [tick("emit", 0, "a1"), *(tick("receive", 0, each) for each in ("b1", "b1", "c1"))],
        ),
    ],
)
def test_each_rule_finds_its_fault_in_a_written_history(rule: str | None, entries: list[dict]) -> None:
    start = [{"what": "begin", "nodes": 1}, *({"what": "up", "process": f"{actor}1"} for actor in ACTORS)]
    history = History({**entry, "time": 10.0 * at} for at, entry in enumerate([*start, *entries]))
    # These histories have no last events.
    assert violated_rules(history) == {DEAD_SUBSCRIPTION, rule} - {None}


def code(process: str, kind: str | None) -> dict[str, Any]:
    return {"what": "code", "process": process, "channels": {"first": kind}}


def edited_call(*, is_last: bool) -> dict[str, Any]:
    return call(0) | {"channel": "first", "is_last": is_last}


def first_event(what: str, number: int, process: str) -> dict[str, Any]:
    return step(what, number, process, channel="first", is_last=number == 1)


RESTART = [kill("b1"), step("exit", 0, code=-9), {"what": "up", "process": "b2"}]
REFUSED = step("end", 0, "a1", error="ChannelNotFoundError: b/node has no task")
EMITTED = [code("b2", "event"), first_event("emit", 0, "b2"), first_event("emit", 1, "b2")]


@pytest.mark.parametrize(
    ("rule", "entries"),
    [
        (None, [code("b2", "service"), edited_call(is_last=True), REFUSED]),
        (None, [*EMITTED, first_event("receive", 0, "a1"), first_event("receive", 1, "a1")]),
        ("a call never ends", [code("b2", None), edited_call(is_last=False)]),
        ("a task fails", [code("b2", "task"), edited_call(is_last=False), REFUSED]),
        ("a call ends unlike on a new broker", [code("b2", "task"), edited_call(is_last=True), REFUSED]),
        (
            "a call ends unlike on a new broker",
            [code("b2", None), edited_call(is_last=True), step("end", 0, "a1", error="HandlerError: lost")],
        ),
        (DEAD_SUBSCRIPTION, EMITTED),
        ("the first events of a later source are missed", [*EMITTED, first_event("receive", 1, "a1")]),
    ],
)
def test_each_rule_for_other_code_finds_its_fault(rule: str | None, entries: list[dict]) -> None:
    start = [{"what": "up", "process": "a1"}, code("a1", None), {"what": "up", "process": "b1"}]
    entries = [*start, code("b1", "task"), *RESTART, *entries]
    history = History({**entry, "time": 10.0 * at} for at, entry in enumerate(entries))
    assert violated_rules(history) == {rule} - {None}
