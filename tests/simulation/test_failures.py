"""Failures that no caller gets are in the outcome of a run, and fail a strict one."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.runs.run import Run
from roleml.shared.errors import RoleMLError
from roleml.shared.yaml_files import save_yaml
from roleml.simulation import Experiment, RunEndedError, run
from tests.imports import ROOT

ROLES = "tests.simulation.failing_roles"
OVERDRAWN = "office/main.check failed on branch/main.booked: AssertionError: the account is overdrawn"
UNREAD = "the task w/main.work failed, and boss/main never read its result: HandlerError: w/main.work raised"


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))


def actor(name, role, options=None, **relationships):
    return {
        "name": name,
        "roles": {"main": {"class": f"{ROLES}.{role}", "options": options or {}}},
        "relationships": {key: [f"{other}/main"] for key, other in relationships.items()},
    }


def write(*actors, **settings):
    save_yaml(Path("app.yaml"), {"profiles": list(actors), "experiment": settings})
    return Experiment.load("app.yaml")


def audit(**settings):
    return write(actor("office", "Auditor", bank="branch"), actor("branch", "RunningBank"), **settings)


def boss(plan):
    return actor("boss", "Boss", {"plan": plan}, worker="w")


def test_a_failed_event_handler_is_named_and_fails_only_a_strict_run():
    outcome = run(audit(), strict=False)
    (failure,) = outcome.failures
    assert failure.startswith(OVERDRAWN)
    assert "failing_roles.py, line" in failure
    assert f"failure: {OVERDRAWN}" in outcome.summary()
    with pytest.raises(RunEndedError, match=OVERDRAWN):
        run(audit(), record=Path("strict"))
    assert Run.read(Path("strict")).state == "failed"


def test_a_failed_member_handler_is_named():
    (failure,) = run(write(actor("w", "Worker"), actor("g", "Greeter", worker="w")), strict=False).failures
    assert failure.startswith("g/main.greet failed on w/main.joined: CancelledError")


@pytest.mark.posix
def test_failures_in_workers_are_named():
    auditors = [actor(name, "ConfirmingAuditor", bank="branch") for name in ("a1", "a2")]
    branch = actor("branch", "PatientBank", first="a1", second="a2")
    outcome = run(write(*auditors, branch), workers=2, strict=False)
    assert sorted(text.partition(" ")[0] for text in outcome.failures) == ["a1/main.check", "a2/main.check"]


@pytest.mark.posix
def test_each_way_to_miss_the_failure_of_a_task_is_found():
    """On the virtual clock, the order is certain. The boss with `leave` stops before its task fails."""
    missed = {
        "drop": "never read its result: HandlerError: drop-w/main.work raised ValueError: no work today",
        "keep": "never read its result: HandlerError: keep-w/main.work raised ValueError",
        "give_up": "never read its result: HandlerError: give_up-w/main.work raised ValueError",
        "cancel_late": "never read its result: HandlerError: cancel_late-w/main.work raised ValueError",
        "misspell": "ChannelNotFoundError: misspell-w/main has no task named 'wrok'",
        "call_back": "a callback of call_back/main failed on call_back-w/main.work: HandlerError",
    }
    actors = []
    for plan in (*missed, "read", "cancel", "cancel_unreachable"):
        actors += [actor(f"{plan}-w", "Worker"), actor(plan, "Boss", {"plan": plan}, worker=f"{plan}-w")]
    failures = run(write(*actors, clock="virtual"), strict=False).failures
    assert len(failures) == len(missed), failures
    assert all(any(text in failure for failure in failures) for text in missed.values()), failures
    (failure,) = run(write(actor("w", "Worker"), boss("leave"), clock="virtual"), strict=False).failures
    assert failure.startswith(UNREAD)


@pytest.mark.posix
@pytest.mark.parametrize(
    ("plan", "last", "devices", "count"),
    [
        ("relay", "z", {"z": {"running": [[0, 1]]}}, 1),
        ("relay", "z", {"w": {"running": [[0, 1]]}}, 1),
        ("relay_and_leave", "z", {}, 0),
        ("relay", "nobody", {}, 1),
    ],
    ids=["a crash behind two calls", "a crash of the callee", "the end of the run", "a wrong name"],
)
def test_an_unread_task_that_cannot_reach_a_role_counts_whatever_the_cause(plan, last, devices, count):
    chain = [actor("w", "Worker", next="y"), actor("y", "Worker", last=last), actor("z", "Worker")]
    failures = run(write(*chain, boss(plan), clock="virtual", devices=devices), strict=False).failures
    assert len(failures) == count, failures
    assert all(("stored_tasks" in text) == bool(devices) for text in failures)


@pytest.mark.posix
def test_a_failure_before_a_crash_is_kept():
    devices = {"office": {"running": [[0, 1], [1.5, None]]}}
    actors = [actor("office", "Auditor", bank="branch"), actor("branch", "RunningBank")]
    experiment = write(*actors, actor("w", "Worker"), boss("cancel"), clock="virtual", devices=devices)
    (failure,) = run(experiment, strict=False).failures
    assert failure.startswith(OVERDRAWN)


def test_a_base_exception_in_run_fails_the_run():
    with pytest.raises(RunEndedError, match=r"run\(\) of boss/main failed: CancelledError"):
        run(write(actor("w", "Worker"), boss("poll")))


def test_simulate_fails_unless_it_is_not_strict(capsys):
    audit()
    assert main(["simulate", "app.yaml", "--json", "--no-strict"]) == 0
    assert json.loads(capsys.readouterr().out.splitlines()[-1])["failures"][0].startswith(OVERDRAWN)
    assert main(["simulate", "app.yaml"]) == 1
    assert OVERDRAWN in " ".join(capsys.readouterr().err.split())


@pytest.mark.system
def test_a_strict_run_in_processes_fails(broker_url, capsys):
    config = {
        "profiles": [{"name": "office"}, {"name": "branch"}],
        "roles": {"office": {"main": f"{ROLES}.Auditor"}, "branch": {"main": f"{ROLES}.Bank"}},
        "relationship_rules": {"office": {"bank": "branch/main"}, "conductor": {"bank": "branch/main"}},
        "experiment": {"commands": ["call bank book"]},
    }
    save_yaml(Path("app.yaml"), config)
    assert main(["simulate", "app.yaml", "--strict", "--processes", "--broker", broker_url]) == 1
    assert OVERDRAWN in " ".join(capsys.readouterr().err.split())


@pytest.mark.posix
@pytest.mark.system
def test_a_sweep_withholds_its_verdict_and_strict_fails_complete_runs(capsys):
    audit(clock="virtual")
    for _ in ("new", "complete"):
        assert main(["sweep", "app.yaml", "--no-strict"]) == 0
        out = capsys.readouterr().out
        assert OVERDRAWN in out
        assert "a handler failed in 1 of 1 run, which --no-strict allows" in out
        assert re.search(r"roleml simulate \S+config\.yaml --no-strict", out)
        assert "1 run had a failed handler like" in out
        assert "no fault" not in out
    assert main(["sweep", "app.yaml"]) == 1
    out = capsys.readouterr().out
    assert OVERDRAWN in out
    assert re.search(r"roleml simulate \S+config\.yaml\n", out)


def test_the_console_names_the_actor_and_the_files_do_not(capsys):
    run(write(actor("w", "Worker"), boss("ping"), actor={"log_file_path": "logs"}))
    out = capsys.readouterr().out
    assert "WARNING | w [roleml.roles.main] pinged" in out
    assert "INFO | boss [roleml.actor] actor now stopped" in out
    (file,) = Path("logs").glob("w-*.log")
    assert "WARNING | [roleml.roles.main] pinged" in file.read_text(encoding="utf-8")


def test_a_misspelt_relationship_fails_the_run():
    with pytest.raises(RoleMLError, match="actor boss has no relationship 'workers'; did you mean 'worker'"):
        run(write(actor("w", "Worker"), boss("ask_for_workers")))


@pytest.mark.parametrize("search", ["note_start_order", "Check.note_misspelt_relationships"])
def test_a_search_for_a_note_does_not_stop_the_check(monkeypatch, search):
    def fail(_):
        searched.append(search)
        raise RecursionError

    searched = []
    module = "consistency" if "." in search else "files"
    monkeypatch.setattr(f"roleml.experiments.checks.{module}.{search}", fail)
    audit()
    assert main(["check", "app.yaml"]) == 0
    assert searched


def test_check_has_only_a_note_for_a_misspelt_relationship(capsys):
    write(actor("w", "Worker"), actor("boss", "Boss", {"plan": "ping"}, workers="w"))
    assert main(["check", "--strict", "app.yaml"]) == 0
    printed = capsys.readouterr()
    assert re.search("note: .*calls 'worker', and boss has no such .* 'workers'", printed.out + printed.err)
