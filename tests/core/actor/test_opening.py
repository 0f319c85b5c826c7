"""When an actor lets its transport deliver the tasks of a role."""

from __future__ import annotations

from roleml.messaging.transport import Transport, wrapped_transports
from tests.actors import Actors, Probe


def test_the_tasks_of_a_role_may_arrive_once_it_has_started() -> None:
    actors, opened = Actors(), list[str]()

    def noting(transport: Transport) -> Transport:
        transport.open = opened.append
        return transport

    with wrapped_transports(noting):
        actor = actors.make("a", {"r": Probe()})
    try:
        assert opened == []
        actor.start()
        assert opened.count("r") == 1
    finally:
        actors.stop()
