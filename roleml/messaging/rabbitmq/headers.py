"""The headers of a message: an envelope as AMQP headers, and back. Pure: no sockets, no state.

All header values are strings or integers; AMQP tables carry no Python floats.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.messaging.envelope import Address, Answer, Envelope, Kind
from roleml.messaging.filters import Stamps
from roleml.messaging.rabbitmq.properties import Properties
from roleml.shared.accounting.notes import note_from_text, note_to_text
from roleml.shared.printable import printable

__all__ = [
    "FOLLOWS",
    "PLAIN",
    "MalformedError",
    "Properties",
    "envelope_of",
    "headers_of",
    "stamp_headers",
    "stamps_in",
]

#: Limits for a text, and for ``actor/endpoint``. Both are used in routing keys and short strings of AMQP,
#: which have at most 255 bytes.
MAX_TEXT_BYTES, MAX_ADDRESS_BYTES = 255, 240
#: The header of a service request with the id of the task that it follows: see `call_order`.
FOLLOWS = "follows"
#: The headers of a message that consists of its envelope and a body.
PLAIN = frozenset(
    {"kind", "id", "from", "to", "channel", "sequence", "answer", "seal", "trace", "key", "cost"}
    | {"boot", "checkpoint", FOLLOWS}
)
_KINDS = {kind.value: kind for kind in Kind}
_ANSWERS = {answer.value: answer for answer in Answer}


class MalformedError(ValueError):
    """The headers are not those of an envelope."""

    #: the name of the header, if a single one is missing or wrong
    header = ""


def wrong_header(name: str, problem: str) -> MalformedError:
    """Return the error for one header, whose `problem` is a text such as "is missing"."""
    error = MalformedError(f"header {name!r} {problem}")
    error.header = name
    return error


def wrong_type(headers: Mapping[str, Any], **types: type) -> MalformedError:
    """Return the error for the first header that lacks its type, `str` or `int`. There must be one."""
    name = next(name for name, kind in types.items() if not isinstance(headers.get(name), kind))
    if name not in headers:
        return wrong_header(name, "is missing")
    expected = "text" if types[name] is str else "an integer"
    return wrong_header(name, f"is {type(headers[name]).__name__}, not {expected}")


def headers_of(envelope: Envelope) -> dict[str, Any]:
    headers: dict[str, Any] = {
        "kind": envelope.kind.value,
        "id": envelope.id,
        "from": "/".join(envelope.source),
        "to": "/".join(envelope.target),
        "channel": envelope.channel,
    }
    if envelope.sequence:
        headers["sequence"] = envelope.sequence
    if envelope.answer is not None:
        headers["answer"] = envelope.answer.value
    if envelope.seal:
        headers["seal"] = envelope.seal
    if envelope.trace:
        headers["trace"] = envelope.trace
    if envelope.key:
        headers["key"] = envelope.key
    if envelope.note is not None:
        headers["cost"] = note_to_text(envelope.note)
    if envelope.incarnation:
        headers["boot"] = envelope.incarnation
    if envelope.checkpoint:
        headers["checkpoint"] = envelope.checkpoint
    return headers


def stamp_headers(stamps: Stamps) -> dict[str, str]:
    """Return the stamps of an event as headers that a headers exchange can match, apart from the others."""
    return {f"a.{name}": text for name, text in stamps.items()}


def stamps_in(headers: Mapping[str, Any]) -> dict[str, str]:
    """Return the stamps that `stamp_headers` made."""
    return {name[2:]: text for name, text in headers.items() if name.startswith("a.")}


def envelope_of(
    headers: Mapping[str, Any] | None,
    kind: Kind | None = None,
    source: Address = ("", ""),
    target: Address = ("", ""),
) -> Envelope:
    """Return the envelope of a message. If ``kind`` is given, its route has been read already.

    Raises:
        MalformedError: a part is missing, or of a wrong type.
    """
    if headers is None:
        raise MalformedError("there are no headers")
    try:
        if kind is None:
            kind = _choice(headers, "kind", _KINDS)
            source, target = _address(headers, "from"), _address(headers, "to")
            _label(headers, "channel")
        return Envelope(
            kind,
            _label(headers, "id"),
            source,
            target,
            headers["channel"],
            _count(headers, "sequence") if "sequence" in headers else 0,
            _choice(headers, "answer", _ANSWERS) if kind is Kind.RESULT or "answer" in headers else None,
            _text(headers, "seal") if "seal" in headers else "",
            _text(headers, "trace") if "trace" in headers else "",
            _text(headers, "key") if "key" in headers else "",
            note_from_text(headers["cost"]) if "cost" in headers else None,
            _label(headers, "boot") if "boot" in headers else "",
            _count(headers, "checkpoint") if "checkpoint" in headers else 0,
        )
    except KeyError as e:
        raise wrong_header(e.args[0], "is missing") from None


def _choice[T](headers: Mapping[str, Any], name: str, choices: Mapping[str, T]) -> T:
    value = headers[name]
    if type(value) is str and value in choices:
        return choices[value]
    raise wrong_header(name, f"is not one of {', '.join(choices)}")


def _text(headers: Mapping[str, Any], name: str) -> str:
    value = headers[name]
    if not isinstance(value, str):
        raise wrong_type(headers, **{name: str})
    if _nbytes(value) > MAX_TEXT_BYTES:
        raise wrong_header(name, f"is longer than {MAX_TEXT_BYTES} bytes")
    return value


def _label(headers: Mapping[str, Any], name: str) -> str:
    """Return a text, after a check for control characters, since errors and logs contain it."""
    value = headers[name]
    if type(value) is str and value.isprintable() and 4 * len(value) <= MAX_TEXT_BYTES:
        return value  # nearly always
    value = _text(headers, name)
    if printable(value) != value:
        raise wrong_header(name, "has control characters")
    return value


def _nbytes(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode(errors="surrogatepass"))


def _address(headers: Mapping[str, Any], name: str) -> tuple[str, str]:
    actor, separator, endpoint = _label(headers, name).partition("/")
    if not separator or "/" in endpoint:
        raise wrong_header(name, "is not actor/endpoint")
    if _nbytes(actor) + _nbytes(endpoint) > MAX_ADDRESS_BYTES:
        raise wrong_header(name, f"is longer than {MAX_ADDRESS_BYTES} bytes")
    return actor, endpoint


def _count(headers: Mapping[str, Any], name: str) -> int:
    value = headers[name]
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise wrong_header(name, "is not an integer of at least 0")
    return value
