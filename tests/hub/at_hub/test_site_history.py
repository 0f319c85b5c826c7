"""The hub's memory of each site, and the list of the sites that need attention."""

from __future__ import annotations

import contextlib
import json
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from roleml.cli.main import main
from roleml.hub.at_hub.site_table import SPARE_LINES, SiteTable
from roleml.hub.common.attention import attention_lines
from roleml.hub.common.delivery import Receipt
from roleml.hub.common.messages import Activity, DeviceView, SiteFailure, SiteModel, SiteTraining
from roleml.shared.usage import CommandError
from tests.actors import wait_until
from tests.hub.at_hub import test_role

place = test_role.place


def north(user):
    (view,) = [each for each in user.overview().devices if each.name == "north"]
    return view


def begin(place, user):
    """Start a run whose actor `c1` is on the site `north`, and return its assignment there."""
    number = user.submit(test_role.submission())
    wait_until(lambda: place.accept(place.north) or user.view(number).state == "running")
    (run,) = place.check_in(place.north).runs
    return run


def end_with_rounds(place, user, run, *rounds):
    folder = place.folder / "runs" / str(run.number)
    folder.mkdir(parents=True)
    lines = [
        json.dumps({"source": "server/coordinator", "step": 1, "total_bytes": 1, **each}) for each in rounds
    ]
    (folder / "record.jsonl").write_text("\n".join(lines) + "\n")
    user.stop_run(run.number)


def test_a_user_sees_the_last_training_and_failure_of_her_own_runs_and_an_admin_of_all(place):
    run = begin(place, place.alice)
    merged = {"participants": ["c1/trainer"], "time": 100.0}
    dropped = {"participants": ["c1/trainer"], "contributions": {"c1/trainer": 0}, "time": 200.0}
    end_with_rounds(place, place.alice, run, merged, dropped)
    run = begin(place, place.bob)
    place.check_in(place.north, parts={run.token: Activity("running", failure="it has no column heat")})
    place.bob.stop_run(2)
    place.restart()
    seen = [north(user) for user in (place.alice, place.bob, place.carol)]
    assert [each.last_trained for each in seen] == [SiteTraining(1, 100.0), None, SiteTraining(1, 100.0)]
    failure = seen[1].last_failure
    assert (failure.run, failure.reason, failure.is_resolved) == (2, "it has no column heat", False)
    assert [each.last_failure for each in seen] == [None, failure, failure]

    end_with_rounds(place, place.bob, begin(place, place.bob), {**merged, "time": time.time()})
    assert north(place.bob).last_failure == replace(failure, is_resolved=True)


def test_a_refusal_needs_attention_until_the_site_accepts_a_run(place, monkeypatch, capsys):
    def attention(*flags):
        assert main(["devices", "--attention", *flags]) == 0
        return capsys.readouterr().out

    monkeypatch.setattr("roleml.cli.hub.submitted.connected", lambda _: contextlib.nullcontext(place.alice))
    place.alice.submit(test_role.submission())
    (run,) = place.check_in(place.north).runs
    place.check_in(place.north, verdicts={run.token: "it has no data"})
    place.alice.stop_run(1)
    place.check_in(place.dave)
    assert attention().splitlines() == [
        "1 of 2 sites needs attention",
        "SITE   PROBLEM",
        "north  refused run 1: it has no data",
    ]
    assert [each["last_failure"]["run"] for each in json.loads(attention("--json"))] == [1]
    place.alice.submit(test_role.submission())
    place.accept(place.north)
    assert attention() == "no site needs attention; the hub has 2 sites\n"


def test_a_restart_of_the_hub_keeps_the_time_since_which_a_site_is_offline(place, monkeypatch):
    clock = SimpleNamespace(now=1e9)
    monkeypatch.setattr("roleml.hub.at_hub.role.time", SimpleNamespace(time=lambda: clock.now))

    def details():
        return {each.name: each.detail for each in place.alice.overview().devices}

    for site in (place.north, place.dave):
        place.check_in(site)
    place.north.base.stop()
    wait_until(lambda: north(place.alice).state == "offline")
    place.alice.stop_run(place.alice.submit(test_role.submission()))  # which stores all
    place.hub.stop()
    clock.now += 3 * 3600
    place.start_hub()
    place.alice.stop_run(1)
    place.hub.stop()
    clock.now += 2 * 3600
    place.start_hub()
    assert details() == {"north": "for 5 h", "dave": "for at least 2 h"}


def test_a_thousand_sites_with_problems_fit_on_a_screen():
    lacking = [SiteModel("alice", "wear", 1, 2, "pending")]
    devices = [DeviceView(f"a{n}", "offline", models=lacking, offline_s=n * 1000.0) for n in range(600)]
    devices += [DeviceView(f"b{n}", "free", last_failure=SiteFailure(2, 0, f"line {n}")) for n in range(300)]
    devices += [DeviceView(f"c{n}", "paused", "it works sat-sun") for n in range(100)]
    lines = attention_lines(devices)
    assert lines[0] == "900 of 1000 sites need attention"
    assert [line for line in lines if line[0].isdigit()][-4:] == [
        "295    other failures or refusals",
        "600    is missing 'alice/wear' from run 2: pending",
        "513    offline for more than a day",
        "87     offline",
    ]
    assert len(lines) <= 24


def test_a_table_appends_changes_stays_small_and_survives_a_cut_line(tmp_path):
    file = tmp_path / "table.jsonl"
    table = SiteTable(file, Receipt)
    expected = {}
    for step in range(500):
        name = f"pi{step % 7}"
        before = file.read_text() if step else ""
        expected[name] = Receipt(str(step)) if step % 5 != 4 else None
        table.put(name, expected[name])
        table.write()
        assert step > SPARE_LINES or file.read_text().startswith(before)
    assert len(file.read_text().splitlines()) <= SPARE_LINES + 15
    with file.open("a") as stream:
        stream.write('{"site": "pi1", "val')
    for _ in range(2):
        table = SiteTable(file, Receipt)
        table.load()
        assert dict(table) == {name: each for name, each in expected.items() if each}
        expected["new"] = Receipt("stored")
        table.put("new", expected["new"])
        table.write()
    file.write_text('{"format": 2}\n')
    with pytest.raises(CommandError, match="has format 2"):
        table.load()
