"""A sweep with the virtual clock as a search for faults."""

from __future__ import annotations

import io
import re
import shlex
import signal
import sys
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.runs.folder import CONFIG, LOG
from roleml.runs.run import Run
from roleml.shared.process_tree import is_running
from roleml.shared.yaml_files import save_yaml
from roleml.simulation.sweep.faults import complete_list, faults_of, short_list
from roleml.simulation.sweep.plan import PlannedRun
from tests.actors import wait_until
from tests.imports import ROOT
from tests.programs import Program

ROLES = "tests.cli.faulty_roles"
#: The seed decides whether the first actor has finished when the second one begins.
SLOW = {"devices": {".*": {"latency_ms": [1, 100]}}}


def actor(name, role, options, **relationships):
    roles = {"main": {"class": f"{ROLES}.{role}", "options": options}}
    related = {key: [f"{other}/main"] for key, other in relationships.items()}
    return {"name": name, "roles": roles, "relationships": related}


def accounts(fixed):
    first = actor("a", "Account", {"fixed": fixed}, other="b")
    second = actor("b", "Account", {"fixed": fixed, "after_s": 0.1}, other="a")
    return {"profiles": [first, second], "experiment": SLOW}


def adders(fixed):
    first = actor("a", "Adder", {"fixed": fixed}, counter="c")
    second = actor("b", "Adder", {"fixed": fixed, "after_s": 0.26}, counter="c")
    return {
        "profiles": [first, second, actor("c", "Counter", {})],
        "experiment": {**SLOW, "clock": "virtual"},
    }


@pytest.fixture(autouse=True)
def _in_a_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))


def sweep(capsys, config, *arguments):
    save_yaml(Path("app.yaml"), config)
    return main(["sweep", "app.yaml", "-j1", *arguments]), capsys.readouterr().out


def commands(text):
    return [shlex.split(each) for each in re.findall(r"^ +roleml (simulate .*)$", text, re.MULTILINE)]


@pytest.mark.long
@pytest.mark.timeout(180)
def test_a_sweep_finds_a_lock_that_is_held_during_a_call(capsys, monkeypatch):
    """The application has no metrics, and matplotlib is missing."""
    monkeypatch.setattr("roleml.cli.command.find_spec", lambda _: None)
    code, out = sweep(capsys, accounts(fixed=False), "--clock", "virtual", "--seeds", "2")
    assert code == 1
    assert "a/main.deposit waits for a lock that a/main.run() holds" in out
    assert "# with the lock" in out
    assert out.endswith("1 of 2 runs failed; runs/sweep-app/failed.txt has the command for each\n")
    (command,) = commands(out)
    assert commands(Path("runs/sweep-app/failed.txt").read_text()) == [command]
    failed = Run.read(Path(command[1]).parent)

    assert main([*command, "-o", "again"]) == 1
    assert Run.read(Path("again")).reason == failed.reason

    code, out = sweep(capsys, accounts(fixed=True), "--clock", "virtual", "--seed", str(failed.seed))
    assert (code, out.splitlines()[-1]) == (
        0,
        "no fault in 1 run; a sweep cannot find races between two blocking points, or RabbitMQ faults",
    )
    assert not Path("runs/sweep-app/failed.txt").exists()


@pytest.mark.long
@pytest.mark.timeout(180)
def test_a_sweep_finds_a_lost_update_and_its_command_stops_at_a_breakpoint(capsys, monkeypatch):
    monkeypatch.setattr("roleml.cli.command.find_spec", lambda _: None)
    code, out = sweep(capsys, adders(fixed=True), "--set", "fixed=false", "--seeds", "2")
    assert code == 1
    assert re.search(r"1 run failed like fixed=False,seed=\d:\n.* the total is 1 instead of 2\n", out)
    assert out.split()[:2] == ["runs", "total"]  # the table of the other run
    assert "skipped" not in out
    (command,) = commands(out)
    failed = Run.read(Path(command[1]).parent)

    with monkeypatch.context() as patched:
        patched.setenv("STOP_AT_FAULT", "1")
        patched.setattr(sys, "stdin", io.StringIO("p 1000 * finished + total\ncontinue\n"))
        assert main([*command, "-o", "again"]) == 1
    shown = capsys.readouterr().out
    assert shown.count("(Pdb) ") == 2
    # The prompts and the output of the run's process arrive on separate ways, so either may come first.
    assert "2001" in shown.replace("(Pdb) ", "").splitlines()
    assert Run.read(Path("again")).reason == failed.reason  # with its time in nanoseconds
    assert Path("again/record.jsonl").read_bytes() == (failed.folder / "record.jsonl").read_bytes()

    code, out = sweep(capsys, adders(fixed=True), "--seed", str(failed.seed))
    assert code == 0
    assert "no fault in 1 run" in out


@pytest.mark.timeout(120)
@pytest.mark.cold_starts
def test_a_stopped_search_leaves_no_process(tmp_path):
    save_yaml(Path("app.yaml"), {"profiles": [actor("a", "Spinner", {})]})
    with Program(tmp_path, "roleml", "sweep", "app.yaml", "--clock=virtual", "--seeds=3", "-j1") as program:
        wait_until(Path("pids").exists, deadline_s=60)
        pids = list(map(int, Path("pids").read_text().split()))
        assert all(is_running(pid, "roleml") for pid in pids)
        program.interrupt()
        assert program.end() == 128 + signal.SIGINT, program.text
    assert not any(is_running(pid, "roleml") for pid in pids)


def failed_run(seed, reason):
    folder = Path("my runs", f"seed={seed}")
    Run.begin(folder, seed=seed, modules={}).end("failed", reason)
    return PlannedRun(folder, {})


def test_many_failures_are_grouped_by_their_errors_and_stay_readable():
    stuck = "DeadlockError: the run is stuck at {} {}\n  client{} waits\n    app.py, line {}, in run"
    runs = [failed_run(n, stuck.format(n / 7, "h" if n % 2 else "min", n, 8)) for n in range(40)]
    runs += [failed_run(40, stuck.format(1, "s", 1, 9))]
    runs += [failed_run(41 + n, f"ValueError: {name}" + "\n  a line" * 50) for n, name in enumerate("uvwxyz")]
    runs += [failed_run(50 + n, f"run() of {name}/main failed") for n, name in enumerate(("oslo", "riga"))]
    faults = faults_of(reversed(runs))
    assert [len(each.runs) for each in faults] == [40, 2, *[1] * 7]
    text = short_list(faults_of(runs))
    assert "    roleml simulate 'my runs/seed=2/config.yaml'\n    and 37 more, with the seeds 3, 4, " in text
    assert text.endswith("and 4 other errors\n")
    assert len(text.splitlines()) < 100
    assert sorted(each[1] for each in commands(complete_list(faults))) == sorted(
        str(each.folder / CONFIG) for each in runs
    )


def test_a_run_that_could_not_begin_is_listed_with_its_output():
    run = PlannedRun(Path("seed=0"), {})
    run.folder.mkdir()
    (run.folder / LOG).write_text("reading\nroleml simulate: error: the disk is full\n")
    assert [each.error for each in faults_of([run])] == ["roleml simulate: error: the disk is full"]


def test_a_clock_is_given_only_once(capsys):
    save_yaml(Path("app.yaml"), adders(fixed=True))
    assert main(["sweep", "app.yaml", "--clock=virtual", "--set=clock=real,virtual"]) == 2
    assert "--clock has no effect, since the sweep has the setting 'clock'" in capsys.readouterr().err
