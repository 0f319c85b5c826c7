"""The hub's decisions, and how users see them, without a broker or a clock."""

from __future__ import annotations

import random
from dataclasses import asdict, replace
from typing import Any

import pytest

from roleml.hub.at_hub.dispatcher import RETURN_S
from roleml.hub.at_hub.member import SILENT_S
from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.at_hub.views import device_views, run_view
from roleml.hub.at_user.watching import _progress_lines
from roleml.hub.common.messages import HUB, Activity, CheckIn, SiteDescription, from_mapping
from roleml.hub.common.status_text import explain_state
from roleml.hub.execution.activity import next_activity
from roleml.library.caveats import read_caveats
from roleml.library.conductor.fleet import FleetOptions


class Fleet(Schedule):
    """A schedule whose connected machines check in before each decision."""

    def __init__(self) -> None:
        super().__init__(0.0)
        self.now = 0.0
        self.told = {name: CheckIn(max_runs=2) for name in ("lab10", "lab2", "lab1")} | {
            HUB: CheckIn(max_runs=9)
        }

    def tell(self, name: str, **fields: Any) -> None:
        self.told[name] = replace(self.told[name], **fields)

    def leave(self, name: str) -> None:
        del self.told[name]
        self.lose(name, self.now)

    def add(self, clients: int = 0, **fleet: Any) -> Ticket:
        number = len(self.tickets) + 1
        actors = [f"client{each + 1}" for each in range(clients)]
        self.tickets[number] = Ticket(number, "alice", "study", "", FleetOptions(**fleet), actors)
        return self.tickets[number]

    def after(self, seconds: float = 0.0) -> list[str]:
        self.now += seconds
        for name, told in self.told.items():
            self.check_in(
                name, replace(told, verdicts={t.token: "" for t in self.open} | told.verdicts), self.now
            )
        self.advance(self.now)
        return [ticket.state for ticket in self.tickets.values()]


@pytest.fixture
def fleet() -> Fleet:
    return Fleet()


@pytest.mark.parametrize(
    ("clients", "wish", "hosts"),
    [
        (2, {}, {"client1": "lab1", "client2": "lab2"}),
        (0, {}, {"lab1": "lab1", "lab2": "lab2", "lab10": "lab10"}),
        (0, {"devices": "lab1"}, {"lab1": "lab1"}),
        (1, {"labels": ["gpu"]}, {"client1": "lab10"}),
        (1, {"labels": ["gpu", "eu"]}, {}),
        (0, {"at_least": 4}, {}),
        (4, {}, {}),
        (4, {"at_least": 2, "devices": "lab1.*"}, {"client1": "lab1", "client2": "lab10"}),
    ],
)
def test_a_run_gets_the_devices_that_it_asks_for(fleet: Fleet, clients: int, wish: Any, hosts: Any) -> None:
    fleet.tell("lab10", labels=["gpu"])
    ticket = fleet.add(clients, **wish)
    assert fleet.after() == ["running" if hosts else "queued"]
    assert ticket.hosts == hosts


@pytest.mark.parametrize(
    ("wish", "reason"),
    [
        ({"at_least": 4}, "4 sites, and has 3"),
        ({"at_least": 4, "devices": "lab.*"}, "4 sites, and has 3"),
        ({"devices": "lab1,lab2"}, "1 site, and has 0 with a name that matches 'lab1,lab2'"),
        ({"labels": ["gpu", "eu"]}, "1 site, and has 0 with the label gpu and the label eu"),
    ],
)
def test_a_queued_run_names_the_wishes_that_exclude_devices(fleet: Fleet, wish: Any, reason: str) -> None:
    ticket = fleet.add(**wish)
    fleet.after()
    assert ticket.reason == f"it needs {reason}"


def test_a_queued_run_names_the_devices_that_are_offline_or_paused(fleet: Fleet) -> None:
    fleet.tell("lab2", paused="its file of settings is invalid")
    fleet.after()
    fleet.leave("lab10")
    ticket = fleet.add(at_least=2)
    fleet.after()
    assert ticket.reason == "it needs 2 sites, and has 1; offline: lab10; paused: lab2"
    fleet.tell("lab2", paused="")
    assert fleet.after(60) == ["running"]


def test_a_device_that_was_only_asked_does_not_know_the_secret_of_the_run(fleet: Fleet) -> None:
    ticket = fleet.add(1)
    fleet.check_in("lab10", CheckIn(), 0.0)
    (asked,) = fleet.orders("lab10").runs
    assert fleet.after() == ["running"]
    assert fleet.orders("lab10").runs == []
    assert asked.token != ticket.token


def test_an_actor_gets_the_device_of_its_name(fleet: Fleet) -> None:
    fleet.told["client2"] = CheckIn()
    ticket = fleet.add(2)
    fleet.after()
    assert ticket.hosts == {"client1": "lab1", "client2": "client2"}
    assert fleet.orders("lab2").runs == []


@pytest.mark.parametrize(
    ("shares", "running"),
    [((False, True), 1), ((True, False), 1), ((True, True), 2), ((True, True, True), 2)],
)
def test_runs_share_devices_only_if_all_allow_it_and_there_is_room(
    fleet: Fleet, shares: Any, running: int
) -> None:
    for share in shares:
        fleet.add(share=share)
    assert fleet.after().count("running") == running


def test_small_runs_overtake_only_a_run_that_lacks_devices_or_needs_others(fleet: Fleet) -> None:
    fleet.add(9)
    first = fleet.add(devices="lab1")
    for pattern in ("lab[12]", "lab2", "lab10"):
        fleet.add(devices=pattern)
    assert fleet.after() == ["queued", "running", "queued", "queued", "running"]
    fleet.tell(HUB, parts={first.token: Activity("finished")})
    assert fleet.after() == ["queued", "finished", "running", "queued", "running"]


def test_a_run_starts_when_all_have_answered_or_are_gone_for_a_while(fleet: Fleet) -> None:
    fleet.after()
    ticket = fleet.add()
    del fleet.told["lab1"]  # connected, but silent
    assert (fleet.after(SILENT_S), fleet.undecided(ticket)) == (["queued"], ["lab1"])
    fleet.leave("lab2")
    assert (fleet.after(1), ticket.reason) == (["queued"], "lab2 has just left, and may return")
    assert (fleet.after(RETURN_S), list(ticket.hosts)) == (["running"], ["lab10"])


@pytest.mark.parametrize(
    ("who", "clients", "state"), [("lab1", 2, "running"), ("lab1", 3, "refused"), (HUB, 1, "refused")]
)
def test_a_run_is_refused_if_too_few_accept_it(fleet: Fleet, who: str, clients: int, state: str) -> None:
    ticket = fleet.add(clients)
    fleet.tell(who, verdicts={ticket.token: "no"})
    assert fleet.after() == fleet.after() == [state]
    assert ticket.refusals == {who: "no"}
    assert who not in ticket.hosts.values()


@pytest.mark.parametrize(("at_least", "waits"), [(2, False), (3, True)])
def test_a_run_leaves_an_absent_device_behind_only_if_enough_remain(
    fleet: Fleet, at_least: int, waits: bool
) -> None:
    fleet.add(at_least=at_least, wait_s=100)
    fleet.after()
    fleet.leave("lab1")
    fleet.after(99)
    assert fleet.orders(HUB).runs[0].waits
    assert fleet.after(2) == ["running"]
    assert fleet.orders(HUB).runs[0].waits is waits


def test_runs_without_an_owner_end_as_their_settings_say(fleet: Fleet) -> None:
    fleet.add(devices="lab1")
    fleet.add(devices="lab2", max_seconds=100)
    fleet.add(devices="lab10", unattended_s=100)
    fleet.after()
    fleet.record_attendance("alice", 50)
    assert fleet.after(101) == ["running", "stopped", "running"]
    assert fleet.after(50) == ["running", "stopped", "stopped"]
    assert fleet.orders("lab10").runs == []


def test_a_hanging_training_is_told_apart_from_a_long_one(fleet: Fleet) -> None:
    def after_ten_minutes(used_s: float, *calls: str) -> Activity:
        report = {
            "actor": "it",
            "roles": {"trainer": {"durations": {}}},
            "running": {"trainer": {"train": 600}},
            "waiting_for": [{"kind": "task", "target": f"{each}/trainer.train"} for each in calls],
        }
        return next_activity(Activity("running"), [report], 600, used_s)

    ticket = fleet.add(3)
    fleet.after()
    fleet.tell(HUB, parts={ticket.token: after_ten_minutes(1, *ticket.hosts)})
    fleet.tell("lab1", parts={ticket.token: after_ten_minutes(590)})
    fleet.tell("lab2", parts={ticket.token: after_ten_minutes(1)})
    fleet.leave("lab10")
    fleet.after(40)
    view = run_view(fleet, ticket, fleet.now)
    assert (view.hanging, view.present) == (["lab2"], 2)
    assert explain_state(view) == [
        "waiting for lab1 (working for 10 min)",
        "waiting for lab2 (seems to hang: trainer.train has been idle for 10 min)",
        "waiting for lab10 (offline for 40 s)",
        "the run needs 3 sites, so it waits with no time limit; bring lab10 back, or run 'roleml stop 1' "
        "and submit it with a lower 'at_least'",
    ]


def test_a_server_that_waits_for_a_site_to_start_does_not_hang(fleet: Fleet) -> None:
    ticket = fleet.add(3)
    fleet.after()
    idle = Activity("starting", handler="coordinator.run", for_s=80, idle_s=80)
    fleet.tell(HUB, parts={ticket.token: idle})
    fleet.tell("lab1", parts={ticket.token: Activity("running")})
    fleet.tell("lab2", parts={ticket.token: Activity("starting")})
    fleet.leave("lab10")
    fleet.after()
    view = run_view(fleet, ticket, fleet.now)
    assert (view.hanging, view.waiting.keys()) == ([], {"lab2", "lab10"})
    assert "waiting for lab2 (its process is slow to start)" in _progress_lines(view, explains=True)
    fleet.tell("lab2", parts={ticket.token: Activity("running")})
    fleet.tell(HUB, parts={ticket.token: replace(idle, state="running")})
    fleet.after()
    assert run_view(fleet, ticket, fleet.now).hanging == [HUB]


def test_messages_of_other_versions_are_read_and_wrong_ones_are_not() -> None:
    told = CheckIn(parts={"a": Activity(usual_s=1.5)})
    assert from_mapping(CheckIn, {**asdict(told), "of_a_later_version": 1}) == told
    assert from_mapping(CheckIn, {}) == CheckIn()
    with pytest.raises(TypeError, match="expected float, not str"):
        from_mapping(CheckIn, {"parts": {"a": {"metrics": {"loss": "low"}}}})


@pytest.mark.parametrize("limit", ["max_seconds", "unattended_s"])
def test_a_run_may_use_all_of_its_time(fleet: Fleet, limit: str) -> None:
    fleet.after(7)
    fleet.record_attendance("alice", 7)
    fleet.add(**{limit: 10})
    assert fleet.after() + fleet.after(10) + fleet.after(0.5) == ["running", "running", "stopped"]


def ask_owner(fleet: Fleet, name: str, ticket: Ticket) -> None:
    """Let a site tell that a run waits for its owner, and then stay silent."""
    fleet.check_in(name, replace(fleet.told.pop(name), unapproved=[ticket.token]), fleet.now)


def test_a_run_waits_for_an_approval_and_holds_up_no_other_run(fleet: Fleet) -> None:
    first = fleet.add()
    ask_owner(fleet, "lab2", first)
    assert fleet.after() == ["queued"]
    assert (first.reason, fleet.undecided(first)) == ("it waits for the approval of lab2", [])
    second = fleet.add(devices="lab1")
    assert fleet.after() == ["queued", "running"]
    fleet.end(second, "stopped", "", 0)
    fleet.told["lab2"] = CheckIn()
    assert (fleet.after(), len(first.hosts)) == (["running", "stopped"], 3)


@pytest.mark.parametrize(("clients", "state"), [(1, "running"), (3, "refused")])
def test_a_run_waits_for_no_approval_that_would_change_nothing(
    fleet: Fleet, clients: int, state: str
) -> None:
    ticket = fleet.add(clients)
    ask_owner(fleet, "lab10", ticket)
    fleet.tell("lab2", verdicts={ticket.token: "no"})
    assert fleet.after() == [state]


@pytest.mark.parametrize("outage_s", [40, 4000])
def test_an_outage_of_the_broker_does_not_count_against_a_device(fleet: Fleet, outage_s: int) -> None:
    ticket = fleet.add(wait_s=30)
    fleet.after()
    fleet.leave("lab1")
    fleet.after(10)
    fleet.now += outage_s
    fleet.advance(fleet.now)
    fleet.excuse_devices(10, fleet.now)
    fleet.after(19)
    assert ticket.waits
    fleet.after(2)
    assert ticket.reason == "it went on without lab1"


def test_no_run_begins_with_only_the_first_devices_that_are_back_after_an_outage(fleet: Fleet) -> None:
    fleet.after()
    fleet.leave("lab1")
    ticket = fleet.add()
    fleet.excuse_devices(0, 100)
    assert (fleet.after(100), ticket.reason) == (["queued"], "lab1 has just left, and may return")
    assert fleet.after(RETURN_S) == ["running"]


def test_sites_that_keep_leaving_delay_a_run_only_once(fleet: Fleet) -> None:
    shaky = [f"pi{number}" for number in range(10)]
    fleet.told |= dict.fromkeys(shaky, CheckIn())
    fleet.after()
    ticket = fleet.add(at_least=2)
    for name in shaky:
        fleet.leave(name)
        if fleet.after(RETURN_S / 3) == ["running"]:
            break
    assert ticket.began == RETURN_S / 3 + RETURN_S


def test_the_wait_for_another_run_does_not_use_up_the_grace(fleet: Fleet) -> None:
    first = fleet.add(devices="lab1")
    second = fleet.add()
    assert fleet.after() == fleet.after(100) == ["running", "queued"]
    fleet.leave("lab2")
    fleet.tell(HUB, parts={first.token: Activity("finished")})
    assert (fleet.after(1), second.reason) == (["finished", "queued"], "lab2 has just left, and may return")


@pytest.mark.parametrize(
    ("server", "waits"),
    [
        (Activity("starting", skips_lost_sites=True), False),
        (Activity("starting"), True),
        (Activity("running", skips_lost_sites=True), True),  # its rounds go on, and it need not restart
    ],
)
def test_a_start_waits_briefly_for_a_lost_site_if_no_round_would(fleet: Fleet, server, waits: bool) -> None:
    ticket = fleet.add(at_least=2)
    fleet.after()
    fleet.tell(HUB, parts={ticket.token: server})
    fleet.leave("lab1")
    fleet.after(RETURN_S)
    assert ticket.waits
    fleet.after(1)
    assert (ticket.waits, fleet.orders(HUB).runs[0].given_up) == (waits, [] if waits else ["lab1"])


def test_an_outage_of_the_broker_does_not_count_against_a_user(fleet: Fleet) -> None:
    fleet.add(unattended_s=10)
    fleet.record_attendance("alice", 0)
    fleet.excuse_users(100)
    assert fleet.after(110) + fleet.after(1) == ["running", "stopped"]


def test_changed_data_stay_named_after_the_run(fleet: Fleet) -> None:
    ticket = fleet.add()
    fleet.after()
    for parts in ({ticket.token: Activity(data_changed=True)}, {}):
        fleet.tell("lab2", parts=parts)
        fleet.after()
    fleet.end(ticket, "stopped", "by alice", 0)
    assert explain_state(run_view(fleet, ticket, 0))[1:] == [
        "warning: the data of lab2 have changed during the run"
    ]


def test_a_tick_looks_only_at_the_device_that_has_changed(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    tickets = [fleet.add() for _ in range(4)]
    for _ in range(3):
        fleet.after()
    looked: list[str] = []
    monkeypatch.setattr(
        "roleml.hub.at_hub.machines.match_actors", lambda names, _: looked.extend(names) or names
    )
    fleet.tell("lab1", parts={tickets[0].token: Activity("running", for_s=5)})
    fleet.after(1)
    assert (looked, fleet.advance(fleet.now)) == ([], False)
    fleet.tell("lab2", paused="it works sun")
    fleet.after(1)
    assert looked == ["lab2"] * 3


def test_rosters_that_are_updated_decide_like_new_ones() -> None:
    for seed in range(10):
        fleets = Fleet(), Fleet()
        for step in range(40):
            for fleet in fleets:
                disturb(fleet, random.Random(f"{seed} {step}"))
            fleets[1]._rosters._by_number.clear()
            assert fleets[0].after(8) == fleets[1].after(8)
            one, other = ([(t.hosts, t.reason, t.refusals) for t in each.tickets.values()] for each in fleets)
            assert one == other


def disturb(fleet: Fleet, rng: random.Random) -> None:
    name, ticket = rng.choice(["lab1", "lab2", "lab10"]), rng.choice(fleet.open or [None])
    if ticket is None or rng.random() < 0.2:
        fleet.add(
            rng.randrange(3), labels=["gpu"] * (rng.random() < 0.3), share=True, max_seconds=50, wait_s=9
        )
    elif name not in fleet.told:
        fleet.told[name] = CheckIn()
    elif rng.random() < 0.2:
        fleet.leave(name)
    else:
        changes = [{"labels": ["gpu"]}, {"labels": []}, {"paused": "x"}, {"paused": ""}, {"max_runs": 3}]
        faults = [{"verdicts": {ticket.token: "no"}}, {"parts": {ticket.token: Activity(error="x")}}]
        fleet.tell(name, **rng.choice(changes + faults))


def test_runs_go_on_or_wait_while_the_key_of_a_new_site_lacks_consent(fleet: Fleet) -> None:
    fleet.tell("lab2", unaccepted_keys=["lab10"])
    of_all, of_any = fleet.add(at_least=3, share=True), fleet.add(share=True)
    assert fleet.after() == ["queued", "running"]
    reason = "the key of lab10 waits for the consent of lab2"
    assert (of_all.reason, list(of_any.hosts)) == (
        f"it needs 3 sites, and has 2; {reason}",
        ["lab1", "lab2"],
    )
    assert run_view(fleet, of_any, 0).warnings == [f"it began without lab10: {reason}"]
    fleet.tell("lab2", unaccepted_keys=[])
    assert fleet.after() == ["running", "running"]
    assert run_view(fleet, of_all, 0).warnings == []


def test_no_run_begins_before_its_devices_have_seen_a_new_key(fleet: Fleet) -> None:
    fleet.machines.key_fingerprint = "new"
    fleet.tell("lab1", key="a", keys_seen="old", unaccepted_keys=[])
    fleet.add()
    assert fleet.after() == ["queued"]
    fleet.tell("lab1", keys_seen="new")
    assert fleet.after() == ["running"]


def test_a_finished_run_does_not_count_a_site_without_an_update(fleet: Fleet) -> None:
    ticket = fleet.add()
    fleet.after()
    fleet.tell(HUB, parts={ticket.token: Activity("finished", without_update=["lab2"])})
    assert fleet.after() == ["finished"]
    assert run_view(fleet, ticket, 0).present == 2


def test_a_site_that_failed_in_every_round_does_not_count_even_if_it_says_so_late(fleet: Fleet) -> None:
    ticket = fleet.add()
    fleet.after()
    for failure, present in (("no column", 2), ("", 3)):
        fleet.tell("lab1", parts={ticket.token: Activity("running", failure=failure)})
        fleet.after()
        assert run_view(fleet, ticket, 0).present == present
    fleet.end(ticket, "finished", "", 0)
    for parts in ({ticket.token: Activity("running", failure="no file")}, {}):
        fleet.tell("lab2", parts=parts)
        fleet.after()
    view = run_view(fleet, ticket, 0)
    assert view.present == 2
    assert [line for line in explain_state(view) if "failed" in line] == [
        "lab2 failed in every round: no file"
    ]


def test_only_the_users_of_a_site_read_its_description(fleet: Fleet) -> None:
    for name, users in (("lab1", None), ("lab2", ["alice"]), ("lab10", [])):
        fleet.tell(name, site=SiteDescription(["scans"]), works_for=users)
    fleet.after()
    for user, names in (("alice", ["lab1", "lab2"]), ("bob", ["lab1"])):
        assert [each.name for each in device_views(fleet, [], 0, user) if each.site] == names


def test_a_run_waits_for_a_connected_site_that_downloads_it_slowly(fleet: Fleet) -> None:
    fleet.after()
    told = fleet.told.pop("lab1")
    ticket = fleet.add()
    fleet.record_download("lab1", 1, 0, 10**8, 10**8)
    assert fleet.after(10 * SILENT_S) == ["queued"]
    fleet.lose("lab1", fleet.now)
    assert fleet.after(2 * RETURN_S) == ["queued"]
    fleet.record_reconnection("lab1", fleet.now)
    assert fleet.after(10 * SILENT_S) == ["queued"]
    fleet.told["lab1"] = told
    assert (fleet.after(), len(ticket.hosts)) == (["running"], 3)


def absences(fleet: Fleet, ticket: Ticket) -> list[str]:
    return [str(each).partition(", so")[0] for each in read_caveats(run_view(fleet, ticket, 0).caveats)]


@pytest.mark.parametrize("reason", ["offline", "paused", "refused the run"])
@pytest.mark.parametrize("moment", ["began", "ended"])
def test_a_run_without_a_fitting_site_has_a_caveat(fleet: Fleet, reason: str, moment: str) -> None:
    fleet.after()
    ticket = fleet.add()
    if moment == "ended":
        fleet.after()
    if reason == "offline":
        fleet.leave("lab1")
    elif reason == "paused":
        fleet.tell("lab1", paused="at night")
    else:
        fleet.tell("lab1", verdicts={ticket.token: "no"})
    fleet.after(RETURN_S)
    fleet.end(ticket, "finished", "", fleet.now)
    assert absences(fleet, ticket) == [f"the run {moment} without lab1 ({reason})"]


def test_no_caveat_names_a_site_that_is_not_needed_does_not_fit_or_works_for_others(fleet: Fleet) -> None:
    fleet.machines.invited = ["lab1", "lab11", "lab3"]
    fleet.tell("lab10", works_for=["bob"])
    fleet.after()
    fleet.leave("lab10")
    fleet.leave("lab2")
    of_all, of_one = fleet.add(devices="lab1.*", share=True), fleet.add(1, share=True)
    assert fleet.after(RETURN_S) == ["running", "running"]
    assert absences(fleet, of_all) == ["the run began without lab11 (invited, but never joined)"]
    assert absences(fleet, of_one) == []


def test_a_site_that_leaves_after_all_its_work_causes_no_caveat(fleet: Fleet) -> None:
    ticket = fleet.add()
    fleet.after()
    fleet.leave("lab1")
    fleet.tell(HUB, parts={ticket.token: Activity("finished", has_all_sites=True)})
    assert (fleet.after(), absences(fleet, ticket)) == (["finished"], [])
    assert run_view(fleet, ticket, fleet.now).present == len(ticket.hosts)


def test_a_site_that_hangs_in_a_download_is_named_and_does_not_block_the_queue_for_ever(fleet: Fleet) -> None:
    fleet.after()
    del fleet.told["lab1"]
    ticket = fleet.add()
    fleet.record_download("lab1", 1, 0, 256 << 10, 10**8)
    assert fleet.after(2 * SILENT_S) == ["queued"]
    reason = ticket.reason
    assert fleet.after(3600) == ["running"]
    assert reason == "the sites are being asked; still downloading: lab1"
    assert absences(fleet, ticket) == ["the run began without lab1 (offline)"]
