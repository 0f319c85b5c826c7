"""Large bodies in chunks, and the memory in which they are assembled."""

from __future__ import annotations

import random
import runpy
import sys
import zlib
from typing import Any

import pytest

from roleml.messaging.codec import Body, Codec
from roleml.messaging.rabbitmq import chunks
from roleml.messaging.rabbitmq.chunks import CHUNK_BYTES, HUGE_BYTES, Assembly, Chunks, TransferError, split
from roleml.shared import crc

PIECES = [b"a" * HUGE_BYTES, b"b" * 100, b"c" * HUGE_BYTES]
WHOLE = b"".join(PIECES)


@pytest.mark.parametrize("total", [None, 0, -1, "many", HUGE_BYTES, len(WHOLE), len(WHOLE) + 1, 1 << 70])
def test_a_body_is_complete_regardless_of_its_announced_size(total: object) -> None:
    assembly = Assembly(total)
    for piece in PIECES:
        assembly.append(piece)
    assert len(assembly) == len(WHOLE)
    assert assembly.frame() == WHOLE


def test_the_chunks_in_order_are_the_frame() -> None:
    value = [bytes([number]) * (CHUNK_BYTES // 2 + number) for number in range(5)]
    body = Codec().encode(value)
    found = [(chunk.headers("a"), content) for chunk, content in split(body, "t")]
    assert b"".join(chunk for _, chunk in found) == body.to_frame()
    assert {len(chunk) for _, chunk in found[:-1]} == {chunks.SMALL_CHUNK_BYTES}
    assert [headers["index"] for headers, _ in found] == list(range(len(found)))
    assert [headers.get("total") for headers, _ in found] == [len(body.to_frame())] + [None] * (
        len(found) - 1
    )


@pytest.mark.parametrize("has_zlib_ng", [True, False])
def test_the_checksums_are_those_of_zlib_on_all_machines(
    has_zlib_ng: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_zlib_ng:
        monkeypatch.setitem(sys.modules, "zlib_ng.zlib_ng", None)
    monkeypatch.setattr(crc, "crc32", runpy.run_path(crc.__file__)["crc32"])
    module = runpy.run_path(chunks.__file__)
    found = list(module["split"](Codec().encode(random.Random(0).randbytes(CHUNK_BYTES + 77)), "t"))
    assert [chunk.crc for chunk, _ in found] == [zlib.crc32(content) for _, content in found]
    assert has_zlib_ng or module["crc32"] is zlib.crc32


def test_a_chunk_is_a_copy() -> None:
    memory = bytearray(2 * CHUNK_BYTES)
    found = split(Codec().encode(memory), "t")
    _, first = next(found)
    memory[:] = b"\1" * len(memory)
    assert not any(first[-1000:])


def chunk(index: int, data: bytes, **more: Any) -> dict[str, Any]:
    return {"transfer": "t", "index": index, "crc": zlib.crc32(data), **more}


def test_a_body_is_taken_with_the_deliveries_of_its_chunks() -> None:
    found = Chunks()
    found.add("a", chunk(0, b"ab"), b"ab", 1)
    assert found.take("a", {"transfer": "t", "size": 4}) is None
    found.add("a", chunk(0, b"ab"), b"ab", 2)  # a redelivery
    found.add("a", chunk(1, b"cd"), b"cd", 3)
    transfer = found.take("a", {"transfer": "t", "size": 4})
    assert transfer is not None
    assert (bytes(transfer.data.frame()), transfer.tags) == (b"abcd", [1, 2, 3])
    assert len(found) == 0


def test_a_body_redelivered_on_another_channel_has_only_the_deliveries_of_that_channel() -> None:
    """Acknowledging old delivery tags on the new channel would lose tasks that had not begun."""
    found = Chunks()
    found.add("a", chunk(0, b"ab"), b"ab", 7)
    found.add("b", chunk(0, b"ab"), b"ab")  # already acknowledged
    found.reconnected()
    found.add("a", chunk(0, b"ab"), b"ab", 1)
    transfer = found.take("a", {"transfer": "t", "size": 2})
    assert transfer is not None
    assert transfer.tags == [1]
    assert found.take("b", {"transfer": "t", "size": 2}) is not None


@pytest.mark.parametrize(
    ("headers", "reason"),
    [
        (chunk(1, b"xx"), "out of order: expected 0"),
        (chunk(0, b"xx", crc=1), "damaged"),
        ({"transfer": 7}, "no transfer id"),
    ],
)
def test_an_invalid_chunk_is_an_error_for_itself_and_its_message(
    headers: dict[str, Any], reason: str
) -> None:
    found = Chunks()
    with pytest.raises(TransferError, match=reason):
        found.add("a", headers, b"xx", 1)
    if headers["transfer"] == "t":
        with pytest.raises(TransferError, match=reason):
            found.take("a", {"transfer": "t", "size": 2})
    assert len(found) == 0


def test_a_chunk_of_another_sender_with_the_same_id_changes_nothing() -> None:
    """All receivers of a shared body know its id."""
    found = Chunks()
    found.add("a", chunk(0, b"ab"), b"ab")
    with pytest.raises(TransferError, match="out of order"):
        found.add("mallory", chunk(1, b"xx"), b"xx")
    found.add("a", chunk(1, b"cd"), b"cd")
    transfer = found.take("a", {"transfer": "t", "size": 4})
    assert transfer is not None
    assert bytes(transfer.data.frame()) == b"abcd"


def test_the_last_chunk_may_be_redelivered_after_the_body_was_used() -> None:
    found = Chunks()
    found.add("a", chunk(0, b"ab"), b"ab")
    found.add("a", chunk(1, b"cd"), b"cd")
    found.take("a", {"transfer": "t", "size": 4})
    found.add("a", chunk(1, b"cd"), b"cd")
    assert len(found) == 0


@pytest.mark.parametrize(("kind", "keeps_asking"), [("task", True), ("service", False)])
def test_only_a_task_waits_for_its_body_during_a_long_outage_of_the_caller(
    kind: str, keeps_asking: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chunks, "STALLED_S", -1.0)
    found = Chunks()
    found.wait("a", {"kind": kind, "transfer": "t", "size": 4, "kept": 1}, lambda: None)
    assert (found.check_complete("a", "t", 4) is not None) == keeps_asking
    assert found.has_failed("a", "t") != keeps_asking


def test_a_stalled_body_is_dropped() -> None:
    found = Chunks()
    found.add("a", chunk(0, b"ab"), b"ab")
    found.drop_stalled(chunks.STALLED_S)
    assert len(found) == 1
    found.drop_stalled(-1.0)
    assert len(found) == 0


@pytest.mark.posix
def test_a_kernel_without_huge_pages_sends_and_receives_large_bodies(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mmap.MADV_HUGEPAGE", 9999, raising=False)  # no kernel knows this advice
    monkeypatch.setattr("roleml.messaging.codec.frame._HUGE_BYTES", 1)
    sent = Body(b"", (memoryview(bytearray(WHOLE)),)).snapshot()
    assembly = Assembly(len(WHOLE))
    assembly.append(bytes(sent.buffers[0]))
    assert bytes(assembly.frame()) == WHOLE
