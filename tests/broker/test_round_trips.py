"""The number of times that an actor waits for its broker, and a reset during each of these waits."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Iterator
from functools import partial

import pika.frame
import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import BaseActor
from roleml.core.context import ActorProfile, Context
from roleml.hub.at_site import program
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import operations
from tests.actors import DEADLINE_S, at
from tests.broker.double.server import BrokerDouble
from tests.faults.proxy import PIECE_BYTES, Direction, Proxy

#: The answers of the broker in each round trip, after the one of TCP.
LOGIN = [["Connection.Start"] * 2, ["Connection.Tune"] * 2, ["Connection.Open"] * 2]
QUEUES = [
    ["Channel.Open"] * 6,
    ["Confirm.Select", "Exchange.Declare", "Queue.Declare", "Basic.Qos"],
    ["Queue.Bind", "Basic.Consume", "Basic.Consume", "Queue.Declare"],
    ["Basic.Consume"],
    ["Queue.Bind"],
]
ROLES = [["Queue.Bind"], ["Queue.Bind"], ["Basic.Consume"], ["Queue.Declare", "Basic.Qos"], ["Basic.Consume"]]
START = [*LOGIN, *QUEUES, *ROLES]
#: The confirmation of the last announcement takes one more.
STOP = [["Queue.Unbind"] * 2, ["Queue.Delete"], ["Channel.Close"] * 6, ["Connection.Close"] * 2]


class Lockstep(Proxy):
    """A line that holds the broker's answers back until it has as many as the `script` has for a round trip.

    So a client that waits for one of them before it asks for the others gets no further. After the script,
    each answer counts as a round trip.
    """

    def __init__(self, port: int) -> None:
        super().__init__(port)
        self.script: list[list[str]] = []
        self.round_trips: list[Counter[str]] = []
        #: what happens in place of the script's last answers: "reset", "refuse", or nothing
        self.fault = ""
        self._answers = Counter[str]()
        self._held: dict[asyncio.StreamWriter, bytes] = {}

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, way: Direction) -> None:
        if way is self.up:
            await super()._pass(reader, writer, way)
            return
        unread = b""
        with contextlib.suppress(OSError):
            while piece := await reader.read(PIECE_BYTES):
                unread += piece
                while (decoded := pika.frame.decode_frame(unread))[0]:
                    size, frame = decoded
                    await self._take_frame(frame, unread[:size], writer)
                    unread = unread[size:]
        while writer in self._held and not writer.is_closing():
            await asyncio.sleep(0.01)
        writer.transport.abort()

    async def _take_frame(self, frame: object, data: bytes, writer: asyncio.StreamWriter) -> None:
        self._held[writer] = self._held.get(writer, b"") + data
        if isinstance(frame, pika.frame.Method) and frame.method.NAME.endswith(("Ok", "Start", "Tune")):
            self._answers[frame.method.NAME.removesuffix("Ok")] += 1
        if self._answers:
            remaining = self.script[len(self.round_trips) :]
            if remaining and self._answers.total() < len(remaining[0]):
                return
            self.round_trips.append(self._answers)
            self._answers = Counter()
            if self.fault and len(remaining) == 1:
                await (self._reset() if self.fault == "reset" else self._refuse())
        held, self._held = self._held, {}
        for each, frames in held.items():
            if not each.is_closing():
                each.write(frames)


class Worker(rml.Role):
    @rml.Service(expand=True)
    def ask(self, _: object) -> str:
        return "asked"

    @rml.Task(expand=True)
    def work(self, _: object) -> str:
        return "done"


def connect(name: str, url: str) -> rml.Actor:
    return rml.Actor(Context.build(ActorProfile(name)), broker=url)


@pytest.fixture
def near(double_url: str) -> Iterator[rml.Actor]:
    """An actor beside the broker, which has declared the shared exchanges."""
    with connect("near", double_url) as actor:
        yield actor


@pytest.fixture
def line(broker_double: BrokerDouble, near: rml.Actor) -> Iterator[Proxy]:
    with Lockstep(broker_double.port) as proxy:
        yield proxy


@pytest.fixture
def far_url(broker_double: BrokerDouble, double_url: str, line: Lockstep) -> str:
    return double_url.replace(f":{broker_double.port}/", f":{line.port}/")


def test_an_actor_starts_within_14_round_trips(line: Lockstep, far_url: str) -> None:
    line.script = START
    with connect("far", far_url) as actor:
        actor.add_role("worker", Worker())
        actor.start()
        assert line.round_trips == list(map(Counter, START))
        assert 1 + len(line.round_trips) <= 14


def test_the_actor_of_a_command_comes_and_goes_within_14_round_trips(line: Lockstep, far_url: str) -> None:
    line.script = [*LOGIN, *QUEUES, *STOP]
    BaseActor(Context.build(ActorProfile("far")), broker=far_url).stop()
    assert line.round_trips == list(map(Counter, line.script))
    assert 2 + len(line.round_trips) <= 14


@pytest.mark.parametrize("position", range(len(START)))
def test_a_reset_in_any_round_trip_does_not_end_the_start(
    line: Lockstep, far_url: str, near: rml.Actor, position: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(program, "FIRST_PAUSE_S", 0)
    line.script, line.fault = START[: position + 1], "reset"
    make_actor = partial(connect, "far", far_url)
    # Only a site or a hub also waits for a broker at which it has not logged in yet.
    with program._wait_for_broker(make_actor) if position < len(LOGIN) else make_actor() as actor:
        actor.add_role("worker", Worker())
        actor.start()
        nothing = rml.Message({}, {})
        assert near.call_task("x", at("far/worker"), "work", nothing).result(DEADLINE_S) == "done"
        assert (near.call("x", at("far/worker"), "ask", nothing), line.resets) == ("asked", 1)


@pytest.mark.parametrize("position", [1, 3], ids=["of the process", "of the actor"])
def test_the_first_declarations_fail_if_the_broker_does_not_return(
    line: Lockstep, far_url: str, position: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operations, "FIRST_OUTAGE_S", 0.1)
    line.script, line.fault = [*LOGIN, *QUEUES[: position + 1]], "refuse"
    with pytest.raises(MsgConnectionError, match="cannot use its queues"):
        connect("far", far_url)


def test_a_site_does_not_wait_for_a_name_that_is_taken(far_url: str) -> None:
    with pytest.raises(MsgConnectionError, match="'near' is already connected"):
        program._wait_for_broker(partial(connect, "near", far_url))
