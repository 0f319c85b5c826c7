"""This version reads and writes the recorded messages of 1.0.0, which other implementations rely on."""

from __future__ import annotations

import json
import re

import pytest

from roleml.core.actor import reports
from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Failure, Kind
from roleml.messaging.rabbitmq.chunks import Chunks
from roleml.messaging.rabbitmq.validation import Delivery, Validator
from tests.programs import ROOT
from tests.released.record_protocol import describe, load_body, record_conversations

VECTORS = json.loads((ROOT / "docs/reference/protocol-vectors.json").read_text(encoding="utf-8"))
VALUES = [
    pytest.param(each, id=each["name"], marks=[pytest.mark.extra] if "torch" in each["name"] else [])
    for each in VECTORS["values"]
]
#: The values of these headers depend on chance or on the clock.
VARYING_HEADERS = {"id", "transfer", "boot", "overdue", "cost"}
#: The bodies of these controls have numbers from the clock, or the state of a process.
VARYING_CONTROLS = {"subscribe", "unsubscribe", "report"}


def as_json(value):
    """Return the meaning as text, in which 1, 1.0 and true differ."""
    return json.dumps(describe(value))


def test_the_vectors_are_those_of_the_first_stable_release():
    assert VECTORS["release"] == "1.0.0"


@pytest.mark.parametrize("vector", VALUES)
def test_a_recorded_value_has_its_meaning_and_is_written_again_as_it_was(vector):
    frame = load_body(vector)
    value = Codec().decode(Body.from_frame(frame))
    assert as_json(value) == json.dumps(vector["meaning"])
    assert Codec().encode(value).to_frame() == frame


def validate(message):
    """Check a message as its receiver does with a user for each actor. Return its envelope, if it has one."""
    headers, key = message["headers"], message["routing_key"]
    sender = headers.get("actor") or headers["from"].partition("/")[0]
    receiver = key.split(".")[1] if key.startswith("to.") else "server"
    delivery = Delivery(message["exchange"], key, f"app.{sender}", headers, len(load_body(message)))
    return Validator(receiver, identity="app").check(delivery)


@pytest.mark.parametrize("conversation", dict.fromkeys(each["conversation"] for each in VECTORS["messages"]))
def test_recorded_messages_are_accepted_and_have_their_meaning(conversation):
    chunks = Chunks({"client", "server"})
    for message in VECTORS["messages"]:
        headers, frame = message["headers"], load_body(message)
        is_for_broker = headers["kind"] == "ping" or "CC" in headers
        if message["conversation"] != conversation or is_for_broker:
            continue
        envelope = validate(message)
        if envelope is None:
            if "transfer" in headers:
                chunks.add(headers["from"].removesuffix("/"), headers, frame)
            continue
        route = envelope.kind.value, envelope.id, "/".join(envelope.source), "/".join(envelope.target)
        assert route == (headers["kind"], headers["id"], headers["from"], headers["to"])
        assert (envelope.channel, envelope.sequence) == (headers["channel"], headers.get("sequence", 0))
        if "question" in headers:
            continue
        if "transfer" in headers:
            frame = chunks.take_complete(envelope.source[0], headers).data.frame()
        value = Codec().decode(Body.from_frame(frame))
        assert as_json(value) == json.dumps(message["meaning"])
        if headers.get("answer") == "failure":
            assert Failure.of_parts(value).parts() == value
        elif (envelope.kind, envelope.channel) == (Kind.RESULT, "report"):
            assert reports._checked("client", value)
    assert not len(chunks)


def without_connection_ids(text):
    return re.sub(r"(@process|@wills)\.[0-9a-f]{8}", r"\1", text)


def stable_headers(headers):
    """Return headers with only the types of varying values."""
    varying = VARYING_HEADERS | {"arrived"} | ({"key"} if headers.get("channel") == "subscribe" else set())
    stable = {name: type(value) if name in varying and value else value for name, value in headers.items()}
    if "event" in stable:
        stable["event"] = stable_headers(stable["event"])
    return stable


def stable_body(message):
    """Return the body, or else the part of its meaning that is always the same."""
    headers, meaning = message["headers"], message.get("meaning")
    if headers.get("answer") == "failure":  # its text may improve
        return meaning["$"], meaning["items"][0], len(meaning["items"])
    if "question" in headers:
        return re.sub(r"^[0-9a-f]+-\d+", "", meaning)
    if headers.get("channel") in VARYING_CONTROLS and isinstance(meaning, dict):
        return re.sub(r"\d+", "", json.dumps(meaning)) if "$" in meaning else "a report"
    return load_body(message)


def stable_form(message):
    properties = message["properties"]
    headers = dict(message["headers"])
    if headers["kind"] != "presence":
        headers.pop("boot", None)  # optional, and new since 1.0.0
    return {
        "route": (message["exchange"], without_connection_ids(message["routing_key"]), message["mandatory"]),
        "properties": (sorted(properties), properties.get("delivery_mode"), properties.get("expiration")),
        "headers": stable_headers(headers),
        "body": stable_body(message),
    }


def test_actors_still_publish_and_declare_what_was_recorded(broker_url, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    recording = record_conversations(broker_url)
    for vector in VECTORS["messages"]:
        conversation, kind = vector["conversation"], vector["headers"]["kind"]
        today = [
            stable_form(each)
            for each in recording.messages
            if each["headers"]["kind"] == kind and (kind == "ping" or each["conversation"] == conversation)
        ]
        assert stable_form(vector) in today, f"a {kind} of the conversation {conversation!r} has changed"
    declared = {without_connection_ids(json.dumps(each, sort_keys=True)) for each in recording.declarations}
    for vector in VECTORS["declarations"]:
        assert without_connection_ids(json.dumps(vector, sort_keys=True)) in declared
