"""Simulated devices whose process crashes and restarts."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.library.recorder.logs import LOGS, read_logs
from roleml.simulation import Experiment, RunEndedError, run

ROLES = """
import threading
import roleml.essentials as rml
from roleml.library.conductor import Conductor

class Client(rml.Role):
    done = rml.Event()

    def __init__(self):
        super().__init__()
        self.tasks = 0

    def state_dict(self):
        return self.tasks

    def load_state_dict(self, state):
        self.tasks = state

    @rml.Task(expand=True, checkpoint=True)
    def work(self, _):
        self.tasks += 1
        self.done.emit({"tasks": self.tasks})
        return self.tasks

    @rml.Task(expand=True)
    def outlive(self, _):
        if not self.tasks:
            self.tasks = 1
            self.save_checkpoint()
            self.hang(self.id, {}, {})
        return "continued"

    @rml.Task(expand=True)
    def wait(self, _):
        threading.Event().wait(5)

    @rml.Service(expand=True)
    def download(self, _):
        return bytes(100_000)

    @rml.Task(expand=True)
    def hang(self, _):
        while True:
            rml.check_cancelled()
            threading.Event().wait(0.01)

class Server(rml.Role):
    def __init__(self):
        super().__init__()
        self.told = []
        self.news = threading.Condition()

    def note(self, what):
        with self.news:
            self.told.append(what)
            self.news.notify_all()

    @rml.MemberHandler("client")
    def on_client(self, member, change):
        self.note(change)

    @rml.EventHandler("client", "done", expand=True)
    def on_done(self, _, tasks):
        self.note(tasks)

    def until(self, number, what):
        with self.news:
            assert self.news.wait_for(lambda: self.told.count(what) == number, 10), self.told

    @rml.Task(expand=True)
    def watch(self, _):
        client = rml.RoleInstanceID("c", "client")
        self.call_task(client, "work").result()
        self.until(1, 1)
        hanging = self.call_task(client, "hang")
        failure = str(hanging.exception(10))
        self.until(self.told.count("back") + 1, "back")
        tasks = self.call_task(client, "work").result()
        self.until(1 if tasks > 1 else 2, tasks)
        return {"told": self.told, "failure": failure}

class Directs(Conductor):
    def __init__(self):
        super().__init__()
        self.cli.add_command("start", self.start, expand_arguments=True)

    def start(self):
        self.call(rml.RoleInstanceID("c", "client"), "download")
        return self.call_task(rml.RoleInstanceID("s", "server"), "watch").result()

class Brief(rml.Role, rml.Runnable):
    def run(self):
        pass

class Patient(rml.Role, rml.Runnable):
    def __init__(self):
        super().__init__()
        self.stopped = threading.Event()

    def run(self):
        self.stopped.wait()

    def stop(self):
        self.stopped.set()

class Main(Server, rml.Runnable):
    def run(self):
        outcome = self.watch(self.id, {}, {})
        print(outcome["told"], outcome["failure"])
"""

CONDUCTED = """
profiles: [{name: s}, {name: c}]
roles:
  s: {server: {class: MODULE.Server}}
  c: {client: {class: MODULE.Client}}
relationships: {s: {client: [c/client]}}
deployment_order: [c]
experiment:
  conductor: MODULE.Directs
  commands: [start]
  devices: {c: {running: [[0, 1], [1.3, null]]}}
"""

LISTED = """
profiles:
  - {name: c, roles: {client: {class: MODULE.Client}}}
  - {name: s, roles: {main: {class: MODULE.Main}}, relationships: {client: [c/client]}}
experiment:
  devices: {c: {running: [[0, 1], [1.3, null]]}}
"""

ALONE = """
profiles: [{name: c, roles: {patient: {class: MODULE.Patient}}}]
experiment:
  devices: {c: {running: [[0, 0.1]]}}
"""

TOLD_OF_A_NEW_PROCESS = ["joined", 1, "lost", "back", 1]
TOLD_OF_ONE_WITH_A_CHECKPOINT = ["joined", 1, "lost", "back", 2]

numbers = iter(range(10**6))


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    return tmp_path


def experiment(folder: Path, config: str) -> Experiment:
    """Return an experiment with its roles in a module that has a unique name."""
    name = f"crashing_roles_{next(numbers)}"
    (folder / f"{name}.py").write_text(ROLES)
    (folder / "config.yaml").write_text(config.replace("MODULE", name))
    return Experiment.load(folder / "config.yaml")


@pytest.mark.parametrize(
    ("saved", "told"),
    [({}, TOLD_OF_A_NEW_PROCESS), ({"checkpoint": "saved"}, TOLD_OF_ONE_WITH_A_CHECKPOINT)],
    ids=["without a checkpoint", "with a checkpoint"],
)
def test_roles_are_deployed_again_to_a_crashed_actor_in_a_new_process(
    folder: Path, saved: dict[str, Any], told: list[Any]
) -> None:
    outcome = run(experiment(folder, CONDUCTED).changed(actor=saved))
    assert outcome.result["told"] == told
    assert "actor c left before c/client.hang answered" in outcome.result["failure"]
    assert outcome.roles == 2
    assert 100_000 < outcome.bytes_sent < 200_000, "the download before the crash counts once"


def test_a_command_continues_when_its_crashed_actor_has_its_roles_again(folder: Path) -> None:
    changed = experiment(folder, CONDUCTED).changed(commands=["call c/client outlive"])
    assert run(changed.changed(actor={"checkpoint": "saved"})).result == "continued"


def test_with_stored_tasks_a_command_runs_again_without_a_checkpoint(folder: Path) -> None:
    config = CONDUCTED.replace("commands: [start]", "commands: [call c/client wait]\n  stored_tasks: true")
    assert run(experiment(folder, config).changed(clock="virtual")).seconds == pytest.approx(1.3 + 5)


def test_a_crashed_actor_with_its_own_roles_returns(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run(experiment(folder, LISTED))
    assert str(TOLD_OF_A_NEW_PROCESS) in capsys.readouterr().out


def test_a_run_fails_if_its_only_actor_never_returns(folder: Path) -> None:
    with pytest.raises(RunEndedError, match=r"no run\(\) has returned: the actor of c/patient is gone"):
        run(experiment(folder, ALONE))


def test_the_run_does_not_wait_for_an_actor_that_never_returns(folder: Path) -> None:
    both = ALONE.replace("profiles: [", "profiles: [{name: d, roles: {brief: {class: MODULE.Brief}}}, ")
    assert run(experiment(folder, both)).actors == 2


class Buffer(rml.Role, rml.Runnable):
    news = rml.Event()

    @rml.Task(expand=True)
    def put(self, _):
        time.sleep(0.3)

    def run(self):
        for _ in range(30):
            time.sleep(1)
            self.news.emit({})


class Busy(rml.Role, rml.Runnable):
    """A role that calls another from run(), from an event handler and from a task, whenever it crashes."""

    @rml.EventHandler("buffer", "news", expand=True)
    def on_news(self, _):
        self.put(self.id)

    @rml.Task(expand=True)
    def put(self, _):
        time.sleep(1.2)
        self.call_task("buffer", "put").result()

    def run(self):
        for _ in range(20):
            self.call_task(self.id, "put")
            time.sleep(0.7)
            self.call_task("buffer", "put").result()


class Broken(Busy):
    def run(self):
        super().run()
        raise ValueError("a bug after the restart")


def busy_experiment(folder: Path, role: type[Busy]) -> Experiment:
    center = {"name": "center", "roles": {"buffer": {"class": Buffer}}}
    spot = {"name": "spot", "roles": {"own": {"class": role}}, "relationships": {"buffer": ["center/buffer"]}}
    section = {"clock": "virtual", "devices": {"spot": {"running": [[0, 4.5], [6, 7.9], [10, None]]}}}
    idle = {"name": "idle", "roles": {}}  # the actor that is built last gets the log lines without an owner
    return Experiment(folder / "app.yaml", {"profiles": [center, spot, idle], "experiment": section})


def test_a_crashed_actor_logs_nothing_more(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    outcome = run(busy_experiment(folder, Busy))
    output = "".join(capsys.readouterr())
    assert output.count("spot crashes") == 2
    assert [text for text in outcome.warnings if "has missed" not in text] == []
    assert not outcome.failures
    assert "Traceback" not in output


def test_a_crash_is_in_the_log_of_its_own_actor(folder: Path) -> None:
    run(busy_experiment(folder, Busy), record=folder / "run")
    lines = read_logs(folder / "run" / LOGS)
    assert [line.actor for line in lines if line.text in ("spot crashes", "restarting spot")] == ["spot"] * 4
    assert not [line for line in lines if line.actor != "spot" and "(own)" in line.text]


def test_a_restarted_actor_logs_its_failures(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(RunEndedError, match="a bug after the restart"):
        run(busy_experiment(folder, Broken))
    assert capsys.readouterr().out.count("run() of spot/own failed") == 1


def test_devices_in_workers_can_crash(folder: Path) -> None:
    both = ALONE.replace("profiles: [", "profiles: [{name: d, roles: {patient: {class: MODULE.Patient}}}, ")
    with pytest.raises(RunEndedError, match="c/patient, d/patient is gone"):
        run(experiment(folder, both.replace("{c:", "{'[cd]':")), workers=2)
