"""Clients that register at a server, which then starts by itself."""

from __future__ import annotations

import queue
import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import await_member_handlers, mailbox_of
from roleml.core.role.exceptions import HandlerError
from roleml.library.initiator.client import ClientInitiator
from roleml.library.initiator.server import ServerInitiator
from roleml.messaging.transport import Presence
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


class Fleet:
    """A server and its client "a", whose connections a test can cut."""

    def __init__(self, actors: Actors, server: rml.Role) -> None:
        self.actors = actors
        self.start_server(server)
        roles = {"trainer": Probe(), "initiator": ClientInitiator()}
        self.client = actors.start("a", roles, relationships={"server": ["server/initiator"]})
        self.settle()

    def start_server(self, role: rml.Role) -> None:
        self.role = role
        managers = {"manager": ["server/initiator"]}
        self.server = self.actors.start("server", {"initiator": role}, relationships=managers)

    def settle(self) -> None:
        """Wait until the client knows that the server is online, and has acted on that."""
        wait_until(lambda: not self.client.unconfirmed("initiator", "server"))
        await_member_handlers(self.client, rml.Deadline(DEADLINE_S))

    def reconnect_client(self) -> None:
        self.client._parts.members.presence_changed("a", Presence.READY)
        self.settle()

    def reconnect_server(self) -> None:
        transport = mailbox_of(self.server).transport
        transport.announce(Presence.DISCONNECTED)
        wait_until(lambda: self.client.unconfirmed("initiator", "server"))
        transport.announce(Presence.READY)
        self.settle()

    def expel(self) -> None:
        change = {"relationship_name": "trainer", "op": "remove", "instances": ["a/trainer"]}
        assert self.has_member()
        self.role.call("/", "update-relationship", change)

    def has_member(self) -> bool:
        return at("a/trainer") in self.server.ctx.members("trainer")


class ServerOf140(rml.Role):
    """A server whose answer is None, and which has no other service."""

    @rml.Service(expand=True)
    def register(self, caller, instance_name):
        change = {"relationship_name": "trainer", "op": "add", "instances": [f"a/{instance_name}"]}
        self.call("/", "update-relationship", change)


@pytest.mark.parametrize("cut", [Fleet.reconnect_client, Fleet.reconnect_server])
@pytest.mark.parametrize(
    ("make_server", "returns"),
    [(Server, False), (partial(Server, remove_after_s=1e6), True), (ServerOf140, True)],
)
def test_the_servers_answer_decides_whether_a_removed_client_returns_after_a_cut(
    actors: Actors, cut, make_server, returns: bool
) -> None:
    fleet = Fleet(actors, make_server())
    fleet.expel()
    cut(fleet)
    assert fleet.has_member() == returns


@pytest.mark.parametrize("successor", [Server, ServerOf140])
def test_a_client_registers_at_a_restarted_server_whatever_it_was_told(actors: Actors, successor) -> None:
    fleet = Fleet(actors, Server())
    fleet.server.stop()
    fleet.start_server(successor())
    wait_until(fleet.has_member)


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
