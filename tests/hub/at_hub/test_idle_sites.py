"""Sites without work check in seldom, and the hub still learns in time what it needs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from roleml.hub.at_hub.idle_sites import IdleSites
from roleml.hub.at_hub.member import SILENT_S
from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.views import device_views
from roleml.hub.at_site.check_in_times import check_in_interval_s
from roleml.hub.at_site.device import Device
from roleml.hub.common.messages import HUB, IDLE_S, LONGEST_IDLE_S, Assignment, CheckIn, Orders, from_mapping
from roleml.hub.site_rules.settings import DeviceSettings
from tests.actors import wait_until
from tests.hub.at_hub import test_role
from tests.hub.at_hub.test_schedule import Fleet

place = test_role.place

QUEUED = Assignment(1, "alice", "a")
WORKING = replace(QUEUED, hosts={"north": "north"})


def idle_north(schedule):
    sites = IdleSites(schedule.members)
    schedule.check_in("north", CheckIn(), 0)
    sites.grant_interval("north", Orders())
    return sites


def is_online_at(schedule, now):
    schedule.advance(now)
    return schedule.members["north"].online


@pytest.mark.parametrize(
    ("name", "runs", "interval_s"),
    [
        ("north", [], LONGEST_IDLE_S),
        ("north", [QUEUED, replace(WORKING, rests=True)], LONGEST_IDLE_S),
        ("north", [QUEUED, WORKING], IDLE_S),
        (HUB, [], IDLE_S),
    ],
)
def test_only_a_site_without_work_backs_off(name, runs, interval_s):
    schedule = Schedule(0)
    schedule.check_in(name, CheckIn(), 0)
    assert IdleSites(schedule.members).grant_interval(name, Orders(runs)) == interval_s


@pytest.mark.parametrize(
    ("answer", "interval_s"),
    [({}, IDLE_S), ({"interval_s": LONGEST_IDLE_S}, LONGEST_IDLE_S), ({"interval_s": 1e9}, LONGEST_IDLE_S)],
)
def test_a_site_backs_off_as_far_as_the_hub_allows_but_not_with_news(answer, interval_s):
    orders = from_mapping(Orders, {"revision": "r", **answer})
    assert check_in_interval_s("north", orders, CheckIn(), CheckIn(), 5) == interval_s
    assert check_in_interval_s("north", orders, CheckIn(), CheckIn(paused="its disk is full"), 5) == 0


def test_an_idle_site_is_offline_only_when_its_check_in_is_overdue():
    schedule = Schedule(0)
    idle_north(schedule)
    assert is_online_at(schedule, LONGEST_IDLE_S + 5)
    assert not is_online_at(schedule, LONGEST_IDLE_S + SILENT_S)


def test_a_notice_is_repeated_until_a_hanging_site_counts_as_offline():
    schedule = Schedule(0)
    sites = idle_north(schedule)
    sites.record_notices(["north"], 20)
    repeated = []
    for now in range(21, 200):
        assert is_online_at(schedule, now) == (now <= 20 + SILENT_S)
        names = sites.unanswered(now)
        sites.record_notices(names, now)
        repeated += [now] * len(names)
    assert repeated == [30, 40, 50, 60]


def test_an_answered_notice_is_not_repeated():
    schedule = Schedule(0)
    sites = idle_north(schedule)
    sites.record_notices(["north"], 20)
    schedule.check_in("north", CheckIn(), 21)
    sites.grant_interval("north", Orders())
    assert sites.unanswered(100) == []


def test_the_time_offline_does_not_include_the_idle_time():
    schedule = Schedule(0)
    idle_north(schedule)
    schedule.lose("north", 100)
    assert device_views(schedule, [], 105)[0].detail == "for 15 s"


def test_the_silence_of_idle_sites_is_not_an_outage_after_which_runs_wait():
    fleet = Fleet()
    fleet.after()
    fleet.leave("lab1")
    for name in ("lab2", "lab10"):
        fleet.members[name].interval_s = LONGEST_IDLE_S
    fleet.excuse_devices(2, 100)
    fleet.add()
    assert fleet.after(100) == ["running"]


def test_an_idle_site_reports_a_change_of_its_file_without_a_due_check_in(place, monkeypatch):
    monkeypatch.setattr("roleml.hub.at_site.device.IDLE_S", 0.01)
    for module in ("at_hub.idle_sites", "at_site.check_in_times"):
        monkeypatch.setattr(f"roleml.hub.{module}.LONGEST_IDLE_S", 1e6)
    parts = test_role.Idle()
    place.start("west", {"device": Device(lambda: DeviceSettings(name="west"), parts)})
    wait_until(lambda: place.alice.overview().devices)
    parts.paused = lambda: "its file of settings is invalid"
    wait_until(lambda: place.alice.overview().devices[0].state == "paused")
    assert place.check_in(place.north).interval_s == 1e6
