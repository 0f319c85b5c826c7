"""Runs with the virtual clock: their times, their order, and what ends them."""

from __future__ import annotations

import io
import os
import random
import signal
import subprocess
import sys
import threading
import time
import uuid
import zlib
from pathlib import Path

import pytest
import yaml

from roleml.core.builders.errors import ConfigError
from roleml.shared.process_tree import is_running
from roleml.shared.usage import CommandError
from roleml.simulation import (
    DeadlockError,
    Experiment,
    RunEndedError,
    VirtualClockError,
    WorkerEndedError,
    run,
)
from tests.imports import ROOT

pytestmark = pytest.mark.one_try("code")

ROLES = "tests.simulation.virtual_roles"
DAY_S = 86_400


def config(does, scripts=1, **section):
    script = {
        "roles": {"script": {"class": f"{ROLES}.Script", "options": {"does": does}}},
        "relationships": {"store": ["store/store"]},
    }
    store = {"name": "store", "roles": {"store": {"class": f"{ROLES}.Store"}}}
    profiles = [store, *({"name": f"a{i}", **script} for i in range(1, scripts + 1))]
    return {"profiles": profiles, "experiment": {"clock": "virtual", **section}}


def experiment(does, scripts=1, **section):
    return Experiment(ROOT / "app.yaml", config(does, scripts, **section)).quieter()


def metrics(does, scripts=1, **section):
    return run(experiment(does, scripts, **section)).metrics


def test_each_kind_of_wait_takes_its_simulated_time():
    outcome = run(experiment("waits"))
    (row,) = outcome.metrics
    assert row["times"] == [DAY_S * n for n in range(1, 7)]
    assert (row["now"], row["date"], outcome.seconds) == (7 * DAY_S, "2001-01-08 00:00", 7 * DAY_S)
    assert "7.0 d simulated in " in outcome.summary()


def test_times_are_those_of_a_calculation_by_hand():
    """A megabyte at 8 Mbit/s, the work, and two latencies. The outage holds up the second transfer."""
    store = {"down_mbps": 8, "latency_ms": 250, "seconds": {"work": 100}, "online": [[0, 102], [3702, None]]}
    rows = metrics("transfers", devices={"store": store})
    once_s = 1 + 0.25 + 100 + 0.25
    # the envelope of a message adds some bytes
    assert [row["now"] for row in rows] == pytest.approx(
        [once_s, 2 * once_s + 3600, 3 * once_s + 3600], abs=1e-3
    )
    assert [row["time"] - 978_307_200 for row in rows] == pytest.approx(
        [row["now"] for row in rows], abs=1e-6
    )


def test_tasks_with_a_limit_take_turns_and_do_not_block_their_caller():
    assert [row["now"] for row in metrics("queues_tasks")] == pytest.approx(
        [0, 100, 100, 200, 200, 300], abs=1
    )


def test_a_crash_follows_the_clock():
    rows = metrics("polls_the_store", devices={"store": {"running": [[0, 35], [65, None]]}})
    assert [row["now"] for row in rows] == pytest.approx(list(range(10, 101, 10)))
    assert [row["value"] for row in rows] == [0, 1, 2, -1, -1, -1, 0, 1, 2, 3]


def test_an_idle_day_takes_one_turn():
    devices = {".*": {"latency_ms": 5, "mean_on_s": 3600, "mean_off_s": 600}}
    assert [row["turns"] for row in metrics("idles", devices=devices)] == [1]


def test_a_subscriber_gets_heartbeats():
    assert [row["beats"] for row in metrics("hears_heartbeats")] == [10]


@pytest.mark.cold_starts
def test_the_seed_decides_the_order_the_ids_and_the_draws(tmp_path):
    first = run(experiment("notes", 4, seed=1)).metrics
    watched = run(experiment("notes", 4, seed=1), record=tmp_path, on_progress=lambda _: None).metrics
    other = run(experiment("notes", 4, seed=2)).metrics
    assert (len(first), first) == (12, watched)
    for key in ("who", "id", "draw"):
        assert [row[key] for row in first] != [row[key] for row in other]


def test_seeded_blocks_wait_side_by_side_and_keep_their_draws():
    outcome = run(experiment("draws_between_waits", 3))
    assert (outcome.seconds, len(outcome.metrics), outcome.warnings) == (21, 3, [])
    for row in outcome.metrics:
        alone = random.Random(zlib.crc32(row["actor"].encode()))
        assert row["draws"] == [alone.random() for _ in range(3)]


@pytest.mark.cold_starts
def test_secrets_follow_the_seed_only_on_request(capsys):
    secret = [metrics("draws_secrets")[0]["secret"].split() for _ in range(2)]
    assert not set(secret[0]) & set(secret[1])
    first, second = (run(experiment("draws_secrets", seeded_noise=True)) for _ in range(2))
    assert first.metrics == second.metrics
    assert "the model has no privacy" in first.warnings[0]
    assert "the model has no privacy" in capsys.readouterr().err


@pytest.mark.cold_starts
def test_seeded_secrets_do_not_depend_on_the_surveys_of_a_record(tmp_path):
    quick, slow = (
        run(experiment(does, seeded_noise=True), record=tmp_path / does).metrics[0]
        for does in ("draws_secrets", "draws_secrets_after_computing")
    )
    assert slow["secret"] == quick["secret"]


def test_a_pool_of_threads_and_a_pipe_follow_the_clock():
    (row,) = metrics("uses_a_pool_of_threads")
    assert (row["polls"], row["now"]) == ([False, False, True], 4 * DAY_S)


def test_a_lock_has_the_type_that_made_it():
    assert metrics("checks_the_type_of_a_lock")[0]["is_lock"]


def test_code_may_divide_by_the_duration_of_a_computation():
    assert all(rate > 0 for rate in metrics("measures_a_rate")[0]["rates"])


def test_a_deadlock_names_who_waits_for_whom(capsys):
    with pytest.raises(DeadlockError) as raised:
        metrics("holds_a_lock_during_a_call")
    text = str(raised.value)
    assert "a1/script.run() waits for store/store.call-back\n" in text
    assert "store/store.call-back waits for a1/script.peek\n" in text
    assert "a1/script.peek waits for a lock that a1/script.run() holds\n" in text
    assert "# the line of the first wait" in text
    assert "# the line of the second wait" in text
    assert capsys.readouterr() == ("", "")


def test_a_wait_for_a_device_that_never_returns_is_a_deadlock():
    with pytest.raises(DeadlockError, match=r"(?s)waits for store/store.work.*store stays offline for ever"):
        metrics("transfers", devices={"store": {"online": [[0, 5]], "seconds": {"work": 10}}})


def test_a_poll_does_not_hide_a_deadlock():
    with pytest.raises(DeadlockError, match=r"(?s)no handler has finished.*# the line of the poll"):
        metrics("polls_for_ever")


@pytest.mark.long
def test_a_poll_near_the_end_of_a_long_sleep_is_no_deadlock():
    assert run(experiment("polls_during_a_long_sleep")).seconds == pytest.approx(210_000, abs=1)


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(
    ("does", "section", "text"),
    [
        ("spins_on_the_clock", {}, "reads the clock in a loop"),
        ("spins", {"max_busy_s": 0.3}, "has computed for"),
        ("blocks", {"max_busy_s": 1}, "has neither computed nor"),
        ("blocks_in_compiled_code", {"max_busy_s": 1}, "has neither computed nor"),
    ],
)
def test_a_loop_that_never_waits_ends_the_run(does, section, text):
    with pytest.raises(VirtualClockError, match=rf"(?s)a1/script.run\(\) {text}.*in _{does}"):
        metrics(does, **section)


def test_calls_without_a_cost_do_not_stop_the_clock():
    outcome = run(experiment("calls_for_a_second"))
    assert outcome.seconds == pytest.approx(0.1, abs=0.01)
    assert any("give the devices a cost" in text for text in outcome.warnings)


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("does", ["opens_a_socket", "runs_a_program", "starts_a_process", "uses_asyncio"])
def test_sockets_and_processes_are_refused(does):
    with pytest.raises(RunEndedError, match="a run with the virtual clock cannot"):
        metrics(does)


@pytest.mark.cold_starts  # so that a running role imports torch
def test_each_thread_has_its_own_modes_of_torch():
    usual = [True, False, False]
    inside = [[False, False, False], [False, True, False], [True, False, True], usual]
    assert [list(each) for each in metrics("waits_without_gradients")[0]["modes"]] == [
        [each, usual] for each in inside
    ]


def test_a_wait_in_autocast_leaves_no_stale_weights():
    assert [list(each) for each in metrics("waits_in_autocast")[0]["outputs"]] == [[0, 1, 2]] * 2


def test_a_wait_in_backward_is_refused():
    with pytest.raises(RunEndedError, match=r"virtual clock cannot wait within backward\(\)"):
        metrics("waits_in_backward")


@pytest.mark.long
@pytest.mark.cold_starts
def test_a_process_that_is_blocked_in_compiled_code_does_not_survive_sigterm():
    with pytest.raises(WorkerEndedError, match="exit code 143"):
        metrics("blocks_after_sigterm")


def test_a_breakpoint_reads_from_the_callers_terminal(monkeypatch, capsys):
    monkeypatch.setattr(sys, "stdin", io.StringIO("p answer + 1000\ncontinue\n"))
    assert [(row["answer"], row["now"]) for row in metrics("breaks")] == [(42, 0)]
    assert "1042" in capsys.readouterr().out


def test_the_caller_keeps_its_clocks_and_threads():
    before = (time.monotonic, time.sleep, threading.Lock, uuid.uuid4, signal.getsignal(signal.SIGTERM))
    shown = []
    run(experiment("waits"), on_progress=shown.append)
    assert (
        time.monotonic,
        time.sleep,
        threading.Lock,
        uuid.uuid4,
        signal.getsignal(signal.SIGTERM),
    ) == before
    assert (shown[-1].finished, shown[-1].simulated_s) == (True, 7 * DAY_S)
    assert "7.0 d simulated" in str(shown[-1])


def test_the_end_of_the_process_is_an_error():
    with pytest.raises(WorkerEndedError, match="has ended with exit code 3"):
        metrics("exits")


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("number", "code", "scripts"), [(signal.SIGINT, 130, 1), (signal.SIGKILL, -signal.SIGKILL, 2)]
)
@pytest.mark.cold_starts
def test_a_run_that_never_waits_ends_with_its_caller(tmp_path, number, code, scripts):
    (tmp_path / "app.yaml").write_text(yaml.safe_dump(config("spins_later", scripts)))
    command = [sys.executable, "-m", "roleml", "simulate", "app.yaml", "-q"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE) as caller:
        pid = int(caller.stdout.readline())
        caller.send_signal(number)
        assert caller.wait() == code
    while is_running(pid, "start.py"):  # until the test's time limit
        time.sleep(0.05)


def test_an_interrupted_run_does_not_finish_its_work_in_no_time(capsys):
    with pytest.raises(KeyboardInterrupt):
        metrics("calls_on_after_a_signal")
    assert "all calls are done" not in capsys.readouterr().out


def test_roles_of_a_script_reach_the_process(tmp_path):
    script = """
import time
import roleml.essentials as rml
from pathlib import Path
from roleml.simulation import Experiment, run

class Sleeper(rml.Role, rml.Runnable):
    def run(self):
        time.sleep(3600)

roles = {"by_name": {"class": "__main__.Sleeper"}, "as_object": {"class": Sleeper}}
config = {"profiles": [{"name": "a", "roles": roles}], "experiment": {"clock": "virtual"}}
print(run(Experiment(Path("app.yaml").absolute(), config).quieter()).seconds)
"""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    printed = subprocess.check_output(
        [sys.executable, "-c", script], cwd=tmp_path, env=environment, text=True
    )
    assert printed == "3600.0\n"


CELL = """
import dataclasses, enum, threading
import roleml.essentials as rml
from pathlib import Path
from roleml.simulation import DeadlockError, Experiment, run

class Color(enum.Enum):
    RED = 1

@rml.register_dataclass
@dataclasses.dataclass
class Answer:
    color: Color
    made = []

    def scale(self):
        return SCALE

class Worker(rml.Role):
    @rml.Task(expand=True)
    def answer(self, _):
        Answer.made.append(1)
        return Answer(Color.RED)

    @rml.Task(expand=True)
    def hang(self, _):
        threading.Event().wait()

def call(channel):
    config = {
        "profiles": [{"name": "a"}],
        "roles": {"a": {"worker": {"class": Worker}}},
        "experiment": {"clock": "virtual", "commands": [f"call a/worker {channel}"]},
    }
    return run(Experiment(Path("app.yaml").absolute(), config).quieter())

SCALE = 1
outcome = call("answer")
SCALE = 2
print(outcome.result == Answer(Color.RED), outcome.result.scale(), Answer.made, list(outcome.warnings))
try:
    call("hang")
except DeadlockError as error:
    print(error)
"""


def test_classes_of_a_cell_keep_their_lines_and_registration_and_stay_as_they_were(tmp_path):
    kernel = f"""
import linecache
linecache.cache["/cells/1.py"] = (0, None, {CELL.splitlines(keepends=True)!r}, "/cells/1.py")
exec(compile({CELL!r}, "/cells/1.py", "exec"))
"""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    printed = subprocess.check_output(
        [sys.executable, "-c", kernel], cwd=tmp_path, env=environment, text=True
    )
    assert printed.startswith("True 2 [] []\n")
    assert "1.py, line 27, in hang\n      threading.Event().wait()" in printed


@pytest.mark.cold_starts
def test_names_that_a_script_has_imported_are_replaced_too(tmp_path):
    script = """
import threading
import roleml.essentials as rml
from pathlib import Path
from queue import SimpleQueue
from uuid import uuid4
from roleml.simulation import Experiment, run

class Waiter(rml.Role, rml.Runnable):
    def run(self):
        ids = SimpleQueue()
        threading.Timer(3600, ids.put, [uuid4()]).start()
        print(ids.get())

config = {"profiles": [{"name": "a", "roles": {"a": {"class": Waiter}}}], "experiment": {"clock": "virtual"}}
for _ in range(2):
    run(Experiment(Path("app.yaml").absolute(), config).quieter())
"""
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    printed = subprocess.check_output(
        [sys.executable, "-c", script], cwd=tmp_path, env=environment, text=True
    )
    first, second = printed.split()
    assert first == second


@pytest.mark.parametrize(
    ("section", "text"),
    [
        ({"workers": 2}, "remove 'workers'"),
        ({"remote_workers": 1}, "remove 'remote_workers'"),
        ({"clock": "real", "seeded_noise": True}, "'seeded_noise' needs the virtual clock"),
        ({"clock": "real", "max_busy_s": 5}, "'max_busy_s' needs the virtual clock"),
        ({"clock": "virtaul"}, "virtual"),
    ],
)
def test_options_that_do_not_fit_the_clock_are_refused(section, text):
    with pytest.raises(ConfigError, match=text):
        experiment("waits", **section)


def test_rabbitmq_is_refused_before_a_folder_is_made(tmp_path: Path):
    with pytest.raises(CommandError, match="RabbitMQ needs real time"):
        run(experiment("waits"), broker="amqp://localhost:1", record=tmp_path / "run")
    assert not (tmp_path / "run").exists()
