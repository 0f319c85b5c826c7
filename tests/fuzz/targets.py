"""Fuzzing targets: one function for each place that reads bytes from the network.

A target accepts any bytes, and returns ``None``. It raises `Violation` or another error if a promise is
violated: Readers raise only documented errors. Received data runs no code. Memory is in proportion to the
input. A decoded value can be encoded again, to an equal value. `checked` adds the checks for all targets.
"""

from __future__ import annotations

import dataclasses
import enum
import struct
import sys
import traceback
import tracemalloc
import zlib
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import numpy as np
import torch

from roleml.core.actor.conditions import OPERATORS, Condition, check_conditions
from roleml.core.actor.value_version import ValueVersion
from roleml.messaging.codec import MAX_DEPTH, Body, Codec, register_dataclass, register_named_tuple
from roleml.messaging.codec.patches import Patch, apply_patch
from roleml.messaging.codec.types import load_row
from roleml.messaging.codec.versions import History
from roleml.messaging.envelope import Envelope, Failure
from roleml.messaging.exceptions import DecodeError, EncodeError
from roleml.messaging.filters import filter_of, passes, stamps_of
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.chunks import Chunks, TransferError
from roleml.messaging.rabbitmq.headers import MalformedError, envelope_of, headers_of
from roleml.messaging.rabbitmq.properties import Properties
from roleml.messaging.rabbitmq.validation import Delivery, RejectedError, Validator
from roleml.messaging.signing import Seals
from roleml.shared import spool
from roleml.shared.collections.frozen import OrderedFrozenSet

__all__ = ["TARGETS", "Violation", "checked"]

Target = Callable[[bytes], None]

#: A header of 4 KiB may announce nested lists that it does not contain: see CHECKED_BYTES of the codec.
MEMORY_BYTES, MEMORY_FACTOR = 48 << 20, 1000
#: errors for incomplete properties, which a broker never sends
CUT_SHORT = (IndexError, struct.error)


class Violation(AssertionError):
    """A promise was violated."""


# -- classes of an application ----------------------------------------------------------------------------


@register_named_tuple
class Address(NamedTuple):
    actor: str
    role: str


@register_dataclass
@dataclasses.dataclass
class Report:
    loss: float
    where: Any = None


class Phase(enum.Enum):
    TRAIN = "train"
    TEST = "test"


class Right(enum.Flag):
    READ = 1
    WRITE = 2


# -- checks for all targets -------------------------------------------------------------------------------

_RUNS_CODE = frozenset(
    ("pickle.find_class", "exec", "compile", "import", "os.system", "os.exec", "os.posix_spawn", "os.fork",
     "subprocess.Popen", "ctypes.dlopen", "socket.connect", "open", "os.remove", "os.rename")
)  # fmt: skip
_CREATES_SPOOL_FILE = spool._create_file.__code__
_watching, _ran = [False], list[str]()


def _audit(event: str, arguments: tuple[Any, ...]) -> None:
    if _watching[0] and event in _RUNS_CODE and not _is_creating_spool_file():
        _ran.append(f"{event} {arguments!r}"[:200])


def _is_creating_spool_file() -> bool:
    """Tell whether a large body is getting its file. That function has no arguments to influence."""
    return any(frame.f_code is _CREATES_SPOOL_FILE for frame, _ in traceback.walk_stack(sys._getframe()))


@contextmanager
def _nothing_runs() -> Iterator[None]:
    if _audit not in _hooked:
        sys.addaudithook(_audit)
        _hooked.append(_audit)
    _ran.clear()
    _watching[0] = True
    try:
        yield
    finally:
        _watching[0] = False
    if _ran:
        raise Violation(f"bytes from the wire ran code: {_ran}")


_hooked: list[Any] = []


def checked(target: Target, data: bytes) -> None:
    """Run a target, and check that it runs no code and uses memory in proportion to the input."""
    limit = MEMORY_BYTES + MEMORY_FACTOR * len(data)
    traced = tracemalloc.is_tracing()
    if not traced:
        tracemalloc.start()
    try:
        before, _ = tracemalloc.get_traced_memory()
        tracemalloc.reset_peak()
        with _nothing_runs():
            target(data)
        taken = tracemalloc.get_traced_memory()[1] - before
    finally:
        if not traced:
            tracemalloc.stop()
    if taken > limit:
        raise Violation(f"{len(data)} bytes took {taken} bytes of memory, more than {limit}")


# -- bodies -----------------------------------------------------------------------------------------------

codec = Codec()
for code in (64, 80, 127):  # this imports numpy, torch and pickle
    load_row(code)
codec.decode(codec.encode([np.zeros(1), torch.zeros(1)]).snapshot())  # this imports some of their modules


def frame(data: bytes) -> None:
    """Decode a body from its frame: header and buffers."""
    try:
        body = Body.from_frame(data)
    except DecodeError:
        return
    if body.to_frame() != data:
        raise Violation("a frame changes when it is read and written again")
    _decode(body)


def header(data: bytes) -> None:
    """Decode a header without buffers, and with some that it may refer to."""
    _decode(Body(data))
    _decode(Body(data, (memoryview(b"\x01\x02\x03\x04"), memoryview(bytes(16)))))


def _decode(body: Body) -> None:
    try:
        value = codec.decode(body)
    except DecodeError as e:
        if len(str(e)) > 1000:
            raise Violation(f"an error of {len(str(e))} characters") from e
        return
    try:
        again = codec.encode(value)
    except EncodeError as e:
        if f"deeper than {MAX_DEPTH} levels" not in str(e):
            raise Violation(f"a decoded value cannot be encoded: {e}") from e
        return
    copy = codec.decode(Body.from_frame(again.to_frame()))
    if described(copy) != described(value):
        raise Violation(f"{value!r:.200} becomes {copy!r:.200}")
    with suppress(ValueError):
        Failure.of_parts(value)


def described(value: Any) -> Any:
    """Convert a value to plain data that is equal only for identical values, including NaN and -0.0."""
    kind = type(value)
    name = f"{kind.__module__}.{kind.__qualname__}"
    if isinstance(value, enum.Enum):
        return name, str(value._name_)
    if isinstance(value, torch.Tensor):
        flat = value.contiguous().reshape(-1)
        return name, str(value.dtype), tuple(value.shape), bytes(flat.view(torch.uint8).numpy().data)
    if isinstance(value, np.ndarray | np.generic):
        return name, repr(value.dtype), value.shape, value.tobytes()
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return name, [described(getattr(value, field.name)) for field in dataclasses.fields(value)]
    if kind in (set, frozenset):
        return name, sorted(map(repr, map(described, value)))
    if kind is deque:
        return name, value.maxlen, [described(each) for each in value]
    if kind in (dict, OrderedDict, Counter):
        pairs = [(described(key), described(each)) for key, each in value.items()]
        return name, pairs, described(vars(value)) if kind is OrderedDict else None
    if kind is int:
        return name, hex(value)
    if kind is float:
        return name, struct.pack(">d", value)
    if kind is complex:
        return name, struct.pack(">dd", value.real, value.imag)
    if isinstance(value, list | tuple | OrderedFrozenSet):
        return name, [described(each) for each in value]
    return name, repr(value)


# -- headers ----------------------------------------------------------------------------------------------

ME, APPLICATION = "bob", "app"
EXCHANGES = (
    topology.CALL, topology.PRESENCE, "rml.bounce", "", "x.alice.boss.done", "x.mallory.boss.done",
)  # fmt: skip
KEYS = (
    "to.bob.worker.service.who", "to.bob.worker.task.work", "to.bob.@inbox", "alice.ready", "alice.lost", "",
)  # fmt: skip


def properties(data: bytes) -> None:
    """Decode the properties of a message, and validate them.

    The first two bytes choose the exchange and the routing key.
    """
    if len(data) < 2:
        return
    exchange, key = EXCHANGES[data[0] % len(EXCHANGES)], KEYS[data[1] % len(KEYS)]
    try:
        found = Properties().decode(data[2:])
    except CUT_SHORT:
        return
    headers = found.headers or {}
    delivery = Delivery(exchange, key, found.user_id, headers, 10)
    for identity in (APPLICATION, None):
        try:
            envelope = Validator(ME, identity=identity).check(delivery)
        except RejectedError as e:
            if len(str(e)) > 1000:
                raise Violation(f"a rejection of {len(str(e))} characters") from e
            continue
        claimed = headers["actor" if headers.get("kind") == "presence" else "from"].partition("/")[0]
        put_back = found.user_id == topology.user_of(APPLICATION, ME) and headers.get("kind") == "task"
        if identity and found.user_id != topology.user_of(identity, claimed) and not put_back:
            raise Violation(f"user {found.user_id!r} passed for {claimed!r}")
        if envelope is not None:
            _envelope(envelope)
    with suppress(MalformedError):
        _envelope(envelope_of(headers))


def _envelope(envelope: Envelope) -> None:
    if envelope_of(headers_of(envelope)) != envelope:
        raise Violation(f"{envelope!r:.200} is not what its headers say")
    if len(topology.inbox_key(envelope.source[0]).encode(errors="surrogatepass")) > 255:
        raise Violation("the sender's name is too long for a reply")


# -- chunks -----------------------------------------------------------------------------------------------


def chunks(data: bytes) -> None:
    """Decode records of a message's properties and a chunk, and assemble the chunks.

    A record begins with the sizes of both, in two bytes each. A header can ask for the right checksum.
    """
    found = Chunks({ME})
    received = 0
    for number, (encoded, piece) in enumerate(_records(data)):
        try:
            headers = Properties().decode(encoded).headers or {}
        except CUT_SHORT:
            continue
        if headers.get("crc") == "right":
            headers = headers | {"crc": zlib.crc32(piece)}
        source = headers.get("from")
        source = source if isinstance(source, str) else "alice"
        received += len(piece)
        with suppress(TransferError):
            found.add(source, headers, piece, number).changed()
        if sum(each.nbytes for each in found.arriving()) > received:
            raise Violation("more bytes are stored than have arrived")
        transfer_id, size = headers.get("transfer"), headers.get("size")
        with suppress(TransferError):
            transfer = found.take(source, headers)
            if transfer is not None and len(transfer.data.frame()) != size:
                raise Violation("the size of a body differs from the announced one")
        if isinstance(size, int):
            found.check_complete(source, str(transfer_id), size)


def _records(data: bytes) -> Iterator[tuple[bytes, bytes]]:
    start = 0
    while start + 4 <= len(data):
        first, second = struct.unpack_from(">HH", data, start)
        middle = start + 4 + first
        yield data[start + 4 : middle], data[middle : middle + second]
        start = middle + second


# -- signatures -------------------------------------------------------------------------------------------

KEY = b"the fuzzer does not know this key"
SIGNED_S = 1_700_000_000.0
trusting = Codec(allow_pickle=True)


def seal(data: bytes) -> None:
    """Check that headers and a body without the key never have a valid signature. Nothing is unpickled."""
    for encoded, content in _records(data):
        try:
            envelope = envelope_of(Properties().decode(encoded).headers)
            body = Body.from_frame(content)
        except (*CUT_SHORT, MalformedError, DecodeError):
            continue
        seals = Seals(KEY, now=lambda: SIGNED_S)
        try:
            seals.opener(trusting, envelope, body)()
        except DecodeError:
            continue
        if envelope.seal:
            raise Violation(f"a signature was forged: {envelope.seal!r}")


# -- conditions of events ---------------------------------------------------------------------------------

WANTED: tuple[Any, ...] = (0, 1, True, 0.5, -0.0, "train", "", None, 2**70, (1,), [1], float("nan"))


def conditions(data: bytes) -> None:
    """Check conditions on the args of an event: args that meet a condition must pass the broker's filter."""
    try:
        args = codec.decode(Body(data))
    except DecodeError:
        return
    if type(args) is not dict:
        args = {"x": args}
    if not all(type(name) is str for name in args):
        return
    stamps = stamps_of(args)
    for name in (*args, "missing"):
        for wanted in (*WANTED, *args.values()):
            for operator in OPERATORS:
                condition = Condition(name, operator, wanted)
                holds = check_conditions(args, [condition])
                if holds and condition.is_equality and not passes(stamps, [filter_of([(name, wanted)])]):
                    raise Violation(f"{name!r} equals {wanted!r:.100}, but is filtered out: {stamps!r:.200}")


# -- changes of a latest value ----------------------------------------------------------------------------


def history_of_changes() -> tuple[History, ValueVersion]:
    """Return a history with three versions, and the first of them. It has each kind of entry."""
    history, tied = History(), np.arange(600, dtype="<u2")
    value = {"tied": [tied, tied], "odd": np.zeros(301, "u1"), "whole": np.zeros(2)}
    history.add(codec.encode(value), needed_after=1)
    first = codec.decode(codec.encode(latest_version(history, base=0)))
    for step in (1, 1000):
        tied[::280] += step
        value["odd"][7] += 1
        value["whole"] += np.pi
        history.add(codec.encode(value), needed_after=1)
    return history, first


def latest_version(history: History, base: int) -> ValueVersion:
    entries, _ = history.entries(base)
    return ValueVersion("policy", "series", history.version, base, history.header, entries, history.crc)


KEPT = history_of_changes()[1].rebuild(None)


def changes(data: bytes) -> None:
    """Rebuild a value from a frame with its changes, and from a kept version, which must stay as it is."""
    before = KEPT.to_frame()
    try:
        version = codec.decode(Body.from_frame(data))
        body = version.rebuild(KEPT) if isinstance(version, ValueVersion) else None
    except DecodeError:
        body = None
    if KEPT.to_frame() != before:
        raise Violation("a change has patched the kept version in place")
    if body is not None and zlib.crc32(body.to_frame()) != version.crc:
        raise Violation("a rebuilt value does not have its checksum")


def patch(data: bytes) -> None:
    """Apply gaps, steps and large steps to a block. They are compressed here, which a fuzzer cannot do."""
    gaps, steps, large_steps = [*data.split(b"|", 2), b"", b""][:3]
    for block in (np.zeros(1000, "<u2"), np.zeros(301, "u1")):
        with suppress(DecodeError):
            apply_patch(Patch(1, 0, zlib.compress(gaps), zlib.compress(steps), large_steps), block)
            if np.count_nonzero(block) > len(steps):
                raise Violation("a patch has changed more words than it has steps")


TARGETS: dict[str, Target] = {
    target.__name__: target
    for target in (frame, header, properties, chunks, seal, conditions, changes, patch)
}
