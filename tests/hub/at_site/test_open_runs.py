"""A site's rules, approval and part in a run with `fleet.open`."""

from __future__ import annotations

import os
import re
import signal
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from roleml.cli.main import main
from roleml.core.role.exceptions import CallerError
from roleml.hub.common.availability import Availability
from roleml.hub.common.messages import ANY_SITE, HUB, TIME_IS_UP, Assignment
from roleml.hub.common.site_use import Use
from roleml.hub.common.submission import Study, Submission
from roleml.hub.execution.job import BEGAN, DECLARED, SUBMISSION
from roleml.hub.execution.supervisor import MOST_CRASHES, Supervisor
from roleml.hub.site_rules.enforcement import floors_for, floors_of_sums
from roleml.hub.site_rules.policy import proposal_of
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.library.analytics.client import TableClient
from roleml.library.floors import FLOORS, impose
from tests.hub.at_site import test_owner
from tests.hub.execution import test_supervisor
from tests.hub.sites import network_run

machine = test_supervisor.machine
_folder = test_owner._folder

ACTIVE = Assignment(1, "alice", "one", {"north": "north"})
RESTING = replace(ACTIVE, rests=True)


def open_run(**options):
    return network_run(**{"per_round": 4, **options}) | {"fleet": {"open": True}}


def order(site, *, rests):
    """Give a site the hub's order for its first run, and return the runs that it passes to its supervisor."""
    site.runs["1"] = Assignment(1, "alice", "1", {"north": "north"}, digest="1", rests=rests)
    site.check_in()
    return [run.rests for run, _ in site.supervisor.want.call_args.args[0]]


@pytest.mark.parametrize(
    ("updates", "rules", "smallest_sum"),
    [
        ([], {}, "not secure, so the hub sees each of this site's updates and scores"),
        ("secure-sum", {}, "each secure sum combines at least 2 sites"),
        ([{"secure-sum": {"threshold": 3}}], {}, "each secure sum combines at least 3 sites"),
        (
            "secure-sum",
            {"requires": [{"secure-sum": {"sites": 4, "threshold": 3}}]},
            "each secure sum combines at least 3 sites",
        ),
    ],
)
def test_the_owner_reads_that_a_run_is_open_and_its_smallest_sum(capsys, updates, rules, smallest_sum):
    site = test_owner.Site(approve=True, **rules)
    assert site.offer(open_run(updates=updates), "north south") is None
    main(["runs", "north"])
    shown = re.sub(" +", " ", capsys.readouterr().out)
    assert "other sites the run is open to any invited site, even one that joins later" in shown
    assert f"aggregation {smallest_sum}\n" in shown


@pytest.mark.parametrize("floors_of", [floors_for, floors_of_sums])
def test_the_process_of_a_site_keeps_the_smallest_sum_whatever_the_server_asks(floors_of):
    site = test_owner.Site()
    site.offer(open_run(updates=[{"secure-sum": {"threshold": 3}}]))
    floors = floors_of(site.settings, proposal_of(site.settings, ACTIVE, Submission.unpack(site.packed["1"])))
    assert (floors.threshold, floors.steps) == (3, [{"secure-sum": {"threshold": 3}}])


def test_a_site_that_has_approved_sums_answers_no_plain_question_of_the_statistics(monkeypatch):
    site = test_owner.Site()
    site.offer(open_run(updates="secure-sum"))
    run = proposal_of(site.settings, ACTIVE, Submission.unpack(site.packed["1"]))
    monkeypatch.setenv(FLOORS, "")
    impose(floors_of_sums(site.settings, run), Path("floors.json").absolute())
    with pytest.raises(CallerError, match="only secure sums"):
        TableClient.require_plain(Mock(has_keys=False, require=TableClient().require))


def test_a_site_refuses_cohorts_below_its_rule_however_large_the_fleet_is():
    site = test_owner.Site(requires=[{"secure-sum": {"sites": 5}}])
    study = open_run() | {"fleet": {"open": True, "at_least": 100}}
    assert "needs 5 sites in each sum, and a round has 4; write 'per_round: 5'" in site.offer(study)
    assert site.offer(open_run(per_round=5)) == ""


def test_an_approval_covers_neither_an_open_run_nor_a_smaller_sum():
    closed, opened = Use(), Use(is_open=True, smallest_sum=3)
    assert (opened.covers(opened), closed.covers(closed)) == (True, True)
    assert not closed.covers(replace(closed, is_open=True))
    assert not opened.covers(replace(opened, smallest_sum=2))


def test_one_approval_covers_all_admissions_and_the_run_begins_with_the_first():
    site = test_owner.Site(approve=True)
    site.offer(open_run())
    assert order(site, rests=False) == []
    site.record.approve("1")
    assert order(site, rests=True) == [True]
    assert site.record.find("1").state == "approved"
    for rests in (False, True, False, True):
        assert order(site, rests=rests) == [rests]
    assert [line.event for line in site.record.lines()] == ["asked", "approved", "began"]


@pytest.mark.parametrize("has_folder", [False, True])
def test_the_download_of_a_resting_run_holds_up_other_runs_only_to_save_its_checkpoints(has_folder):
    site = test_owner.Site()
    site.packed["1"] = None
    site.runs["1"] = replace(RESTING, token="1", digest="1")
    if has_folder:
        Path("north/parts/1").mkdir(parents=True)
    site.check_in()
    assert site.supervisor.want.called != has_folder


def test_the_owner_is_warned_that_an_open_run_has_other_sites_than_an_earlier_one(capsys):
    site = test_owner.Site(approve=True)
    site.offer(network_run())
    site.offer(open_run())
    main(["runs", "north"])
    assert "run 1 on the same data may have other sites" in capsys.readouterr().out


def release(machine):
    machine.want(RESTING)
    assert machine.started[-1].signals == [signal.SIGTERM]
    machine.end(-signal.SIGTERM)


def test_a_resting_part_keeps_its_files_and_has_no_process_queue_or_report(machine):
    machine.begin(RESTING)
    folder = machine.folder / "parts" / "one"
    assert (machine.started, machine.parts.activities()) == ([], {})
    assert (folder / SUBMISSION).read_bytes() == b"one"
    machine.want(ACTIVE)
    (folder / DECLARED).write_text("a trainer \n")
    (folder / "checkpoint").touch()
    release(machine)
    machine.after(100)
    assert (len(machine.started), machine.parts.activities()) == (1, {})
    assert machine.deleted == [({"a": {"trainer"}}, set())]
    assert (folder / "checkpoint").exists()
    machine.want()
    assert (folder.exists(), len(machine.deleted)) == (False, 1)


def test_a_site_that_was_killed_at_work_deletes_its_queues_when_it_returns_to_rest(machine):
    folder = machine.folder / "parts" / "one"
    folder.mkdir(parents=True)
    (folder / DECLARED).write_text("a trainer \n")
    machine.begin(RESTING)
    assert (len(machine.deleted), folder.exists()) == (1, True)


def test_a_resting_part_does_not_count_for_max_runs(machine):
    machine.settings = replace(machine.settings, max_runs=1)
    machine.begin(RESTING, test_supervisor.TWO)
    machine.want(ACTIVE, test_supervisor.TWO)
    assert [each.folder.name for each in machine.started] == ["two"]
    machine.want(ACTIVE)
    machine.end(0)
    machine.after(0)
    assert [each.folder.name for each in machine.started] == ["two", "one"]


@pytest.mark.parametrize(("state", "has_failed"), [("running", False), ("starting", True)])
def test_crashes_add_up_only_without_a_clean_release(machine, state, has_failed):
    machine.begin(RESTING)
    for _ in range(MOST_CRASHES):
        machine.want(ACTIVE)
        machine.after(2)
        machine.end(-9)
        machine.after(2)
        if machine.started[-1].exit_code is None:
            machine.started[-1].report(state)
            release(machine)
    machine.want(RESTING)
    assert bool(machine.parts.activities()) == has_failed


def recorded(machine):
    record = SiteRecord(machine.folder)
    record.verdict(ACTIVE, Submission.of(Study("study", {}, [])), Use(), asks=False)
    machine.parts = Supervisor(
        "north", test_supervisor.URL, machine.folder, lambda: machine.settings, record=record
    )
    machine.want(RESTING)
    return record


def test_a_short_admission_adds_one_line_to_the_audit_log(machine):
    record = recorded(machine)
    for _ in range(3):
        machine.after(1000)
        machine.want(ACTIVE)
        machine.started[-1].report("running", nbytes=100)
        machine.after(3)
        machine.started[-1].report("running", nbytes=500)
        release(machine)
    assert [line.nbytes for line in record.lines()[1:]] == [500, 1000, 1500]


def test_the_time_that_a_site_allows_includes_its_rest(machine, monkeypatch):
    machine.settings = replace(machine.settings, max_seconds=60)
    monkeypatch.setattr(test_supervisor.module.time, "time", lambda: machine.now, raising=False)
    record = recorded(machine)
    machine.after(1000)
    assert machine.parts.activities() == {}  # the run has not begun here
    began = Path(machine.folder, "parts", "one", BEGAN)
    began.touch()
    os.utime(began, (machine.now, machine.now))
    machine.after(59)
    assert machine.parts.activities() == {}
    machine.after(2)
    machine.want(ACTIVE)
    assert machine.parts.activities()["one"].error.startswith(TIME_IS_UP)
    assert (machine.started, record.runs()[0].state) == ([], "failed")


def test_a_server_gets_a_site_only_once_it_keeps_that_sites_min_count(machine):
    run = Assignment(1, "alice", "one", {"a": "a"}, candidates=["a"], absent={"offline": 2})
    machine.begin(run, name=HUB)
    folder = machine.started[0].folder
    assert (Availability.read(folder), Availability.read(folder).fitting) == (Availability.of(run), 3)
    machine.want(replace(run, candidates=["a", "b"]))
    assert (Availability.read(folder).sites, machine.started[0].signals) == (["a", "b"], [])
    machine.want(replace(run, candidates=["a", "b", "c"], min_counts={ANY_SITE: 9}))
    assert Availability.read(folder).sites == ["a", "b"]
    machine.end(-signal.SIGTERM)
    assert Availability.read(folder).sites == ["a", "b", "c"]
