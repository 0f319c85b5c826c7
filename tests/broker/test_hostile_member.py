"""Attacks by a member with a valid login, which tries to replace others, silence them, or stop an actor.

Messages that are refused because of their sender are in `test_identity.py`.
"""

from __future__ import annotations

import contextlib
import logging
import struct
import zlib
from collections import Counter
from collections.abc import Mapping
from typing import Any

import pika
import pika.exceptions
import pytest

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Service
from roleml.core.role.elements import ElementImplementation
from roleml.core.role.exceptions import CallerError
from roleml.library.trainers.epoch import EpochTrainer
from roleml.messaging.codec import Codec
from roleml.messaging.rabbitmq import topology
from tests.actors import DEADLINE_S, Actors, Gate, in_thread, wait_until
from tests.broker.members import CONTENT, WHO, WORKERS, Bob, Boss, Member, Worker
from tests.broker.provisioned import Provisioned

pytestmark = pytest.mark.one_try("privacy")

WORK = "to.bob.worker.task.work"
NESTED = 5000
FLOOD = 5000


def start_boss(place: Provisioned, actors: Actors, **options: Any) -> Boss:
    boss = Boss()
    actors.start("alice", {"boss": boss}, relationships=WORKERS, broker=place.url("alice"), **options)
    return boss


def soon(func: Any, *args: Any) -> Any:
    """Return the result of a call, or fail if it takes too long."""
    return in_thread(func, *args).result(DEADLINE_S)


def captured(channel: Any, queue_name: str) -> tuple[Any, bytes]:
    """Wait for the next message of a queue, and return it."""
    found: list[tuple[Any, bytes]] = []

    def look() -> bool:
        _, properties, body = channel.basic_get(queue_name, auto_ack=True)
        if properties is not None:
            found.append((properties, body))
        return bool(found)

    wait_until(look)
    return found[0]


# -- unreadable headers ------------------------------------------------------------------------------------


class Raw(pika.BasicProperties):
    """Properties with headers given as bytes, and with the user id of the sender."""

    def __init__(self, user: str, table: bytes, more: Mapping[str, str] | None = None, bits: int = 0) -> None:
        super().__init__()
        self._user = user.encode()
        self._bits = bits
        self._table = (
            b"".join(map(text_entry, *zip(*more.items(), strict=True), strict=True)) if more else b""
        )
        self._table += table

    def encode(self) -> list[bytes]:
        flags = struct.pack(">H", self.FLAG_HEADERS | self.FLAG_USER_ID | self._bits)
        return [
            flags,
            struct.pack(">I", len(self._table)),
            self._table,
            bytes((len(self._user),)),
            self._user,
        ]


def text_entry(name: str, value: str) -> bytes:
    return bytes((len(name),)) + name.encode() + b"S" + struct.pack(">I", len(value)) + value.encode()


def nested(opening: bytes, name: bytes = b"") -> bytes:
    value = b"t\1"
    for _ in range(NESTED):
        value = opening + struct.pack(">I", len(name) + len(value)) + name + value
    return b"\1x" + value


A_TIME_AFTER_THE_YEAR_9999 = b"\1xT" + struct.pack(">Q", 2**63)
UNREADABLE = {
    "lists in lists": nested(b"A"),
    "tables in tables": nested(b"F", b"\1y"),
}


@pytest.mark.parametrize("table", UNREADABLE.values(), ids=UNREADABLE)
def test_unreadable_headers_are_rejected_and_do_not_end_the_connection(
    place: Provisioned,
    actors: Actors,
    bob: Bob,
    mallory: Member,
    caplog: pytest.LogCaptureFixture,
    table: bytes,
) -> None:
    with caplog.at_level(logging.INFO, "roleml"):
        for key in (WHO, WORK, topology.inbox_key("bob"), topology.process_key("bob")):
            mallory.channel.basic_publish(
                topology.CALL, key, CONTENT, Raw(mallory.user, table, mallory.call()), mandatory=True
            )
        bob.wait_rejected("malformed", 3)
        boss = start_boss(place, actors)
        assert soon(boss.call, "worker", "who") == "alice/boss"
    errors = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert len(errors) == 2  # one from the actor, one from the consumer of its process for payloads
    assert all("mallory" in text or "piece of a payload" in text for text in errors)


def test_an_impossible_time_is_treated_like_any_other_header(bob: Bob, mallory: Member) -> None:
    body = Codec().encode(({}, {})).to_frame()
    mallory.channel.basic_publish(
        topology.CALL, WHO, body, Raw(mallory.user, A_TIME_AFTER_THE_YEAR_9999, mallory.call())
    )
    assert bob.role.callers.get(timeout=DEADLINE_S) == "mallory/boss"


@pytest.mark.parametrize("crashes", ["x", -1, [1], 2.5, True, 2**63 - 1])
def test_a_task_with_an_invalid_number_of_crashes_is_rejected_and_not_delivered_again(
    place: Provisioned, actors: Actors, bob: Bob, mallory: Member, crashes: object
) -> None:
    headers = mallory.call(kind="task", channel="work", crashes=crashes)
    if isinstance(crashes, float):
        # pika converts this type to an int, but cannot write it
        table = b"\7crashesd" + struct.pack(">d", crashes)
        headers.pop("crashes")
        mallory.channel.basic_publish(topology.CALL, WORK, CONTENT, Raw(mallory.user, table, headers))
        boss = start_boss(place, actors)
    else:
        mallory.publish(topology.CALL, WORK, headers)
        bob.wait_rejected("malformed")
        boss = start_boss(place, actors)
    assert soon(boss.call_task("worker", "work", {"amount": 4}).result) == 8


@pytest.mark.parametrize("bits", [1, 2, 3])
def test_unknown_flags_do_not_end_the_connection(
    place: Provisioned, actors: Actors, bob: Bob, mallory: Member, caplog: pytest.LogCaptureFixture, bits: int
) -> None:
    properties = Raw(mallory.user, b"", mallory.call(), bits)
    with contextlib.suppress(pika.exceptions.AMQPError):  # a broker may also refuse them
        mallory.channel.basic_publish(topology.CALL, WHO, CONTENT, properties, mandatory=True)
    boss = start_boss(place, actors)
    assert soon(boss.call, "worker", "who") == "alice/boss"
    assert "broke" not in caplog.text


def test_invalid_names_are_rejected(bob: Bob, mallory: Member) -> None:
    for change in ({"id": "x" * 256}, {"from_": "mallory/" + "x" * 300}, {"channel": "x" * 300}):
        mallory.publish(topology.CALL, WHO, mallory.call(**change))
    bob.wait_rejected("malformed", 3)


def test_oversized_headers_are_rejected(bob: Bob, mallory: Member) -> None:
    mallory.publish(topology.CALL, WHO, mallory.call(**{f"h{i}": i for i in range(1000)}))
    mallory.publish(topology.CALL, WHO, mallory.call(seal="x" * 200, padding="x" * 100_000))
    bob.wait_rejected("too_large", 2)


def test_a_body_above_the_default_limit_of_pika_does_not_end_the_connection(
    place: Provisioned, actors: Actors, bob: Bob, mallory: Member
) -> None:
    with contextlib.suppress(pika.exceptions.AMQPError):  # RabbitMQ 4 refuses it
        mallory.channel.basic_publish(topology.CALL, WHO, bytes(65 << 20))
        bob.wait_rejected("malformed")
    boss = start_boss(place, actors)
    assert soon(boss.call, "worker", "who") == "alice/boss"


def test_a_large_announced_size_reserves_no_memory(
    place: Provisioned, actors: Actors, bob: Bob, mallory: Member
) -> None:
    piece = {"kind": "chunk", "from": "mallory/", "index": 0, "crc": zlib.crc32(CONTENT)}
    for number, total in enumerate([2**62, -1, 2**40, "x", None]):
        for key in (topology.process_key("bob"), topology.inbox_key("bob")):
            mallory.publish(topology.CALL, key, piece | {"transfer": f"t{number}", "total": total})
    boss = start_boss(place, actors)
    assert soon(boss.call, "worker", "who") == "alice/boss"
    assert not bob.rejected


# -- forged ids -------------------------------------------------------------------------------------------


def test_message_ids_of_another_actor_cannot_be_used_up(
    place: Provisioned, actors: Actors, bob: Bob, mallory: Member
) -> None:
    """Message ids are easy to guess: they consist of a public id from presence and a counter."""
    mallory.channel.queue_declare("q.mallory.ears", exclusive=True)
    mallory.channel.queue_bind("q.mallory.ears", topology.PRESENCE, "alice.*")
    boss = start_boss(place, actors)
    properties, _ = captured(mallory.channel, "q.mallory.ears")
    for number in range(1, 101):
        mine = pika.BasicProperties(
            headers=mallory.call(), user_id=mallory.user, message_id=f"{properties.headers['boot']}-{number}"
        )
        mallory.channel.basic_publish(topology.CALL, WHO, CONTENT, mine)
    assert soon(boss.call, "worker", "who") == "alice/boss"
    assert soon(boss.call_task("worker", "work", {"amount": 4}).result) == 8
    assert not bob.rejected


def call_id_of_alice(place: Provisioned, boss: Boss, mallory: Member) -> str:
    """Let alice call mallory, which reveals the prefix of alice's call ids. Return the prefix."""
    calls = mallory.pose_as_callee()
    in_thread(boss.call, "other", "who")
    properties, _ = captured(mallory.channel, calls)
    assert properties.user_id == place.user("alice")
    return str(properties.headers["id"]).rpartition("-")[0]


def start_boss_of_both(place: Provisioned, actors: Actors) -> Boss:
    boss = Boss()
    relationships = WORKERS | {"other": ["mallory/worker"]}
    actors.start("alice", {"boss": boss}, relationships=relationships, broker=place.url("alice"))
    return boss


def test_task_ids_of_another_actor_cannot_be_used_up(
    place: Provisioned, actors: Actors, bob: Bob, mallory: Member
) -> None:
    boss = start_boss_of_both(place, actors)
    prefix = call_id_of_alice(place, boss, mallory)
    ids = [f"{prefix}-{number}" for number in range(1, 51)]
    body = Codec().encode(({"amount": 1}, {})).to_frame()
    for task_id in ids:
        headers = mallory.call(kind="task", channel="work", id=task_id)
        properties = pika.BasicProperties(headers=headers, user_id=mallory.user)
        mallory.channel.basic_publish(topology.CALL, WORK, body, properties, mandatory=True)
    # One of these ids is that of alice's next task.
    assert soon(boss.call_task("worker", "work", {"amount": 4}).result) == 8


class Patient(Worker):
    """A worker that answers when the test opens the gate."""

    def __init__(self, gate: Gate) -> None:
        super().__init__()
        self.gate = gate

    @Service(expand=True)
    def wait(self, caller: RoleInstanceID) -> str:
        self.gate.pass_through()
        return "of bob"


def test_a_result_from_another_actor_is_dropped(
    place: Provisioned, actors: Actors, mallory: Member, caplog: pytest.LogCaptureFixture
) -> None:
    gate = Gate()
    actors.start("bob", {"worker": Patient(gate)}, broker=place.url("bob"))
    boss = start_boss_of_both(place, actors)
    prefix = call_id_of_alice(place, boss, mallory)
    waiting = in_thread(boss.call, "worker", "wait")
    gate.entered()
    body = Codec().encode("of mallory").to_frame()
    with caplog.at_level(logging.INFO, "roleml.messaging"):
        for number in range(1, 51):
            headers = mallory.call(kind="result", id=f"{prefix}-{number}", to="alice/boss", answer="value")
            headers |= {"from": "mallory/worker", "channel": "wait"}
            properties = pika.BasicProperties(headers=headers, user_id=mallory.user)
            mallory.channel.basic_publish(topology.CALL, topology.inbox_key("alice"), body, properties)
        # One of the ids may belong to alice's call of mallory.
        wait_until(lambda: caplog.text.count("dropped an answer from") >= 49)
    gate.open()
    assert waiting.result(DEADLINE_S) == "of bob"


def test_a_captured_call_cannot_be_sent_to_another_actor(
    place: Provisioned, actors: Actors, bob: Bob, mallory: Member
) -> None:
    boss = start_boss_of_both(place, actors)
    calls = mallory.pose_as_callee()
    in_thread(boss.call, "other", "who")
    properties, body = captured(mallory.channel, calls)
    assert place.refusal("mallory", "basic_publish", topology.CALL, WHO, body, properties) == 406
    properties.headers["to"] = "bob/worker"
    for user in (mallory.user, None):
        properties.user_id = user
        mallory.channel.basic_publish(topology.CALL, WHO, body, properties, mandatory=True)
    wait_until(lambda: sum(bob.rejected.values()) == 2)
    assert dict(bob.rejected) == {"forged": 1, "anonymous": 1}
    assert bob.role.callers.empty()


def test_a_call_sent_twice_with_one_id_is_handled_once(bob: Bob, mallory: Member) -> None:
    body = Codec().encode(({}, {})).to_frame()
    for message_id in ("m-1", "m-1", "m-2"):
        properties = pika.BasicProperties(headers=mallory.call(), user_id=mallory.user, message_id=message_id)
        mallory.channel.basic_publish(topology.CALL, WHO, body, properties, mandatory=True)
    mallory.publish(topology.CALL, WHO, mallory.call(from_="alice/boss"))
    wait_until(lambda: bob.rejected)
    for _ in range(2):
        assert bob.role.callers.get(timeout=DEADLINE_S) == "mallory/boss"
    assert bob.role.callers.empty()


def test_only_the_source_can_end_its_channel_and_only_a_subscriber_its_subscription(
    place: Provisioned, actors: Actors, bob: Bob, mallory: Member
) -> None:
    boss = start_boss(place, actors)
    wait_until(lambda: bob.actor.has_subscribers("worker", "done"))
    latest: tuple[str, str, object] = ("bob", "unsubscribe", ("done", 1 << 62))
    for target, what, content in (("alice", "discontinue", "done"), latest):
        headers = mallory.call(kind="control", id=f"{target}-1", to=f"{target}/worker", channel=what)
        body = Codec().encode(content).to_frame()
        properties = pika.BasicProperties(headers=headers, user_id=mallory.user)
        mallory.channel.queue_declare("q.mallory.inbox", exclusive=True)
        mallory.channel.queue_bind("q.mallory.inbox", topology.CALL, topology.inbox_key("mallory"))
        mallory.channel.basic_publish(topology.CALL, topology.inbox_key(target), body, properties)
        answer, _ = captured(mallory.channel, "q.mallory.inbox")
        assert answer.headers["id"] == f"{target}-1"
    wait_until(lambda: boss.call_task("worker", "work", {"amount": 4}).result() and not boss.heard.empty())


# -- floods -----------------------------------------------------------------------------------------------


def test_a_flood_of_garbage_is_counted_and_reported_once_while_the_actor_answers(
    place: Provisioned, actors: Actors, bob: Bob, mallory: Member, caplog: pytest.LogCaptureFixture
) -> None:
    boss = start_boss(place, actors)
    assert soon(boss.call, "worker", "who") == "alice/boss"
    inbox = topology.inbox_key("bob")
    garbage: list[tuple[str, str, Any]] = [
        ("malformed", WHO, pika.BasicProperties(headers={}, user_id=mallory.user)),
        ("malformed", WORK, Raw(mallory.user, A_TIME_AFTER_THE_YEAR_9999)),
        ("forged", WHO, pika.BasicProperties(headers=mallory.call(from_="alice/boss"), user_id=mallory.user)),
        ("anonymous", WHO, pika.BasicProperties(headers=mallory.call())),
        ("misdirected", inbox, pika.BasicProperties(headers=mallory.call(), user_id=mallory.user)),
        ("too_large", WHO, pika.BasicProperties(headers=mallory.call(x="x" * 9000), user_id=mallory.user)),
        ("damaged", inbox, pika.BasicProperties(
            headers={"kind": "chunk", "from": "mallory/", "transfer": "t", "index": 7},
            user_id=mallory.user)),
    ]  # fmt: skip
    expected: Counter[str] = Counter()
    unconfirmed = mallory.connection.channel()
    with caplog.at_level(logging.ERROR, "roleml"):
        for number in range(FLOOD):
            reason, key, properties = garbage[number % len(garbage)]
            unconfirmed.basic_publish(topology.CALL, key, b"garbage", properties)
            expected[reason] += 1
            if number % 500 == 0:
                assert soon(boss.call, "worker", "who") == "alice/boss"
        wait_until(lambda: sum(bob.rejected.values()) >= FLOOD, 2 * DEADLINE_S)
    assert dict(bob.rejected) == expected
    lines = [record for record in caplog.records if record.name.startswith("roleml.messaging")]
    assert len(lines) == len(expected)  # one line for each reason
    assert soon(boss.call, "worker", "who") == "alice/boss"
    assert {bob.role.callers.get(timeout=DEADLINE_S) for _ in range(FLOOD // 500 + 2)} == {"alice/boss"}
    assert bob.role.callers.empty()


# -- queues and exchanges of others -----------------------------------------------------------------------

OWN_QUEUE, OWN_EXCHANGE = "q.mallory.x", "x.mallory.x"
DONE = "x.bob.worker.done"
QUEUES_OF_BOB = [
    topology.inbox_queue("bob"),
    topology.process_queue("bob", "0"),
    topology.wills_queue("bob", "0"),
    topology.dead_queue("bob"),
]
#: the codes of refusals: 403 for missing permissions, 405 for a queue locked by another connection
REFUSALS = {403, 405}


@pytest.mark.parametrize("operation", ["queue_declare", "basic_get", "queue_purge", "queue_delete"])
@pytest.mark.parametrize("queue_name", QUEUES_OF_BOB)
def test_queues_of_another_actor_cannot_be_used(
    place: Provisioned, bob: Bob, queue_name: str, operation: str
) -> None:
    assert place.refusal("mallory", operation, queue_name) in REFUSALS
    assert place.refusal("mallory", "queue_bind", queue_name, topology.PRESENCE, "bob.*") in REFUSALS


def test_queues_of_an_actor_that_has_not_started_cannot_be_taken(place: Provisioned) -> None:
    for queue_name in QUEUES_OF_BOB:
        assert place.refusal("mallory", "queue_declare", queue_name) == 403
    assert place.refusal("mallory", "exchange_declare", DONE, "fanout") == 403
    assert place.refusal("mallory", "exchange_declare", "rml.bounce", "topic") == 403


REFUSED: dict[str, tuple[str, tuple[Any, ...], dict[str, Any]]] = {
    "consume the calls of another": ("basic_consume", ("q.bob.worker.services", print), {}),
    "listen to all presence": ("queue_bind", (OWN_QUEUE, topology.PRESENCE, "#"), {}),
    "have all calls sent on": ("exchange_bind", (OWN_EXCHANGE, topology.CALL, "#"), {}),
    "have the calls of another sent on": ("exchange_bind", (OWN_EXCHANGE, topology.CALL, WHO), {}),
    "let dead messages pass for events of another": (
        "queue_declare", ("q.mallory.y",), {"arguments": {"x-dead-letter-exchange": DONE}},
    ),
    "let lost messages pass for events of another": (
        "exchange_declare", ("x.mallory.y", "fanout"), {"arguments": {"alternate-exchange": DONE}},
    ),
    "end the events of another": ("exchange_delete", (DONE,), {}),
    "unbind a listener of another": ("queue_unbind", ("q.alice.@process.0", DONE, ""), {}),
    "bind a listener of another": ("queue_bind", ("q.alice.@process.0", "x.mallory.x", ""), {}),
    "remove a shared exchange": ("exchange_delete", (topology.PRESENCE,), {}),
    "publish to the bounces": ("basic_publish", ("rml.bounce", "to.bob.@inbox", b""), {}),
}  # fmt: skip


@pytest.mark.parametrize("attack", REFUSED)
def test_the_broker_refuses_to(place: Provisioned, actors: Actors, bob: Bob, attack: str) -> None:
    boss = start_boss(place, actors)
    wait_until(lambda: bob.actor.has_subscribers("worker", "done"))
    connection = place.connect("mallory")
    connection.channel().queue_declare(OWN_QUEUE, durable=True)
    connection.channel().exchange_declare(OWN_EXCHANGE, "topic")
    connection.close()
    operation, arguments, options = REFUSED[attack]
    assert place.refusal("mallory", operation, *arguments, **options) in REFUSALS
    wait_until(lambda: boss.call_task("worker", "work", {"amount": 4}).result() and not boss.heard.empty())


# -- forbidden calls --------------------------------------------------------------------------------------


class Weights:
    """A model whose training lasts until the gate opens."""

    def __init__(self) -> None:
        self.value = 1.0
        self.gate = Gate()

    def get_params(self) -> float:
        return self.value

    def set_params(self, params: float) -> None:
        self.value = params

    def train(self, data: Any, **options: Any) -> dict[str, float]:
        self.gate.pass_through()
        self.value += 1
        return {}


def test_a_member_that_may_not_call_a_trainer_cannot_replace_its_model_during_a_run(
    place: Provisioned, actors: Actors
) -> None:
    model, boss, stranger = Weights(), Boss(), Boss()
    client = actors.make("bob", broker=place.url("bob"))
    client.add_role("trainer", EpochTrainer(), callers=["alice"])
    for name, value in (("model", model), ("dataset", [])):
        client.implement_element("trainer", name, ElementImplementation(impl=value))
    client.start()
    trainer = RoleInstanceID("bob", "trainer")
    actors.start("alice", {"boss": boss}, broker=place.url("alice"))
    actors.start("mallory", {"boss": stranger}, broker=place.url("mallory"))
    task = boss.call_task(trainer, "train")
    model.gate.entered()
    for channel, args in (("apply-update", {"update": -1000.0}), ("get-model", {})):
        with pytest.raises(CallerError, match=r"mallory/boss may not call bob/trainer\..*'callers'"):
            stranger.call(trainer, channel, args)
    with pytest.raises(CallerError, match=r"mallory/boss may not call bob/trainer\.train:"):
        stranger.call_task(trainer, "train").result(DEADLINE_S)
    model.gate.open()
    assert task.result(DEADLINE_S) == boss.call(trainer, "get-model") == 2.0
