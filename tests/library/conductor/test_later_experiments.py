"""A Conductor on actors with a past: running roles, checkpoints, edited modules and failed commands."""

from __future__ import annotations

import json
import logging
import pickle
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import checkpoints_of
from roleml.core.actor.checkpoints import read_saved_roles
from roleml.core.actor.members import Members
from roleml.core.builders.errors import ConfigError
from roleml.core.builders.role import install_role
from roleml.core.context import Context
from roleml.library.conductor import AbsentError, Conductor, DeploymentError
from roleml.messaging.embedded import storing_tasks
from roleml.shared.cli import CommandLineError
from tests.actors import Actors, at, wait_until
from tests.library.conductor.test_conductor import Worker, end_of_run

HERE = "tests.library.conductor.test_later_experiments"
WORKER = "tests.library.conductor.test_conductor.Worker"


class Net:
    steps = 0


class SeededNet(Net):
    def __init__(self, seed: int = 0) -> None:
        self.seed = seed


class Server(rml.Role):
    model = rml.Element(Net)

    def __init__(self, rate: int = 1) -> None:
        super().__init__()
        self.rate = rate

    def state_dict(self) -> int:
        return self.model().steps

    def load_state_dict(self, state_dict: int) -> None:
        self.model().steps = state_dict

    @rml.Task(expand=True, checkpoint=True)
    def fit(self, _: rml.RoleInstanceID) -> int:
        self.model().steps += self.rate
        return self.model().steps


class Counted(Server):
    built = 0

    def __init__(self) -> None:
        super().__init__()
        Counted.built += 1


class Picky(Worker):
    def attach(self, name: str, base: Any) -> None:
        if base.profile.name == "board3":
            raise ImportError("no torch on this board")
        super().attach(name, base)


class Lab:
    """Actors that can reboot, and a Conductor that can be restarted."""

    def __init__(self, actors: Actors, folder: Path, caplog: pytest.LogCaptureFixture) -> None:
        self.actors, self.folder, self._caplog = actors, folder, caplog
        self.made: dict[str, Any] = {}
        self.start_conductor()

    def start_conductor(self, cls: type[Conductor] = Conductor) -> None:
        self.conductor = cls()
        self.conductor.takes_input = False
        self.boot("conductor", {"conductor": self.conductor})

    def boot(self, name: str, roles: dict[str, rml.Role] | None = None, *, saves: bool = False) -> None:
        self.switch_off(name)
        options: Any = {"checkpoint": self.folder / "saved", "resume": True} if saves else {}
        managers = {"manager": ["conductor/conductor"]}
        self.made[name] = self.actors.start(
            name, roles, relationships=managers, install_role=install_role, **options
        )

    def switch_off(self, *names: str) -> None:
        for name in self.made.keys() & names:
            self.made.pop(name).kill()

    def write(self, *actors: str, file: str = "run.json", **keys: Any) -> Path:
        (self.folder / file).write_text(json.dumps({"profiles": [{"name": each} for each in actors], **keys}))
        return self.folder / file

    def type(self, line: str) -> Any:
        self._caplog.clear()
        return self.conductor.cli.execute(line)

    def members(self, actor: str, relationship: str) -> list[str]:
        return sorted(map(str, self.made[actor].ctx.relationships.optional_members(relationship)))

    def await_log(self, text: str) -> None:
        wait_until(lambda: text in self._caplog.text)

    @property
    def warnings(self) -> str:
        """The warnings and errors since the last command began."""
        return "\n".join(each.getMessage() for each in self._caplog.records if each.levelno > logging.INFO)


@pytest.fixture
def lab(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Iterator[Lab]:
    caplog.set_level(logging.INFO, "roleml")
    actors = Actors()
    yield Lab(actors, tmp_path, caplog)
    actors.stop()


def server(rate: int = 1, **model: str) -> dict[str, Any]:
    role = {"class": f"{HERE}.Server", "options": {"rate": rate}}
    return {"server": {"server": {**role, "impl": {"model": {"class": f"{HERE}.Net", **model}}}}}


def fleet(lab: Lab, *boards: str, index: Any = "$c[1-9]") -> Path:
    roles = {**server(), "board.*": {"worker": {"class": WORKER, "options": {"index": index}}}}
    rules = {"server": {"worker": "board.*"}, "conductor": {"server": "server"}}
    return lab.write("server", *boards, roles=roles, relationship_rules=rules)


def deploy_fleet(lab: Lab, index: Any = "$c[1-9]") -> Path:
    for name in ("server", "board1", "board2"):
        lab.boot(name)
    file = fleet(lab, "board1", "board2", index=index)
    lab.type(f"configure {file}")
    return file


# attach


def test_a_restarted_conductor_takes_over_a_run_and_ends_nothing(lab: Lab) -> None:
    file = deploy_fleet(lab)
    assert lab.type("call server fit") == 1
    lab.start_conductor()
    lab.boot("board1")
    lab.type(f"attach {file}")
    assert not lab.warnings
    assert (lab.type("call server fit"), lab.type("call board1/worker get-index")) == (2, 1)
    lab.boot("board2")
    lab.await_log("deployed the roles of board2 again")
    assert lab.type("call board2/worker get-index") == 2
    assert [each.report()["last_failure"] for each in lab.made.values()] == [None] * 4


def test_a_late_board_becomes_a_member_only_when_it_has_its_role(lab: Lab) -> None:
    deploy_fleet(lab)
    has_role: list[bool] = []

    def on_change(name: str, op: str, members: Any) -> None:
        has_role.extend("worker" in lab.made[each.actor_name].roles for each in members)

    lab.made["server"].ctx.relationships.add_listener(on_change)
    lab.boot("board3")
    lab.type(f"attach {fleet(lab, 'board1', 'board2', 'board3', 'board4')}")
    assert "board4 gets its part when it is online" in lab.warnings
    assert lab.members("server", "worker") == ["board1/worker", "board2/worker", "board3/worker"]
    lab.boot("board4")
    lab.await_log("deployed the roles of board4")
    assert "board4/worker" in lab.members("server", "worker")
    assert set(has_role) == {True}
    assert lab.type("call board4/worker get-index") == 4


def test_a_server_that_is_offline_at_the_attach_gets_all_members_later(lab: Lab) -> None:
    file = deploy_fleet(lab)
    lab.switch_off("server", "board2")
    lab.start_conductor()
    lab.type(f"attach {file}")
    lab.boot("server")
    lab.await_log("deployed the roles of server")
    assert lab.members("server", "worker") == ["board1/worker", "board2/worker"]


def test_an_actor_that_boots_before_its_first_query_is_answered_is_completed(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer = Members._answered

    def omit_first_answer(self: Members, members: Any, number: int, *rest: Any) -> None:
        if members == [at("server/actor")] and number == 1:
            return  # the answer to the next query makes it obsolete
        answer(self, members, number, *rest)

    monkeypatch.setattr(Members, "_answered", omit_first_answer)
    lab.type(f"attach {fleet(lab, 'board1')}")
    lab.boot("server")
    lab.await_log("deployed the roles of server")


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("is_online", [False, True])
def test_a_late_board_does_not_bring_back_a_removed_member(lab: Lab, is_online: bool) -> None:
    deploy_fleet(lab)
    attach = f"attach {fleet(lab, 'board1', 'board2', 'board3')}"
    if not is_online:
        lab.type(attach)
    lab.type(
        "call server/actor update-relationship relationship_name=worker op=remove instances=board1/worker"
    )
    lab.boot("board3")
    if is_online:
        lab.type(attach)
    else:
        lab.await_log("deployed the roles of board3")
    assert lab.members("server", "worker") == ["board2/worker", "board3/worker"]


def test_a_broken_board_keeps_no_other_out_of_the_run(lab: Lab) -> None:
    boards = ["board1", "board3", "board4", "board5"]
    keys = {
        "roles": {**server(), "board.*": {"worker": f"{HERE}.Picky"}},
        "relationship_rules": {"server": {"worker": "board.*"}},
        "deployment_order": ["board.*"],
    }
    for name in ("server", "board1", "board3", "board4"):
        lab.boot(name)
    lab.type(f"configure {lab.write('server', 'board1', **keys)}")
    with pytest.raises(DeploymentError, match="board3: roles 'worker' failed"):
        lab.type(f"attach {lab.write('server', *boards, **keys)}")
    assert lab.members("server", "worker") == ["board1/worker", "board4/worker"]
    lab.boot("board5")
    lab.await_log("deployed the roles of board5")
    assert lab.members("server", "worker") == ["board1/worker", "board4/worker", "board5/worker"]


def test_late_boards_are_each_logged_and_a_mismatching_one_is_blamed_alone(lab: Lab) -> None:
    deploy_fleet(lab)
    lab.type(f"attach {fleet(lab, 'board1', 'board2', 'board3', 'board4', 'board5')}")
    with lab.conductor._deploying:
        for name in ("board3", "board4", "board5"):
            lab.boot(name)
        unrecorded = super(Conductor, lab.conductor).call_task  # like a call of another manager
        unrecorded(at("board3/actor"), "assign-role", {"name": "other", "spec": WORKER}).result()
    lab.await_log("cannot deploy the roles of board3: ")
    lab.await_log("deployed the roles of board4, which completes its attach")
    lab.await_log("deployed the roles of board5, which completes its attach")
    assert lab.members("server", "worker") == [f"board{number}/worker" for number in (1, 2, 4, 5)]


def test_attach_takes_a_file_whose_keys_have_another_order(lab: Lab) -> None:
    worker = {"class": WORKER, "options": {"index": 7}}
    lab.boot("board1")
    lab.type(f"configure {lab.write('board1', roles={'board1': {'worker': worker}})}")
    deployed = lab.made["board1"].roles["worker"]
    lab.start_conductor()
    lab.type(f"attach {lab.write('board1', roles={'board1': {'worker': dict(reversed(worker.items()))}})}")
    assert lab.made["board1"].roles["worker"] is deployed


def test_attach_names_an_own_role_that_stands_in_for_one_of_the_file(lab: Lab) -> None:
    lab.boot("board1", {"worker": Worker(), "unnamed": Worker()})
    lab.type(f"attach {lab.write('board1', roles={'board1': {'worker': f'{HERE}.Server'}})}")
    assert "board1/worker is the actor's own role" in lab.warnings
    assert "unnamed" not in lab.warnings


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("worker", "text"),
    [
        ({"worker": {"class": WORKER, "options": {"index": 7}}}, "is running with other settings"),
        ({"worker": f"{HERE}.Server"}, "is running with other settings"),
        ({"other": WORKER}, "is running, but is not in this file"),
    ],
)
def test_attach_rejects_other_roles_and_changes_nothing(lab: Lab, worker: Any, text: str) -> None:
    deploy_fleet(lab)
    lab.start_conductor()
    lab.boot("board2")
    file = lab.write("server", "board1", "board2", roles={**server(), "board.*": worker})
    with pytest.raises(ConfigError, match=f"board1/worker {text}"):
        lab.type(f"attach {file}")
    assert list(lab.made["board2"].roles) == ["actor"]


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("template", ["$r[1, 999999]", "^[1, 999999]"])
def test_with_random_templates_attach_needs_the_saved_file(lab: Lab, template: str) -> None:
    file = deploy_fleet(lab, template)
    index = lab.type("call board1/worker get-index")
    lab.start_conductor()
    lab.boot("board1")
    with pytest.raises(ConfigError, match=r"attach the run-<time>\.yaml"):
        lab.type(f"attach {file}")
    (saved,) = lab.folder.glob("run-*.yaml")
    lab.type(f"attach {saved}")
    assert lab.type("call board1/worker get-index") == index


def test_attach_names_the_members_and_links_that_differ_from_the_file(lab: Lab) -> None:
    config = json.loads(deploy_fleet(lab).read_text())
    config["relationship_rules"]["server"] = {"worker": "board1", "spare": "board2/worker"}
    config["relationship_links"] = {"server": {"helper": "worker"}}
    lab.start_conductor()
    lab.type(f"attach {lab.write(**config)}")
    extra, link, missing = lab.warnings.splitlines()
    assert "'worker' of server keeps members that this file lacks: board2/worker." in extra
    assert "server lacks this file's link 'helper'" in link
    assert "'spare' of server lacks this file's members: board2/worker." in missing
    for warning in (extra, missing):
        lab.type(warning.split("'")[-4].replace("MEMBER", "board2/worker"))
    lab.type(f"attach {lab.write(**config)}")
    assert lab.warnings == link


def test_attach_names_neither_own_members_nor_late_boards(lab: Lab) -> None:
    deploy_fleet(lab)
    lab.made["server"].ctx.relationships.add_to_relationship("worker", at("own/worker"))
    lab.boot("board3")
    lab.type(f"attach {fleet(lab, 'board1', 'board2', 'board3', 'board4')}")
    lab.boot("board4")
    lab.await_log("deployed the roles of board4")
    assert "relationship" not in lab.warnings


def test_a_missing_member_that_was_offline_is_named_if_it_turns_out_to_run(lab: Lab) -> None:
    deploy_fleet(lab)
    lab.type(f"attach {fleet(lab, 'board1', 'board2', 'board3')}")
    lab.boot("board3", {"worker": Worker()})
    lab.await_log("'worker' of server lacks this file's members: board3/worker.")


def test_a_subclass_keeps_its_own_command_attach() -> None:
    conductor = Conductor()
    conductor.cli.add_command("attach", lambda: "mine", expand_arguments=True)
    assert conductor.cli.execute("attach") == "mine"


def test_attach_deploys_the_roles_as_a_subclass_changes_them(lab: Lab) -> None:
    class Doubles(Conductor):
        def deploy(self, spec: Any) -> Any:
            spec["roles"]["board2"]["worker"]["options"]["index"] *= 2
            return super().deploy(spec)

    lab.start_conductor(Doubles)
    file = deploy_fleet(lab)
    lab.type("call server fit")
    lab.start_conductor(Doubles)
    lab.boot("board2")
    lab.type(f"attach {file}")
    assert (lab.type("call server fit"), lab.type("call board2/worker get-index")) == (2, 4)


def test_an_actor_with_only_its_own_roles_gets_its_relationships_again(lab: Lab) -> None:
    lab.boot("own", {"worker": Worker()})
    file = lab.write(profiles_separate=[{"name": "own"}], relationship_rules={"own": {"peer": "conductor"}})
    lab.type(f"configure {file}")
    lab.boot("own", {"worker": Worker()})
    lab.await_log("deployed the roles of own again")
    assert lab.members("own", "peer") == ["conductor/peer"]


# checkpoints and models


def train_and_cut_the_power(lab: Lab) -> Path:
    lab.boot("server", saves=True)
    file = lab.write("server", file="monday.json", roles=server(1000))
    lab.type(f"configure {file}")
    assert lab.type("call server/server fit") == 1000
    lab.start_conductor()
    lab.boot("server", saves=True)
    return file


@pytest.mark.parametrize("command", ["configure", "attach"])
def test_a_checkpoint_with_other_settings_is_refused_before_any_change(lab: Lab, command: str) -> None:
    monday = train_and_cut_the_power(lab)
    lab.boot("board")
    lab.type(f"attach {lab.write('board', file='board.json', roles={'board': {'worker': WORKER}})}")
    worker = lab.made["board"].roles["worker"]
    file = lab.write("server", "board", roles={**server(1), "board": {"worker": WORKER}})
    with pytest.raises(ConfigError, match=r"server/server .* options\.rate was 1000, and is 1\."):
        lab.type(f"{command} {file}")
    assert lab.made["board"].roles["worker"] is worker
    lab.type(f"configure {monday}")
    assert lab.type("call server/server fit") == 2000


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ({"roles": {"server": {"server": WORKER}}}, "class was "),
        ({"roles": server(1000, constructor=f"{HERE}.SeededNet")}, r"impl\.model\.class was "),
        ({"roles": server(1000), "experiment": {"seed": 2}}, "seed was unset, and is 2"),
    ],
)
def test_the_refusal_of_a_checkpoint_names_the_command_that_starts_afresh(
    lab: Lab, keys: Any, text: str
) -> None:
    train_and_cut_the_power(lab)
    with pytest.raises(ConfigError, match=text) as refusal:
        lab.type(f"configure {lab.write('server', **keys)}")
    with pytest.raises(CommandLineError, match="'configure' failed"):
        lab.type("call server/server fit")
    lab.type(str(refusal.value).split("'")[-2])
    assert not lab.warnings
    assert not read_saved_roles(lab.folder / "saved", "server")


def test_the_same_file_resumes_after_a_power_cut(lab: Lab) -> None:
    lab.type(f"configure {train_and_cut_the_power(lab)}")
    assert not lab.warnings
    assert lab.type("call server/server fit") == 2000


def test_a_checkpoint_without_settings_resumes_without_the_seed_that_its_run_has_lacked(lab: Lab) -> None:
    lab.boot("server", saves=True)
    checkpoints_of(lab.made["server"]).compares_settings = False
    spec = server(1000)["server"]["server"]
    lab.conductor.call_task(at("server/actor"), "assign-role", {"name": "server", "spec": spec}).result()
    lab.type("call server/server fit")
    file = lab.write("server", roles=server(1000), experiment={"seed": 7})
    for steps in (2000, 3000):
        lab.start_conductor()
        lab.boot("server", saves=True)
        lab.type(f"configure {file}")
        assert "the seed is not deployed" in lab.warnings
        assert not lab.made["server"].ctx.seeded
        assert lab.type("call server/server fit") == steps


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("saves", "index", "steps"), [(True, 1, 3), (True, 2, 2), (False, 1, 1), (False, 2, 1)]
)
def test_a_stored_task_runs_only_if_its_own_file_continues(
    lab: Lab, saves: bool, index: int, steps: int
) -> None:
    def write(index: int) -> Path:
        roles = {**server(), "conductor": {"worker": {"class": WORKER, "options": {"index": index}}}}
        return lab.write("server", roles=roles)

    with storing_tasks(lab.actors.broker):
        lab.start_conductor()
        lab.boot("server", saves=saves)
        lab.type(f"configure {write(1)}")
        lab.type("call server/server fit")
        lab.switch_off("server")
        lab.conductor.call_task(at("server/server"), "fit")
        lab.start_conductor()
        lab.boot("server", saves=saves)
        lab.type(f"configure {write(index)}")
        assert ("may not belong to this run" in lab.warnings) == (saves and index == 2)
        wait_until(lambda: lab.made["server"].roles["server"].state_dict() >= steps - 1)
        assert lab.type("call server/server fit") == steps


def test_a_run_is_not_resumed_on_only_its_restarted_actors(lab: Lab) -> None:
    for name in ("server", "board"):
        lab.boot(name, saves=True)
    file = lab.write("server", "board", roles={"server|board": server()["server"]})
    lab.type(f"configure {file}")
    assert [lab.type(f"call {name}/server fit") for name in ("server", "board")] == [1, 1]
    lab.start_conductor()
    lab.boot("board", saves=True)
    with pytest.raises(ConfigError, match=r"board/server would continue .* server/server would begin afresh"):
        lab.type(f"configure {file}")
    lab.start_conductor()
    lab.type(f"attach {file}")
    assert [lab.type(f"call {name}/server fit") for name in ("server", "board")] == [2, 2]


def test_fresh_drops_stored_tasks_and_builds_each_role_once(
    lab: Lab, monkeypatch: pytest.MonkeyPatch
) -> None:
    roles = server()
    roles["server"]["server"].update({"class": f"{HERE}.Counted", "options": {}})
    file = lab.write("server", roles=roles)
    with storing_tasks(lab.actors.broker):
        lab.start_conductor()
        lab.boot("server", saves=True)
        lab.type(f"configure {file}")
        lab.type("call server/server fit")
        lab.switch_off("server")
        lab.conductor.call_task(at("server/server"), "fit")
        lab.start_conductor()
        lab.boot("server", saves=True)
        monkeypatch.setattr(Counted, "built", 0)
        lab.type(f"configure {file} --fresh")
        assert (Counted.built, lab.type("call server/server fit")) == (1, 1)


def train_and_block_the_destination(lab: Lab, *, saves: bool) -> Path:
    lab.boot("server", saves=saves)
    roles = server(1000, serializer="pickle", serializer_destination=str(lab.folder / "disk/model.pkl"))
    file = lab.write("server", file="first.json", roles=roles)
    lab.type(f"configure {file}")
    lab.type("call server/server fit")
    (lab.folder / "disk").touch()
    return file


def test_an_unsaved_model_is_named_once(lab: Lab) -> None:
    train_and_block_the_destination(lab, saves=False)
    file = lab.write("server", roles=server())
    lab.type(f"configure {file}")
    assert "element server/server.model is not saved" in lab.warnings
    assert lab.type("call server/server fit") == 1
    lab.type(f"configure {file}")
    assert not lab.warnings


@pytest.mark.parametrize("reboots", [False, True])
def test_an_unsaved_model_can_be_rescued_from_its_checkpoint(lab: Lab, reboots: bool) -> None:
    first = train_and_block_the_destination(lab, saves=True)
    second = lab.write("server", roles=server())
    with pytest.raises(
        DeploymentError, match=r"server/server\.model is not saved.* checkpoint of server stays"
    ):
        lab.type(f"configure {second}")
    (lab.folder / "disk").unlink()
    if reboots:
        lab.boot("server", saves=True)
    lab.type(f"configure {first}")
    lab.type(f"configure {second}")
    assert pickle.loads((lab.folder / "disk/model.pkl").read_bytes()).steps == 1000
    assert lab.type("call server/server fit") == 1


class Asker(rml.Role):
    @rml.Service(expand=True)
    def prepare(self, _: rml.RoleInstanceID) -> None: ...

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> None: ...

    @rml.Task(expand=True)
    def relay(self, _: rml.RoleInstanceID, prepares: bool) -> None:
        if prepares:
            self.call(at("board/asker"), "prepare")
        self.call_task(at("board/asker"), "work").result()


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("flag", ["", "--fresh"])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("board/asker prepare", "board/asker work"),
        ("server/asker relay prepares=true", "server/asker relay prepares=false"),
    ],
)
def test_calls_to_the_last_deployment_cast_no_doubt_on_a_result(
    lab: Lab, flag: str, before: str, after: str
) -> None:
    lab.boot("server")
    lab.boot("board")
    file = lab.write("server", "board", roles={"server|board": {"asker": f"{HERE}.Asker"}})
    lab.type(f"configure {file}")
    lab.type(f"call {before}")
    lab.boot("board")
    lab.await_log("deployed the roles of board again")
    lab.type(f"configure {file} {flag}")
    lab.type(f"call {after}")
    assert "without the effects of your calls" not in lab.warnings


# edited code

TRAINER = """
import roleml.essentials as rml
from lab_package import settings

class Trainer(rml.Role):
    @rml.Service(expand=True)
    def version(self, _):
        return settings.VERSION
"""


@pytest.fixture
def settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The file of a module that `lab_trainer.Trainer` imports."""
    (tmp_path / "lab_trainer.py").write_text(TRAINER)
    (tmp_path / "lab_package").mkdir()
    (file := tmp_path / "lab_package/settings.py").write_text("VERSION = 1")
    monkeypatch.syspath_prepend(tmp_path)
    yield file
    for name in ("lab_trainer", "lab_package", "lab_package.settings"):
        sys.modules.pop(name, None)


@pytest.mark.parametrize(("flag", "version"), [("", 22), ("--reload", 22), ("--no-reload", 1)])
def test_an_edited_module_is_reloaded_by_default(lab: Lab, settings: Path, flag: str, version: int) -> None:
    lab.boot("board")
    file = lab.write("board", roles={"board": {"trainer": "lab_trainer.Trainer"}})
    lab.type(f"configure {file}")
    settings.write_text("VERSION = 22")
    lab.type(f"configure {file} {flag}")
    assert not lab.warnings
    assert lab.type("call board/trainer version") == version


def test_an_edited_module_of_an_actors_own_role_needs_a_restart(lab: Lab, settings: Path) -> None:
    module = __import__("lab_trainer")
    lab.start_conductor()
    lab.boot("board", {"own": module.Trainer()})
    settings.write_text("VERSION = 22")
    file = lab.write("board", roles={"board": {"trainer": "lab_trainer.Trainer"}})
    with pytest.raises(DeploymentError, match="still runs on board; restart each actor"):
        lab.type(f"configure {file}")
    assert "trainer" not in lab.made["board"].roles
    assert sys.modules["lab_trainer"] is module
    lab.type(f"configure {file} --no-reload")
    assert lab.type("call board/trainer version") == 1


def test_boards_with_different_code_get_no_role(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    def modules_of_actor(_: int) -> Any:
        is_other = Context.active_context().profile.name == "board2"
        return {"app": {"checksum": str(is_other), "is_reloadable": True}}

    monkeypatch.setattr("roleml.core.actor.native.describe_modules", modules_of_actor)
    with pytest.raises(
        DeploymentError, match="app differs: one version is on board1, server; another on board2"
    ):
        deploy_fleet(lab)
    assert [list(lab.made[name].roles) for name in ("server", "board1", "board2")] == [["actor"]] * 3


# the console


def test_call_takes_a_service_that_changes_a_relationship(lab: Lab) -> None:
    deploy_fleet(lab)
    lab.type(
        "call server/actor update-relationship relationship_name=worker op=remove instances=board1/worker"
    )
    assert lab.members("server", "worker") == ["board2/worker"]
    assert not lab.warnings
    with pytest.raises(rml.ChannelNotFoundError, match="did you mean 'get-index'"):
        lab.type("call board1/worker get-indx")


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("mistyped.json", FileNotFoundError),
        ("wrong.json", ConfigError),
        ("dead.json", AbsentError),
        ("run.json --relod", CommandLineError),
    ],
)
def test_after_a_harmless_failure_each_call_names_the_deployed_file(lab: Lab, words: str, error: Any) -> None:
    file = deploy_fleet(lab)
    lab.write(file="wrong.json", rolls={})
    lab.write("server", "dead", file="dead.json")
    with pytest.raises(error):
        lab.type(f"configure {lab.folder}/{words}")
    for steps in (1, 2):
        assert lab.type("call server fit") == steps
        assert f"so {file} is still deployed" in lab.warnings
    lab.type(f"configure {file}")
    assert (lab.type("call server fit"), lab.warnings) == (1, "")


def test_piped_input_ends_at_a_harmless_failure(lab: Lab) -> None:
    deploy_fleet(lab)
    cli = lab.conductor.cli
    cli.lines = ["configure mistyped.json", "call server fit"]
    cli.ends_at_failure, cli.on_eof = True, lambda: None
    cli.run()
    assert lab.type("call server fit") == 1


@pytest.mark.parametrize("profiles", [[{"name": "board1"}], [{"name": "board", "count": 1}]])
def test_deploy_expands_the_patterns_of_a_dict_with_classes(lab: Lab, profiles: Any) -> None:
    lab.boot("board1")
    spec: Any = {"profiles": profiles, "roles": {"board.*": {"worker": {"class": Worker}}}}
    assert list(lab.conductor.deploy(spec)["roles"]) == ["board1"]
    assert lab.conductor.call(at("board1/worker"), "get-index") == 0


@pytest.mark.parametrize("actor", ["board1", "board.*"])
def test_deploy_expands_a_pattern_in_the_order(lab: Lab, actor: str) -> None:
    lab.boot("board1")
    spec: Any = {"profiles": [{"name": "board1"}], "roles": {actor: {"worker": WORKER}}}
    assert lab.conductor.deploy({**spec, "deployment_order": ["board.*"]})["deployment_order"] == ["board1"]
    assert "worker" in lab.made["board1"].roles


def test_deploy_takes_names_without_a_profile_and_rejects_a_pattern_among_members(lab: Lab) -> None:
    lab.boot("board1")
    spec: Any = {"deployment_order": ["board1"], "relationships": {"board1": {"peer": ["other", "/own"]}}}
    lab.conductor.deploy(spec)
    spec = {"profiles": [{"name": "board1"}], "relationships": {"board1": {"peer": ["board.*/worker"]}}}
    with pytest.raises(ConfigError, match="is a pattern; move it to 'relationship_rules'"):
        lab.conductor.deploy(spec)
    assert lab.members("board1", "peer") == ["board1/own", "other/peer"]


def test_deploy_names_the_roles_that_no_actor_gets(lab: Lab) -> None:
    lab.boot("board1")
    spec: Any = {"profiles": [{"name": "board1"}], "roles": {"bord1": {"worker": WORKER}}}
    with pytest.raises(ConfigError, match=r"'bord1' matches no actor.*did you mean 'board1'"):
        lab.conductor.deploy(spec)
    with pytest.raises(ConfigError, match=r"actor name 'board\.\*' is not valid"):
        lab.conductor.deploy({**spec, "fixed": True, "roles": {"board.*": {"worker": WORKER}}})


@pytest.mark.first_rows(6)
@pytest.mark.parametrize("way", ["template", "fixed", "deploy"])
@pytest.mark.parametrize(
    ("keys", "text"),
    [
        (
            {"profiles": [{"name": "board", "roles": {"worker": WORKER}}]},
            "profiles of board cannot be deployed",
        ),
        ({"profiles": [{"name": "board", "relationships": {"peer": "a/b"}}]}, "cannot be deployed"),
        ({"roles": {"baord": {"worker": WORKER}}}, "'baord' .*did you mean 'board'"),
        ({"relationships": {"baord": {"peer": ["a/b"]}}}, "'baord' .*did you mean 'board'"),
        ({"relationship_links": {"baord": {"a": "b"}}}, "'baord' .*did you mean 'board'"),
        ({"experiment": {"seed": "7"}}, "expected an integer"),
    ],
)
def test_a_part_that_no_actor_would_get_is_rejected_before_any_change(
    lab: Lab, way: str, keys: Any, text: str
) -> None:
    lab.boot("board")
    lab.type(f"configure {lab.write('board', roles={'board': {'worker': WORKER}})}")
    worker = lab.made["board"].roles["worker"]
    spec = {"profiles": [{"name": "board"}], **keys}
    file = lab.write(file="wrong.json", fixed=way == "fixed", **spec)
    with pytest.raises(ConfigError, match=text):
        lab.conductor.deploy(spec) if way == "deploy" else lab.type(f"configure {file}")
    assert lab.made["board"].roles["worker"] is worker
    assert lab.type("call board/worker get-index") == 0


@pytest.mark.parametrize("command", ["configure", "attach"])
def test_a_member_without_a_role_is_named(lab: Lab, command: str) -> None:
    lab.boot("board", {"own": Worker()})
    members = {"conductor": {"worker": ["board/wroker", "board/worker", "board/own", "outside/worker"]}}
    lab.type(f"{command} {lab.write('board', roles={'board': {'worker': WORKER}}, relationships=members)}")
    assert "neither deployed nor their actor's own: board/wroker;" in lab.warnings


def test_a_simulation_or_a_hub_gets_no_warning_of_profiles_or_members(lab: Lab) -> None:
    lab.conductor.checks_actors = False
    lab.boot("board")
    profiles = [{"name": "board", "roles": {"worker": WORKER}}]
    lab.type(f"configure {lab.write(profiles=profiles, relationships={'board': {'peer': ['/none']}})}")
    assert not lab.warnings


def test_deploy_of_a_file_name_points_to_configure(lab: Lab) -> None:
    name: Any = "run.yaml"
    with pytest.raises(TypeError, match=r"call configure\('run\.yaml'\)"):
        lab.conductor.deploy(name)


def test_the_advice_after_deploy_says_that_it_needs_a_file(lab: Lab) -> None:
    file = train_and_cut_the_power(lab)
    with pytest.raises(
        ConfigError, match=r"use a file instead of deploy\(\), with configure\(file, fresh=True"
    ):
        lab.conductor.deploy({**json.loads(file.read_text()), "roles": server(1)})


def test_a_call_on_a_restarted_conductor_points_to_attach(lab: Lab) -> None:
    file = deploy_fleet(lab)
    lab.start_conductor()
    with pytest.raises(rml.CallerError, match=r"(?s)has no role 'server'.*'attach FILE'"):
        lab.type("call server fit")
    lab.type(f"attach {file}")
    with pytest.raises(rml.CallerError, match="did you mean 'server'") as typo:
        lab.type("call servr fit")
    assert "attach" not in str(typo.value)


def test_a_conductor_reads_no_input_in_a_notebook(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    shell = SimpleNamespace(kernel=object())
    monkeypatch.setitem(sys.modules, "IPython", SimpleNamespace(get_ipython=lambda: shell))
    conductor = Conductor()
    conductor.cli.on_eof = lambda: None
    assert end_of_run(lab.actors.start("notebook", {"conductor": conductor})) is None
    assert not conductor.cli.reads_input
