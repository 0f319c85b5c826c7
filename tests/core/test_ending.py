"""The rules by which a run's ending waits, with scripted looks and a clock that only pauses move."""

from __future__ import annotations

import itertools
from types import SimpleNamespace

import pytest

from roleml.core import ending
from roleml.core.actor.failures import FailureReport, HandlerFailure
from roleml.core.actor.last_steps import Closing, Look
from roleml.core.ending import Verdict, Way, close_actors, finish_work
from roleml.core.run_methods import RunEndedError, RunTable

IDLE = Look(awaited=[], later=[], stored=[], stuck=[], progress=0, last="a/role.tick", sent={}, arrived={})
BUSY = IDLE._replace(awaited=["the task b/role.work"])


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    def sleep(seconds):
        clock.now += seconds

    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now, sleep=sleep)
    monkeypatch.setattr(ending, "time", clock)
    return clock


def way_with(looks, **rules):
    looks = iter(looks)
    return Way(ask=lambda *_: {"a": next(looks)}, **rules)


def test_a_quiet_run_takes_two_looks_and_no_time(clock):
    assert (finish_work(way_with([IDLE, IDLE])), clock.now) == ([], 0)


@pytest.mark.parametrize("between", [BUSY, IDLE._replace(progress=1)])
def test_one_quiet_look_proves_nothing(between):
    looks = iter([IDLE._replace(progress=-1), between, IDLE, BUSY, IDLE, IDLE])
    assert finish_work(way_with(looks)) == []
    assert not list(looks)


def test_a_long_task_is_awaited_and_named_ever_more_rarely(clock, caplog):
    shown = []
    looks = (BUSY if clock.now < 100 else IDLE for _ in itertools.count())
    assert finish_work(way_with(looks, show=shown.append, how_to_stop="'roleml cancel 3'")) == []
    assert [round(each.args[0], -1) for each in caplog.records] == [10, 20, 40, 80]
    assert caplog.messages[0].endswith("s for the task b/role.work; 'roleml cancel 3' stops the run")
    assert (shown[0], shown[-1]) == (["the task b/role.work"], [])


@pytest.mark.parametrize("reaches_all", [True, False])
def test_an_endless_chain_fails_only_a_run_that_knows_all_its_actors(reaches_all, caplog):
    looks = (IDLE._replace(progress=count) for count in itertools.count())
    failures = finish_work(way_with(looks, reaches_all=reaches_all))
    assert "work keeps starting new work: a/role.tick" in caplog.text
    assert failures == (caplog.messages if reaches_all else [])


@pytest.mark.parametrize(
    "lack", [{"stuck": ["2 jobs"]}, {"stored": ["a task"]}, {"sent": {1: 5}, "arrived": {1: 4}}]
)
def test_work_without_a_taker_fails_unless_one_comes_soon(lack, clock):
    soon = (IDLE._replace(**lack) if clock.now < 2 else IDLE for _ in itertools.count())
    assert finish_work(way_with(soon)) == []
    (failure,) = finish_work(way_with(itertools.repeat(IDLE._replace(**lack))))
    assert failure.startswith("the run ends with unfinished work: no")


def test_a_task_that_the_broker_keeps_for_an_expected_absence_only_warns(clock, caplog):
    looks = itertools.repeat(IDLE._replace(stored=["the task b/role.work"]))
    assert (finish_work(way_with(looks, expects_absence=True)), clock.now) == ([], 0)
    assert "nobody is there to take the task b/role.work" in caplog.text


@pytest.mark.parametrize(
    ("expects_absence", "failures"), [(False, ["call", "lost", "bug"]), (True, ["lost; store it", "bug"])]
)
def test_an_expected_absence_excuses_a_call_but_not_a_lost_task(expects_absence, failures):
    report = FailureReport(
        [
            HandlerFailure("a/role.on_event", "HandlerError", "call", is_unreachable=True),
            HandlerFailure("b/role.work", "HandlerError", "lost", is_unreachable=True, is_task=True),
            HandlerFailure("a/role.on_event", "KeyError", "bug", is_unreachable=False),
        ]
    )
    way = way_with([Closing([report])], expects_absence=expects_absence, remedy_for_lost_tasks="; store it")
    assert close_actors(way).failures == failures


def test_only_failures_depend_on_strictness():
    Verdict(failures=["a handler"]).require_success(strict=False)
    with pytest.raises(RunEndedError, match="a model\na handler"):
        Verdict(unwritten=["a model"], failures=["a handler"]).require_success(strict=True)
    with pytest.raises(OSError, match="a model"):
        Verdict(unwritten=["a model"], failures=["a handler"]).require_success(strict=False)
    with pytest.raises(RunEndedError, match="a run"):
        Verdict(failed_runs=["a run"]).require_success(strict=False)


def test_a_conductor_that_only_runs_commands_does_not_count_as_a_returned_run():
    runs = RunTable()
    runs.expect("conductor", {"conductor": True})
    runs.expect("a", {"learner": False})
    runs.idle_roles.add(("conductor", "conductor"))
    runs.record_end("conductor", "conductor", None)
    runs.abandon("a")
    with pytest.raises(RunEndedError, match="the actor of a/learner is gone"):
        runs.await_runs()
