"""The properties of a message as bytes, and back. Pure: no sockets.

pika does this for any properties, which is a large part of the work of a call. This file does it for the
usual ones: headers that are strings or small counts, a delivery mode, perhaps an expiration, a message id and
a user. The bytes are the same (AMQP 0-9-1, 4.2.5 and 4.2.6.1). All other properties are left to pika.
"""

from __future__ import annotations

import struct
from functools import lru_cache
from typing import Any

import pika
import pika.exceptions
from pika.spec import BasicProperties

_FLAGS, _SIZE = struct.Struct(">H"), struct.Struct(">I")
#: the flags, and the size of the headers
_START = struct.Struct(">HI")
#: the type of a header's value, and the size of a string or the value of a count
_VALUE = struct.Struct(">cI")
_MOST_COUNT = 2**31 - 1

_IGNORED = 0b11
_USUAL = (
    BasicProperties.FLAG_HEADERS
    | BasicProperties.FLAG_DELIVERY_MODE
    | BasicProperties.FLAG_MESSAGE_ID
    | BasicProperties.FLAG_USER_ID
)
_EXPIRING = _USUAL | BasicProperties.FLAG_EXPIRATION


class PropertiesToSend(BasicProperties):
    """The properties of a message of RoleML: only the usual ones may be set."""

    def encode(self) -> list[bytes]:
        headers: Any = self.headers
        try:
            table = b"".join(map(_header, headers, headers.values(), strict=True))
            before, after = _around_id(self.delivery_mode, self.expiration, self.user_id)
            message_id = _short(self.message_id)
        except TypeError, ValueError:
            return super().encode()
        start = _START.pack(_USUAL if self.expiration is None else _EXPIRING, len(table))
        return [start, table, before, message_id, after]


@lru_cache(1024, typed=True)  # only the ids differ from those of earlier messages
def _header(name: str, value: object) -> bytes:
    if type(value) is str:
        encoded = value.encode()
        return _short(name) + _VALUE.pack(b"S", len(encoded)) + encoded
    if type(value) is int and 0 <= value <= _MOST_COUNT:
        return _short(name) + _VALUE.pack(b"I", value)
    raise TypeError("neither a string nor a small count")


@lru_cache(256)
def _around_id(delivery_mode: int, expiration: str | None, user_id: str) -> tuple[bytes, bytes]:
    """Return the properties between the headers and the message id, and those after it."""
    return bytes((delivery_mode,)) + (b"" if expiration is None else _short(expiration)), _short(user_id)


def _short(text: Any) -> bytes:
    """Return a short string. Raises ``TypeError`` or ``ValueError`` if this is not one."""
    encoded = str.encode(text)
    return bytes((len(encoded),)) + encoded


class Properties(BasicProperties):
    """The properties of received messages, which no sender can use against their receiver.

    RabbitMQ ignores the two lowest bits of the flags, and delivers them as they were sent. To pika, one of
    them says that more flags follow, so it would read the rest at a wrong offset. A sender could forge the
    user whom the broker has checked, or make pika fail and end the connection again and again.

    pika uses this class once `pika.spec.props` names it.
    """

    def decode(self, encoded: bytes, offset: int = 0) -> BasicProperties:
        """Leave out headers that pika cannot read: the validation rejects a message without headers."""
        try:
            if self._decode_usual(encoded, offset):
                return self
        except IndexError, UnicodeDecodeError, struct.error:
            pass  # pika decides what this is
        (flags,) = _FLAGS.unpack_from(encoded, offset)
        if flags & _IGNORED:
            encoded, offset = _FLAGS.pack(flags & ~_IGNORED) + encoded[offset + _FLAGS.size :], 0
        try:
            return super().decode(encoded, offset)
        except pika.exceptions.ProtocolSyntaxError:  # such as lists in lists in lists
            start = offset + _FLAGS.size
            for text in (self.FLAG_CONTENT_TYPE, self.FLAG_CONTENT_ENCODING):
                if flags & text:
                    start += 1 + encoded[start]
            end = start + _SIZE.size + _SIZE.unpack_from(encoded, start)[0]
            return super().decode(encoded[:start] + _SIZE.pack(0) + encoded[end:], offset)

    def _decode_usual(self, encoded: bytes, offset: int) -> bool:
        """Read the usual properties. Return false unless each part ends exactly where it should."""
        flags, size = _START.unpack_from(encoded, offset)
        if flags != _USUAL and flags != _EXPIRING:
            return False
        at = offset + _START.size
        end, headers = at + size, {}
        while at < end:
            value_at = at + 1 + encoded[at]
            name = encoded[at + 1 : value_at].decode()
            kind, value = _VALUE.unpack_from(encoded, value_at)
            at = value_at + 5
            if kind == b"S":
                at += value
                value = encoded[value_at + 5 : at].decode()
            elif kind != b"I" or value > _MOST_COUNT:
                return False
            headers[name] = value
        id_at = end + 1 if flags == _USUAL else end + 2 + encoded[end + 1]
        user_at = id_at + 1 + encoded[id_at]
        if at != end or user_at + 1 + encoded[user_at] != len(encoded):
            return False
        self.headers, self.delivery_mode = headers, encoded[end]
        self.expiration = None if flags == _USUAL else encoded[end + 2 : id_at].decode()
        self.message_id, self.user_id = encoded[id_at + 1 : user_at].decode(), encoded[user_at + 1 :].decode()
        return True
