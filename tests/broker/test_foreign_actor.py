"""Mistakes of an actor in another language: each is logged with the wrong field, and harms nobody."""

from __future__ import annotations

import queue
import struct
import uuid
import zlib
from collections.abc import Iterator
from itertools import product
from unittest.mock import Mock

import msgpack
import pika
import pytest

import roleml.essentials as rml
from roleml.core.role.exceptions import HandlerError
from roleml.messaging.codec import Body, Codec
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.validation import Validator
from roleml.monitoring.problems import problems
from roleml.monitoring.survey import Surveyor
from tests.actors import DEADLINE_S, Actors, at, in_thread, wait_until
from tests.broker.client import channel_to

MISSING = object()
#: No header may have one of these values. A client in JavaScript leaves out a header that is `undefined`.
WRONG_VALUES = [MISSING, 1.5, None, ["1"], {"a": 1}, b"\xff"]


def tagged(tag, *parts):
    return [msgpack.ExtType(tag, b""), *parts]


def frame(form, *buffers, magic=b"RMLb", version=1, count=None, sizes=None):
    header = msgpack.packb(form)
    sizes = sizes or [len(header), *map(len, buffers)]
    count = len(buffers) if count is None else count
    return b"".join([magic, struct.pack(f"<HI{len(sizes)}Q", version, count, *sizes), header, *buffers])


def message(args, payloads=None):
    return tagged(33, "roleml.core.role.types:Message", args, payloads or {})


def with_array(*parts):
    return frame(message({}, {"array": tagged(64, *parts)}), bytes(8))


BODY = frame(message({"text": "good"}))
TO_BOB = {"id": "1", "from": "fred/worker", "to": "bob/host", "channel": "echo"}
SERVICE, TASK = "to.bob.host.service.echo", "to.bob.host.task.work"
EVENT = {"kind": "event", "id": "", "from": "fred/worker", "to": "/", "channel": "news", "sequence": 1}
CHUNK = {"kind": "chunk", "from": "fred/", "transfer": "t", "index": 0, "crc": zlib.crc32(BODY)}
PRESENCE = {"kind": "presence", "actor": "fred", "state": "ready", "boot": "1"}
OPTIONAL = ["sequence", "answer", "seal", "trace", "key", "boot"]
#: the exchange, the routing key, the required headers, and the names of optional ones
MESSAGES = {
    "service": ("rml.call", SERVICE, {**TO_BOB, "kind": "service"}, OPTIONAL),
    "task": ("rml.call", TASK, {**TO_BOB, "kind": "task", "channel": "work"}, ["crashes", "requeued"]),
    "cancel": ("rml.call", TASK, {**TO_BOB, "kind": "cancel", "channel": "work"}, ["key"]),
    "control": ("rml.call", "to.bob.@inbox", {**TO_BOB, "kind": "control"}, ["boot"]),
    "result": ("rml.call", "to.bob.@inbox", {**TO_BOB, "kind": "result", "answer": "value"}, ["sequence"]),
    "event": ("x.fred.worker.news", "", EVENT, []),
    "presence": ("rml.presence", "fred.ready", PRESENCE, []),
    "chunk of a task": ("rml.call", TASK, CHUNK, []),
    "chunk of a service": ("rml.call", "to.bob.@process", CHUNK, []),
}


class Host(rml.Role):
    def __init__(self):
        super().__init__()
        self.handled = queue.SimpleQueue()

    @rml.Service()
    def echo(self, caller, args, payloads):
        self.handled.put(args)
        return args["text"]

    @rml.Task()
    def work(self, caller, args, payloads):
        self.handled.put(args)

    def on_news(self, source, args, payloads):
        self.handled.put(args)


class Foreign:
    """The actor fred, written with an AMQP client alone."""

    def __init__(self, channel):
        self._channel = channel
        channel.confirm_delivery()
        channel.exchange_declare("x.fred.worker.news", "fanout")
        channel.queue_declare("q.fred.all", exclusive=True)
        channel.queue_bind("q.fred.all", "rml.call", "to.fred.#")

    def send(self, exchange, key, headers, body=BODY):
        given = {name: value for name, value in headers.items() if value is not MISSING}
        self._channel.basic_publish(exchange, key, body, pika.BasicProperties(headers=given))

    def receive(self, kind):
        """Return the headers and the content of the next message of this kind."""
        found = []

        def has_arrived():
            _, properties, body = self._channel.basic_get("q.fred.all", auto_ack=True)
            if properties is not None and properties.headers["kind"] == kind:
                found.append((properties.headers, Codec().decode(Body.from_frame(body))))
            return found

        wait_until(has_arrived)
        return found[0]

    def answer(self, kind, body, **changes):
        request, _ = self.receive(kind)
        headers = {**request, "kind": "result", "from": request["to"], "to": request["from"]}
        self.send("rml.call", "to.bob.@inbox", {**headers, "answer": "value", **changes}, body)


@pytest.fixture
def actors(broker_url: str) -> Iterator[Actors]:
    actors = Actors()
    actors.broker = broker_url
    yield actors
    actors.stop()


@pytest.fixture
def host(actors):
    role = Host()
    actors.start("bob", {"host": role})
    return role


@pytest.fixture
def fred(broker_url, host):
    """Fred, to whose event the host has subscribed."""
    with channel_to(broker_url) as channel:
        fred = Foreign(channel)
        subscribing = in_thread(host.subscribe, at("fred/worker"), "news", host.on_news)
        fred.answer("control", frame(0), boot="1")
        subscribing.result(DEADLINE_S)
        yield fred


def wait_for_log(caplog, text):
    """Wait for a line with this text, and forget it. No line may report an exception of RoleML itself."""
    wait_until(lambda: text in caplog.text or "Traceback" in caplog.text, 60)
    assert "Traceback" not in caplog.text
    caplog.clear()


def check_unharmed(fred, host):
    """Check that each queue of the host still delivers, and that its handlers get only these messages."""
    for kind in ("service", "task", "event"):
        exchange, key, headers, _ = MESSAGES[kind]
        fred.send(exchange, key, headers | {"id": f"last {kind}"}, frame(message({"text": kind})))
        assert host.handled.get(timeout=DEADLINE_S) == {"text": kind}


@pytest.fixture
def each_rejection_logged(monkeypatch):
    monkeypatch.setattr(Validator, "reject", lambda *_: True)


@pytest.mark.usefixtures("each_rejection_logged")
def test_each_wrong_header_is_logged_by_its_name(fred, host, caplog):
    for (exchange, key, required, optional), wrong in product(MESSAGES.values(), WRONG_VALUES):
        for name in [*required, *(() if wrong is MISSING else optional)]:
            own_transfer = {"transfer": uuid.uuid4().hex} if "transfer" in required else {}
            fred.send(exchange, key, {**required, **own_transfer, name: wrong})
            wait_for_log(caplog, f"header {name!r}")
    check_unharmed(fred, host)


@pytest.mark.parametrize("kind", ["service", "task", "result", "event"])
def test_a_wrong_reference_to_chunks_is_logged_by_its_header(fred, host, caplog, kind):
    exchange, key, headers, _ = MESSAGES[kind]
    for name, reference in {"transfer": (7, len(BODY)), "size": ("t", len(BODY) + 0.5)}.items():
        fred.send(exchange, key, headers | {"id": name, "transfer": reference[0], "size": reference[1]}, b"")
        wait_for_log(caplog, f"header {name!r}")
    check_unharmed(fred, host)


def test_a_mistake_is_logged_once_and_hides_no_other(fred, host, caplog):
    exchange, key, headers, _ = MESSAGES["service"]
    for change in 3 * [{"id": 1}, {"channel": MISSING}]:
        fred.send(exchange, key, headers | change)
    check_unharmed(fred, host)
    assert caplog.text.count("header 'id' is int, not text") == 1
    assert caplog.text.count("header 'channel' is missing") == 1


#: by the text of their errors
WRONG_BODIES = {
    "shorter than its own prefix": b"",
    "this is not a RoleML frame": frame(message({}), magic=b"JSON"),
    "the frame has version 256": frame(message({}), version=256),
    "cannot list 1000 buffers": frame(message({}), count=1000),
    "the frame announces 19 bytes": frame(message({}), sizes=[1]),
    "the frame announces 29 bytes": frame(None, bytes(8), sizes=[1, 2]),
    "it cannot be a list": frame([{}, {}]),
    "args must map names to values": frame(message(None)),
    "has the fields args, payloads; got 1": frame(message({})[:-1]),
    "Message is not registered here": frame(tagged(33, "Message", {}, {})),
    "type tag 99 is unknown": frame(message({"a": tagged(99)})),
    "the dtype float32 is unknown": with_array("float32", [2], 0),
    "the shape of an array is not made of sizes": with_array("<f4", [2.0], 0),
    "the shape of an array is not a short list": with_array("<f4", 2, 0),
    "an array of shape (3,) does not fill 8 bytes": with_array("<f4", [3], 0),
    "there is no buffer a float": with_array("<f4", [2], 0.0),
    "type tag 64 has wrong parts": with_array("<f4", [2]),
    "1 of 1 buffers belong to no value": frame(message({}), bytes(8)),
}


@pytest.mark.usefixtures("each_rejection_logged")
@pytest.mark.parametrize("kind", ["service", "task", "event"])
def test_a_wrong_body_is_logged_and_its_caller_is_told(fred, host, caplog, kind):
    exchange, key, headers, _ = MESSAGES[kind]
    for text, body in WRONG_BODIES.items():
        fred.send(exchange, key, headers | {"id": text}, body)
        wait_for_log(caplog, text)
        if kind != "event":
            assert text in fred.receive("result")[1][1]
    check_unharmed(fred, host)


@pytest.mark.parametrize("kind", ["service", "task"])
def test_a_malformed_result_fails_its_call(fred, host, kind):
    def call():
        if kind == "service":
            return host.call(at("fred/worker"), "ask")
        return host.call_task(at("fred/worker"), "ask").result()

    for text, body, changes in [
        ("header 'answer' is missing", frame(1), {"answer": MISSING}),
        ("header 'answer' is not one of value, failure", frame(1), {"answer": "error"}),
        ("header 'sequence'", frame(1), {"sequence": 1.5}),
        ("header 'to' is not actor/endpoint", frame(1), {"to": "bob"}),
        ("this is not a RoleML frame", b'{"answer": "in JSON"}', {}),
        ("type tag 99 is unknown", frame(tagged(99)), {}),
        ("a tuple of four strings", frame(["failed", "text", "", ""]), {"answer": "failure"}),
    ]:
        calling = in_thread(call)
        fred.answer(kind, body, **changes)
        with pytest.raises(HandlerError, match=text):
            calling.result(DEADLINE_S)


def test_a_malformed_result_of_another_actor_fails_no_call(fred, host):
    calling = in_thread(host.call, at("fred/worker"), "ask")
    request, _ = fred.receive("service")
    result = {**request, "kind": "result", "from": "fred/worker", "to": "bob/host"}
    fred.send("rml.call", "to.bob.@inbox", result | {"from": "george/worker"}, frame(1))
    fred.send("rml.call", "to.bob.@inbox", result | {"answer": "value"}, frame(2))
    assert calling.result(DEADLINE_S) == 2


def test_an_actor_without_reports_is_online_and_raises_no_alarm(fred, host):
    api = Mock(alarms=list, get=Mock(side_effect=MsgConnectionError("no management plugin")))
    surveying = in_thread(Surveyor("bob", host.base.reports_of, api, "app", ["fred"]).look, DEADLINE_S)
    fred.answer("control", frame(tagged(8, "refused", "no reports", "", "")), answer="failure")
    survey = surveying.result(DEADLINE_S)
    assert survey.actors["fred"].presence == "online"
    assert not list(problems(survey))


class Follower(rml.Role):
    def __init__(self):
        super().__init__()
        self.changes = queue.SimpleQueue()

    @rml.MemberHandler("worker")
    def on_change(self, member, change):
        self.changes.put(change)


@pytest.mark.parametrize("body", [frame(None), frame([1.5]), frame(tagged(99))], ids=["nil", "float", "tag"])
def test_a_member_with_a_malformed_answer_is_not_in_service(fred, actors, caplog, body):
    follower = Follower()
    actors.start("carol", {"follower": follower}, relationships={"worker": ["fred/worker"]})
    request, _ = fred.receive("control")
    result = {**request, "kind": "result", "from": request["to"], "to": request["from"], "answer": "value"}
    fred.send("rml.call", "to.carol.@inbox", result, body)
    wait_for_log(caplog, "cannot read the answer of fred to 'in-service'")
    assert [follower.changes.get(timeout=DEADLINE_S) for _ in range(2)] == ["joined", "lost"]
