"""An actor's process with `--checkpoint` names each `run()` that a resume cannot continue."""

from __future__ import annotations

import json
import re

import pytest

from examples.tools.table import EXAMPLES_FOLDER
from tests.programs import Program, run_program

APPLICATION = """
import os
import threading

import roleml.essentials as rml


class Stateless(rml.Role, rml.Runnable):
    step = 0

    def run(self):
        print("begins at", self.step, flush=True)
        while self.step < 10:
            self.step += 1
            self.after_step()
            if self.step == 7 and os.path.exists("crash"):
                os.remove("crash")
                os._exit(9)

    def after_step(self):
        pass


class NeverSaving(Stateless):
    def state_dict(self):
        return self.step

    def load_state_dict(self, state_dict):
        self.step = state_dict


class Saving(NeverSaving):
    def after_step(self):
        self.save_checkpoint()


class SavingLate(NeverSaving):
    def after_step(self):
        if self.step > 7:
            self.save_checkpoint()


class Endless(NeverSaving):
    def __init__(self):
        super().__init__()
        self.stopping = threading.Event()

    def run(self):
        print("begins at", self.step, flush=True)
        self.stopping.wait()

    def stop(self):
        self.stopping.set()


class SavingAtStop(Endless):
    def run(self):
        super().run()
        self.save_checkpoint()


class Exempt(Stateless):
    needs_no_checkpoint = True

    def after_step(self):
        self.save_checkpoint()


class Empty(Stateless):
    def state_dict(self):
        return {}

    def load_state_dict(self, state_dict):
        pass
"""
SCRIPT = """
from roleml.core.builders.actor import ActorBuilder
from roleml.scripts.runner.single import run_actor_gracefully

builder = ActorBuilder()
builder.load_config({"name": "center", "roles": {"learner": "steps.Stateless"}, "checkpoint": "saved"})
run_actor_gracefully(builder.build())
"""
RESUME = ("--checkpoint", "saved", "--resume")
RUN = ("roleml", "run", "actor.json", *RESUME)


def write(folder, **roles):
    (folder / "steps.py").write_text(APPLICATION, encoding="utf-8")
    config = {"name": "center", "roles": {name: f"steps.{cls}" for name, cls in roles.items()}}
    (folder / "actor.json").write_text(json.dumps(config), encoding="utf-8")


def named_in(output):
    """Return the roles that the warnings name. There must be no other warning."""
    names = re.findall(r"the checkpoints have no progress of (\w+)", output)
    assert output.count("WARNING") == len(names), output
    return names


def crash_and_resume(folder):
    (folder / "crash").touch()
    (first_code, first), (second_code, second) = (run_program(folder, *RUN, "--exit-when-done") for _ in "12")
    assert (first_code, second_code) == (9, 0), first + second
    return first, second


CRASHES = pytest.mark.parametrize(
    ("cls", "in_first", "in_second", "step"),
    [
        ("Stateless", ["learner"], ["learner"], 0),
        ("NeverSaving", [], ["learner"], 0),
        ("Saving", [], [], 7),
        ("Exempt", [], [], 0),
        ("Empty", [], [], 0),
    ],
)


@CRASHES
def test_a_run_that_begins_again_after_a_crash_is_named_before_it_begins(
    tmp_path, cls, in_first, in_second, step
):
    write(tmp_path, learner=cls)
    first, second = crash_and_resume(tmp_path)
    assert (named_in(first), named_in(second)) == (in_first, in_second)
    assert named_in(second[: second.index(f"begins at {step}")]) == in_second


@pytest.mark.first_rows(2)
@CRASHES
def test_a_batch_names_the_same_runs_when_it_restarts_their_actor(tmp_path, cls, in_first, in_second, step):
    write(tmp_path, learner=cls)
    (tmp_path / "crash").touch()
    options = ("--checkpoint", "saved", "--restart", "on-failure", "--exit-when-done")
    code, output = run_program(tmp_path, "roleml", "batch", "actor.json", *options)
    assert code == 0, output
    first, second = output.split("restarting it")
    assert (named_in(first), named_in(second)) == (in_first, in_second)
    assert named_in(second[: second.index(f"begins at {step}")]) == in_second


def test_a_script_that_builds_its_actor_names_the_run(tmp_path):
    write(tmp_path, learner="Stateless")
    (tmp_path / "script.py").write_text(SCRIPT, encoding="utf-8")
    with Program(tmp_path, "script") as program:
        program.line_with("begins at")
        program.interrupt()
        program.end()
    assert named_in(program.text) == ["learner"]


@pytest.mark.parametrize(("options", "named"), [([], []), (["--resume"], ["learner"])])
def test_a_role_that_was_killed_before_its_first_save_is_named_only_on_a_resume(tmp_path, options, named):
    write(tmp_path, learner="SavingLate")
    (tmp_path / "crash").touch()
    command = ("roleml", "run", "actor.json", "--checkpoint", "saved", "--exit-when-done")
    assert run_program(tmp_path, *command)[0] == 9
    code, output = run_program(tmp_path, *command, *options)
    assert (code, named_in(output)) == (0, named)
    assert output.count("has not saved its state so far") == len(named)
    assert "state_dict" not in output


def test_a_role_that_saves_leaves_only_its_checkpoint(tmp_path):
    write(tmp_path, learner="Saving")
    crash_and_resume(tmp_path)
    assert [file.name for file in (tmp_path / "saved").iterdir()] == ["center.checkpoint"]


def test_a_run_that_returns_without_saving_is_named_while_its_actor_continues(tmp_path):
    write(tmp_path, learner="NeverSaving", other="Empty")
    with Program(tmp_path, *RUN) as program:
        program.line_with("no progress of learner")
        program.interrupt()
        assert (program.end(), named_in(program.text)) == (130, ["learner"])


@pytest.mark.parametrize(("cls", "named"), [("Endless", ["learner"]), ("SavingAtStop", [])])
def test_a_run_that_is_stopped_without_saving_is_named(tmp_path, cls, named):
    write(tmp_path, learner=cls)
    with Program(tmp_path, *RUN) as program:
        program.line_with("begins at")
        program.interrupt()
        assert (program.end(), named_in(program.text)) == (130, named)


def test_without_checkpoints_no_role_is_named(tmp_path):
    write(tmp_path, learner="Stateless")
    code, output = run_program(tmp_path, "roleml", "run", "actor.json", "--exit-when-done")
    assert (code, named_in(output)) == (0, [])


@pytest.mark.first_rows(1)
@pytest.mark.extra
@pytest.mark.parametrize(("example", "actor"), [("rl", "center"), ("rl", "slow"), ("pipeline", "user")])
def test_an_example_that_is_stopped_before_its_members_come_is_not_named(tmp_path, example, actor):
    folder = EXAMPLES_FOLDER / example
    command = ("roleml", "run", str(folder / "config.yaml"), "--src", str(folder), "--actor", actor, *RESUME)
    for _ in range(2):
        with Program(tmp_path, *command, "--stop-timeout", "0.1") as program:
            program.line_with("actor starts running")
            program.interrupt()
            assert program.end() == 130, program.text
        assert not re.search("WARNING.*(checkpoint|progress)", program.text)


def test_a_simulation_names_the_same_roles(tmp_path):
    write(tmp_path, **{cls.lower(): cls for cls in ("Stateless", "Saving", "Exempt", "Empty")})
    center = json.loads((tmp_path / "actor.json").read_text(encoding="utf-8"))
    other = {"name": "other", "roles": {"never": "steps.NeverSaving", "idle": "steps.Empty"}}
    (tmp_path / "all.json").write_text(json.dumps({"profiles": [center, other]}), encoding="utf-8")
    for _ in range(2):
        code, output = run_program(tmp_path, "roleml", "simulate", "all.json", *RESUME)
        assert code == 0, output
    assert "the checkpoints have no state of stateless, never, which" in output
