"""A hub after years: old runs, a full disk, a restored backup, and runs that lack sites."""

from __future__ import annotations

import shutil
from contextlib import nullcontext
from dataclasses import replace

import pytest

from roleml.cli.main import main
from roleml.hub.at_hub.store import Folder, Store
from roleml.hub.at_user.downloads import fetch
from roleml.hub.at_user.watching import watch
from roleml.hub.common.messages import HUB, LOCKED_OUT, Activity
from roleml.hub.common.submission import Study, Submission
from roleml.runs.folder import HUB_RECORD
from roleml.shared.usage import CommandError
from tests.actors import DEADLINE_S, wait_until
from tests.hub.at_hub import test_role
from tests.hub.at_hub.test_role import CONFIG, submission
from tests.programs import ROOT

place = test_role.place
FULL = "its disk has less than 200 MB free"


def end_runs(client, count):
    for _ in range(count):
        number = client.submit(submission())
        client.ask("set-notes", number=number, notes=["note: mine"])
        client.stop_run(number)


@pytest.mark.parametrize("is_archived", [True, False], ids=["archived", "discarded by an earlier release"])
def test_only_its_owner_and_admins_fetch_an_old_run_until_it_is_deleted(place, monkeypatch, is_archived):
    monkeypatch.setattr("roleml.hub.at_hub.schedule.KEPT_RUNS", 1)
    end_runs(place.alice, 2)
    wait_until(lambda: len(place.alice.overview().runs) == 1)
    end_runs(place.bob, 1)
    stored = ROOT / "tests/released/stored/samples/5c1518a/hub/runs/1"
    shutil.copytree(stored, place.folder / "runs/1")
    if not is_archived:
        (place.folder / "archive/1.json").unlink()
    place.restart()
    view, run = fetch(place.alice, 1, place.folder / "fetched")
    assert (view.state, view.notes) == ("stopped", ["note: mine"] * is_archived)
    assert (run.folder / "model.npz").read_bytes() == (stored / "model.npz").read_bytes()
    with pytest.raises(CommandError, match="bob has no run 1"):
        place.bob.ask("list-files", number=1)
    assert place.carol.view(1).owner == "alice"
    place.carol.delete_run(1)
    with pytest.raises(CommandError, match="carol has deleted run 1"):
        place.alice.view(1)
    assert place.carol.get_record()[1] == []


def test_the_list_has_the_open_and_the_recent_runs(place, monkeypatch, capsys):
    monkeypatch.setattr("roleml.cli.hub.submitted.RECENT_RUNS", 1)
    monkeypatch.setattr("roleml.cli.hub.submitted.connected", lambda _: nullcontext(place.alice))
    place.alice.submit(submission())
    end_runs(place.alice, 3)
    for flags, numbers in (([], "14"), (["--all"], "1234")):
        assert main(["runs", *flags, "--broker"]) == 0
        out, err = capsys.readouterr()
        assert [line[0] for line in out.splitlines() if line[0].isdigit()] == list(numbers)
        assert ("--all also lists 2 older runs" in err) == (not flags)


@pytest.mark.parametrize("machine", [HUB, "north"])
def test_a_strict_status_fails_for_each_pause_but_the_hours(place, monkeypatch, capsys, machine):
    monkeypatch.setattr("roleml.cli.status.command.chosen_invitation", lambda _: "alice.invitation")
    monkeypatch.setattr("roleml.cli.status.command.overview_for", lambda *_: place.alice.overview())
    monkeypatch.setattr("roleml.cli.status.command.certificates_of", lambda *_: {})
    for reason, code in ((FULL, 1), (LOCKED_OUT, 1), ("it works sat-sun", 0), ("", 0)):
        place.check_in(place.hub.roles["machine"] if machine == HUB else place.north, paused=reason)
        assert main(["status", "--strict"]) == code
        assert reason in capsys.readouterr().out


@pytest.mark.parametrize("state", ["queued", "running"])
def test_watch_shows_a_disk_that_fills_at_the_hub(place, state):
    machine = place.hub.roles["machine"]
    place.alice.submit(submission())
    place.accept(*[place.north] * (state == "running"))
    place.alice.wait(1, lambda view: view.state == state, DEADLINE_S)
    (run,) = place.check_in(machine).runs
    said = []

    def say(*lines):
        said.extend(lines)
        place.check_in(machine, paused=FULL, verdicts={run.token: ""}, parts={run.token: Activity()})
        if FULL in "".join(lines):
            place.alice.stop_run(1)

    watch(place.alice, 1, say)
    assert f"waiting for hub (paused: {FULL})" in said


def test_a_restored_audit_log_names_the_runs_that_it_lacks_once(place, caplog):
    end_runs(place.alice, 1)
    place.alice.submit(submission())
    backup = (place.folder / HUB_RECORD).read_bytes()
    place.alice.stop_run(2)
    end_runs(place.bob, 2)
    place.carol.delete_run(4)
    (place.folder / HUB_RECORD).write_bytes(backup)
    for _ in range(2):
        place.restart()
        for user, runs in ((place.carol, "runs 2, 3, 4"), (place.alice, "run 2"), (place.bob, "run 3")):
            (fault,) = user.get_record()[1]
            assert f"lacks events of {runs}:" in fault
    assert caplog.text.count("the audit log lacks") == 1


def test_without_the_copy_of_the_broker_the_audit_log_says_that_it_may_lack_runs(place, monkeypatch, capsys):
    end_runs(place.alice, 1)
    monkeypatch.setattr(test_role, "Store", lambda places: Store([*places, Folder(place.folder / "broker")]))
    place.restart()
    assert main(["runs", str(place.folder), "--record"]) == 0
    assert "warning: if the hub was restored from a backup, events after" in capsys.readouterr().err
    assert place.bob.get_record()[0][-1].event == "unverified"


def test_a_run_that_needs_more_sites_than_are_invited_starts_after_the_advice(place):
    place.settings = replace(place.settings, devices=["north"])
    place.check_in(place.north)
    place.alice.submit(Submission.of(Study("study", CONFIG, ["c1", "c2"])))
    assert "must invite 1 more site (roleml hub init" in place.alice.view(1).reason
    place.settings = replace(place.settings, devices=["north", "dave"])
    wait_until(lambda: place.alice.view(1).reason == "it needs 2 sites, and has 1; not joined: dave")
    place.accept(place.north, place.dave)
    wait_until(lambda: place.alice.view(1).state == "running")
