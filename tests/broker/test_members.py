"""Members of relationships whose actors are connected by RabbitMQ."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Iterator

import pytest

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import presence
from tests.actors import DEADLINE_S, Actors, Emitter, in_thread, wait_until
from tests.core.actor.members_contract import MembersContract, Watcher
from tests.programs import ROOT

pytestmark = [pytest.mark.one_try("the order of starting"), pytest.mark.on_double(long=True)]

#: A process with the actor C, which runs until it is killed.
CLIENT = """
import sys
import roleml.essentials as rml
from roleml.core.context import ActorProfile, Context
from tests.actors import Emitter

client = rml.Actor(Context.build(ActorProfile("C")), broker=sys.argv[1])
client.add_role("client", Emitter())
client.run()
"""


@pytest.fixture
def actors(broker_url: str) -> Iterator[Actors]:
    actors = Actors()
    actors.broker = broker_url
    yield actors
    actors.stop()


class TestMembersOfRabbitMQ(MembersContract):
    pass


@pytest.mark.parametrize("grace_s", [0.05, 30.0], ids=["missed first", "successor first"])
def test_a_killed_member_is_reported_lost_before_its_successor_appears(
    actors: Actors, broker_url: str, monkeypatch: pytest.MonkeyPatch, grace_s: float
) -> None:
    monkeypatch.setattr(presence, "GRACE_S", grace_s)
    watcher = Watcher()
    actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
    assert [watcher.next()[1], watcher.next()[1]] == ["joined", "lost"]
    with subprocess.Popen([sys.executable, "-c", CLIENT, broker_url], cwd=ROOT) as process:
        assert watcher.next()[1] == "back"
        process.kill()
    if grace_s < 1:
        assert watcher.next()[1] == "lost"
    wait_until(lambda: starts(actors))
    if grace_s > 1:
        assert watcher.next()[1] == "lost"
    assert watcher.next()[1] == "back"


def starts(actors: Actors) -> bool:
    """Start the client, and return false if the broker still has the connection of the last one."""
    try:
        actors.start("C", {"client": Emitter()})
    except MsgConnectionError:
        return False
    return True


@pytest.mark.long
def test_the_last_events_of_a_role_arrive_after_it_has_ended(actors: Actors) -> None:
    """The broker used to delete their exchange first, and then refused them repeatedly."""
    emitter, watcher = Emitter(), Watcher()
    client = actors.start("C", {"client": emitter})
    actors.start("A", {"watcher": watcher}, relationships={"client": ["C/client"]})
    assert watcher.next()[1] == "joined"
    transport, held = client._mailbox.transport, threading.Event()
    transport._process.publishing.post(held.wait)
    emitter.news.emit({"n": 1})
    ending = in_thread(client.stop_role, "client")
    publisher = transport._process.publisher
    posted = transport._process.publishing._posted
    wait_until(lambda: any(action == publisher._begin_drain for action, _ in posted) or ending.done())
    held.set()
    assert watcher.next()[1] == 1
    ending.result(DEADLINE_S)
