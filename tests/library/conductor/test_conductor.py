"""The Conductor, which deploys roles to other actors and accepts commands."""

from __future__ import annotations

import gc
import logging
import signal
import textwrap
import threading
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import Actor
from roleml.core.actor.members import Members
from roleml.core.builders.errors import ConfigError
from roleml.core.builders.role import install_role
from roleml.library.conductor import Conductor
from roleml.library.conductor.deployment import AbsentError, Deployment, DeploymentError
from roleml.shared.cli import CommandLineError, RuntimeCLI
from roleml.shared.yaml_files import load_yaml
from tests.actors import DEADLINE_S, Actors, in_thread, wait_until

HERE = "tests.library.conductor.test_conductor"


class Worker(rml.Role):
    def __init__(self, index: int = 0) -> None:
        super().__init__()
        self.index = index

    @rml.Service(expand=True)
    def get_index(self, _: rml.RoleInstanceID) -> int:
        return self.index


#: the `Busy` roles whose task has begun
BEGUN: list[rml.Role] = []


class Busy(rml.Role):
    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> None:
        BEGUN.append(self)
        while True:
            self.call(self.id, "pause")

    @rml.Service(expand=True)
    def pause(self, _: rml.RoleInstanceID) -> None:
        """Return at once."""


class Boss(rml.Role):
    @rml.Service(expand=True)
    def ask(self, _: rml.RoleInstanceID) -> dict[str, int]:
        return {
            str(worker): self.call(worker, "get-index")
            for worker in self.ctx.relationships.get_relationship("worker")
        }


class Fails(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        raise RuntimeError("out of paint")


class Group:
    """A conductor, and actors that it can manage."""

    def __init__(self, actors: Actors) -> None:
        self.actors = actors
        self.conductor = Conductor("FL")
        self.conductor.cli.lines = ()
        self.conductor.cli.on_eof = lambda: None
        self.made: dict[str, Actor] = {}
        self.add("conductor", {"conductor": self.conductor})

    def add(
        self, name: str, roles: dict[str, rml.Role] | None = None, manager: str = "conductor/conductor"
    ) -> None:
        self.made[name] = self.actors.start(
            name, roles, relationships={"manager": [manager]}, install_role=install_role
        )

    def roles(self) -> dict[str, list[str]]:
        return {name: [role for role in actor.roles if role != "actor"] for name, actor in self.made.items()}


@pytest.fixture
def group() -> Iterator[Group]:
    actors = Actors()
    yield Group(actors)
    actors.stop()


def write(tmp_path: Path, text: str, name: str = "config.yaml") -> str:
    file = tmp_path / name
    file.write_text(textwrap.dedent(text))
    return str(file)


CONFIG = f"""
    profiles: [{{name: worker1, address: 'w:1'}}, {{name: worker2}}]
    profiles_separate: [{{name: boss}}]
    roles:
      worker.*: {{worker: {{class: {HERE}.Worker, options: {{index: '$c[7-9]'}}}}}}
      conductor: {{boss: {HERE}.Boss}}
    relationship_rules:
      conductor: {{staff: 'worker.*/worker'}}
    relationship_links:
      conductor: {{worker: staff}}
    connection_rules: ['conductor worker.*']
    deployment_order: [worker2]
    """


def test_a_template_is_deployed_and_its_expansion_saved(
    group: Group, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    for name in ("worker1", "worker2", "boss"):
        group.add(name)
    with caplog.at_level(logging.INFO, "roleml.conductor"):
        group.conductor.cli.execute(f"configure {write(tmp_path, CONFIG)}")
    assert group.roles() == {
        "conductor": ["conductor", "boss"],
        "worker1": ["worker"],
        "worker2": ["worker"],
        "boss": [],
    }
    assert group.conductor.call("boss", "ask") == {"worker1/worker": 7, "worker2/worker": 8}
    assert group.conductor.ctx.contacts.get_actor_profile("worker1").address == "w:1"
    lines = [record.getMessage() for record in caplog.records if record.name == "roleml.conductor"]
    assert lines == [
        "conductor: deployed contacts",
        "conductor: deployed relationships",
        "conductor: deployed relationship links",
        "conductor: deployed roles",
        "worker2: deployed roles",
        "worker1: deployed roles",
        "deploy completed",
    ]
    (written,) = tmp_path.glob("run-*.yaml")
    assert load_yaml(written)["fixed"] is True


def test_the_saved_configuration_gives_the_same_deployment(tmp_path: Path) -> None:
    config = write(tmp_path, CONFIG)
    outcomes = []
    for number in range(2):
        actors = Actors()
        group = Group(actors)
        try:
            for name in ("worker1", "worker2", "boss"):
                group.add(name)
            group.conductor.configure(config, path=str(tmp_path / f"written{number}"))
            outcomes.append((group.roles(), group.conductor.call("boss", "ask")))
        finally:
            actors.stop()
        if number == 0:
            (written,) = (tmp_path / "written0").glob("run-*.yaml")
            config = str(written)
    assert outcomes[0] == outcomes[1]
    assert not (tmp_path / "written1").exists()  # the saved configuration is not saved again


def test_two_deployments_in_one_second_are_written_to_two_files(group: Group, tmp_path: Path) -> None:
    config = write(tmp_path, "profiles: []")
    for _ in range(3):
        group.conductor.configure(config)
    assert len(list(tmp_path.glob("run-*.yaml"))) == 3


def test_all_missing_actors_are_named_and_nothing_is_changed(group: Group, tmp_path: Path) -> None:
    group.add("worker1")
    group.add("boss", manager="somebody/else")
    with pytest.raises(AbsentError) as caught:
        group.conductor.configure(write(tmp_path, CONFIG))
    assert caught.value.actors == ["worker2", "boss"]
    text = str(caught.value)
    assert "2 of the actors cannot be deployed to, so nothing was changed:" in text
    assert "no actor of that name" in text
    assert "conductor/conductor is not in the relationship 'manager'" in text
    assert "Start each with this broker" in text
    assert group.roles() == {"conductor": ["conductor"], "worker1": [], "boss": []}
    assert "staff" not in group.conductor.ctx.relationships.all_relationships()


def test_a_failing_role_ends_the_deployment_with_a_list_of_completed_steps(
    group: Group, tmp_path: Path
) -> None:
    for name in ("worker1", "worker2", "worker3"):
        group.add(name)
    config = f"""
        profiles: [{{name: worker1}}, {{name: worker2}}, {{name: worker3}}]
        roles:
          worker.*: {{worker: {HERE}.Worker}}
          worker2: {{late: {HERE}.Fails, later: {HERE}.Worker}}
        relationships: {{worker2: {{peer: [worker1]}}}}
        deployment_order: [worker1, worker2]
        """
    with pytest.raises(DeploymentError) as caught:
        group.conductor.configure(write(tmp_path, config))
    ((actor, step, error),) = caught.value.failures
    assert (actor, step) == ("worker2", "roles 'late'")
    assert "out of paint" in str(error)
    assert caught.value.done == {
        "conductor": [],
        "worker1": ["roles 'worker'"],
        "worker2": ["relationships 'peer'", "roles 'worker'"],
    }
    text = str(caught.value)
    assert "worker2: roles 'late' failed: " in text
    assert (
        "Earlier steps are not undone, and last until the next deployment:\n  worker1: roles 'worker'" in text
    )
    assert group.roles() == {
        "conductor": ["conductor"], "worker1": ["worker"], "worker2": ["worker"], "worker3": []
    }  # fmt: skip


def test_a_missing_class_is_named(group: Group, tmp_path: Path) -> None:
    group.add("worker1")
    config = f"profiles: [{{name: worker1}}]\nroles: {{worker1: {{r: {HERE}.Wroker}}}}"
    with pytest.raises(
        DeploymentError, match=r"worker1: roles 'r' failed(?s:.*)'Wroker'; did you mean 'Worker'\?"
    ):
        group.conductor.configure(write(tmp_path, config))


def test_all_parallel_failures_are_reported(group: Group, tmp_path: Path) -> None:
    for number in range(3):
        group.add(f"worker{number}")
    profiles = ", ".join(f"{{name: worker{number}}}" for number in range(3))
    config = f"profiles: [{profiles}]\nroles: {{worker.*: {{r: {HERE}.Fails}}}}"
    with pytest.raises(DeploymentError) as caught:
        group.conductor.configure(write(tmp_path, config))
    assert caught.value.failures
    assert {actor for actor, _, _ in caught.value.failures} <= {"worker0", "worker1", "worker2"}
    assert group.roles() == {"conductor": ["conductor"], "worker0": [], "worker1": [], "worker2": []}


def test_roles_are_deployed_again_to_a_restarted_actor(group: Group, tmp_path: Path) -> None:
    for name in ("worker1", "worker2", "boss"):
        group.add(name)
    group.conductor.configure(write(tmp_path, CONFIG))
    worker = rml.RoleInstanceID("worker1", "worker")
    for _ in range(2):
        group.made["worker1"].stop()
        group.add("worker1")
        wait_until(lambda: group.roles()["worker1"] == ["worker"])
    wait_until(lambda: group.made["worker1"].role_status_manager.ctrl("worker").is_ready)
    assert group.conductor.call(worker, "get-index") == 7


def test_a_restart_is_noticed_if_the_conductor_is_slow_to_follow_its_actors(
    group: Group, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add, restarted = Members._add, threading.Event()
    monkeypatch.setattr(Members, "_add", lambda *arguments: (restarted.wait(0.3), add(*arguments)))
    for name in ("worker1", "worker2", "boss"):
        group.add(name)
    group.conductor.configure(write(tmp_path, CONFIG))
    group.made["worker1"].stop()
    group.add("worker1")
    wait_until(lambda: ("presence", "worker1") not in group.made["conductor"]._mailbox.executor._queues)
    restarted.set()
    wait_until(lambda: group.roles()["worker1"] == ["worker"])


def test_roles_are_not_deployed_again_after_a_connection_loss(group: Group, tmp_path: Path) -> None:
    for name in ("worker1", "worker2", "boss"):
        group.add(name)
    deployment = Deployment(group.conductor, group.conductor.configure(write(tmp_path, CONFIG)))
    role = group.made["worker1"].roles["worker"]
    assert deployment.repeat("worker1") is False
    assert deployment.repeat("boss") is False
    assert group.made["worker1"].roles["worker"] is role


def test_an_invalid_configuration_changes_nothing(group: Group, tmp_path: Path) -> None:
    group.add("worker1")
    with pytest.raises(ConfigError, match="did you mean 'profiles'"):
        group.conductor.configure(write(tmp_path, "profile: [{name: worker1}]"))
    with pytest.raises(ValueError, match="'worker2' has no profile; did you mean 'worker1'"):
        group.conductor.configure(
            write(tmp_path, "fixed: true\nprofiles: [{name: worker1}]\ndeployment_order: [worker2]")
        )
    with pytest.raises(ValueError, match="expected a run configuration"):
        group.conductor.configure(write(tmp_path, "- a list"))
    with pytest.raises(FileNotFoundError):
        group.conductor.configure(str(tmp_path / "nowhere.yaml"))
    assert not list(tmp_path.glob("run-*.yaml"))


def test_the_end_of_the_input_stops_the_actor(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    signals: list[Any] = []
    monkeypatch.setattr("roleml.library.conductor.base.signal_own_process", signals.append)
    conductor = Conductor()
    conductor.cli.lines = ()
    conductor.cli.run()
    assert signals == [signal.SIGINT]
    assert "[info] the actor will now terminate, please wait" in capsys.readouterr().out


class Trains(Conductor):
    def __init__(self) -> None:
        super().__init__("FL")
        self.cli.add_command("start", self.start, expand_arguments=True)

    def start(self, num_rounds: int = 100) -> dict[str, int]:
        return {"rounds": num_rounds}


def test_applications_can_add_commands() -> None:
    assert Trains().cli.execute("start --num_rounds 3") == {"rounds": 3}


def test_a_subclass_may_have_its_own_command_call() -> None:
    class Phone(Conductor):
        def __init__(self) -> None:
            super().__init__("phone")
            self.cli.add_command("call", lambda number=1: f"ring {number}", expand_arguments=True)

    assert Phone().cli.execute("call --number 3") == "ring 3"


def test_a_deployment_replaces_the_last_one(group: Group, tmp_path: Path) -> None:
    for name in ("worker1", "worker2", "boss"):
        group.add(name)
    group.conductor.configure(write(tmp_path, CONFIG))
    again = f"""
        profiles: [{{name: worker1}}]
        roles:
          worker1: {{worker: {{class: {HERE}.Worker, options: {{index: 3}}}}}}
          conductor: {{boss: {HERE}.Boss}}
        relationships: {{conductor: {{worker: [worker1/worker]}}}}
        """
    group.conductor.configure(write(tmp_path, again))
    assert group.roles() == {
        "conductor": ["conductor", "boss"],
        "worker1": ["worker"],
        "worker2": [],
        "boss": [],
    }
    assert group.conductor.call("boss", "ask") == {"worker1/worker": 3}
    assert not group.conductor.ctx.relationships.get_relationship_view("staff")


def test_another_conductor_replaces_a_deployment_whose_tasks_still_run(group: Group, tmp_path: Path) -> None:
    group.add("worker1")
    config = f"""
        profiles: [{{name: worker1}}]
        roles: {{worker1: {{worker: {HERE}.Busy}}}}
        """
    group.conductor.configure(write(tmp_path, config))
    task = group.conductor.call_task(rml.RoleInstanceID("worker1", "worker"), "work")
    wait_until(lambda: BEGUN)
    second = Conductor()
    group.made["worker1"].ctx.relationships.add_to_relationship("manager", ("second", "conductor"))
    group.actors.start("second", {"conductor": second}, install_role=install_role)
    second.take_charge()
    second.configure(write(tmp_path, config))
    with pytest.raises(rml.HandlerError, match=r"worker1/worker (was removed|is not open)"):
        task.result()
    assert group.roles()["worker1"] == ["worker"]


class Server(rml.Role):
    """A role that saves the results of its task."""

    def __init__(self) -> None:
        super().__init__()
        self.notes: list[str] = []

    def state_dict(self) -> None: ...
    def load_state_dict(self, state_dict: None) -> None: ...

    @rml.Task(expand=True, checkpoint=True)
    def run(self, _: rml.RoleInstanceID, note: str = "") -> int:
        self.notes.append(note)
        return len(self.notes)


def test_each_command_that_is_typed_runs(group: Group, tmp_path: Path) -> None:
    group.actors.start("server", {"server": (server := Server())}, checkpoint=tmp_path)
    notes = ["a", "a", "x" * 300]
    for number, note in enumerate(notes, 1):
        assert group.conductor.cli.execute(f"call server/server run note={note}") == number
    assert server.notes == notes


def test_the_commands_of_an_experiment_continue_after_a_restart(group: Group, tmp_path: Path) -> None:
    group.actors.start("server", {"server": (server := Server())}, checkpoint=tmp_path)
    group.conductor.resumes = True
    for note in ("a", "a", "x" * 300):
        group.conductor.cli.execute(f"call server/server run note={note}")
    assert server.notes == ["a", "a", "x" * 300]
    again = Conductor()
    again.resumes = True
    assert [again.key_of("a"), again.key_of("a"), len(again.key_of("x" * 300))] == ["a", "a (2)", 64]


def test_a_command_whose_actor_is_stopped_cancels_its_task(group: Group) -> None:
    BEGUN.clear()
    group.add("worker1", {"worker": Busy()})
    command = in_thread(group.conductor.cli.execute, "call worker1/worker work")
    wait_until(lambda: BEGUN)
    group.conductor.stop()
    with pytest.raises(rml.TaskCancelledError):
        command.result(DEADLINE_S)
    group.made["worker1"].stop_role("worker")  # waits until the task has ended


def workers(tmp_path: Path, **classes: str) -> str:
    """Write a run in which each of these actors has one role, deployed in this order."""
    config = {
        "profiles": [{"name": name} for name in classes],
        "roles": {name: {"worker": f"{HERE}.{cls}"} for name, cls in classes.items()},
        "deployment_order": list(classes),
    }
    return write(tmp_path, str(config))


def test_no_command_runs_after_a_failed_configure_has_changed_something(group: Group, tmp_path: Path) -> None:
    group.add("a")
    execute = group.conductor.cli.execute
    with pytest.raises(DeploymentError):
        execute(f"configure {workers(tmp_path, a='Fails')}")
    with pytest.raises(FileNotFoundError):  # a harmless failure does not end the block
        execute("configure mistyped.yaml")
    execute("help")
    with pytest.raises(CommandLineError, match="'call' was not run, because 'configure' failed"):
        execute("call a/worker run")
    execute(f"configure {workers(tmp_path, a='Server')}")
    assert execute("call a/worker run") == 1


def test_a_failed_deployment_ends_the_last_one_and_is_ended_by_the_next(group: Group, tmp_path: Path) -> None:
    for name in "abc":
        group.add(name)
    group.conductor.configure(workers(tmp_path, a="Worker", c="Worker"))
    with pytest.raises(DeploymentError):
        group.conductor.configure(workers(tmp_path, b="Worker", c="Fails"))
    change: Any = None
    group.conductor.on_actor_back(rml.RoleInstanceID("c", "actor"), change)
    assert group.roles() == {"conductor": ["conductor"], "a": [], "b": ["worker"], "c": []}
    group.conductor.configure(workers(tmp_path, c="Worker"))
    assert group.roles() == {"conductor": ["conductor"], "a": [], "b": [], "c": ["worker"]}


def test_call_refuses_options_instead_of_ignoring_them(group: Group) -> None:
    group.add("a", {"server": (server := Server())})
    with pytest.raises(CommandLineError, match="--note=b; write NAME=VALUE"):
        group.conductor.cli.execute("call a/server run --note=b")
    assert server.notes == []


def test_a_long_command_does_not_keep_the_results_of_its_tasks(group: Group) -> None:
    group.add("a", {"server": Server()})

    def train() -> None:
        task = group.conductor.call_task(rml.RoleInstanceID("a", "server"), "run")
        task.result()
        kept = weakref.ref(task)
        del task
        wait_until(lambda: gc.collect() >= 0 and kept() is None)

    group.conductor.cli.add_command("train", train, expand_arguments=True)
    group.conductor.cli.execute("train")


def test_a_script_may_come_from_windows_and_have_indented_comments() -> None:
    cli = Trains().cli
    assert cli.execute("\N{BOM}start --num_rounds 3\r") == {"rounds": 3}
    assert cli.execute("  # a comment") is None


class Stubborn(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.begun, self.free = threading.Event(), threading.Event()

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> None:
        self.begun.set()
        self.free.wait(DEADLINE_S)


def test_configure_names_the_handler_that_it_waits_for(
    group: Group, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("roleml.library.conductor.deployment.SLOW_END_S", 0.05)
    group.add("a")
    group.conductor.configure(workers(tmp_path, a="Stubborn"))
    role = group.made["a"].roles["worker"]
    assert isinstance(role, Stubborn)
    group.conductor.call_task(role.id, "work")
    assert role.begun.wait(DEADLINE_S)
    configuring = in_thread(group.conductor.configure, workers(tmp_path, a="Worker"))
    wait_until(lambda: "waiting until" in caplog.text)
    role.free.set()
    configuring.result(DEADLINE_S)
    assert "waiting until a/worker.work of the last deployment returns" in caplog.text


def test_an_error_is_printed_in_its_lines(
    group: Group, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cli = RuntimeCLI()
    cli.add_command("configure", group.conductor.configure, expand_arguments=True)
    cli.lines = [f"configure {workers(tmp_path, offline='Worker')}"]
    cli.run()
    assert "nothing was changed:\n  offline: " in capsys.readouterr().err


def end_of_run(actor: Actor) -> str | None:
    """Wait until `run()` of the actor's Conductor has ended, and return its error."""
    wait_until(lambda: not actor.report()["roles"]["conductor"]["run"]["running"])
    return actor.report()["roles"]["conductor"]["run"]["error"]


def test_configured_commands_run_in_order_until_one_fails(group: Group) -> None:
    words: list[str] = []
    conductor = Conductor(commands=["note a", "note b", "mistyped", "note c"])
    conductor.cli.add_command("note", lambda _, rest: words.extend(rest))
    actor = group.actors.start("scripted", {"conductor": conductor})
    assert "unknown command 'mistyped'" in str(end_of_run(actor))
    assert words == ["a", "b"]


def test_a_stop_ends_configured_commands_without_an_error(group: Group) -> None:
    busy = Busy()
    group.actors.start("busy", {"busy": busy})
    conductor = Conductor(commands=["call busy/busy work", "mistyped"])
    actor = group.actors.start("scripted", {"conductor": conductor})
    wait_until(lambda: busy in BEGUN)
    conductor.stop()
    assert end_of_run(actor) is None
