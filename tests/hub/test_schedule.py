"""The hub's decisions, and how users see them, without a broker or a clock."""

from __future__ import annotations

from dataclasses import asdict, replace
from typing import Any

import pytest

from roleml.hub.activity import observed
from roleml.hub.messages import HUB, Activity, CheckIn, parsed
from roleml.hub.schedule import RETURN_S, SILENT_S, Schedule, Ticket
from roleml.hub.texts import remarks
from roleml.hub.views import run_view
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
        ({"at_least": 4}, "4 devices, and has 3"),
        ({"at_least": 4, "devices": "lab.*"}, "4 devices, and has 3"),
        ({"devices": "lab1,lab2"}, "1 device, and has 0 with a name that matches 'lab1,lab2'"),
        ({"labels": ["gpu", "eu"]}, "1 device, and has 0 with the label gpu and the label eu"),
    ],
)
def test_a_queued_run_names_the_wishes_that_exclude_devices(fleet: Fleet, wish: Any, reason: str) -> None:
    ticket = fleet.add(**wish)
    fleet.after()
    assert ticket.reason == f"it needs {reason}"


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
    fleet.attended["alice"] = 50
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
        return observed(Activity("running"), [report], 600, used_s)

    ticket = fleet.add(3)
    fleet.after()
    fleet.tell(HUB, parts={ticket.token: after_ten_minutes(1, *ticket.hosts)})
    fleet.tell("lab1", parts={ticket.token: after_ten_minutes(590)})
    fleet.tell("lab2", parts={ticket.token: after_ten_minutes(1)})
    fleet.leave("lab10")
    fleet.after(40)
    view = run_view(fleet, ticket, fleet.now)
    assert (view.hanging, view.present) == (["lab2"], 2)
    assert remarks(view) == [
        "waiting for lab1 (working for 10 min)",
        "waiting for lab2 (seems to hang: trainer.train has been idle for 10 min)",
        "waiting for lab10 (offline for 40 s)",
    ]


def test_messages_of_other_versions_are_read_and_wrong_ones_are_not() -> None:
    told = CheckIn(parts={"a": Activity(usual_s=1.5)})
    assert parsed(CheckIn, {**asdict(told), "of_a_later_version": 1}) == told
    assert parsed(CheckIn, {}) == CheckIn()
    with pytest.raises(TypeError, match="expected float, not str"):
        parsed(CheckIn, {"parts": {"a": {"metrics": {"loss": "low"}}}})


@pytest.mark.parametrize("limit", ["max_seconds", "unattended_s"])
def test_a_run_may_use_all_of_its_time(fleet: Fleet, limit: str) -> None:
    fleet.after(7)
    fleet.attended["alice"] = 7
    fleet.add(**{limit: 10})
    assert fleet.after() + fleet.after(10) + fleet.after(0.5) == ["running", "running", "stopped"]
