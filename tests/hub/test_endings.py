"""The beginning and the end of a submitted run, whose processes are threads of the test."""

from __future__ import annotations

import json
import re
import sys
from dataclasses import asdict, replace

import pytest

from roleml.hub.at_user.packing import Draft
from roleml.hub.common.signatures import public_key, sign
from roleml.hub.common.submission import Submission, _encode
from roleml.hub.execution import journal
from roleml.library.recorder.entries import RECORD, read_record
from tests.hub.ending_runs import marks, write_run
from tests.hub.site_rules.test_planted_values import leaves_of
from tests.hub.sites import Sites, write_tables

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
    assert "board1/role.on_made failed on server/role.made: ZeroDivisionError" in seen.error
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
    assert seen.error.startswith("OSError: element board1/role.model is not saved: ")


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
    text = "\n".join(map(str, leaves_of(seen.sent)))
    return set(re.findall(rf"zq\w+|987654|{re.escape(str(folder))}|raise planted_error", text))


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
    assert planted_in(of_others, site.folder) <= allowed
    assert bool(allowed) == (rules == "none")
