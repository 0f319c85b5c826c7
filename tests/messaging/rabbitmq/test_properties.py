"""Message properties, as they are written and read."""

from __future__ import annotations

import struct
from typing import Any

import pika
import pika.frame
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from roleml.messaging.rabbitmq.properties import Properties, PropertiesToSend

CLASS, WEIGHT, BODY_BYTES = 60, 0, 10


def read(encoded: bytes) -> pika.BasicProperties:
    """Decode properties like a pika connection does."""
    content = struct.pack(">HHQ", CLASS, WEIGHT, BODY_BYTES) + encoded
    head = struct.pack(">BHL", pika.spec.FRAME_HEADER, 1, len(content))
    _, header = pika.frame.decode_frame(head + content + bytes((pika.spec.FRAME_END,)))
    assert isinstance(header, pika.frame.Header)
    assert isinstance(header.properties, Properties)
    assert header.body_size == BODY_BYTES
    return header.properties


def with_table(table: bytes, kind: str | None = None) -> bytes:
    """Encode properties with these headers, a message id and a user. ``kind`` adds a header at the begin."""
    properties = pika.BasicProperties(content_type=kind, headers={}, message_id="m", user_id="u")
    encoded = b"".join(properties.encode())
    start = 2 if kind is None else 3 + len(kind)
    return encoded[:start] + struct.pack(">I", len(table)) + table + encoded[start + 4 :]


def lists(depth: int) -> bytes:
    value = b"V"
    for _ in range(depth):
        value = b"A" + struct.pack(">I", len(value)) + value
    return b"\1x" + value


@pytest.mark.parametrize("kind", [None, "text/plain"])
@pytest.mark.parametrize("table", [lists(33), lists(5000), b"\1x?"], ids=["deep", "deeper", "unknown type"])
def test_only_unreadable_headers_are_left_out(table: bytes, kind: str | None) -> None:
    properties = read(with_table(b"\1at\1" + table, kind))
    assert properties.headers == {}
    assert (properties.message_id, properties.user_id, properties.content_type) == ("m", "u", kind)


@pytest.mark.parametrize("bits", [0, 1, 2, 3])
def test_flags_that_a_broker_ignores_are_ignored(bits: int) -> None:
    encoded = with_table(b"\1xt\1")
    properties = read(bytes((encoded[0], encoded[1] | bits)) + encoded[2:])
    assert (properties.headers, properties.message_id, properties.user_id) == ({"x": True}, "m", "u")


VALUES = st.text(max_size=20) | st.integers(-(2**33), 2**33) | st.booleans() | st.lists(st.text(max_size=3))
USUAL = st.fixed_dictionaries(
    {
        "headers": st.dictionaries(st.text(max_size=8), VALUES, max_size=4),
        "delivery_mode": st.sampled_from([1, 2]),
        "expiration": st.sampled_from([None, "", "60000"]),
        "message_id": st.text(max_size=20),
        "user_id": st.text(max_size=20),
    }
)
CALL = {
    "headers": {"kind": "service", "to": "é/b", "sequence": 7},
    "delivery_mode": 1,
    "expiration": "60000",
    "message_id": "m-1",
    "user_id": "app.alice",
}


@given(USUAL)
@example(CALL)
@example(CALL | {"headers": {"a": 1, "b": 2**31 - 1}})
@example(CALL | {"headers": {"a": True, "b": 2**31}})
def test_properties_are_written_like_pika_does_and_read_again(fields: dict[str, Any]) -> None:
    encoded = b"".join(PropertiesToSend(**fields).encode())
    assert encoded == b"".join(pika.BasicProperties(**fields).encode())
    assert vars(read(encoded)) == vars(pika.BasicProperties(**fields))


def test_a_name_that_is_too_long_is_the_error_of_pika() -> None:
    with pytest.raises(pika.exceptions.ShortStringTooLong):
        PropertiesToSend(**CALL | {"headers": {"x" * 256: ""}}).encode()


def test_the_usual_properties_are_not_left_to_pika(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(pika.BasicProperties, "encode")
    monkeypatch.delattr(pika.BasicProperties, "decode")
    assert vars(read(b"".join(PropertiesToSend(**CALL).encode()))).items() >= CALL.items()


@pytest.mark.parametrize("expiration", [None, "60000"])
def test_damaged_properties_are_read_like_pika_does_or_left_to_it(expiration: str | None) -> None:
    whole = b"".join(PropertiesToSend(**CALL | {"expiration": expiration}).encode())
    damaged = [whole[:end] for end in range(len(whole))] + [whole + b"x"]
    damaged += [whole[:at] + bytes((n,)) + whole[at + 1 :] for at in range(len(whole)) for n in range(256)]
    accepted = 0
    for encoded in damaged:
        ours = Properties()
        try:
            is_usual = ours._decode_usual(encoded, 0)
        except IndexError, UnicodeDecodeError, struct.error:
            continue
        if is_usual:
            accepted += 1
            assert vars(ours) == vars(pika.BasicProperties().decode(encoded)), encoded
    assert 0 < accepted < len(damaged)
