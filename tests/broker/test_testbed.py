"""Experiments in turn on a testbed: a Conductor and empty actors, each a process with its own folder."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.programs import Program
from tests.released.conftest import package_of  # noqa: F401  # a fixture
from tests.released.releases import RELEASE_1_5_0

pytestmark = pytest.mark.broker

#: The third board takes part from round 3 on. A board stands still in round 2 while it has a file `hold`.
APPLICATION = """
import os, threading
import roleml.essentials as rml

def wait_until(condition):
    while not condition():
        rml.check_cancelled()
        threading.Event().wait(0.02)

class Trainer(rml.Role):
    def __init__(self, index):
        super().__init__()
        self.index = index

    @rml.Task(expand=True, self_contained=True)
    def train(self, _, weight, number):
        if number == 2 and os.path.exists("hold"):
            os.write(1, b"holding\\n")
            wait_until(lambda: not os.path.exists("hold"))
        return FACTOR * weight + self.index

class Server(rml.Role):
    def __init__(self, rate):
        super().__init__()
        self.rate, self.weight = rate, 0

    def state_dict(self):
        return self.weight

    def load_state_dict(self, state_dict):
        self.weight = state_dict

    @rml.Task(expand=True, concurrency=1)
    def fit(self, _):
        for number in (1, 2, 3, 4):
            size = 2 if number < 3 else 3
            wait_until(lambda: len(self.ctx.members("trainer")) >= size)
            for member in sorted(self.ctx.members("trainer"))[:size]:
                task = self.call_task(member, "train", {"weight": self.weight, "number": number})
                self.weight += self.rate * task.result()
            self.save_checkpoint()
        with open("weights", "a") as file:
            file.write(f"{self.weight}\\n")
        os.write(1, b"fit has ended\\n")
        return f"weight={self.weight}"
"""
BOARDS = ("board1", "board2", "board3")
ACTORS = ("server", *BOARDS)


class Lab:
    """The processes of a testbed, and the commands of its user."""

    def __init__(self, folder: Path, broker: str, stack: ExitStack) -> None:
        self.folder, self._broker, self._stack = folder, broker, stack
        self.programs: dict[str, Program] = {}
        for name in ("conductor", *ACTORS):
            (folder / name).mkdir(parents=True)

    def write_code(self, factor: int, names: tuple[str, ...] = ACTORS) -> None:
        for name in names:
            (self.folder / name / "app.py").write_text(f"FACTOR = {factor}\n{APPLICATION}")

    def write_run(self, rate: int, boards: int = 3) -> str:
        run = {
            "profiles": [{"name": "server"}, {"name": "board", "count": boards}],
            "roles": {
                "server": {"server": {"class": "app.Server", "options": {"rate": rate}}},
                "board.*": {"trainer": {"class": "app.Trainer", "options": {"index": "$c[1-9]"}}},
            },
            "relationship_rules": {"server": {"trainer": "board.*"}, "conductor": {"server": "server"}},
        }
        (self.folder / f"conductor/rate{rate}.json").write_text(json.dumps(run))
        return f"rate{rate}.json"

    def boot(self, *names: str, **environment: str) -> None:
        self.switch_off(*names)
        for name in names:
            config = {"name": name, "broker": self._broker, "log_file_path": ""}
            if name == "conductor":
                own = {"roles": {"conductor": "roleml.library.conductor.Conductor"}}
            else:
                managers = {"manager": ["conductor/conductor"]}
                own = {"relationships": managers, "checkpoint": "saved", "resume": True}
            (self.folder / name / "actor.json").write_text(json.dumps({**config, **own}))
            words = ("roleml", "run", "actor.json")
            program = Program(self.folder / name, *words, PYTHONUNBUFFERED="1", **environment)
            self.programs[name] = self._stack.enter_context(program)
        for name in names:
            self.programs[name].line_with(f"({'conductor' if name == 'conductor' else 'actor'}) is READY")

    def switch_off(self, *names: str) -> None:
        for name in self.programs.keys() & names:
            self.programs[name].kill()
            self.programs.pop(name).end()

    def type(self, command: str, until: str = "deploy completed") -> str:
        """Type a command, and return the console's output up to a text."""
        console = self.programs["conductor"]
        start = len(console.text)
        console.write(f"{command}\n")
        console.line_with(until)
        return console.text[start:]

    def follow_advice(self, output: str) -> None:
        (command,) = set(re.findall(r"use '(configure [^']+)'", output))
        assert "use 'configure" not in self.type(command)

    def fit(self) -> int:
        return int(self.type("call server fit", "weight=").rpartition("weight=")[2])

    def begin_held_fit(self) -> None:
        (self.folder / "board1/hold").touch()
        self.programs["conductor"].write("call server fit\n")
        self.programs["board1"].line_with("holding")

    def release(self) -> None:
        (self.folder / "board1/hold").unlink()


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as programs:
        yield programs


def weight_on_fresh_actors(folder: Path, broker: str, *, factor: int, rate: int) -> int:
    with ExitStack() as stack:
        lab = Lab(folder / f"fresh-{factor}-{rate}", broker, stack)
        lab.write_code(factor)
        lab.boot("conductor", *ACTORS)
        lab.type(f"configure {lab.write_run(rate)}")
        weight = lab.fit()
        lab.type(f"configure {lab.write_run(rate)}")  # so that no task is left for the next actors
        return weight


@pytest.mark.long
def test_three_experiments_in_turn_end_like_those_on_fresh_actors(
    tmp_path: Path, broker_url: str, stack: ExitStack
) -> None:
    settings = [(1, 1), (22, 2), (22, 3)]
    first, second, third = (
        weight_on_fresh_actors(tmp_path, broker_url, factor=factor, rate=rate) for factor, rate in settings
    )
    assert len({first, second, third}) == 3
    lab = Lab(tmp_path / "lab", broker_url, stack)
    lab.write_code(factor=1)
    lab.boot("conductor", "server", "board1", "board2")

    # In the first run, the Conductor is killed, a board reboots, and another one is late.
    lab.type(f"configure {lab.write_run(rate=1, boards=2)}")
    lab.begin_held_fit()
    lab.boot("conductor", "board1")
    assert "board3 gets its part when" in lab.type(f"attach {lab.write_run(rate=1)}", "attach completed")
    lab.release()
    lab.boot("board3")
    lab.programs["conductor"].line_with("deployed the roles of board3")
    lab.programs["server"].line_with("fit has ended")
    assert int((lab.folder / "server/weights").read_text()) == first

    # The code is edited, and one board has the new code since its reboot.
    lab.write_code(factor=22)
    lab.boot("board2")
    assert "board1, board3, server; another on board2" in lab.programs["conductor"].line_with("app differs")
    assert "WARNING" not in lab.type(f"configure {lab.write_run(rate=2)}")
    assert lab.fit() == second

    # The power fails in the middle of further rounds, whose tasks stay at the broker.
    lab.begin_held_fit()
    lab.boot("conductor", *ACTORS)
    output = lab.type(f"configure {lab.write_run(rate=3)}", "To start afresh")
    assert "server/server was saved with other settings: options.rate was 2, and is 3" in output
    lab.boot("conductor")  # piped input ends at a failure
    lab.follow_advice(output)
    lab.release()
    assert lab.fit() == third


@pytest.mark.long
def test_fresh_also_drops_the_stored_tasks_of_the_old_run(
    tmp_path: Path, broker_url: str, stack: ExitStack
) -> None:
    lab = Lab(tmp_path, broker_url, stack)
    lab.write_code(factor=1)
    lab.boot("conductor", *ACTORS)
    lab.type(f"configure {lab.write_run(rate=1)}")
    weight = lab.fit()
    lab.begin_held_fit()
    lab.boot("conductor", *ACTORS)
    lab.type(f"configure {lab.write_run(rate=1)} --fresh")
    lab.release()
    assert lab.fit() == weight
    lab.programs["server"].line_with("fit has ended")
    assert lab.programs["server"].text.count("(server) is READY") == 1
    assert (lab.folder / "server/weights").read_text().split() == [str(weight)] * 2


@pytest.mark.long
def test_boards_with_different_code_get_no_role(tmp_path: Path, broker_url: str, stack: ExitStack) -> None:
    lab = Lab(tmp_path, broker_url, stack)
    lab.write_code(factor=1)
    lab.write_code(factor=22, names=("board2",))
    lab.boot("conductor", *ACTORS)
    output = lab.type(f"configure {lab.write_run(rate=1)}", "Earlier steps are not undone")
    assert "module app differs: one version is on board1, board3, server; another on board2" in output
    assert output.rstrip().endswith("nothing")


@pytest.mark.long
def test_boards_of_another_major_release_are_named_before_anything_changes(
    tmp_path: Path,
    broker_url: str,
    stack: ExitStack,
    package_of,  # noqa: F811
) -> None:
    lab = Lab(tmp_path, broker_url, stack)
    lab.write_code(factor=1)
    lab.boot("conductor", "server", "board2")
    lab.boot("board1", "board3", PYTHONPATH=package_of(RELEASE_1_5_0))
    file = lab.write_run(rate=1)
    for command in ("configure", "attach"):
        lab.boot("conductor")
        output = lab.type(f"{command} {file}", "need the same major release")
        assert re.findall(r"(\w+) runs RoleML 1.5.0\S*; upgrade it to 2.0", output) == ["board1", "board3"]
    assert "(trainer)" not in lab.programs["board2"].text

    lab.boot("conductor", "board1", "board3")
    lab.type(f"configure {file}")
    weight = lab.fit()
    lab.boot("board1", PYTHONPATH=package_of(RELEASE_1_5_0))
    lab.programs["conductor"].line_with("cannot deploy the roles of board1")
    lab.boot("board1")
    lab.programs["conductor"].line_with("deployed the roles of board1 again")
    assert lab.fit() > weight
