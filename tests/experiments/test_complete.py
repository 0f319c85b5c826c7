"""A run is complete only if it has done its work and stored its result."""

from __future__ import annotations

import io
import itertools
import json
import os
import sys
from pathlib import Path
from typing import Any

import pytest

from roleml.cli.main import main
from roleml.core.run_methods import RunTable
from roleml.hosting import batch
from roleml.hosting.console import Console
from roleml.hosting.launch import Launch
from roleml.runs.run import Run
from roleml.simulation import Experiment, RunEndedError, run
from roleml.simulation.actors.task_limit import TaskLimit

ROLES = """
import errno, os, threading, time
from dataclasses import dataclass
from pathlib import Path
import roleml.essentials as rml
from roleml.library.conductor import Conductor

@dataclass
class Update:
    value: int = 1

def new_model():
    return {"rounds": 0}

def write(model, file):
    file.write(str(model["rounds"]))
    if os.path.exists("notes"):
        Path(file.name).with_suffix(".json").write_text(Path(file.name).name)
    if os.path.exists("full"):
        raise OSError(errno.ENOSPC, "No space left on device")
    if os.path.exists("dies"):
        os._exit(0)

class Client(rml.Role):
    model = rml.Element(dict, optional=True)
    news = rml.Event()

    @rml.Service(expand=True)
    def train(self, _, update=None, answer=False):
        self.news.emit({"what": Update() if answer == "event" else 1})
        return Update() if answer is True else 1

class Listener(rml.Role):
    @rml.EventHandler("client", "news")
    def on_news(self, *_):
        pass

class Server(rml.Role):
    model = rml.Element(dict, optional=True)

    @rml.Task(expand=True)
    def work(self, _, argument=False, answer=False):
        for _ in range(3):
            for client in self.ctx.relationships.get_relationship_view("client"):
                self.call(client, "train", {"update": Update() if argument else 1, "answer": answer})
            if self.model.implemented:
                self.model()["rounds"] += 1
        if os.path.exists("fails"):
            raise ValueError("out of paint")
        return {"rounds": self.model()["rounds"]} if self.model.implemented else None

class Saving(Server):
    @rml.Task(expand=True, checkpoint=True)
    def work(self, caller):
        return super().work(caller)

    def state_dict(self):
        return {"rounds": self.model()["rounds"]}

    def load_state_dict(self, state):
        self.model().update(state)

class SavingClient(Client):
    @rml.Service(expand=True)
    def train(self, *_, **__):
        self.save_checkpoint()

    def state_dict(self):
        return {"seen": True}

    def load_state_dict(self, state):
        pass

class Trainer(SavingClient):
    @rml.Task(expand=True, checkpoint=True)
    def fit(self, _):
        pass

class Fitting(Server):
    @rml.Task(expand=True)
    def work(self, _):
        for client in self.ctx.relationships.get_relationship_view("client"):
            self.call_task(client, "fit").result()

class Looping(Server, rml.Runnable):
    def run(self):
        time.sleep(0.3)  # longer than the end of the input takes
        self.work(None)
        Path("done").touch()

class Endless(Server, rml.Runnable):
    ended = threading.Event()

    def run(self):
        self.ended.wait(1)
        Path("returned").touch()

    @rml.Task(expand=True)
    def linger(self, _):
        self.ended.wait(1.5)
        Path("lingered").touch()

class Stoppable(Endless):
    def stop(self):
        self.ended.set()

class Patient(Stoppable):
    def run(self):
        self.ended.wait()

class FailingAtStop(Patient):
    def run(self):
        super().run()
        raise ValueError("out of paint")

class Failing(Server, rml.Runnable):
    def run(self):
        raise ValueError("out of paint")

class Keyless(Conductor):
    def __init__(self):
        super().__init__()
        self.cli.add_command("start", lambda: self.call_task("server", "work").result(), True)
        self.cli.add_command("forget", lambda: self.call_task("server", "linger") and None, True)
"""
WORK = ["call server work"]
numbers = itertools.count()


class Application:
    """A server with two clients, in the current folder."""

    def __init__(self) -> None:
        self.module = f"complete_roles_{next(numbers)}"
        Path(f"{self.module}.py").write_text(ROLES)

    def role(self, name: str, destination: str | None = None) -> dict[str, Any]:
        model = {"constructor": f"{self.module}.new_model", "construct_strategy": "ONCE_EAGER"}
        if destination:
            model |= {"serializer": f"{self.module}.write", "serializer_mode": "text"}
            model |= {"serializer_destination": destination}
        return {
            "class": f"{self.module}.{name}",
            **({} if destination is None else {"impl": {"model": model}}),
        }

    def write(self, server: Any = "Server", client: Any = "Client", **experiment: Any) -> Experiment:
        server, client = (self.role(each) if isinstance(each, str) else each for each in (server, client))
        config = {
            "profiles": [{"name": "server"}, {"name": "client", "count": 2}],
            "roles": {
                "server": {"server": server, "listener": self.role("Listener")},
                "client.*": {"client": client},
            },
            "relationship_rules": {
                "server": {"client": "client.*/client"},
                "conductor": {"server": "server/server", "client": "client.*/client"},
            },
            "experiment": {"conductor": f"{self.module}.Keyless", **experiment},
        }
        Path("app.yaml").write_text(json.dumps(config))
        return Experiment.load("app.yaml")


@pytest.fixture
def app(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Application:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(sys, "stdin", io.StringIO())
    return Application()


@pytest.fixture(params=["here", "workers", pytest.param("processes", marks=pytest.mark.slow)])
def where(request: pytest.FixtureRequest) -> list[str]:
    if request.param == "processes":
        return ["--processes", "--broker", request.getfixturevalue("double_url")]
    return ["--workers", "2"] if request.param == "workers" else []


def simulate(*options: str) -> tuple[int, str]:
    return main(["simulate", "app.yaml", "-q", "-o", "out", *options]), Run.read(Path("out")).state


# run() and tasks


def test_without_commands_each_run_is_awaited(app: Application, where: list[str]) -> None:
    app.write("Looping")
    assert simulate(*where) == (0, "complete")
    assert Path("done").exists()
    outcome = json.loads(Path("out/outcome.json").read_text())
    assert outcome["warnings"] == []


@pytest.mark.parametrize("commands", [{}, {"commands": []}])
def test_a_wait_for_a_run_that_may_be_endless_is_shown(
    app: Application, commands: dict[str, Any], capsys: pytest.CaptureFixture[str], monkeypatch: Any
) -> None:
    experiment = app.write("Patient", **commands)
    await_runs = RunTable.await_runs

    def end_and_await(runs):
        sys.modules[app.module].Patient.ended.set()
        return await_runs(runs)

    monkeypatch.setattr(RunTable, "await_runs", end_and_await)
    run(experiment)
    told = "waiting for run() of server/server; Ctrl-C stops the run. If run() only returns at stop()"
    assert capsys.readouterr().err.count(told) == 1


def test_a_simulation_counts_only_the_cores_that_it_may_use(app: Application, monkeypatch: Any) -> None:
    limits = list[int]()
    monkeypatch.setattr(os, "cpu_count", lambda: 64)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {0, 1, 2}, raising=False)
    monkeypatch.setattr(TaskLimit, "begin", lambda _, cores: limits.append(cores))
    run(app.write(commands=WORK))
    assert limits == [3]


@pytest.mark.first_rows(2)
def test_the_error_of_an_awaited_run_fails_the_run(
    app: Application, where: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    app.write(client="Looping")
    Path("fails").touch()
    assert simulate(*where) == (1, "failed")
    assert "/client failed: ValueError: out of paint" in capsys.readouterr().err


def test_the_error_of_a_run_also_counts_beside_commands(app: Application) -> None:
    with pytest.raises(RunEndedError, match=r"run\(\) of server/server failed: ValueError: out of paint"):
        run(app.write("Failing", commands=WORK))


@pytest.mark.first_rows(1)
def test_the_last_command_cuts_off_no_work(app: Application, where: list[str]) -> None:
    app.write("Endless", commands=["forget"])
    assert simulate(*where) == (0, "complete")
    assert Path("returned").exists()
    assert Path("lingered").exists()


def test_a_run_that_fails_after_its_own_stop_fails_the_run(app: Application) -> None:
    with pytest.raises(RunEndedError, match=r"run\(\) of server/server failed: ValueError: out of paint"):
        run(app.write("FailingAtStop", commands=WORK))


def test_a_role_with_its_own_stop_ends_with_the_last_command(app: Application) -> None:
    assert run(app.write("Stoppable", commands=WORK)).warnings == []


def test_a_run_in_which_nothing_ran_says_so(app: Application, monkeypatch: pytest.MonkeyPatch) -> None:
    (warning,) = run(app.write()).warnings
    assert "nothing ran" in warning
    monkeypatch.setattr(sys, "stdin", io.StringIO("start\n"))
    assert run(app.write()).warnings == []


@pytest.mark.parametrize("typed", [True, False])
def test_a_call_prints_its_result_only_if_it_comes_from_the_input(
    app: Application, typed: bool, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(f"{WORK[0]}\n"))
    server = app.role("Server", "$run/model.txt")
    app.write(server, conductor="roleml.library.conductor.Conductor", **({} if typed else {"commands": WORK}))
    assert simulate() == (0, "complete")
    assert ("{'rounds': 3}" in capsys.readouterr().out) == typed


@pytest.mark.slow
def test_a_batch_that_loses_its_reader_is_not_complete(
    app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Console, "feed", lambda console, *_: setattr(console, "closed", True))
    actor = {"name": "a", "roles": {"server": app.role("Server")}}
    assert batch.run_launches([Launch({**actor, "src": os.getcwd()})]) == 141


# storing


@pytest.mark.parametrize("role", ["server", "client"])
@pytest.mark.each_value
def test_an_element_that_cannot_be_written_fails_the_run(
    app: Application, where: list[str], role: str, capsys: pytest.CaptureFixture[str]
) -> None:
    app.write(**{role: app.role(role.title(), "$run/model.txt")}, commands=WORK)
    Path("full").touch()
    assert simulate(*where) == (1, "failed")
    assert (
        f"/{role}.model is not saved: cannot use {Path('out/model.txt').absolute()}"
        in capsys.readouterr().err
    )
    assert not [*Path("out").glob("*model*"), *Path("out").glob("outcome.json")]


@pytest.mark.parametrize(
    "where", ["workers", pytest.param("processes", marks=pytest.mark.slow)], indirect=True
)
@pytest.mark.first_rows(1)
def test_a_process_that_ends_while_it_writes_fails_the_run(app: Application, where: list[str]) -> None:
    app.write(client=app.role("Client", "$run/model.txt"), commands=WORK)
    Path("dies").touch()
    assert simulate(*where) == (1, "failed")
    assert not Path("out/model.txt").exists()


@pytest.mark.parametrize("command", ["run", pytest.param("batch", marks=pytest.mark.slow)])
def test_a_single_actor_that_cannot_write_its_element_fails(app: Application, command: str) -> None:
    actor = {"name": "a", "roles": {"server": app.role("Looping", "model.txt")}}
    Path("a.yaml").write_text(json.dumps({"profiles": [actor]}))
    assert main([command, "a.yaml", "--exit-when-done"]) == 0
    Path("model.txt").write_text("earlier")
    Path("full").touch()
    assert main([command, "a.yaml", "--exit-when-done"]) == 1
    assert Path("model.txt").read_text() == "earlier"


# continuing

RESUME = ("--checkpoint", "saved", "--resume")


@pytest.mark.parametrize("destination", ["$run/model.txt", "model.txt"])
def test_a_continued_run_that_fails_leaves_the_earlier_model(app: Application, destination: str) -> None:
    app.write(app.role("Saving", destination), commands=["start"])
    model = Path(destination.replace("$run", "out"))
    assert (simulate(*RESUME), model.read_text()) == ((0, "complete"), "3")
    Path("fails").touch()
    for _ in range(2):
        assert (simulate(*RESUME), model.read_text()) == ((1, "failed"), "3")
    assert Run.read(Path("out")).details["completed"]["result"] == {"rounds": 3}
    Path("fails").unlink()
    assert (simulate(*RESUME), model.read_text()) == ((0, "complete"), "6")
    assert not list(Path().rglob(".earlier*"))


# devices


@pytest.mark.parametrize("workers", [1, 2])
def test_seconds_for_a_channel_that_is_never_called_are_a_warning(app: Application, workers: int) -> None:
    devices = {"client.*": {"seconds": {"fit": 9, "train": 0.001}}, "server": {"seconds": {"work": 0.001}}}
    assert run(app.write(commands=WORK, devices=devices), workers=workers).warnings == [
        "devices: 'seconds' of 'client.*' slowed nothing for 'fit', which these actors never handled; "
        "they handled train. "
        "Measurements, such as tests, take no simulated time"
    ]


@pytest.mark.parametrize(
    ("devices", "text"),
    [
        ({"client.*": {"speed": 0.5}, "client1": {"speed": 0.1}}, "'client1' has no effect"),
        ({"client.*": {"speed": [0.5, 2]}}, "speed above 1"),
        ({"conductor": {"running": [[0, 1]]}}, "never crashes"),
        ({"conductor": {"speed": 0.5}}, "'speed' of 'conductor' slowed nothing"),
    ],
)
def test_other_settings_of_devices_without_an_effect(app: Application, devices: Any, text: str) -> None:
    (warning,) = run(app.write(commands=WORK, devices=devices)).warnings
    assert text in warning


# resuming


def test_a_run_whose_leading_role_saves_nothing_is_not_continued(
    app: Application, capsys: pytest.CaptureFixture[str]
) -> None:
    app.write(app.role("Fitting", "$run/model.txt"), "Trainer", commands=WORK)
    simulate(*RESUME)
    first = Run.read(Path("out"))
    assert "warning" not in capsys.readouterr().err
    assert simulate(*RESUME) == (0, "complete")
    told = capsys.readouterr().err
    assert "warning: resume cannot continue the run, as the checkpoints have no progress of server" in told
    assert "continuing run" not in told
    (earlier,) = Path().glob("out.*")
    assert (Run.read(earlier).id, (earlier / "model.txt").read_text()) == (first.id, "0")


@pytest.mark.parametrize(("client", "number"), [("Client", 1), ("SavingClient", 0)])
def test_roles_that_begin_anew_beside_continuing_ones_are_named(
    app: Application, client: str, number: int
) -> None:
    actor = {"checkpoint": "saved", "resume": True}
    experiment = app.write(app.role("Saving", ""), client, commands=WORK, actor=actor)
    first, second = (run(experiment, record=Path("out")) for _ in range(2))
    assert (first.warnings, second.run.id, second.result) == ([], first.run.id, {"rounds": 3})
    assert ["the checkpoints have no state of client," in text for text in second.warnings] == [True] * number


def test_a_complete_run_that_a_command_without_a_key_trains_again_says_so(app: Application) -> None:
    actor = {"checkpoint": "saved", "resume": True}
    experiment = app.write(app.role("Saving", ""), "SavingClient", commands=["start"], actor=actor)
    run(experiment, record=Path("out"))
    (warning,) = run(experiment, record=Path("out")).warnings
    assert "resume has changed its result" in warning


def test_checkpoints_that_nobody_saves_are_a_warning(app: Application) -> None:
    (warning,) = run(app.write(commands=WORK, actor={"checkpoint": "saved"}), record=Path("out")).warnings
    assert "no role has saved a checkpoint" in warning


@pytest.mark.slow
def test_a_resume_in_processes_names_a_run_without_progress_once(
    app: Application, double_url: str, capfd: pytest.CaptureFixture[str]
) -> None:
    app.write("Looping", "SavingClient")
    simulate(*RESUME)
    capfd.readouterr()
    assert simulate(*RESUME, "--processes", "--broker", double_url) == (0, "complete")
    (warning,) = json.loads(Path("out/outcome.json").read_text())["warnings"]
    assert "the checkpoints have no state of server" in warning
    assert "cannot continue its run()" not in "".join(capfd.readouterr())  # the sentence of `roleml run`


def test_a_batch_without_saved_progress_begins_a_new_run(app: Application) -> None:
    config = {"name": "a", "checkpoint": "saved", "resume": True, "roles": {"server": app.role("Looping")}}
    with batch.begin([Launch(config)], Path("out")) as first:
        assert first.details == {}
    with batch.begin([Launch(config)], Path("out")) as second:
        assert (second.resumed, Run.read(second.earlier).id) == ([], first.id)
        assert "no progress of server" in second.details["resume_warning"]


# values that a deployment refuses


@pytest.mark.parametrize(
    ("argument", "where_sent"),
    [
        ("argument=true", "a call of client.train"),
        ("answer=true", "the result of client.train"),
        ("answer=event", "the event client.news"),
    ],
)
@pytest.mark.parametrize("workers", [1, 2])
@pytest.mark.each_value
def test_a_value_that_needs_pickle_is_one_warning(
    app: Application, argument: str, where_sent: str, workers: int
) -> None:
    experiment = app.write(commands=[f"call server work {argument}"])
    (warning,) = run(experiment, workers=workers).warnings
    assert warning.startswith(
        f"{where_sent} has a value of type {app.module}.Update, which only a simulation"
    )


def test_pickles_that_the_configuration_allows_are_no_warning(app: Application) -> None:
    assert (
        run(app.write(commands=["call server work answer=true"], actor={"allow_pickle": True})).warnings == []
    )


def test_a_serializer_may_name_other_files_after_its_destination(app: Application) -> None:
    Path("notes").touch()
    run(app.write(app.role("Server", "saved/model.txt"), commands=WORK))
    found = {each.name: each.read_text() for each in Path("saved").iterdir()}
    assert found == {"model.txt": "3", "model.json": "model.txt"}
