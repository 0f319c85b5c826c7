"""Simulated crashes that are like real ones: stored tasks, the end of threads, and a failed `run()`."""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

from roleml.cli.main import main
from roleml.shared.usage import CommandError
from roleml.simulation import DeadlockError, Experiment, RunEndedError, run
from tests.imports import ROOT

pytestmark = pytest.mark.one_try("code")

ROLES = "tests.simulation.crashing_roles"
CENTER = {"name": "center", "roles": {"center": f"{ROLES}.Center"}}
DOWN_FOR_A_WHILE = {"running": [[0, 2.5], [8, None]]}


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def script(name, does):
    return {"name": name, "roles": {name: {"class": f"{ROLES}.Script", "options": {"does": does}}}}


def config(*profiles, **section):
    actor = {"workdir": str(Path.cwd()), "src": str(ROOT)}
    return {"profiles": list(profiles), "experiment": {"clock": "virtual", "actor": actor, **section}}


def experiment(*profiles, **section):
    return Experiment(Path("app.yaml").absolute(), config(*profiles, **section)).quieter()


def diary():
    return Path("diary").read_text(encoding="utf-8").splitlines()


def test_each_restart_has_the_next_start_number():
    profile = {"name": "device", "roles": {"device": f"{ROLES}.StartTeller"}}
    run(experiment(profile, devices={"device": {"running": [[0, 1], [2, 3], [4, None]]}}))
    assert diary() == ["0", "1", "2"]


def test_a_restarted_run_method_draws_new_numbers():
    profile = {"name": "device", "roles": {"device": f"{ROLES}.Sampler"}}
    run(experiment(profile, seed=3, devices={"device": {"running": [[0, 1], [2, 3], [4, 5], [6, None]]}}))
    assert len(set(diary())) == 4


# stored tasks


@pytest.mark.parametrize("clock", ["virtual", "real"])
def test_the_tasks_of_a_crashed_actor_run_in_its_next_process(clock):
    devices = {"center": {"running": [[0, 1], [2, None]]}}
    profiles = CENTER, script("device", "sends_tasks")
    run(experiment(*profiles, clock=clock, devices=devices, stored_tasks=True), strict=True)
    lines = diary()
    assert sorted(lines[:2]) == ["outlive 0.0", "outlive 3.0"]
    assert lines[2] == "service lost"
    after_restart = ["outlive 0.0", "second", "third", "results first second third"]
    if clock == "virtual":
        assert lines[3:] == after_restart
    else:  # on a busy machine, handlers overlap
        assert sorted(lines[3:]) == sorted(after_restart)


def test_without_the_key_a_crash_fails_the_tasks():
    devices = {"center": {"running": [[0, 1], [2, None]]}}
    run(experiment(CENTER, script("device", "sends_long_task"), devices=devices))
    assert diary() == ["actor center left before center/center.wait answered"]


def test_a_task_is_dead_lettered_after_three_simulated_crashes():
    devices = {"center": {"running": [[0, 1], [2, 3], [4, 5], [6, None]]}}
    profiles = CENTER, script("device", "sends_long_task")
    assert run(experiment(*profiles, devices=devices, stored_tasks=True)).seconds == 6
    assert "center/center.wait was dead-lettered: actor center died 3 times" in diary()[0]


def test_a_task_for_an_actor_that_never_returns_is_a_deadlock():
    devices = {"center": {"running": [[0, 1]]}}
    with pytest.raises(DeadlockError, match=r"waits for center/center.wait[\s\S]*center stays crashed"):
        run(experiment(CENTER, script("device", "sends_long_task"), devices=devices, stored_tasks=True))


def test_a_stored_task_passes_a_visible_outage():
    devices = {"center": {"online": [[0, 1], [200, None]], "outages": "visible"}}
    outcome = run(experiment(CENTER, script("device", "sends_long_task"), devices=devices, stored_tasks=True))
    assert diary() == ["None"]
    assert outcome.seconds == pytest.approx(200)


def test_a_crash_counts_towards_the_attempts_of_a_pool():
    lab = {
        "name": "lab",
        "roles": {"lab": f"{ROLES}.Searcher"},
        "relationships": {"worker": ["center/center"]},
    }
    devices = {"center": {"running": [[0, 10], [20, 30], [40, None]]}}
    outcome = run(experiment(CENTER, lab, devices=devices, stored_tasks=True))
    (line,) = diary()
    assert "2 attempts" in line
    assert 30 <= outcome.seconds < 100, "a third process would have finished it"


def test_stored_tasks_do_not_change_the_result_of_a_training_run():
    def scores(**section):
        training = {"data": "digits", "model": "mlp", "clients": 3, "rounds": 2}
        Path("app.yaml").write_text(yaml.safe_dump({"federated": training, "experiment": section}))
        rows = run(Experiment.load("app.yaml").quieter()).metrics
        return sorted(row["loss"] for row in rows if "loss" in row)

    assert scores(stored_tasks=True) == scores(seed=0) != []


def test_stored_tasks_are_rejected_with_workers(capsys):
    profiles = CENTER, script("device", "idles")
    with pytest.raises(CommandError, match="remove 'stored_tasks' or the workers"):
        run(experiment(*profiles, clock="real", stored_tasks=True), workers=2)
    Path("app.yaml").write_text(yaml.safe_dump(config(*profiles, clock="real", stored_tasks=True)))
    assert main(["simulate", "app.yaml", "--workers", "2"]) == 2
    assert "remove 'stored_tasks' or the workers" in " ".join(capsys.readouterr().err.split())
    assert not Path("runs").exists()


def test_rabbitmq_stores_tasks_for_workers_too(broker_url):
    profiles = script("a", "returns"), script("b", "returns")
    assert (
        run(experiment(*profiles, clock="real", stored_tasks=True), workers=2, broker=broker_url).roles == 2
    )


def test_automatic_workers_are_one_process_with_stored_tasks():
    profiles = CENTER, script("device", "returns")
    outcome = run(experiment(*profiles, clock="real", stored_tasks=True), workers="auto")
    assert outcome.workers_note == "1, since 'stored_tasks' works only within one process"


# the end of a crashed actor's threads


def run_crashing_device(does, **section):
    profiles = CENTER, script("device", does), script("watcher", "idles")
    return run(experiment(*profiles, devices={"device": DOWN_FOR_A_WHILE}, **section), strict=True)


@pytest.mark.parametrize(
    "does",
    [
        "ticks",
        "starts_task",
        "calls_service",
        "handles_event",
        "adds_callback",
        "starts_thread",
        "uses_executor",
        "polls",
    ],
)
def test_the_work_of_a_crashed_actor_ends_at_the_crash(does, capsys):
    outcome = run_crashing_device(does)
    assert diary() == [f"tick {second}" for second in (1, 2, 9, 10, 11, 12, 13)]
    assert outcome.warnings == []
    assert capsys.readouterr() == ("", "")


@pytest.mark.parametrize("seed", range(4))
def test_a_call_at_the_moment_of_its_callers_crash_is_no_failure(seed):
    """The news of the crash needs a new thread, during whose start the caller may run."""
    devices = {"device.*": {"running": [[0, 3600], [7200, 14400], [18000, None]]}}
    callers = [script(f"device{number}", "calls_each_hour") for number in range(8)]
    center = {**CENTER, "relationships": {"device": [f"{each['name']}/{each['name']}" for each in callers]}}
    assert run(experiment(center, *callers, devices=devices, seed=seed), strict=True).warnings == []


def test_each_queued_job_of_an_executor_releases_its_lock():
    run_crashing_device("queues_jobs")
    assert diary() == [f"tick {second}" for second in (2, 10, 12, 14, 16)]


def test_a_crash_does_not_break_a_queue_that_is_being_filled():
    profiles = [{"name": name, "roles": {"own": f"{ROLES}.Signaller"}} for name in "ab"]
    run(experiment(*profiles, devices={"a": {"running": [[0, 1]]}}), strict=True)
    assert diary() == ["b/own 1"]


def test_a_loop_that_catches_the_crash_does_not_outlast_it():
    run_crashing_device("catches_everything")
    assert diary() == [f"tick {second}" for second in (1, 2, 2.5, 2.5, 2.5, 9, 10, 11, 12, 13)]


@pytest.mark.parametrize(
    "does",
    [
        "closes_slowly",
        "sleeps_before_release",
        "times_out_before_release",
        "sleeps_after_error_before_release",
        "polls_in_cleanup",
        "retries",
    ],
)
def test_the_next_process_gets_the_lock_of_a_thread_that_waits_again(does):
    run_crashing_device(does)
    assert diary() == ["done 13"]


def test_a_deadlock_names_a_frozen_thread():
    with pytest.raises(DeadlockError, match=r"device/device.run\(\) is frozen[\s\S]*in retries_for_ever"):
        run_crashing_device("retries_for_ever")


@pytest.mark.parametrize("seed", range(3))
def test_a_stop_method_runs_at_the_crash_and_cannot_prevent_the_restart(seed):
    device = {"name": "device", "roles": {"own": f"{ROLES}.SlowStopper"}}
    run(experiment(device, devices={"device": DOWN_FOR_A_WHILE}, seed=seed), strict=True)
    assert diary()[:2] == ["stopped 2.5", "returned 13.2"]


def test_the_timers_of_a_role_end_at_the_crash():
    run_crashing_device("sets_timers")
    assert diary() == [f"tick {second}" for second in range(13, 18) for _ in range(3)]


def test_shared_threads_survive_the_actor_that_has_started_them():
    run_crashing_device("uses_shared_threads")
    assert diary() == ["worker 0", "executor 1", "worker 8", "executor 9"]


@pytest.mark.parametrize("stored_tasks", [False, True])
def test_a_crash_releases_locks_and_runs_finally_blocks_which_send_nothing(stored_tasks):
    outcome = run_crashing_device("holds_lock", stored_tasks=stored_tasks)
    lines = diary()
    assert lines[:4] == ["locked 0", "finally 2.5", "cleaned 2.5", "locked 8"]
    assert sorted(lines[4:]) == ["cleaned 12", "farewell", "finally 12"]
    assert [row["now"] for row in outcome.metrics] == [12]


# a failed run()


def test_a_strict_run_ends_when_a_run_method_fails():
    with pytest.raises(RunEndedError, match="w/w failed: ValueError: no such environment"):
        run(experiment(script("w", "fails"), script("learner", "ticks")), strict=True)
    assert set(diary() if Path("diary").exists() else ()) <= {"tick 1"}


def test_a_strict_run_with_the_real_clock_does_not_wait_for_the_others():
    with pytest.raises(RunEndedError, match="no such environment"):
        run(experiment(script("w", "fails"), script("learner", "hangs"), clock="real"), strict=True)


def test_a_failed_run_method_ends_the_run_immediately():
    with pytest.raises(RunEndedError, match="w/w failed: ValueError: no such environment"):
        run(experiment(script("w", "fails"), script("learner", "ticks")))
    assert "tick 5" not in diary()


def test_without_strictness_the_others_finish_after_a_failure_which_is_shown_immediately(capsys):
    with pytest.raises(RunEndedError, match="w/w failed: ValueError: no such environment"):
        run(experiment(script("w", "fails"), script("learner", "ticks")), strict=False)
    assert diary()[-1] == "tick 5"
    (line,) = [each for each in capsys.readouterr().out.splitlines() if "run() of w/w failed" in each]
    assert "00:00:01" in line


def test_a_deadlock_names_the_failure_before_it():
    with pytest.raises(
        DeadlockError, match=r"earlier, run\(\) of w/w failed: ValueError: no such environment"
    ):
        run(experiment(script("w", "fails"), script("learner", "hangs")), strict=False)


def test_a_restart_whose_checkpoint_is_refused_fails_the_run():
    profile = {"name": "center", "roles": {"learner": f"{ROLES}.StatelessLearner"}}
    crashing = config(profile | {"checkpoint": "saved"}, devices={"center": DOWN_FOR_A_WHILE})
    with pytest.raises(RunEndedError, match="role 'learner' cannot resume"):
        run(Experiment(Path("app.yaml").absolute(), crashing).quieter())
