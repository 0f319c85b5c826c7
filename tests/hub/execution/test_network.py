"""The names of a run's actors at the broker, and who may call them."""

from __future__ import annotations

import re
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, call

import pika.exceptions
import pytest

from roleml.core.logs import logged_warnings
from roleml.experiments.experiment import CONDUCTOR
from roleml.hub.common.messages import Assignment
from roleml.hub.execution.network import Network
from roleml.hub.site_rules.censor import Censor
from roleml.messaging.codec import Codec
from roleml.messaging.envelope import Answer, Envelope, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.transport import Absence, Presence

RUN = Assignment(1, "alice", "token", {"c1": "north"})
BODY, UP = Codec().encode(None), next(iter(Presence))


class Wired:
    """The transport of one actor, with stand-ins for the real transport and for the actor."""

    def __init__(self, network: Network, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.inner, self.actor = Mock(), Mock()
        self.inner.name = network.session(name)
        monkeypatch.setattr("roleml.hub.execution.network.open_transport", lambda *_: self.inner)
        monkeypatch.setattr(
            "roleml.hub.execution.network.shared_pool", lambda: SimpleNamespace(submit=lambda job: job())
        )
        self.transport: Any = network.connect(SimpleNamespace(name=name))
        self.transport.start(self.actor)
        assert self.inner.method_calls == [call.start(self.transport)]
        self.inner.reset_mock()


@pytest.fixture
def network() -> Network:
    return Network("embedded://", RUN, ["c1", "server", CONDUCTOR], Mock())


def outer(network: Network, envelope: Envelope) -> Envelope:
    source, target = ((network.session(actor), role) for actor, role in (envelope.source, envelope.target))
    return envelope._replace(source=source, target=target)


def test_an_actor_is_a_session_of_its_machine_with_a_name_that_only_its_run_has(network: Network) -> None:
    assert [re.sub("[0-9a-f]{8}$", "", name) for name in network.actors] == ["north.@", "hub.@", "hub.@"]
    other = Network("embedded://", Assignment(1, "alice", "other", RUN.hosts), ["c1"])
    assert (other.session("c1") in network.actors, other.suffix == network.suffix) == (False, False)


def test_all_that_an_actor_asks_of_the_broker_has_the_names_of_the_run(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    wired, own, server = Wired(network, "c1", monkeypatch), network.session("c1"), network.session("server")
    transport, done = wired.transport, "done" + network.suffix
    event = Envelope(Kind.EVENT, "", ("c1", "r"), ("", ""), "done")
    transport.bind("r", ["s"], ["t"])
    transport.open("r")
    transport.forgive([("server", "id")])
    transport.offer("r", "done")
    transport.publish(event, BODY)
    transport.subscribe(("server", "r"), "done")
    transport.unsubscribe(("server", "r"), "done")
    transport.watch("server")
    transport.unwatch("server")
    transport.announce(UP)
    transport.unbind("r", keep_tasks=True)
    transport.stop()
    assert wired.inner.method_calls == [
        call.bind("r", ["s"], ["t"]),
        call.open("r"),
        call.forgive([(server, "id")]),
        call.offer("r", done),
        call.publish(event._replace(source=(own, "r"), channel=done), BODY, None),
        call.subscribe((server, "r"), done, None),
        call.unsubscribe((server, "r"), done),
        call.watch(server),
        call.unwatch(server),
        call.announce(UP),
        call.unbind("r", keep_tasks=True),
        call.stop(),
    ]
    assert network.on_declared.call_args_list == [call(own, "r", ""), call(own, "r", done)]


def test_an_actor_hears_only_the_names_of_its_configuration(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    wired, absence = Wired(network, "c1", monkeypatch), next(iter(Absence))
    task = Envelope(Kind.TASK, "id", (CONDUCTOR, "r"), ("c1", "r"), "train")
    wired.transport.deliver(outer(network, task), BODY)
    wired.transport.returned(outer(network, task), absence)
    wired.transport.kept(outer(network, task))
    wired.transport.presence(network.session("server"), UP)
    wired.transport.presence("stranger", UP)
    assert wired.actor.method_calls == [
        call.deliver(task, BODY),
        call.returned(task, absence),
        call.kept(task),
        call.presence("server", UP),
    ]


@pytest.mark.parametrize(
    ("kind", "id_", "answered"), [(Kind.SERVICE, "id", 1), (Kind.CONTROL, "", 0), (Kind.RESULT, "id", 0)]
)
def test_a_message_from_outside_of_the_run_is_not_delivered_and_a_request_fails(
    network: Network, monkeypatch: pytest.MonkeyPatch, kind: Kind, id_: str, answered: int
) -> None:
    wired = Wired(network, "c1", monkeypatch)
    wired.transport.deliver(Envelope(kind, id_, ("server", "r"), (wired.inner.name, "r")), BODY)
    replies = [each.args[0][0] for each in wired.inner.send.call_args_list]
    assert [(each.target, each.answer) for each in replies] == [(("server", "r"), Answer.FAILURE)] * answered
    assert wired.actor.method_calls == []


def test_the_server_takes_no_command_of_an_earlier_conductor(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    conductor, server = Wired(network, CONDUCTOR, monkeypatch), Wired(network, "server", monkeypatch)
    new = Envelope(Kind.TASK, "new", (CONDUCTOR, "r"), ("server", "r"), "run")
    old, service = new._replace(id="old"), new._replace(id="other", kind=Kind.SERVICE)
    conductor.transport.send([new], BODY)
    server.transport.send([old._replace(source=("server", "r"))], BODY)
    conductor.inner.send.assert_called_once_with([outer(network, new)], BODY)
    for each in (old, new, service):
        server.transport.deliver(outer(network, each), BODY)
    assert server.actor.method_calls == [call.deliver(new, BODY), call.deliver(service, BODY)]


def test_a_run_warns_once_at_the_limit_of_exchanges_in_words_that_may_leave_a_site(
    network: Network, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    wired, error = Wired(network, "c1", monkeypatch), MsgConnectionError("refused")
    error.__cause__ = pika.exceptions.ChannelClosedByBroker(406, "exchange limit of 15 is reached")
    wired.inner.offer.side_effect = error
    logged_warnings.clear()
    for channel in ("metrics", "log"):
        with pytest.raises(MsgConnectionError):
            wired.transport.offer("r", channel)
    (warning,) = caplog.messages
    assert warning.endswith("are lost, since the broker's limit of exchanges is reached")
    assert Censor().log_line(warning) == warning


LIVE = Assignment(1, "alice", "token", {"c1": "north"}, is_live=True)


@pytest.fixture
def live(monkeypatch: pytest.MonkeyPatch) -> tuple[Network, Wired]:
    network = Network("embedded://", LIVE, ["c1", "c2", "server"], Mock())
    network.follow(LIVE, ["c1", "c2"])
    wired = Wired(network, "server", monkeypatch)
    wired.transport.watch("c1")
    wired.inner.reset_mock()
    return network, wired


def test_a_request_for_an_actor_without_a_site_is_returned_without_leaving(live: Any) -> None:
    network, wired = live
    present, absent = (Envelope(Kind.TASK, name, ("server", "r"), (name, "r"), "t") for name in ("c1", "c2"))
    wired.transport.send([present, absent], BODY)
    assert wired.inner.method_calls == [call.send([outer(network, present)], BODY)]
    assert wired.actor.method_calls == [call.returned(absent, Absence.NO_ACTOR)]


def test_a_site_that_is_given_up_loses_its_tasks_and_is_looked_for_at_its_return(live: Any) -> None:
    network, wired = live
    session = network.session("c1")
    network.follow(replace(LIVE, given_up=["north"]), ["c1", "c2"])
    assert network.absent == {"c1", "c2"}
    network.follow(LIVE, ["c1", "c2"])
    assert (network.absent, network.session("c1")) == ({"c2"}, session)
    assert wired.actor.presence.call_args_list == [call("c1", Presence.GIVEN_UP), call("c1", Presence.READY)]


@pytest.mark.parametrize("site", ["south", "north"])
def test_the_earlier_place_of_a_moved_actor_is_refused_even_at_the_same_site(live: Any, site: str) -> None:
    network, wired = live
    wired.transport.follow(("c1", "r"), "done", 5)
    task = Envelope(Kind.TASK, "id", ("c1", "r"), ("server", "r"), "put")
    from_earlier_place = outer(network, task)
    wired.inner.reset_mock()
    network.follow(replace(LIVE, hosts={"c1": site}, moves={"c1": 2}), ["c1", "c2"])
    session = network.session("c1")
    assert session.startswith(f"{site}.@")
    assert wired.inner.method_calls == [
        call.watch(session),
        call.follow((session, "r"), "done" + network.suffix, 5),
    ]
    wired.transport.deliver(from_earlier_place, BODY)
    wired.transport.deliver(from_earlier_place._replace(kind=Kind.RESULT), BODY)
    wired.transport.deliver(outer(network, task), BODY)
    assert wired.actor.deliver.call_args_list == [call(task, BODY)]
    assert [each.args[0][0].answer for each in wired.inner.send.call_args_list] == [Answer.FAILURE]


def test_a_move_that_an_outage_has_interrupted_is_completed_later(live: Any) -> None:
    network, wired = live
    moved = replace(LIVE, hosts={"c1": "south"}, moves={"c1": 1})
    wired.inner.watch.side_effect = [MsgConnectionError("the broker is away"), None]
    with pytest.raises(MsgConnectionError):
        network.follow(moved, ["c1"])
    assert "c1" in network.absent
    network.follow(moved, ["c1"])
    assert (network.absent, network.actors[network.session("c1")]) == ({"c2"}, "c1")
