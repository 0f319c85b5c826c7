"""Each command ends after a signal at any moment, and leaves no process behind.

The application stalls for ever, so a stop that waits for it misses any deadline. To try other seeds, set the
variable STOP_SEED.
"""

from __future__ import annotations

import json
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import ClassVar

import psutil
import pytest

import roleml.essentials as rml
from roleml.shared import orphan_guard
from roleml.shared.orphan_guard import OrphanGuard
from roleml.shared.stop_limit import stop_limit
from roleml.simulation import Experiment, run
from tests.actors import DEADLINE_S, wait_until
from tests.programs import ROOT

pytestmark = [pytest.mark.posix, pytest.mark.cold_starts]

SEED = os.environ.get("STOP_SEED", "0")
SIGNALS = [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGKILL]
#: The arguments of each command, and the seconds after a signal by which all of its processes must be gone.
COMMANDS = {
    "run": ("run actor.yaml --exit-when-done --stop-timeout 1", 6),
    "batch": ("batch actor.yaml --exit-when-done --stop-timeout 1", 10),
    "simulate": ("simulate app.yaml -q", 12),
    "virtual": ("simulate app.yaml -q --clock virtual", 15),
    "workers": ("simulate app.yaml -q --workers 2", 30),
    "sweep": ("sweep app.yaml --seeds 2 --jobs 2 -o study", 20),
}
#: The time that a busy machine may add to a deadline.
SLACK_S = 20
#: The places of each moment. Those that begin with "new" are the imports of RoleML, and need no stall.
MOMENTS = {
    "imports": ["new-command", "new-child", "import"],
    "constructor": ["build", "start", "constructor", "initializer"],
    "handler": ["task", "service"],
    "end": ["stop", "destructor"],
}
WAYS = ["blocks", "spins", "polls", "blocks_in_compiled_code", "waits_for_a_pool"]


class Command:
    """A command whose application stalls. All its processes are known by a variable, even orphans."""

    def __init__(self, folder, name, place, way="blocks", *, prefix=(), more=(), **experiment):
        folder.mkdir(exist_ok=True)
        (folder / "tmp").mkdir()
        self.folder = folder
        arguments, self._limit_s = COMMANDS[name]
        self._mark = uuid.uuid4().hex
        elements = {"result": {"impl": [], "serializer_destination": "result.txt"}, "configured": {}}
        role = {"class": "tests.hosting.stalling_roles.Staller", "impl": elements}
        actors = [{"name": each, "roles": {"own": role}} for each in ("ab" if name == "workers" else "a")]
        (folder / "actor.yaml").write_text(json.dumps(actors[0]))
        (folder / "app.yaml").write_text(json.dumps({"profiles": actors, "experiment": experiment}))
        variables = {"STALL": f"{place} {way}", "STALL_FOLDER": str(folder), "STALL_MARK": self._mark}
        with (folder / "output").open("w") as output:
            self.process = subprocess.Popen(
                [*prefix, sys.executable, "-m", "roleml", *arguments.split(), *more],
                cwd=folder,
                env={**os.environ, **variables, "PYTHONPATH": str(ROOT), "TMPDIR": str(folder / "tmp")},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        for process in self.processes():
            with suppress(psutil.Error):
                process.kill()

    @property
    def output(self):
        return (self.folder / "output").read_text()

    @property
    def is_stalled(self):
        return (self.folder / "stalled").exists()

    def processes(self):
        found = []
        for pid in psutil.pids():
            with suppress(psutil.Error, OSError):
                if (process := psutil.Process(pid)).environ().get("STALL_MARK") == self._mark:
                    found.append(process)
        return found

    def wait_for(self, condition):
        wait_until(lambda: condition() or self.process.poll() is not None, 120)
        assert condition(), self.output

    def wait_for_stall(self):
        self.wait_for(lambda: self.is_stalled)

    def wait_for_child(self):
        self.wait_for(lambda: self.is_stalled or psutil.Process(self.process.pid).children())

    def wait_for_end(self):
        """Wait until the command and all of its descendants have ended, and return its exit code."""
        with suppress(AssertionError):
            wait_until(
                lambda: self.process.poll() is not None and not self.processes(), self._limit_s + SLACK_S
            )
        assert not [each.cmdline() for each in self.processes()], self.output
        return self.process.wait()

    def end_by(self, number):
        self.process.send_signal(number)
        return self.wait_for_end()


def let_pass(seconds):
    threading.Event().wait(seconds)


def side_by_side(function, values):
    """Call a function for all values concurrently, since the commands mostly wait."""
    with ThreadPoolExecutor(len(values)) as pool:
        list(pool.map(function, values))


@pytest.mark.long
@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize("name", COMMANDS)
def test_no_process_outlives_its_deadline(tmp_path, name, moment):
    def stop_by(number):
        draws = random.Random(f"{SEED}/{name}/{moment}/{number.name}")
        place = draws.choice(MOMENTS[moment])
        # A command imports the application before it handles signals, like any program in Python.
        way = draws.choice(WAYS[:3] if moment == "imports" else WAYS)
        stall = "task" if place.startswith("new") else place
        with Command(tmp_path / f"{number.name}-{place}-{way}", name, stall, way) as command:
            if place == "new-child":
                command.wait_for_child()
            elif place != "new-command":
                command.wait_for_stall()
            let_pass(draws.choice([0, draws.random()]))
            command.process.send_signal(number)
            if place == "new-command":
                # Python itself drops a KeyboardInterrupt that it raises in a finalizer.
                wait_until(lambda: command.process.poll() is not None or "ignored" in command.output, 60)
                command.process.send_signal(number)
            code = command.wait_for_end()
            # A batch kills an actor that does not stop, and may succeed before the signal.
            assert code != 0 or (name, moment) == ("batch", "end"), command.output

    side_by_side(stop_by, SIGNALS)


@pytest.mark.long
@pytest.mark.parametrize("name", COMMANDS)
def test_under_nohup_all_processes_ignore_sighup(tmp_path, name):
    more = ["--stop-timeout", "600"] if name == "batch" else []
    with Command(tmp_path, name, "serializer", prefix=["nohup"], more=more) as command:
        command.wait_for_stall()
        for process in command.processes():
            with suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGHUP)
        let_pass(1)
        (tmp_path / "allowed").touch()
        assert command.wait_for_end() == 0, command.output


@pytest.mark.long
@pytest.mark.parametrize(("name", "number"), [("run", 15), ("simulate", 2), ("virtual", 15), ("virtual", 9)])
def test_a_result_is_written_however_long_that_takes(tmp_path, name, number):
    with Command(tmp_path, name, "serializer") as command:
        command.wait_for_stall()
        command.process.send_signal(number)
        let_pass(COMMANDS[name][1] + 1)
        (tmp_path / "allowed").touch()
        command.wait_for_end()
    assert [file.read_text() for file in tmp_path.rglob("result.txt")] == ["['the result']"]


def test_an_actor_does_not_wait_for_a_constructor_and_saves_its_other_elements(tmp_path):
    with Command(tmp_path, "run", "constructor") as command:
        command.wait_for_stall()
        assert command.end_by(signal.SIGTERM) == 143
    assert "leaving at once" not in command.output
    assert (tmp_path / "result.txt").read_text() == "['the result']"


@pytest.mark.long
def test_an_actor_that_cannot_stop_says_where_it_hangs(tmp_path):
    with Command(tmp_path, "run", "start", "blocks_in_compiled_code") as command:
        command.wait_for_stall()
        assert command.end_by(signal.SIGTERM) == 143
    assert "still running 6 s after SIGTERM" in command.output
    assert "in blocks_in_compiled_code" in command.output


@pytest.mark.long
@pytest.mark.parametrize("name", ["run", "simulate"])
def test_elements_are_saved_although_the_stop_of_their_role_hangs(tmp_path, name):
    with Command(tmp_path, name, "stop") as command:
        command.wait_for_stall()
        assert command.end_by(signal.SIGTERM) == 143
    assert "saving the elements" in command.output
    assert [file.read_text() for file in tmp_path.rglob("result.txt")] == ["['the result']"]


@pytest.mark.long
def test_a_breakpoint_may_outlast_the_limit_after_ctrl_c(tmp_path):
    os.mkfifo(tmp_path / "commands")
    with (
        open(tmp_path / "commands", "r+b", buffering=0) as commands,
        Command(tmp_path, "run", "stop-after-signal", "debugs") as command,
    ):
        command.wait_for_stall()
        command.process.send_signal(signal.SIGINT)
        command.wait_for(lambda: "(Pdb)" in command.output)
        let_pass(COMMANDS["run"][1] + 1)
        commands.write(b"continue\n")
        assert command.wait_for_end() == 130
    assert (tmp_path / "continued").exists()


@pytest.mark.long
def test_workers_that_hang_share_one_deadline(tmp_path):
    with Command(tmp_path, "workers", "stop") as command:
        command.wait_for_stall()
        command.wait_for(lambda: len(list(tmp_path.glob("stalled-*"))) == 2)
        assert command.end_by(signal.SIGTERM) == 143
    (log,) = tmp_path.rglob("logs.jsonl")
    assert log.read_text().count("is killed: it does not stop") == 2


@pytest.mark.long
@pytest.mark.parametrize(
    ("place", "way"),
    [
        ("constructor", "blocks"),
        pytest.param("initializer", "spins", marks=pytest.mark.long),
        pytest.param("build", "spins", marks=pytest.mark.long),
        pytest.param("start", "blocks_in_compiled_code", marks=pytest.mark.long),
        pytest.param("destructor", "blocks", marks=pytest.mark.long),
    ],
)
def test_an_element_that_exceeds_max_busy_s_fails_a_virtual_run(tmp_path, place, way):
    with Command(tmp_path, "virtual", place, way, clock="virtual", max_busy_s=2) as command:
        command.wait_for_stall()
        assert command.wait_for_end() == 1
    assert "raise 'max_busy_s'" in command.output


def test_a_virtual_run_ends_if_its_caller_is_killed_during_its_imports(tmp_path):
    with Command(tmp_path, "virtual", "task") as command:
        command.wait_for(lambda: len(command.processes()) > 1)
        let_pass(0.1)  # for the experiment to be sent
        command.end_by(signal.SIGKILL)


@pytest.mark.parametrize(
    ("number", "launcher"),
    [
        (signal.SIGKILL, ()),
        pytest.param(signal.SIGHUP, (), marks=pytest.mark.long),
        pytest.param(signal.SIGKILL, ("--launcher", """sh -c '"$@"; exit' sh"""), marks=pytest.mark.long),
    ],
)
def test_the_runs_of_a_sweep_end_with_it(tmp_path, number, launcher):
    with Command(tmp_path, "sweep", "task", more=launcher) as command:
        command.wait_for_stall()
        assert command.end_by(number) == {signal.SIGHUP: 129, signal.SIGKILL: -9}[number]


@contextmanager
def guarded_program(guard):
    """Yield a process that has reported to the guard, and echoes each line."""
    command = guard.guarded([shutil.which("cat")])
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, pass_fds=[guard.descriptor]
    ) as process:
        assert echoes(process)
        yield process


def echoes(process):
    with suppress(BrokenPipeError):
        process.stdin.write(b"alive\n")
    return process.stdout.readline() == b"alive\n"


def abandon(guard):
    """Close the pipe, as the death of the parent does, and wait until the guard has done its work."""
    guard._pipe.close()
    assert guard._process.wait(DEADLINE_S) == 0


def test_the_guard_of_a_sweep_spares_a_process_with_the_id_of_an_ended_run():
    guard = OrphanGuard(0.1)
    with guarded_program(guard) as run_in_progress, guarded_program(guard) as stranger:
        guard.forget(stranger.pid)
        abandon(guard)
        assert (echoes(run_in_progress), echoes(stranger)) == (False, True)


def test_the_guard_imports_its_parents_roleml_but_no_backport_beside_it(tmp_path, monkeypatch):
    installed, other = tmp_path / "site-packages", tmp_path / "other"
    for folder in (installed, other):
        folder.mkdir()
    (installed / "roleml").symlink_to(ROOT / "roleml")
    for file in (installed / "typing.py", installed / "pathlib.py", other / "roleml.py"):
        file.write_text("raise ImportError('the wrong module')")
    monkeypatch.setattr(orphan_guard, "__file__", str(installed / "roleml/shared/orphan_guard.py"))
    monkeypatch.setenv("PYTHONPATH", str(other))
    guard = OrphanGuard(0.1)
    with guarded_program(guard) as orphan:
        abandon(guard)
        assert not echoes(orphan)


def use_five_seconds(used_before_s):
    """Use up a part of the process's limit for its stop, without taking that time."""
    used_before_s.append(stop_limit._used_s)
    stop_limit._used_s += 5


class SlowToStop(rml.Role, rml.Runnable):
    used_before_s: ClassVar[list[float]] = []
    slow = rml.Element(
        list, default_constructor=lambda: SlowToStop.used_before_s, default_destructor=use_five_seconds
    )

    def run(self):
        self.slow()


def test_each_actor_of_a_simulation_has_the_whole_limit_for_its_stop(tmp_path, monkeypatch):
    monkeypatch.setattr(stop_limit, "_used_s", 0.0)
    monkeypatch.setattr(SlowToStop, "used_before_s", [])
    actors = [{"name": name, "roles": {"own": f"{__name__}.SlowToStop"}} for name in "abc"]
    (tmp_path / "app.yaml").write_text(json.dumps({"profiles": actors}))
    run(Experiment.load(tmp_path / "app.yaml"))
    assert SlowToStop.used_before_s == [0, 0, 0]


def test_an_actor_that_is_being_built_ends_with_its_batch(tmp_path):
    with Command(tmp_path, "batch", "build") as command:
        command.wait_for_stall()
        command.end_by(signal.SIGKILL)


def test_orphaned_workers_remove_the_temporary_folder(tmp_path):
    with Command(tmp_path, "workers", "task") as command:
        command.wait_for_stall()
        (folder,) = (tmp_path / "tmp").glob("roleml-*")
        for number in range(2000):  # so that removing them takes longer than the exit of a worker
            (folder / str(number)).touch()
        command.end_by(signal.SIGKILL)
    assert not folder.exists()


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(("entry", "has_limit"), [("main", False), ("run_as_program", True)])
def test_a_program_that_calls_main_gets_no_limit_that_would_end_it_later(tmp_path, entry, has_limit):
    code = (
        "from roleml.cli import main; from roleml.shared.stop_limit import stop_limit\n"
        f"print(main.{entry}(), stop_limit.limit_s is not None)"
    )
    words = "train digits --model mlp --clients 2 --rounds 1".split()
    command = [sys.executable, "-c", code, *words]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout.splitlines()[-1] == f"0 {has_limit}"
