"""Several observers of one name, with the narrow permissions of their one broker user."""

from __future__ import annotations

import pytest

import roleml.essentials as rml
from roleml.cli.observer import Observer, observing
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.observers import new_session
from roleml.messaging.rabbitmq.validation import Delivery, RejectedError, Validator
from tests.actors import DEADLINE_S, Actors, Probe, at, wait_until
from tests.broker.provisioned import Provisioned


class Source(rml.Role):
    news = rml.Event()

    @rml.Task(expand=True)
    def who(self, caller: rml.RoleInstanceID) -> str:
        return str(caller)


def test_observers_of_one_name_work_side_by_side_and_leave_nothing(
    place: Provisioned, actors: Actors
) -> None:
    source, first, second, target = Source(), Probe(), Probe(), at("bob/source")
    bob = actors.make("bob", broker=place.url("bob"))
    bob.add_role("source", source, callers=["alice/cli"])
    bob.start()
    with observing(place.url("alice"), first, name="alice") as one:
        # With another URL, it has its own connections, like another process.
        with observing(place.url("alice", "?heartbeat=60"), second, name="alice") as two:
            for actor, probe in ((one, first), (two, second)):
                assert isinstance(actor.reports_of(["bob"], DEADLINE_S)["bob"], dict)
                assert probe.call_task(target, "who").result(DEADLINE_S) == "alice/cli"
                actor.subscribe("cli", target, "news", probe.note)
            source.news.emit({"number": 1})
            assert first.next()[1] == second.next()[1] == {"number": 1}
            one.stop()
            wait_until(lambda: bob._mailbox._peers.actors.keys() == {two.profile.name})
            source.news.emit({"number": 2})
            assert second.next()[1] == {"number": 2}
        wait_until(lambda: not bob._mailbox._peers.actors)
    assert not bob.has_subscribers("source", "news")
    assert (bob.report()["links"], bob.report()["rejected"]) == ({}, {})


def test_an_observer_cannot_share_the_name_of_an_actor(
    place: Provisioned, actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.cli.observer.OWNER_S", DEADLINE_S)
    actors.start("bob", broker=place.url("bob"))
    refused = pytest.raises(MsgConnectionError, match="'bob' is already connected")
    with refused, observing(place.url("bob"), Observer(), name="bob"):
        pass


def test_a_session_needs_the_broker_user_of_its_owner() -> None:
    headers = {"kind": "control", "id": "1", "from": f"{new_session('alice')}/", "to": "bob/", "channel": "c"}
    validator = Validator("bob", identity="app")
    assert validator.check(Delivery("rml.call", "to.bob.@inbox", "app.alice", headers, 0)) is not None
    with pytest.raises(RejectedError, match="claims to be"):
        validator.check(Delivery("rml.call", "to.bob.@inbox", "app.carol", headers, 0))
