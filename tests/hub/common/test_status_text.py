"""Runs and sites in words, and what a user sees of a schedule."""

from __future__ import annotations

from dataclasses import replace

import pytest

from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.at_hub.views import device_views, run_view
from roleml.hub.common.messages import (
    HUB,
    INCOMPLETE,
    Activity,
    CheckIn,
    DeviceView,
    FleetCounts,
    Overview,
    RunView,
    SiteDescription,
)
from roleml.hub.common.rule_text import describe_rule
from roleml.hub.common.site_use import Use
from roleml.hub.common.status_text import (
    device_table,
    explain_state,
    progress_cells,
    run_table,
    state_and_refusals,
    status_lines,
)
from roleml.library.conductor.fleet import FleetOptions

RUN = RunView(
    7, "alice", "study", "running", "", "round 2/6", {"loss": 1.5, "val_accuracy": 0.91234}, 65,
    {"c1": "north", "c2": "south"}, 1, {"south": "offline"},
)  # fmt: skip
QUEUED = RunView(12, "bob", "x", "queued", "other runs come first")
NORTH = DeviceView("north", "busy", "run 7", ["gpu", "eu"], "0.4")


def test_the_facts_of_a_run_prefer_its_accuracy() -> None:
    assert progress_cells(RUN) == ["round 2/6", "val_accuracy 0.9123", "1 of 2 sites", "1:05"]
    assert progress_cells(replace(RUN, metrics={"loss": 1.5, "f1": 1}))[1] == "loss 1.5"
    assert progress_cells(QUEUED) == [""] * 4


def test_the_table_of_runs_has_remarks_below_their_rows() -> None:
    assert run_table([RUN, QUEUED]) == [
        "ID  SUBMITTER  NAME   STATE    PROGRESS   METRIC               SITES         DURATION",
        "7   alice      study  running  round 2/6  val_accuracy 0.9123  1 of 2 sites  1:05",
        "    waiting for south (offline)",
        "12  bob        x      queued",
        "    queued: waiting for earlier runs",
    ]
    assert run_table([replace(QUEUED, name="x-schema", reason="")]) == [
        "ID  SUBMITTER  NAME      STATE",
        "12  bob        x-schema  queued",
        "    collects the sites' columns, categories, means and variances before a training run",
    ]
    assert run_table([]) == ["no runs; 'roleml submit FILE' queues one"]


def test_the_status_has_the_devices_and_only_open_runs() -> None:
    table, ended = (
        ["SITE   LABELS  VERSION  STATE", "north  gpu,eu  0.4      busy   run 7"],
        replace(RUN, state="failed"),
    )
    assert status_lines(Overview("alice", [ended], [NORTH])) == table
    assert status_lines(Overview("alice", [ended, QUEUED], [NORTH])) == [*table, "", *run_table([QUEUED])]
    assert device_table([]) == ["no sites; 'roleml join' adds this machine"]


def test_devices_with_one_reason_share_a_line_of_at_most_eight_names() -> None:
    refusals = dict.fromkeys("abcdefghij", "no") | {"k": "never"}
    stopped = replace(RUN, state="stopped", reason="by bob", refusals=refusals)
    lines = ["stopped by bob", "a, b, c, d, e, f, g, h and 2 more: no", "k: never"]
    assert state_and_refusals(stopped) == lines
    assert explain_state(stopped) == [*lines, "still stopping on south (offline)"]


def test_each_failure_of_an_ending_is_shown_with_its_machine() -> None:
    on_north = [
        "element w1/sink.book is not saved: No space",
        "w1/sink.add failed on server/a.made: KeyError",
    ]
    passed_on = "server/a.on_done failed on w1/sink.done: HandlerError: w2/sink.get raised KeyError"
    at_hub = "server/a.stop() failed on its role's end: OSError: w2/data is missing"
    error = "\n".join([INCOMPLETE, on_north[0], at_hub, passed_on, on_north[1]])
    failed = replace(RUN, state="failed", hosts={"w1": "north", "w2": "south"}, refusals={HUB: error})
    assert state_and_refusals(failed) == [
        "failed: not all of its work was done and stored",
        *(f"north: {text}" for text in on_north),
        f"hub: {at_hub}",
        f"south: {passed_on}",
    ]
    as_open_run = state_and_refusals(replace(failed, hosts={}, fleet=FleetCounts(2)))
    assert [line.partition(":")[0] for line in as_open_run[1:]] == ["w1", "w1", "hub", "w2"]


def test_a_sites_text_cannot_begin_a_line_of_another_site() -> None:
    failed = replace(RUN, state="failed", hosts={"w1": "north", "w2": "south"})
    imitation = "element w2/sink.book is not saved: No space"
    subject = "w1/sink.add failed on server/a.made"
    in_ending = f"{INCOMPLETE}\n{subject}: ValueError: w2/sink.get raised KeyError. Also, {imitation}"
    _, line = state_and_refusals(replace(failed, refusals={HUB: in_ending}))
    assert subject in line
    _, line = state_and_refusals(replace(failed, refusals={"north": f"{INCOMPLETE}\n{imitation}"}))
    assert line.startswith("north: ")


def running(server: Activity, north: Activity, paused: str = "") -> tuple[Schedule, Ticket]:
    """Return a schedule whose only run began at 10, and whose machines have checked in at 20."""
    schedule = Schedule(0)
    ticket = Ticket(1, "alice", "study", "", FleetOptions(), ["c1"], "t", "running", began=10)
    schedule.tickets[1], ticket.hosts = ticket, {"c1": "north"}
    schedule.check_in(HUB, CheckIn(parts={"t": server}), 20)
    schedule.check_in("north", CheckIn("0.4", ["gpu"], paused=paused, parts={"t": north}), 20)
    return schedule, ticket


@pytest.mark.parametrize(
    ("north", "text", "hangs"),
    [
        (Activity(), "starting", False),
        (Activity("running"), "working", False),
        (Activity("running", handler="a.b", for_s=9, usual_s=8), "working for 14 s", False),
        (Activity("running", handler="a.b", for_s=900, usual_s=8), "working for 15 min, usually 8 s", False),
        (Activity("running", idle_s=60), "seems to hang: its process has been idle for 60 s", True),
        (Activity("running", handler="a.b", usual_s=40, idle_s=79), "working for 5 s", False),
        (Activity("running", "", [], "a.b", 0, 40, 80), "seems to hang: a.b has been idle for 80 s", True),
    ],
)
def test_a_run_says_what_an_awaited_device_does(north: Activity, text: str, hangs: bool) -> None:
    view = run_view(*running(Activity("running", waits_for=["c1"]), north), 25)
    assert (view.waiting, view.hanging, view.seconds, view.present) == (
        {"north": text},
        ["north"] * hangs,
        15,
        1,
    )


def test_a_run_waits_only_for_devices_that_are_called_starting_or_away() -> None:
    works = Activity("running")
    assert run_view(*running(works, works), 25).waiting == {}
    assert run_view(*running(works, Activity()), 25).waiting == {"north": "starting"}
    schedule, ticket = running(works, works, "it works sun")
    assert run_view(schedule, ticket, 25).waiting == {"north": "paused: it works sun"}
    ticket.waits = False
    assert run_view(schedule, ticket, 25).waiting == {"north": "paused: it works sun"}, "it has too few sites"


def test_an_absent_machine_does_not_count_as_hanging() -> None:
    schedule, ticket = running(Activity("running"), Activity("running", idle_s=99))
    schedule.lose("north", 21)
    view = run_view(schedule, ticket, 25)
    assert (view.waiting, view.hanging, view.present) == ({"north": "offline for 5 s"}, [], 0)
    del schedule.members[HUB]
    assert run_view(schedule, ticket, 25).waiting == {HUB: "offline"}


def test_an_ended_run_keeps_its_last_state_and_names_the_machines_that_still_have_it() -> None:
    schedule, ticket = running(Activity("running", position="round 2"), Activity("running"))
    schedule.end(ticket, "stopped", "by alice", 30)
    schedule.check_in(HUB, CheckIn(), 31)
    view = run_view(schedule, ticket, 99)
    assert (view.position, view.seconds, view.present) == ("round 2", 20, 1)
    assert (view.waiting, view.undecided) == ({"north": "stopping"}, [])


def test_a_device_names_only_the_runs_that_the_user_may_see() -> None:
    schedule, _ = running(Activity(), Activity())
    for name, paused in (("lab10", ""), ("lab2", "it works sun"), ("lab3", "")):
        schedule.check_in(name, CheckIn(paused=paused), 20)
    schedule.lose("lab3", 21)
    assert device_views(schedule, [1], 27) == [
        DeviceView("lab2", "paused", "it works sun"),
        DeviceView("lab3", "offline", "for 7 s"),
        DeviceView("lab10", "free"),
        DeviceView("north", "busy", "run 1", ["gpu"], "0.4"),
    ]
    assert device_views(schedule, [], 27)[-1] == DeviceView("north", "busy", "", ["gpu"], "0.4")


def test_the_table_of_sites_says_whose_consent_a_new_key_lacks() -> None:
    sites = [DeviceView(name, "free", unaccepted_keys=["west"]) for name in ("north", "south")]
    lines = device_table([*sites, DeviceView("west", "free")])
    assert lines[-1] == "new keys (west) are waiting for consent from north, south"


@pytest.mark.parametrize(
    ("stored", "shown"),
    [
        ("it waits for the approval of north, south", "waiting for approval from north, south"),
        ("it needs 1 site, and 0 can take part", "no site can take part"),
        ("it needs 1,000 sites, and 10 can take part", "it needs 1,000 sites, but only 10 can take part"),
        (
            "it has not started within 60 s, since other runs come first",
            "it did not start within 60 s (waiting for earlier runs)",
        ),
        (
            "its owner has stopped the run: other runs come first, since waiting for you took too long",
            "its owner stopped the run: other runs come first, since waiting for you took too long",
        ),
        ("a reason of a later release", "a reason of a later release"),
    ],
)
def test_a_stored_reason_is_reworded_for_display(stored: str, shown: str) -> None:
    assert state_and_refusals(replace(QUEUED, reason=stored)) == [f"queued: {shown}"]


def test_an_ended_open_run_shows_no_outdated_or_misleading_counts() -> None:
    ended = RunView(
        2,
        "alice",
        "nightly",
        "finished",
        fleet=FleetCounts(available=4),
        failures={"pi4": "no column"},
        delivery="the model wear is stored on 3 of 4 sites; 1 pending; the hub no longer offers it",
    )
    assert explain_state(ended) == [
        "pi4 failed whenever it was selected: no column",
        "this run's version of the model 'wear' was replaced or withdrawn, so sites no longer receive it",
    ]
    assert explain_state(replace(ended, fleet=FleetCounts(3, absent={"offline": 1}), failures={}))[0] == (
        "3 of 4 sites available at the end; 1 offline"
    )


def test_an_owner_reads_the_stored_protections_in_the_terms_of_the_field() -> None:
    stored = ["noise that this device adds for each record (epsilon 2)", "min_count 5", "sandbox"]
    assert dict(Use(protection=stored, epsilon=2).lines())["protection"] == (
        "record-level DP, with noise added by this site (epsilon 2); this site drops the rows of any label "
        "with fewer than 5 rows, and hides equally rare categorical values, "
        "unless its DP noise is strong enough to protect them"
    )
    at_hub = Use(protection=["noise that the hub adds for the whole site"])
    assert dict(at_hub.lines())["protection"] == "client-level DP, with noise added by the hub"


def test_the_rules_that_all_sites_share_are_listed_once() -> None:
    sites = [
        DeviceView(name, "free", site=SiteDescription(["*"], {"max_seconds": seconds, "approve": True}))
        for name, seconds in (("north", 600), ("south", 9000))
    ]
    assert device_table(sites, details=True) == [
        "SITE   STATE",
        "north  idle",
        "    max_seconds  a run may take up to 10.0 min",
        "south  idle",
        "    max_seconds  a run may take up to 2.5 h",
        "common to all 2 sites:",
        "    data         the site uses its own single data set for every run",
        "    approve      the owner must approve each run",
    ]
    with_stranger = device_table([*sites, DeviceView("west", "free")], details=True)
    assert with_stranger[-3] == "common to all 2 sites that show you their rules:"


@pytest.mark.parametrize(
    ("key", "rule", "shown"),
    [
        (
            "requires",
            [{"secure-sum": {"sites": 4, "threshold": 3}}, {"noise": {"at": "clients", "epsilon": 2}}],
            "secure aggregation among at least 4 sites, with 3 or more in each sum; "
            "DP noise added by the site itself, with epsilon up to 2 per run",
        ),
        (
            "epsilon",
            {"total": 8, "delta": 1e-5, "unit": "site"},
            "a client-level DP budget of 8 for all runs together, with delta up to 1e-05",
        ),
        (
            "columns",
            {"visits": {"only": ["age", "bmi"], "group_only": ["patient"]}},
            "in visits, runs may use only age, bmi; only for grouping rows: patient",
        ),
        ("max_seconds", "soon", "soon"),
        ("requires", [{"later": 1}], "{later: 1}"),
        ("of_a_later_release", [True], "[true]"),
    ],
)
def test_a_rule_is_shown_in_words_unless_it_is_unknown(key: str, rule: object, shown: str) -> None:
    assert describe_rule(key, rule) == shown


def test_a_queued_open_run_does_not_count_sites_before_their_first_answer() -> None:
    asking = replace(QUEUED, reason="the sites are being asked")
    lines = [
        explain_state(replace(asking, fleet=FleetCounts(available, absent={"no answer yet": 4 - available})))
        for available in (0, 3)
    ]
    assert lines == [
        ["queued: waiting for the sites to accept it"],
        ["queued: waiting for the sites to accept it", "3 of 4 sites available; 1 yet to answer"],
    ]
