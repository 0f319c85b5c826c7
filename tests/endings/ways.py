"""Each way to run an application of `situations.py` to its end."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from roleml.messaging.signing import KEY_VARIABLE
from tests.programs import Program, run_program

_APPLICATION = """
FOLDER = Path({folder!r})


class ByRun({source}, Runner):
    pass


class ByCommand({source}):
    @rml.Task(expand=True)
    def go(self, caller):
        self.work()
"""
_HOSTED = """
import app
from roleml.core.role.elements import ElementImplementation
from roleml.testing import hosted

source, sink = app.ByRun(), app.{sink}()
with hosted(sink, name="sink", members={{"source": [source]}}) as handle:
    if {serializer!r}:
        how = dict(serializer_destination={model!r}, serializer_mode="binary")
        element = ElementImplementation(impl=[], serializer=getattr(app, {serializer!r}), **how)
        sink.base.implement_element("sink", "model", element)
"""


class Application(NamedTuple):
    """The names of classes and functions in `situations.py`."""

    source: str
    sink: str = "Sink"
    serializer: str = ""


class Ended(NamedTuple):
    code: int
    output: str
    folder: Path

    def marks(self, prefix):
        return len(list(self.folder.glob(f"mark-{prefix}*")))

    def recorded(self, metric):
        """Return the steps that have a metric in the run's record."""
        (file,) = self.folder.rglob("record.jsonl")
        return sorted(row["step"] for row in map(json.loads, file.read_text().splitlines()) if metric in row)


class Stage(NamedTuple):
    """An application in a folder."""

    application: Application
    folder: Path
    #: returns the value of a fixture, so that only some ways need a broker
    fixture: Callable[[str], object]
    flags: tuple[str, ...] = ()

    def write(self, config=None):
        text = Path(__file__).with_name("situations.py").read_text()
        choice = _APPLICATION.format(folder=str(self.folder), source=self.application.source)
        (self.folder / "app.py").write_text(text + choice)
        (self.folder / "app.json").write_text(json.dumps(config))

    def sink(self):
        role = {"class": f"app.{self.application.sink}"}
        if not self.application.serializer:
            return role
        model = {
            "class": "builtins.list",
            "construct_strategy": "ONCE_EAGER",
            "serializer": f"app.{self.application.serializer}",
            "serializer_destination": str(self.folder / "model.bin"),
            "serializer_mode": "binary",
        }
        return role | {"impl": {"model": model}}

    def actor_list(self):
        """Return a list of actors in which the source comes first."""
        return {
            "profiles": [
                {
                    "name": "server",
                    "roles": {"source": "app.ByRun"},
                    "relationships": {"sink": ["board1/sink"]},
                },
                {
                    "name": "board1",
                    "roles": {"sink": self.sink()},
                    "relationships": {"source": ["server/source"]},
                },
            ]
        }

    def run_configuration(self, source="ByRun", **experiment):
        """Return a file for a Conductor. Its second board lets a worker have the first."""
        return {
            "profiles": [{"name": "server"}, {"name": "board1"}, {"name": "board2"}],
            "roles": {
                "server": {"source": f"app.{source}"},
                "board1": {"sink": self.sink()},
                "board2": {"sink": "app.Sink"},
            },
            "relationships": {
                "server": {"sink": ["board1/sink"]},
                "board1": {"source": ["server/source"]},
            },
            "experiment": experiment,
        }

    def roleml(self, command, config, *flags, **environment):
        self.write(config)
        with Program(
            self.folder, "roleml", command, "app.json", *flags, *self.flags, **environment
        ) as program:
            program.close_input()
            return Ended(program.end(), program.text, self.folder)


def simulate(stage):
    return stage.roleml("simulate", stage.actor_list())


def virtual(stage):
    return stage.roleml("simulate", stage.actor_list(), "--clock", "virtual")


def commands(stage):
    return stage.roleml("simulate", stage.run_configuration("ByCommand", commands=["call server/source go"]))


def own_deployment(stage):
    return stage.roleml("simulate", stage.run_configuration(conductor="app.OwnConductor"))


def workers(stage):
    return stage.roleml("simulate", stage.run_configuration(), "--workers", "2")


def remote_workers(stage):
    broker = ("--broker", stage.fixture("double_url"))
    key = {KEY_VARIABLE: "a secret for the tests"}
    stage.write()
    with Program(stage.folder, "roleml", "worker", *broker, **key):
        return stage.roleml("simulate", stage.run_configuration(), "--remote-workers", "1", *broker, **key)


def processes(stage):
    broker = ("--broker", stage.fixture("double_url"))
    return stage.roleml("simulate", stage.run_configuration(), "--processes", *broker)


def batch(stage):
    broker = ("--broker", stage.fixture("double_url"))
    return stage.roleml("batch", stage.actor_list(), "--exit-when-done", *broker, "--output", "runs/1")


def hub(stage):
    return _submit(stage, stage.actor_list())


def hub_with_commands(stage):
    config = stage.run_configuration("ByCommand", commands=["call server/source go"])
    config["profiles"].pop()
    del config["roles"]["board2"]
    return _submit(stage, config)


def _submit(stage, config):
    """Run the sink on a site, and then bring its record and its model into the stage's folder."""
    world = stage.fixture("world")
    config = json.loads(json.dumps(config).replace(str(stage.folder / "model.bin"), "model.bin"))
    broker = "--broker", world.urls["alice"]
    ended = stage.roleml("submit", config, "--watch", *broker, "--sign", str(world.folder / "keys/alice.key"))
    if ended.code == 0:
        number = re.search(r"submitted as run (\d+)", ended.output)[1]
        run_program(stage.folder, "roleml", "fetch", number, *broker, "-o", "fetched")
    for file in world.folder.rglob("model.bin"):
        file.replace(stage.folder / "model.bin")
    return ended


def run(stage):
    actor = {
        "name": "both",
        "roles": {"source": "app.ByRun", "sink": stage.sink()},
        "relationships": {"sink": ["both/sink"], "source": ["both/source"]},
    }
    return stage.roleml("run", actor, "--exit-when-done")


def hosted(stage):
    stage.write()
    script = _HOSTED.format(model=str(stage.folder / "model.bin"), **stage.application._asdict())
    (stage.folder / "check.py").write_text(script)
    return Ended(*run_program(stage.folder, "check"), stage.folder)
