"""Arguments and members that the first releases named differently."""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import Mock

import pytest

from roleml.messaging.disabled import DisabledTransport
from roleml.messaging.transport import Stats
from roleml.simulation.session import conduct
from tests.actors import Actors


@pytest.fixture
def actors() -> Iterator[Actors]:
    made = Actors()
    yield made
    made.stop()


def test_the_arguments_of_an_actor_have_their_old_names_too(actors: Actors) -> None:
    actor, other = actors.start("one"), actors.start("other")
    actor.handshake(actor_name="other")
    actor.handwave(actor_name="other")
    actor.handshake(actor="other")
    actor.handwave(actor="other")
    assert actor.convert_relationship_to_instance(target="/") == ("one", "actor")
    assert not other.is_heard(name="actor", channel_name="heartbeat")
    assert actor.convert_relationship_to_instance(name="/") == ("one", "actor")


def test_the_counters_of_a_transport_can_be_defined_and_read_as_in_both_versions() -> None:
    class First(DisabledTransport):
        redelivered = property(lambda _: 3)

    class Second(DisabledTransport):
        def stats(self) -> Stats:
            return Stats(redelivered=3)

    for transport in (First("a", "disabled://"), Second("a", "disabled://")):
        assert (transport.redelivered, transport.stats().redelivered, transport.rejected) == (3, 3, {})


def test_conduct_deploys_first_with_the_arguments_of_the_first_version() -> None:
    conductor = Mock(**{"deploy.return_value": {"roles": {"a": {"one": {}, "two": {}}}}})
    outcome = conduct(Mock(commands=["go"], actor_names=["a"]), conductor, lambda: (5, 70), conductor.begin)
    assert [name for name, *_ in conductor.mock_calls] == ["take_charge", "deploy", "begin", "cli.execute"]
    assert (outcome.roles, outcome.messages_sent, outcome.bytes_sent) == (2, 5, 70)
