"""The hub's role with its users and sites, in one process. No run gets a process."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import roleml
from roleml.cli.main import main
from roleml.core.actor.actor import BaseActor
from roleml.core.context import ActorProfile, Context
from roleml.core.role.exceptions import CallerError
from roleml.hub.at_hub.role import Hub
from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.site_requests import QUIET_S
from roleml.hub.at_hub.store import Folder, Store
from roleml.hub.at_site.device import Device
from roleml.hub.at_user.client import HubClient
from roleml.hub.at_user.downloads import RunCopy
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.common.health import Code, hub_problems
from roleml.hub.common.messages import HUB, HUB_ROLE, Activity, CheckIn, Orders, from_mapping
from roleml.hub.common.notices import NEWS, listen_for_notices
from roleml.hub.common.submission import LIVE_RUNS, Study, Submission, _encode
from roleml.hub.execution.network import Network
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.notes import RunNotes
from roleml.shared.usage import CommandError
from tests.actors import DEADLINE_S, Actors, Probe, wait_until
from tests.hub.sites import schema

CONFIG = {"profiles": [{"name": "c1"}], "roles": {"c1": {"selector": "random-selector"}}}


def submission() -> Submission:
    return Submission.of(Study("study", CONFIG, ["c1"]))


class Idle:
    """The `Supervisor` of a machine that only notes what it is to run."""

    def __init__(self) -> None:
        self.wanted: list[tuple[int, bytes]] = []
        self.crashes: dict[str, str] = {}

    def want(self, runs: Any) -> None:
        self.wanted = [(each.number, packed) for each, packed in runs]

    def paused(self) -> str:
        return ""

    def sending(self) -> dict[str, str]:
        return {}

    def activities(self) -> dict[str, Activity]:
        return {}


class Place(Actors):
    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.settings = HubSettings(users=["alice", "bob"], admins=["carol"])
        self.alice, self.bob, self.carol, self.dave, self.north = (
            self.start(name, {"r": HubClient()}, cls=BaseActor).roles["r"]
            for name in ("alice", "bob", "carol", "dave", "north")
        )
        for role in (self.bob, self.dave, self.north):  # they may check in as sites
            listen_for_notices(role, NEWS, lambda _: None)
        self.start_hub()

    def start_hub(self) -> None:
        hub = Hub(lambda: self.settings, Store([Folder(self.folder / "queue")]), self.folder / "runs")
        hub.restore()
        self.hub = self.start(HUB, {HUB: hub, "machine": Probe()}, cls=BaseActor)
        listen_for_notices(self.hub.roles["machine"], NEWS, lambda _: None)

    def restart(self) -> None:
        self.hub.stop()
        self.start_hub()

    def check_in(self, role: Any, **fields: Any) -> Orders:
        return from_mapping(Orders, role.call(HUB_ROLE, "check-in", {"told": asdict(CheckIn(**fields))}))

    def join(self, name: str, **settings: Any) -> Idle:
        parts, given = Idle(), DeviceSettings(name=name, **settings)
        self.start(name, {"device": Device(lambda: given, parts)}, relationships={"hub": ["hub/hub"]})
        return parts

    def accept(self, *roles: Any) -> None:
        for role in (self.hub.roles["machine"], *roles):
            self.check_in(role, verdicts={each.token: "" for each in self.check_in(role).runs})


@pytest.fixture
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Place]:
    monkeypatch.setattr("roleml.hub.at_hub.role.TICK_S", 0.02)
    monkeypatch.setattr("roleml.hub.at_hub.member.SILENT_S", 2 * DEADLINE_S)
    monkeypatch.setattr("roleml.hub.at_user.client.POLL_S", 0.01)
    place = Place(tmp_path)
    yield place
    place.stop()


def test_a_run_gets_an_unused_number_and_a_repeated_submission_the_same(place: Place) -> None:
    first = submission()
    assert [place.alice.submit(first), place.alice.submit(first), place.bob.submit(first)] == [1, 1, 2]
    (place.folder / "runs" / "8").mkdir(parents=True)
    assert place.alice.submit(submission()) == 9
    with pytest.raises(CommandError, match="this is not a submission"):
        place.alice._send_order("submit", packed=b"other")


def test_only_the_open_runs_of_a_user_count_for_the_limit(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.hub.at_hub.run_requests.MOST_OPEN", 1)
    assert [place.alice.submit(submission()), place.carol.submit(submission())] == [1, 2]
    with pytest.raises(CommandError, match="you have 1 unfinished runs already"):
        place.alice.submit(submission())
    assert place.alice.stop_run(1)
    assert place.alice.submit(submission()) == 3


def test_a_run_of_another_user_is_like_a_missing_one_except_for_admins(place: Place) -> None:
    place.alice.submit(submission())
    place.bob.submit(submission())
    seen = [[run.number for run in user.overview().runs] for user in (place.alice, place.bob, place.carol)]
    assert (seen, place.carol.view(2).owner) == ([[1], [2], [1, 2]], "bob")
    for asking in (place.bob.view, place.bob.stop_run, lambda n: place.bob.ask("list-files", number=n)):
        with pytest.raises(CommandError, match="bob has no run 1"):
            asking(1)
    with pytest.raises(CommandError, match="dave is not among the 'users'"):
        place.dave.overview()
    assert [place.carol.stop_run(1), place.alice.stop_run(1)] == [True, True]
    assert (place.alice.view(1).state, place.alice.view(1).reason) == ("stopped", "by carol")


def test_only_the_files_of_the_run_can_be_read(place: Place) -> None:
    place.alice.submit(submission())
    file = place.folder / "runs" / "1" / "in" / "a"
    file.parent.mkdir(parents=True)
    file.write_bytes(b"abcde")
    file.with_name("link").symlink_to(place.folder / "queue" / "queue")
    assert place.alice.ask("list-files", number=1) == {"in/a": (5, file.stat().st_mtime_ns)}
    read = [place.alice.ask("read-file", number=1, name=name, offset=2) for name in ("in/a", "gone")]
    assert read == [b"cde", None]
    for name in ("in/link", "../2/a"):
        with pytest.raises(CommandError, match="that is not a file of the run"):
            place.alice.ask("read-file", number=1, name=name, offset=0)


def test_only_devices_of_the_file_get_orders_and_submissions(place: Place) -> None:
    sent = submission()
    place.alice.submit(sent)
    (run,) = place.check_in(place.north).runs
    assert "bob is not among the 'devices'" in place.check_in(place.bob).refusal
    assert place.check_in(place.start("server", {"r": Probe()}).roles["r"]).refusal
    request = {"digest": run.digest, "offset": 0, "nbytes": 1 << 20}
    assert place.north.ask("read-submission", **request)["piece"] == sent.pack()
    assert place.bob.ask("read-submission", **request) is None
    assert place.north.ask("read-submission", **request | {"digest": "other"}) is None
    assert [each.name for each in place.alice.overview().devices] == ["north"]
    place.settings = replace(place.settings, devices=[])
    wait_until(lambda: not place.alice.overview().devices)


@pytest.mark.parametrize(("has_folder", "state"), [(True, "running"), (False, "queued")])
def test_a_run_continues_after_a_restart_or_begins_again_without_its_folder(
    place: Place, has_folder: bool, state: str
) -> None:
    place.alice.submit(submission())
    place.accept(place.north)
    place.alice.submit(submission())  # which returns when all is stored
    assert place.alice.view(1).hosts == {"c1": "north"}
    if has_folder:
        (place.folder / "runs" / "1").mkdir(parents=True)
    place.restart()
    overview = place.alice.overview()
    assert [each.state for each in overview.runs] == [state, "queued"]
    assert [(each.name, each.state) for each in overview.devices] == [("north", "offline")]


def test_a_run_whose_submission_was_lost_fails(place: Place) -> None:
    sent = submission()
    place.alice.submit(sent)
    (place.folder / "queue" / sent.digest).unlink()
    place.restart()
    assert (place.alice.view(1).state, place.alice.view(1).reason) == (
        "failed",
        "the hub has lost its settings",
    )


def test_a_stopped_hub_is_offline(place: Place) -> None:
    place.hub.stop()
    with pytest.raises(MsgConnectionError, match="the hub is offline"):
        place.alice.overview()
    assert next(place.alice.follow(1)) is None


def test_a_device_works_only_for_runs_that_it_accepts_until_they_end(
    place: Place, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("BUSY_S", "IDLE_S"):
        monkeypatch.setattr(f"roleml.hub.at_site.device.{name}", 0.02)
    caplog.set_level(logging.INFO, "roleml.hub")
    east, west, sent = place.join("east", works_for=["bob"]), place.join("west"), submission()
    wait_until(lambda: {"east stands by", "west stands by"} <= set(caplog.messages))
    place.alice.submit(sent)
    wait_until(lambda: place.alice.view(1).undecided == [HUB])
    assert west.wanted == []
    place.accept()
    wait_until(lambda: west.wanted)
    assert (east.wanted, west.wanted, list(place.alice.view(1).refusals)) == (
        [],
        [(1, sent.pack())],
        ["east"],
    )
    place.alice.stop_run(1)
    wait_until(lambda: not west.wanted)
    wait_until(lambda: "run 1 of alice: stopped; by alice" in caplog.messages)
    assert sum(each.startswith("refused run 1 of alice") for each in caplog.messages) == 1
    assert caplog.messages.count("west stands by") == 1


def told(client: HubClient) -> list[tuple[str, int, str]]:
    return [(each.event, each.number, each.by) for each in client.get_record()[0]]


def test_the_hub_records_who_submitted_fetched_stopped_and_deleted(place: Place) -> None:
    sent = submission()
    assert [place.alice.submit(sent), place.alice.submit(sent), place.bob.submit(sent)] == [1, 1, 2]
    (folder := place.folder / "runs" / "2").mkdir(parents=True)
    (folder / "a").write_bytes(b"a")
    for offset in (0, 1):
        place.carol.ask("read-file", number=2, name="a", offset=offset)
    for user, error in ((place.bob, "bob is not among the 'admins'"), (place.carol, "first stop it")):
        with pytest.raises(CommandError, match=error):
            user.delete_run(2)
    assert [place.bob.stop_run(2), place.carol.stop_run(2), folder.exists()] == [True] * 3
    place.carol.delete_run(2)
    place.restart()
    assert ([each.number for each in place.carol.overview().runs], folder.exists()) == ([1], False)
    for user, error in ((place.bob, "carol has deleted run 2"), (place.alice, "alice has no run 2")):
        with pytest.raises(CommandError, match=error):
            user.view(2)
    of_bob = [
        ("submitted", 2, "bob"),
        ("fetched", 2, "carol"),
        ("stopped", 2, "bob"),
        ("deleted", 2, "carol"),
    ]
    assert (told(place.bob), told(place.carol)) == (of_bob, [("submitted", 1, "alice"), *of_bob])
    assert place.bob.submit(submission()) == 3


def test_the_runs_of_a_removed_user_end(place: Place) -> None:
    place.alice.submit(submission())
    place.bob.submit(submission())
    place.settings = replace(place.settings, users=["bob"])
    wait_until(lambda: ("stopped", 1, "") in told(place.carol))
    assert (place.carol.view(1).reason, place.bob.view(2).state) == (
        "alice was removed from the hub",
        "queued",
    )


def test_only_a_time_without_any_check_in_is_excused(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    clock, excused = SimpleNamespace(now=time.time() + 1), []
    monkeypatch.setattr("roleml.hub.at_hub.role.time", SimpleNamespace(time=lambda: clock.now))
    place.check_in(place.north)
    monkeypatch.setattr(Schedule, "excuse_devices", lambda _, begin, end: excused.append(end - begin))
    for role in (place.north, place.hub.roles["machine"], place.north):
        clock.now += 1 if role is place.north else 500
        place.check_in(role)
    assert excused == [pytest.approx(501 - QUIET_S)]


def test_a_hub_that_is_still_starting_is_offline(place: Place) -> None:
    place.hub.stop()
    actor = BaseActor(Context.build(ActorProfile(HUB)), broker=place.broker)
    try:
        assert next(place.alice.follow(1)) is None
    finally:
        actor.stop()


def test_a_device_works_for_a_run_only_after_its_owner_has_approved_it(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("BUSY_S", "IDLE_S"):
        monkeypatch.setattr(f"roleml.hub.at_site.device.{name}", 0.02)
    parts, given, owner = Idle(), DeviceSettings(name="west", approve=True), SiteRecord(place.folder)
    device = Device(lambda: given, parts, record=SiteRecord(place.folder))
    place.start("west", {"device": device}, relationships={"hub": ["hub/hub"]})
    for number in (1, 2):
        place.alice.submit(submission())
        place.accept()
        wait_until(lambda n=number: place.alice.view(n).reason == "it waits for the approval of west")
    owner.stop(1)
    wait_until(lambda: place.alice.view(1).state == "refused")
    assert (place.alice.view(1).refusals, parts.wanted) == (
        {"west": "its rule 'approve': its owner has said no"},
        [],
    )
    owner.approve("2")
    wait_until(lambda: [number for number, _ in parts.wanted] == [2])
    place.alice.stop_run(2)
    wait_until(lambda: [each.state for each in owner.runs()] == ["declined", "ended"])


def test_the_submitters_notes_outlast_a_restart_and_reach_no_device(place: Place) -> None:
    said: list[str] = []
    notes = ShownNotes(lambda *lines: said.extend(lines))
    notes.say("run 1 is a preliminary study")
    notes.say("warning: these sites will refuse", "south: it has a rule")
    place.alice.submit(submission())
    notes.send_to_hub(place.bob, 1)
    assert "has not stored the notes" in said[-1]
    notes.send_to_hub(place.alice, 1)
    with pytest.raises(CommandError, match="not a list of strings"):
        place.alice.ask("set-notes", number=1, notes=[1])
    place.restart()
    assert place.alice.view(1).notes == ["warning: these sites will refuse; south: it has a rule"]
    assert "south" not in str(place.check_in(place.north))


def test_the_hub_tells_its_refusal_without_queuing_the_run(place: Place) -> None:
    assert place.alice.get_refusal(submission()) == ""
    place.settings = replace(place.settings, signed_only=True)
    assert "signed" in place.alice.get_refusal(submission())
    assert place.alice.overview().runs == []
    with pytest.raises(CommandError, match="not among the 'users'"):
        place.dave.get_refusal(submission())


def test_the_server_keeps_the_highest_min_count_of_a_site_also_after_a_restart(place: Place) -> None:
    def min_counts() -> dict[str, int]:
        return place.check_in(place.hub.roles["machine"]).runs[0].min_counts

    place.alice.submit(submission())
    place.accept(place.north)
    wait_until(lambda: place.alice.view(1).state == "running")
    place.check_in(place.north, min_count=7)
    wait_until(lambda: min_counts() == {"north": 7})
    place.alice.submit(submission())  # returns when the queue is stored
    (place.folder / "runs" / "1").mkdir(parents=True)  # else the run begins again
    place.restart()
    assert place.check_in(place.north, min_count=3).runs[0].min_counts == {}
    assert min_counts() == {"north": 7}


@pytest.mark.parametrize("flags", [[], ["--broker"]])
def test_status_shows_what_the_holder_of_an_invitation_may_see(
    place: Place, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], flags: list[str]
) -> None:
    def seen_by(name: str) -> tuple[list[str], list[int]]:
        assert main(["status", *flags, f"{name}.invitation", "--json"]) == 0
        shown = json.loads(capsys.readouterr().out)[HUB]
        return [site["name"] for site in shown["devices"]], [run["number"] for run in shown["runs"]]

    monkeypatch.setattr(
        "roleml.hub.at_user.client.connect", lambda file, _: nullcontext(getattr(place, Path(file).stem))
    )
    monkeypatch.setattr("roleml.cli.status.command.certificates_of", lambda *_: {})
    place.alice.submit(submission())
    place.check_in(place.north)
    place.check_in(place.dave)
    assert seen_by("alice") == (["dave", "north"], [1])
    assert seen_by("bob") == (["dave", "north"], [])
    assert seen_by("north") == (["north"], [])


def test_the_result_names_a_site_that_is_off_unless_it_works_only_for_others(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.hub.at_hub.dispatcher.RETURN_S", 0)
    for name, users in (("west", None), ("private", ["bob"])):
        place.check_in(place.start(name, {"r": Probe()}).roles["r"], works_for=users)
    place.alice.submit(Submission.of(Study("study", CONFIG, [])))
    place.restart()  # both are offline for the new process
    place.accept(place.north)
    wait_until(lambda: place.alice.view(1).state == "running")
    (place.folder / "runs" / "1").mkdir(parents=True)
    (place.folder / "runs" / "1" / "run.json").write_text("{}")
    view = place.alice.view(1)
    RunCopy(place.alice, 1, place.folder / "copy").update(view)
    notes = RunNotes.read(place.folder / "copy")
    expected = ["the run began without west (offline), so its result lacks those data"]
    assert (list(map(str, notes.caveats)), view.warnings, list(notes.lines)) == (expected, expected, [])


def test_a_key_that_only_the_hub_needs_reaches_it(place):
    config = {"federated": {"data": "patients", "model": "mlp", "schema": schema(), "per_round": 2}}
    sent = Draft(Path("run.yaml"), config).with_fleet({"open": True, "draw_seed": 7}).submission()
    assert place.hub.roles[HUB]._hub.schedule.tickets[place.alice.submit(sent)].fleet.draw_seed == 7


class TestOtherMajorRelease:
    OLD_SITE = "north runs RoleML 1.5.0; upgrade it to 2.0 or later"
    OLD_HUB = "the hub runs RoleML 1.5.0; upgrade it to 2.0 or later"

    @pytest.fixture
    def hub_version(self, monkeypatch):
        """Return a list with the version that the hub tells."""
        version = ["1.5.0"]
        monkeypatch.setattr("roleml.hub.at_hub.site_requests.version_with_commit", lambda: version[0])
        return version

    def test_an_old_site_is_shown_as_paused_and_delays_no_run(self, place):
        orders = place.check_in(place.north, version="1.5.0")
        assert (orders.refusal, orders.runs) == (self.OLD_SITE, [])
        overview = place.alice.overview()
        assert [(each.state, each.detail) for each in overview.devices] == [("paused", self.OLD_SITE)]
        assert {each.code for each in hub_problems(overview, {}, 0)} == {Code.SITE_PAUSED, Code.OLD_VERSION}

        west = place.join("west")
        place.alice.submit(submission())
        assert place.check_in(place.north, version="1.5.0").runs == []
        place.accept()
        wait_until(lambda: west.wanted)
        assert place.alice.view(1).hosts == {"c1": "west"}

    def test_an_old_site_with_a_run_gets_no_orders_that_would_delete_its_checkpoints(self, place):
        place.alice.submit(submission())
        place.accept(place.north)
        wait_until(lambda: place.alice.view(1).state == "running")
        (run,) = place.check_in(place.north).runs
        with pytest.raises(CallerError, match=self.OLD_SITE):
            place.check_in(place.north, version="1.5.0")
        assert self.OLD_SITE in place.alice.view(1).waiting["north"]
        assert place.check_in(place.north, version=roleml.__version__).runs == [run]

    @pytest.mark.parametrize("needs", [[], [LIVE_RUNS]], ids=["with commands", "live"])
    def test_the_server_cannot_reach_the_process_of_an_old_site_until_its_upgrade(self, place, needs):
        def address():
            (run,) = place.check_in(place.hub.roles["machine"]).runs
            return Network("embedded://", run, ["c1"]).session("c1")

        place.alice.submit(Submission.of(Study("study", CONFIG, ["c1"], needs=needs)))
        place.accept(place.north)
        wait_until(lambda: place.alice.view(1).state == "running")
        of_process = address()
        with pytest.raises(CallerError):
            place.check_in(place.north, version="1.5.0")
        assert address() != of_process
        place.check_in(place.north, version=roleml.__version__)
        assert address() == of_process

    def test_a_site_waits_for_the_upgrade_of_its_hub(self, place, hub_version, caplog, monkeypatch):
        monkeypatch.setattr("roleml.hub.at_site.device.IDLE_S", 0.02)
        caplog.set_level(logging.INFO, "roleml.hub")
        place.join("west")
        wait_until(lambda: self.OLD_HUB in caplog.messages)
        assert place.alice.overview().devices == []
        hub_version[0] = roleml.__version__
        wait_until(lambda: "west stands by" in caplog.messages)

    def test_a_user_submits_nothing_to_an_old_hub(self, place, hub_version):
        with pytest.raises(CommandError, match=self.OLD_HUB):
            place.alice.submit(submission())
        assert place.alice.overview().runs == []

    def test_the_submission_of_an_old_user_is_refused(self, place):
        content = _encode(asdict(Study("study", CONFIG, ["c1"])))
        with pytest.raises(CommandError, match=r"alice runs RoleML 1\.x or earlier; upgrade it to 2\.0"):
            place.alice.submit(Submission(content))
        assert place.alice.overview().runs == []
