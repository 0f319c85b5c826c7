"""An actor that restarts or reconnects gets its whole part, with the Conductor's later changes."""

from __future__ import annotations

import threading
from typing import Any, ClassVar

import pytest

import roleml.essentials as rml
from roleml.core.role.types import Message
from roleml.core.status import Status
from roleml.library.conductor import DeploymentError
from roleml.messaging.embedded import storing_tasks
from tests.actors import DEADLINE_S, at, in_thread, wait_until
from tests.library.conductor.test_conductor import Worker
from tests.library.conductor.test_later_experiments import WORKER, Lab, deploy_fleet, lab  # noqa: F401

# ruff: noqa: F811  # `lab` is a fixture

HERE = "tests.library.conductor.test_lasting_changes"
GREETER = "tests.core.actor.test_misspelt_relationships.Greeter"
CHANGE = "call server/actor update-relationship relationship_name="


def reboot(lab: Lab, name: str, roles: Any = None) -> None:
    lab.type("")  # clears the log
    lab.boot(name, roles)
    lab.await_log(f"deployed the roles of {name} again")


def reconnect(lab: Lab, name: str) -> None:
    lab.conductor.on_actor_back(at(f"{name}/actor"), "back")


class Slow(rml.Role, rml.Runnable):
    """A role whose first construction lasts until its actor is killed."""

    is_building: ClassVar[threading.Event]
    is_killed: ClassVar[threading.Event]
    seen: ClassVar[list[Any]]

    def __init__(self) -> None:
        super().__init__()
        if not self.is_building.is_set():
            self.is_building.set()
            self.is_killed.wait(DEADLINE_S)

    def run(self) -> None:
        self.seen.append((list(self.base.roles), list(self.ctx.members("friend")), self.ctx.seed))  # type: ignore[attr-defined]


def test_a_board_that_dies_while_its_role_is_built_gets_its_whole_part_with_the_role(lab: Lab) -> None:
    Slow.is_building, Slow.is_killed, Slow.seen = threading.Event(), threading.Event(), []
    file = lab.write(
        "board",
        roles={"board": {"peer": WORKER, "slow": f"{HERE}.Slow"}},
        relationships={"board": {"peer": ["board/peer"]}},
        relationship_links={"board": {"friend": "peer"}},
        experiment={"seed": 5},
    )
    with storing_tasks(lab.actors.broker):
        lab.start_conductor()
        lab.boot("board")
        configuring = in_thread(lab.conductor.configure, str(file))
        assert Slow.is_building.wait(DEADLINE_S)
        lab.boot("board")
        Slow.is_killed.set()
        configuring.result(DEADLINE_S)
        wait_until(lambda: Slow.seen)
        assert Slow.seen == [(["actor", "peer", "slow"], [at("board/peer")], 5)]


@pytest.mark.each_value
@pytest.mark.parametrize(
    ("changes", "members"),
    [
        (["worker op=remove instances=board1/worker"], ["board2"]),
        (["worker op=forget instances=board1/worker"], ["board2"]),
        (["worker op=add instances=guest/worker"], ["board1", "board2", "guest"]),
        (
            ["worker op=remove instances=board1/worker", "worker op=add instances=board1/worker"],
            ["board1", "board2"],
        ),
    ],
)
def test_changed_members_last_until_the_next_configure(lab: Lab, changes: Any, members: Any) -> None:
    file = deploy_fleet(lab)
    for change in changes:
        lab.type(CHANGE + change)
    for _ in range(2):
        reboot(lab, "server")
        assert lab.members("server", "worker") == [f"{name}/worker" for name in members]
    lab.type(f"configure {file}")
    reboot(lab, "server")
    assert lab.members("server", "worker") == ["board1/worker", "board2/worker"]


def test_a_relationship_without_its_removed_members_is_not_misspelt_after_a_reboot(lab: Lab) -> None:
    lab.boot("server")
    relationships = {"server": {"source": ["a/emitter"], "sources": ["b/emitter"]}}
    roles = {"server": {"greeter": GREETER}}
    lab.type(f"configure {lab.write('server', roles=roles, relationships=relationships)}")
    lab.type(f"{CHANGE}sources op=remove instances=b/emitter")
    reboot(lab, "server")
    assert "greeter" in lab.made["server"].roles


def test_the_names_of_earlier_relationships_neither_hide_nor_feign_a_misspelling(lab: Lab) -> None:
    def configure(relationship: str) -> None:
        relationships = {"server": {relationship: ["a/emitter"]}}
        file = lab.write("server", roles={"server": {"greeter": GREETER}}, relationships=relationships)
        lab.conductor.configure(str(file))

    lab.boot("server")
    configure("sources")
    with pytest.raises(DeploymentError, match="did you mean 'source'"):
        configure("source")
    configure("peer")


def test_a_member_that_was_removed_under_an_alias_is_not_admitted_for_a_moment(lab: Lab) -> None:
    deploy_fleet(lab)
    lab.type(
        "call server/actor add-relationship-link from_relationship_name=staff to_relationship_name=worker"
    )
    lab.type(f"{CHANGE}staff op=remove instances=board1/worker")
    added: list[Any] = []
    with lab.conductor._deploying:
        lab.boot("server")
        lab.made["server"].ctx.relationships.add_listener(
            lambda _, op, members: added.extend(members if op == "add" else ())
        )
    lab.await_log("deployed the roles of server again")
    assert set(added) == {at("board2/worker")}
    assert lab.members("server", "staff") == ["board2/worker"]


REMOVAL = {"relationship_name": "worker", "op": "remove", "instances": ["board1/worker"]}


@pytest.mark.parametrize(
    "remove",
    [
        lambda role: role.call(at("server/actor"), "update_relationship", REMOVAL),
        lambda role: role.call_group([at("server/actor")], "update-relationship", REMOVAL),
        lambda role: role.call_group(
            iter([at("server/actor")]), "update-relationship", messages=iter([Message(REMOVAL, {})])
        ),
    ],
)
def test_a_change_by_the_conductors_own_code_lasts(lab: Lab, remove: Any) -> None:
    deploy_fleet(lab)
    remove(lab.conductor)
    reboot(lab, "server")
    assert lab.members("server", "worker") == ["board2/worker"]


def test_a_failed_change_is_not_repeated(lab: Lab) -> None:
    deploy_fleet(lab)
    for command in (
        f"{CHANGE}worker op=drop instances=board1/worker",
        "call server/actor terminate-role name=x",
    ):
        with pytest.raises(rml.RoleInteractionError):
            lab.type(command)
    reboot(lab, "server")
    assert lab.members("server", "worker") == ["board1/worker", "board2/worker"]


def test_ended_assigned_and_paused_roles_stay_so(lab: Lab) -> None:
    deploy_fleet(lab)
    lab.type(f"call server/actor assign-role name=spare spec={WORKER}")
    lab.type("call server/actor change-role-status name=spare status=PAUSED")
    lab.conductor.call_task_group([at("server/actor")], "terminate-role", {"name": "server"})
    changes = lab.conductor._Conductor__deployment.changes["server"]  # type: ignore[attr-defined]
    wait_until(lambda: len(changes.roles) == 2 and changes.statuses)
    for come_back in (reconnect, reboot):
        come_back(lab, "server")
        assert list(lab.made["server"].roles) == ["actor", "spare"]
        assert lab.type("call server/actor get-role-status name=spare") is Status.PAUSED


def test_a_role_that_its_actor_has_ended_does_not_return_after_a_cut(lab: Lab) -> None:
    deploy_fleet(lab)
    lab.made["board1"].stop_role("worker")
    reconnect(lab, "board1")
    assert list(lab.made["board1"].roles) == ["actor"]


def test_an_ended_own_role_is_ended_again_after_a_reboot(lab: Lab) -> None:
    lab.boot("board", {"own": Worker()})
    lab.type(f"configure {lab.write('board')}")
    lab.type("call board/actor terminate-role name=own")
    wait_until(lambda: lab.conductor._Conductor__deployment.changes["board"].roles)  # type: ignore[attr-defined]
    reboot(lab, "board", {"own": Worker()})
    assert list(lab.made["board"].roles) == ["actor"]


def test_a_restarted_conductor_learns_of_removals_and_ended_roles(lab: Lab) -> None:
    file = deploy_fleet(lab)
    lab.type(f"{CHANGE}worker op=remove instances=board1/worker")
    lab.type("call server/actor terminate-role name=server")
    lab.start_conductor()
    lab.type(f"attach {file}")
    assert list(lab.made["server"].roles) == ["actor"]
    reboot(lab, "server")
    assert list(lab.made["server"].roles) == ["actor"]
    assert lab.members("server", "worker") == ["board2/worker"]
