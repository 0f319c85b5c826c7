"""`roleml simulate --stop-timeout`."""

from __future__ import annotations

import json
import signal
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.simulation import Experiment, run
from roleml.simulation.python_child import child_stop_limit_s
from tests.hosting.test_stops import Command
from tests.programs import Program, run_program

APPLICATION = """
import os
import threading
import time

import roleml.essentials as rml

class Uploader(rml.Role, rml.Runnable):
    def __init__(self):
        super().__init__()
        self.stopped = threading.Event()

    def run(self):
        print("running", flush=True)
        self.stopped.wait()
        time.sleep(1.5)
        print("uploaded", flush=True)

    @rml.Task(expand=True)
    def ping(self, _):
        pass

    def stop(self):
        self.stopped.set()

class Computer(Uploader):
    # It is in a long turn of the virtual clock when the signal arrives.
    def run(self):
        print("running", flush=True)
        end_s = sum(os.times()[:2]) + 4
        while sum(os.times()[:2]) < end_s:
            pass
        while not self.stopped.wait(0.01):
            pass
        time.sleep(1.5)
        print("uploaded", flush=True)

class Endless(Uploader):
    def run(self):
        print("running", flush=True)
        while True:
            sum(range(100_000))
            time.sleep(1e-6)

class Keeper(rml.Role, rml.Runnable):
    def run(self):
        time.sleep(100)

    def stop(self):
        print("kept", flush=True)

class Leaver(rml.Role, rml.Runnable):
    @rml.Task(expand=True)
    def upload(self, _):
        time.sleep(20)
        print("uploaded", flush=True)

    def run(self):
        self.call_task(self.id, "upload")
        time.sleep(1)
"""


def write_application(folder, role):
    (folder / "uploads.py").write_text(APPLICATION)
    (folder / "app.yaml").write_text(json.dumps({"profiles": [{"name": "a", "roles": {"own": role}}]}))


@pytest.mark.parametrize(
    ("flags", "code"), [([], 0), (["--stop-timeout", "30"], 0), (["--stop-timeout", "5"], 1)]
)
def test_it_limits_the_wait_for_unfinished_work(tmp_path, monkeypatch, capsys, flags, code):
    monkeypatch.chdir(tmp_path)
    write_application(tmp_path, "uploads.Leaver")
    assert main(["simulate", "app.yaml", "-q", "--clock", "virtual", *flags]) == code
    printed = capsys.readouterr()
    assert ("uploaded" in printed.out) is (code == 0)
    assert ("it has waited 5 s for the task a/own.upload" in " ".join(printed.err.split())) is (code == 1)


@pytest.mark.first_rows(1)
@pytest.mark.posix
@pytest.mark.cold_starts
@pytest.mark.parametrize(("clock", "role"), [("real", "Uploader"), ("virtual", "Computer")])
def test_a_role_gets_that_time_after_a_signal(tmp_path, clock, role):
    write_application(tmp_path, f"uploads.{role}")
    flags = ["--clock", clock, "--stop-timeout", "60"]
    with Program(tmp_path, "roleml", "simulate", "app.yaml", "-q", *flags) as program:
        program.line_with("running")
        program.terminate()
        assert program.end() == 143
    assert "uploaded" in program.text


@pytest.mark.posix
@pytest.mark.cold_starts
def test_that_time_also_passes_while_the_virtual_clock_almost_stands_still(tmp_path):
    write_application(tmp_path, "")
    profiles = [{"name": role, "roles": {"own": f"uploads.{role}"}} for role in ("Keeper", "Endless")]
    (tmp_path / "app.yaml").write_text(json.dumps({"profiles": profiles}))
    flags = ["--clock", "virtual", "--stop-timeout", "1"]
    with Program(tmp_path, "roleml", "simulate", "app.yaml", "-q", *flags) as program:
        program.line_with("running")
        program.terminate()
        assert program.end() == 143
    assert "kept" in program.text


@pytest.mark.long
@pytest.mark.posix
@pytest.mark.cold_starts
def test_the_elements_are_saved_four_seconds_later_if_a_stop_hangs(tmp_path):
    with Command(tmp_path, "simulate", "stop", more=["--stop-timeout", "0.5"]) as command:
        command.wait_for_stall()
        assert command.end_by(signal.SIGTERM) == 143
    assert "still running 4.5 s after SIGTERM: saving the elements" in command.output
    assert [file.read_text() for file in tmp_path.rglob("result.txt")] == ["['the result']"]


@pytest.mark.parametrize(("stop_timeout_s", "limit_s"), [(None, 30), (1, 30), (60, 82)])
def test_workers_are_not_killed_before_their_actors_have_had_that_time(stop_timeout_s, limit_s):
    assert child_stop_limit_s(stop_timeout_s) == limit_s


@pytest.mark.parametrize("seconds", [0, -1, float("inf"), float("nan")])
def test_the_time_must_be_finite_and_positive(seconds):
    with pytest.raises(ValueError, match="stop_timeout_s must be a finite time above 0"):
        run(Experiment(Path("app.yaml"), {}), stop_timeout_s=seconds)


@pytest.mark.posix
@pytest.mark.cold_starts
def test_actors_in_their_own_processes_get_that_time(tmp_path, broker_url):
    write_application(tmp_path, "")
    config = {"profiles": [{"name": "a"}], "roles": {"a": {"own": "uploads.Uploader"}}}
    (tmp_path / "app.yaml").write_text(json.dumps(config))
    flags = ["-c", "call a/own ping", "--processes", "--broker", broker_url, "--stop-timeout", "0.1"]
    _, output = run_program(tmp_path, "roleml", "simulate", "app.yaml", "-q", *flags)
    assert "stopped after waiting 0.1 s" in output
