"""Clients that register at a server, which then starts by itself."""

from __future__ import annotations

import queue
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import roleml.essentials as rml
from roleml.core.role.exceptions import HandlerError
from roleml.library.initiator.client import ClientInitiator
from roleml.library.initiator.server import ServerInitiator
from tests.actors import DEADLINE_S, Actors, Probe, at, in_thread, wait_until


class Server(ServerInitiator):
    def __init__(self, **options: object) -> None:
        super().__init__(**options)  # type: ignore[arg-type]
        self.started: queue.SimpleQueue[list[rml.RoleInstanceID]] = queue.SimpleQueue()

    def register_impl(self, instance: rml.RoleInstanceID) -> None:
        if instance.actor_name == "stranger":
            raise ValueError("strangers are not taken")

    def start_impl(self) -> None:
        self.started.put(list(self.ctx.relationships.get_relationship("trainer")))


@pytest.fixture
def actors() -> Iterator[Actors]:
    actors = Actors()
    yield actors
    actors.stop()


def serve(actors: Actors, **options: object) -> Server:
    server = Server(**options)
    actors.start("server", {"initiator": server}, relationships={"manager": ["server/initiator"]})
    return server


def join(actors: Actors, name: str) -> None:
    roles: dict[str, rml.Role] = {"trainer": Probe(), "initiator": ClientInitiator()}
    actors.start(name, roles, relationships={"server": ["server/initiator"]})


def test_the_server_starts_once_when_enough_clients_have_registered(actors: Actors) -> None:
    server = serve(actors, min_clients=3)
    for name in ("a", "b"):
        join(actors, name)
    assert server.started.empty()
    join(actors, "c")
    members = server.started.get(timeout=DEADLINE_S)
    assert sorted(members) == [at("a/trainer"), at("b/trainer"), at("c/trainer")]
    join(actors, "late")
    with pytest.raises(queue.Empty):
        server.started.get(timeout=0.05)


def test_a_client_that_registers_again_counts_once(actors: Actors) -> None:
    server = serve(actors, min_clients=2)
    client = Probe()
    actors.start("a", {"client": client})
    for _ in range(3):
        client.call(at("server/initiator"), "register")
    assert server.started.empty()
    client.call(at("server/initiator"), "register", args={"instance_name": "second"})
    assert sorted(server.started.get(timeout=DEADLINE_S)) == [at("a/client"), at("a/second")]


def test_clients_register_at_a_server_that_starts_later_or_restarts(actors: Actors) -> None:
    join(actors, "a")
    for _ in range(2):
        server = serve(actors, min_clients=1)
        assert server.started.get(timeout=DEADLINE_S) == [at("a/trainer")]
        server.base.stop()  # type: ignore[attr-defined]  # its actor


def test_many_clients_can_register_at_once(actors: Actors) -> None:
    server = serve(actors, min_clients=8)
    for joining in [in_thread(join, actors, f"client{number}") for number in range(8)]:
        joining.result(DEADLINE_S)
    assert len(server.started.get(timeout=DEADLINE_S)) == 8


def test_the_server_starts_with_fewer_clients_after_a_timeout(actors: Actors) -> None:
    server = serve(actors, min_clients=3, max_seconds=0.05)
    assert len(server.started.get(timeout=DEADLINE_S)) < 3


def test_stopping_the_server_does_not_start_the_run(actors: Actors) -> None:
    server = serve(actors, min_clients=3)
    actors.stop()
    assert server.started.empty()


def test_the_application_may_refuse_a_client(actors: Actors) -> None:
    server = serve(actors, min_clients=1)
    client = Probe()
    actors.start("stranger", {"client": client})
    with pytest.raises(HandlerError, match="strangers are not taken"):
        client.call(at("server/initiator"), "register")
    assert server.started.empty()


def test_a_subclass_may_name_another_relationship(actors: Actors) -> None:
    class Initiator(ClientInitiator):
        RELATIONSHIP_NAME = "coordinator"

    server = serve(actors, min_clients=1)
    roles: dict[str, rml.Role] = {"trainer": Probe(), "initiator": Initiator()}
    actors.start("a", roles, relationships={"coordinator": ["server/initiator"]})
    assert server.started.get(timeout=DEADLINE_S) == [at("a/trainer")]


def test_a_client_registers_at_a_role_that_is_added_later(
    actors: Actors, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO")
    actor = actors.start("server", relationships={"manager": ["server/initiator"]})
    join(actors, "a")
    wait_until(lambda: "trainer is not registered yet" in caplog.text)
    server = Server(min_clients=1)
    actor.add_role("initiator", server)
    actor.start_role("initiator")
    assert server.started.get(timeout=DEADLINE_S) == [at("a/trainer")]


def test_a_client_that_has_not_registered_ends_when_it_is_stopped() -> None:
    initiator = ClientInitiator()
    running = in_thread(initiator.run)
    initiator.stop()
    assert running.result(DEADLINE_S) is None


class CountingServer(Server):
    accepted = 0

    def register_impl(self, instance: rml.RoleInstanceID) -> None:
        self.accepted += 1


@pytest.mark.parametrize(("cls", "unsaved"), [(Server, []), (CountingServer, ["accepted"])])
def test_a_checkpoint_warns_only_of_the_attributes_of_a_subclass(
    actors: Actors, tmp_path: Path, caplog: pytest.LogCaptureFixture, cls: type[Server], unsaved: list[str]
) -> None:
    server = cls(min_clients=1, remove_after_s=1e6)
    managers = {"manager": ["server/initiator"]}
    actor = actors.start("server", {"initiator": server}, relationships=managers, checkpoint=tmp_path)
    join(actors, "a")
    server.started.get(timeout=DEADLINE_S)
    server.save_checkpoint()
    actor.stop()
    assert re.findall("checkpoints do not include (.*) of role", caplog.text) == unsaved


def test_the_log_counts_towards_min_clients_only_until_it_is_reached(
    actors: Actors, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "roleml.roles")
    serve(actors, min_clients=1)
    join(actors, "a")
    wait_until(lambda: "a/trainer is registered (1 of 1)" in caplog.text)
    join(actors, "b")
    wait_until(lambda: "b/trainer is registered (" in caplog.text)
    assert "b/trainer is registered (2 in all)" in caplog.text
