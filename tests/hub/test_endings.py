"""The beginning and the end of a submitted run, whose processes are threads of the test."""

from __future__ import annotations

import itertools
import json
import math
import re
import sys
from dataclasses import asdict, replace

import pytest

from roleml.core.context import RoleInstanceID
from roleml.hub.at_user.packing import Draft, read_submission
from roleml.hub.common.messages import HUB, RunView
from roleml.hub.common.signatures import public_key, sign
from roleml.hub.common.status_text import state_and_refusals
from roleml.hub.common.submission import Submission, _encode
from roleml.hub.execution import ending, journal
from roleml.library.recorder.entries import RECORD, read_record
from tests.hub.ending_runs import marks, write_run
from tests.hub.site_rules.test_planted_values import leaves_of
from tests.hub.sites import NAMES, Sites, network_run, statistics, trees, write_tables
from tests.hub.world import study

pytestmark = pytest.mark.extra  # signatures

with_and_without_commands = pytest.mark.parametrize("commands", [True, False], ids=["commands", "live"])


class OneSite(Sites):
    def submission(self, at_hub, on_site, *, commands=True, is_strict=True, **options):
        if not commands and at_hub in ("Source", "Sender", "Emitter"):
            at_hub = f"Running{at_hub}"
        file = write_run(self.folder, at_hub, on_site, commands=commands, **options)
        self.trusts = {"alice": public_key(self.folder / "users", "alice")}
        draft = Draft.read(file, self.folder / "users/alice.key", {}, {})
        return replace(draft, is_strict=is_strict).submission()

    def end(self, submission, **rules):
        sys.modules.pop("ending_roles", None)
        seen = self.run(submission, {"min_count": 1, "trusts": self.trusts, **rules}, judges=False)
        assert not seen.reasons
        return seen

    def saved_models(self):
        return [file.read_text() for file in self.folder.rglob("model.bin")]


@pytest.fixture
def site(empty_folder, monkeypatch):
    write_tables(empty_folder)
    return OneSite(empty_folder, monkeypatch, "north", keys=False)


def shown_to_submitter(seen):
    view = RunView(1, "alice", "app", "failed", hosts={"board1": "north"}, refusals={HUB: seen.error})
    return state_and_refusals(replace(view, reason="its server has failed"))


def miss_requests(monkeypatch, step, count):
    """Let the first requests of a step of the ending miss all sites, as if they were offline."""
    ask = getattr(ending, step)
    numbers = itertools.count()
    monkeypatch.setattr(
        ending, step, lambda asker, actors, *rest: ask(asker, actors if next(numbers) >= count else [], *rest)
    )


@with_and_without_commands
def test_unread_tasks_are_finished(site, commands):
    seen = site.end(site.submission("Sender", "Keeper", commands=commands))
    assert (seen.error, marks(site.folder, "kept")) == ("", 4)


@with_and_without_commands
def test_the_last_metric_is_recorded(site, commands):
    seen = site.end(site.submission("Source", "Scorer", commands=commands))
    assert [entry.values for entry in read_record(seen.folder / RECORD)] == [{"accuracy": 0.9}]


@with_and_without_commands
def test_no_run_begins_before_its_listener_has_started(site, commands):
    seen = site.end(site.submission("Listener", "RunningEmitter", commands=commands))
    assert (seen.error, marks(site.folder, "got")) == ("", 20)


@with_and_without_commands
def test_a_failed_handler_fails_the_run(site, commands):
    seen = site.end(site.submission("Source", "Divider", commands=commands))
    _, cause = shown_to_submitter(seen)
    assert cause.startswith("north: board1/role.on_made failed on server/role.made: ZeroDivisionError")
    assert not (seen.folder / "outcome.json").exists()


@pytest.mark.parametrize("is_stored", [False, True], ids=["no-strict", "stored"])
def test_a_run_that_is_not_strict_warns_of_a_failed_handler(site, is_stored):
    submission = site.submission("Source", "Divider", is_strict=is_stored)
    if is_stored:
        fields = asdict(submission.study)
        del fields["is_strict"]
        submission = Submission(_encode(fields), sign(_encode(fields), site.folder / "users/alice.key"))
    seen = site.end(submission)
    assert not seen.error
    warnings = json.loads((seen.folder / "outcome.json").read_text())["warnings"]
    assert any(text.startswith("board1/role.on_made failed on server/role.made") for text in warnings)


@with_and_without_commands
def test_a_slow_element_is_written_before_the_run_ends(site, commands, monkeypatch):
    monkeypatch.setattr("roleml.core.actor.elements.Elements.finalize", lambda *_, **__: None)
    seen = site.end(site.submission("Source", "Owner", commands=commands, serializer="save_slowly"))
    assert (seen.error, site.saved_models()) == ("", ["{'weight': 1}"])


def test_an_unwritten_element_fails_even_a_run_that_is_not_strict(site):
    seen = site.end(site.submission("Source", "Owner", serializer="save_on_full_disk", is_strict=False))
    state, cause = shown_to_submitter(seen)
    assert state == "failed: not all of its work was done and stored"
    assert cause.startswith("north: element board1/role.model is not saved: ")
    assert "No space left on device" in cause


@pytest.mark.first_rows(2)
@with_and_without_commands
@pytest.mark.parametrize("roles", [("Keeper", "Quitter"), ("Quitter", "Keeper")], ids=["site", "hub"])
def test_a_run_that_stops_its_actor_has_its_tasks_finished_and_its_element_written(site, roles, commands):
    submission = site.submission(*roles, commands=commands, serializer="save_slowly")
    if commands and roles[0] == "Quitter":  # it might be gone before a command could call it
        config = {**submission.study.config, "experiment": {"commands": ["help"]}}
        submission = Submission.of(replace(submission.study, config=config), site.folder / "users/alice.key")
    seen = site.end(submission)
    assert (seen.error, marks(site.folder, "kept"), site.saved_models()) == ("", 4, ["{'weight': 1}"])


@with_and_without_commands
def test_a_run_that_fails_after_it_has_stopped_its_actor_fails_the_run(site, commands):
    seen = site.end(site.submission("Keeper", "Quitter", commands=commands, error="yes"))
    assert re.search(r"run\(\) of board1/role failed: .*ZeroDivisionError", seen.error)


def test_a_failed_run_fails_the_run_although_its_role_is_removed_afterwards(site):
    seen = site.end(site.submission("Remover", "RunningReader", error="text"))
    assert "run() of board1/role failed: KeyError" in seen.error


@with_and_without_commands
@pytest.mark.parametrize(("step", "count"), [("looks_of", 5), ("closings_of", 1)])
def test_the_failed_handler_of_a_site_outlasts_an_outage(site, commands, step, count, monkeypatch):
    miss_requests(monkeypatch, step, count)
    seen = site.end(site.submission("Source", "Divider", commands=commands))
    _, cause = shown_to_submitter(seen)
    assert cause.startswith("north: board1/role.on_made failed on server/role.made: ZeroDivisionError")


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(("step", "count"), [("looks_of", 5), ("closings_of", 1)])
def test_a_site_writes_its_elements_after_an_outage(site, step, count, monkeypatch):
    monkeypatch.setattr("roleml.core.actor.elements.Elements.finalize", lambda *_, **__: None)
    miss_requests(monkeypatch, step, count)
    seen = site.end(site.submission("Source", "Owner", serializer="save_slowly"))
    assert (seen.error, site.saved_models()) == ("", ["{'weight': 1}"])


def test_a_site_that_is_there_and_never_confirms_its_end_fails_the_run(site, monkeypatch):
    miss_requests(monkeypatch, "closings_of", math.inf)
    assert "north has not confirmed" in site.end(site.submission("Source", "Keeper")).error


def test_an_elastic_run_waits_for_no_absent_site(site, monkeypatch):
    miss_requests(monkeypatch, "looks_of", math.inf)
    assert not site.end(site.submission("Source", "Keeper", commands=False, elastic=True)).error


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    "section",
    [network_run(), network_run(architecture="gossip", updates=[]), trees(), statistics()],
    ids=["server", "gossip", "trees", "statistics"],
)
def test_the_librarys_runs_wait_for_no_absent_client(empty_folder, section, monkeypatch):
    write_tables(empty_folder)
    miss_requests(monkeypatch, "looks_of", math.inf)
    seen = Sites(empty_folder, monkeypatch, *NAMES, keys="gossip" not in str(section)).run(section, {})
    assert (seen.reasons, seen.error) == ([], "")


def test_the_rounds_of_a_list_wait_for_no_absent_client_with_a_class_of_its_own(site, monkeypatch):
    miss_requests(monkeypatch, "looks_of", math.inf)
    site.trusts = {"alice": public_key(site.folder / "users", "alice")}
    file = study(site.folder, "rounds", 1)
    assert not site.end(read_submission(file, key_file=site.folder / "users/alice.key")).error


@pytest.mark.parametrize(
    ("further", "only_serves_rounds"),
    [
        ("tester", True),
        ("app.Auditor", False),
        ({"class": "tester", "impl": {"model": {"serializer_destination": "model.npz"}}}, False),
    ],
)
def test_a_client_is_awaited_if_it_has_a_further_role_of_the_user_or_an_element_to_write(
    further, only_serves_rounds
):
    trainer = RoleInstanceID("c1", "trainer")
    configs = {
        "edge1": {
            "roles": {"edge": "roleml.library.architectures.hierarchy.EdgeAggregator"},
            "relationships": {"client": [trainer]},
        },
        "c1": {"roles": {"trainer": "app.Trainer", "further": further}, "relationships": {}},
    }
    assert ("c1" in ending.actors_that_only_serve_rounds(configs, [])) == only_serves_rounds


@pytest.mark.long
def test_an_endless_chain_fails_the_run_with_its_channel(site):
    seen = site.end(site.submission("Source", "Echo"), min_count=5)
    assert re.search("work keeps starting new work: .*rebound", seen.error)


def test_a_run_without_work_ends_after_two_looks(site, monkeypatch):
    steps = []
    for step in ("look", "close"):
        take = getattr(journal.RunActor, step)

        def counted(actor, *arguments, step=step, take=take):
            if actor.profile.name == "board1":
                steps.append(step)
            return take(actor, *arguments)

        monkeypatch.setattr(journal.RunActor, step, counted)
    assert not site.end(site.submission("Sleeper", "Keeper")).error
    assert steps == ["look", "look", "close"]


RULES = {
    "none": {},
    "min_count": {"min_count": 5},
    "columns": {"columns": {"never": ["patient"]}},
    "requires": {"requires": ["secure-sum"]},
    "epsilon": {"epsilon": 10},
    "max_seconds": {"max_seconds": 3600},
}


def planted_in(seen, folder):
    """Map each planted value that has left the site to a part of a message that contains it."""
    income = r"(?<!\d)(?<!\d\.)987654(?!\d)"  # not within another number: reports have many clock readings
    planted = re.compile(rf"zq\w+|{income}|{re.escape(str(folder))}|raise planted_error")
    return {value: part for part in map(str, leaves_of(seen.sent)) for value in planted.findall(part)}


@pytest.mark.parametrize("error", ["text", "BadScan", "lines", "system"])
@pytest.mark.parametrize("rules", RULES)
def test_the_hub_learns_no_more_of_other_failures_than_of_a_failed_task(site, rules, error):
    of_task = site.end(site.submission("Asker", "Reader", error=error), **RULES[rules])
    assert "board1/role.read raised" in of_task.error
    submission = site.submission("Source", "RunningReader", error=error, serializer="save_with_planted_error")
    of_others = site.end(submission, **RULES[rules])
    for subject in ("run() of board1/role failed", "role.model is not saved", "role.on_made failed on"):
        assert subject in of_others.error
    allowed = planted_in(of_task, site.folder)
    leaked = planted_in(of_others, site.folder)
    assert leaked.keys() <= allowed.keys(), leaked
    assert bool(allowed) == (rules == "none"), allowed
