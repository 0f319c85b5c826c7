"""The steps of a deployment, with native roles whose answers each test sets."""

from __future__ import annotations

from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.role.base import MAX_KEY_BYTES
from roleml.core.role.exceptions import HandlerError
from roleml.library.conductor import Conductor
from roleml.library.conductor.deployment import Deployment, DeploymentError
from roleml.library.conductor.peers import PeersConductor
from tests.actors import at

SPEC: Any = {
    "profiles": [{"name": "a"}, {"name": "b"}],
    "deployment_order": ["b"],
    "roles": {"a": {"x": "X"}, "b": {"y": "Y"}},
}
ASSIGNED = ["b/deploy", "a/deploy"]
#: the answer of an empty actor to `describe-deployment`
EMPTY: Any = {
    **{key: [] for key in ("hosted", "own", "ended", "removed")},
    **{key: {} for key in ("fingerprints", "saved")},
    **dict.fromkeys(["checksum", "seed", "failed_step"]),
    "is_deployed": False,
}


class Manager:
    """A role whose calls of `actor/channel` have the given outcomes. It records the tasks."""

    profile = SimpleNamespace(name="conductor")
    base = None

    def __init__(self, outcomes: dict[str, Any]) -> None:
        self.outcomes, self.tasks = outcomes, []

    def call(self, target: Any, channel: str, args: Any = None) -> Any:
        if isinstance(outcome := self.outcomes.get(f"{target.actor_name}/{channel}"), Exception):
            raise outcome
        return outcome

    def call_task(self, target: Any, channel: str, args: Any = None) -> Future[Any]:
        self.tasks.append(f"{target.actor_name}/{channel}")
        (task := Future[Any]()).set_result(self.call(target, channel) or [])
        return task


@pytest.mark.parametrize(
    ("outcomes", "ended"),
    [
        ({}, []),
        ({"a/has-deployment": True}, ["a"]),
        ({"old/has-deployment": True}, ["old"]),
        ({"old/has-deployment": HandlerError("offline")}, []),
        ({"old/has-deployment": True, "old/end-deployment": HandlerError("stuck")}, ["old"]),
    ],
)
def test_the_last_deployment_ends_first_and_a_former_actor_is_no_obstacle(outcomes: Any, ended: Any) -> None:
    Deployment(manager := Manager(outcomes), SPEC).run(["a", "old"])
    assert manager.tasks == [f"{name}/end-deployment" for name in ended] + ASSIGNED


def test_nothing_is_deployed_if_the_last_deployment_does_not_end() -> None:
    manager = Manager({"a/has-deployment": True, "a/end-deployment": HandlerError("stuck")})
    with pytest.raises(DeploymentError, match="a: the end of the last deployment failed: stuck"):
        Deployment(manager, SPEC).run()
    assert manager.tasks == ["a/end-deployment"]


def test_a_repeated_deployment_assigns_only_what_is_missing_and_tells_its_failure() -> None:
    state = {**EMPTY, "hosted": ["x"]}
    manager = Manager({"a/describe-deployment": state})
    assert not Deployment(manager, SPEC).repeat("a")
    state["hosted"] = []
    assert (Deployment(manager, SPEC).repeat("a"), manager.tasks) == (True, ["a/deploy"])
    state["hosted"] = []
    manager.outcomes["a/deploy"] = HandlerError("no class")
    with pytest.raises(DeploymentError, match="a: the deployment failed: no class"):
        Deployment(manager, SPEC).repeat("a")
    state["failed_step"] = "roles 'x'"
    with pytest.raises(DeploymentError, match="a: roles 'x' failed: no class"):
        Deployment(manager, SPEC).repeat("a")


def test_a_running_actor_that_misses_a_new_member_gets_it_when_it_is_back() -> None:
    running = {**EMPTY, "hosted": ["x"], "is_deployed": True}
    states = {"conductor": running, "a": running, "b": EMPTY}
    manager = Manager({f"{actor}/describe-deployment": state for actor, state in states.items()})
    manager.outcomes["a/update-relationship"] = HandlerError("offline")
    deployment = Deployment(manager, {**SPEC, "relationships": {"a": {"y": ["b"]}}})
    deployment.attach()
    manager.outcomes["a/update-relationship"] = LookupError("sent again")
    with pytest.raises(LookupError, match="sent again"):
        deployment.repeat("a")


def test_a_command_is_its_own_key_until_it_is_repeated_or_too_long() -> None:
    conductor, longest = Conductor(), "x" * MAX_KEY_BYTES
    conductor.resumes = True
    assert [conductor.key_of(each) for each in ("a", longest, "a")] == ["a", longest, "a (2)"]
    assert len(conductor.key_of(longest)) == 64


def test_a_conductor_that_is_stopped_does_not_wait_for_its_peers(host: Any) -> None:
    class Stopped(PeersConductor):
        def starting(self) -> list[Any]:
            self.stop()
            return []

    class Peer(rml.Role):
        completed = rml.Event()

        @rml.Service(expand=True)
        def get_model(self, _: Any) -> Any:
            return {"w": np.zeros(1)}

    conductor, peers = Stopped(), [at("conductor/peer")]
    conductor.takes_input = False
    relationships = {"coordinator": peers, "trainer": peers}
    host("conductor", {"peer": Peer(), "conductor": conductor}, relationships=relationships)
    with pytest.raises(RuntimeError, match="stopped before all peers had finished"):
        conductor.start()
