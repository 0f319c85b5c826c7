"""Service requests whose bodies arrive through another queue. They wait for them, in order."""

from __future__ import annotations

import zlib
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Envelope, Failure, Kind
from roleml.messaging.rabbitmq.chunks import Assembly, TransferError
from tests.messaging.rabbitmq.place import Place

FRAME = Codec().encode("a large body").to_frame()
SIZE = len(FRAME)


class Callee(Place):
    def __init__(self) -> None:
        super().__init__("me")

    def request(self, id: str, *, transfer: str | None = None, size: int = SIZE, role: str = "r") -> None:
        more = {"transfer": transfer, "size": size} if transfer else {}
        self.receive(Envelope(Kind.SERVICE, id, ("you", "x"), ("me", role), "c"), **more)

    def chunk(self, index: int, data: bytes, transfer: str = "t", uses: int = 1, **more: Any) -> None:
        headers = {"transfer": transfer, "index": index, "crc": zlib.crc32(data)} | more.pop("damage", {})
        if index == 0:
            headers["uses"] = {"me": uses, "elsewhere": 7}
        self.chunks.add("you", headers, data).changed()

    @property
    def failures(self) -> list[str]:
        """The errors that callers received."""
        found = []
        for message in self.sent:
            if message.headers["kind"] == "result":
                failure = Failure.of_parts(Codec().decode(Body.from_frame(message.body)))
                found.append(f"{message.headers['id']}: {failure.text}")
        return found

    def assert_nothing_is_left(self) -> None:
        assert len(self.chunks) == len(self.inbound.handover._waiting) == 0


def test_a_request_waits_for_its_body() -> None:
    me = Callee()
    me.request("1", transfer="t")
    me.chunk(0, FRAME[:9])
    assert me.ids == []
    me.chunk(1, FRAME[9:])
    ((_, body),) = me.delivered
    assert Codec().decode(body) == "a large body"
    me.assert_nothing_is_left()


def test_a_waiting_request_delays_only_requests_of_its_caller_to_the_same_role() -> None:
    me = Callee()
    me.request("1", transfer="t")
    me.request("2")
    me.request("3", role="other")
    assert me.ids == ["3"]
    me.chunk(0, FRAME)
    assert me.ids == ["3", "1", "2"]


def test_one_body_serves_several_requests_and_is_dropped_after_the_last() -> None:
    me = Callee()
    me.chunk(0, FRAME, uses=3)
    for number in range(3):
        assert len(me.chunks) == 1
        me.request(str(number), transfer="t", role=f"r{number}")
    assert me.ids == ["0", "1", "2"]
    me.assert_nothing_is_left()


@pytest.mark.parametrize("damage", [{"crc": 1}, {"index": 1}])
def test_requests_with_a_damaged_body_fail_with_the_reason(damage: dict[str, int]) -> None:
    me = Callee()
    me.request("1", transfer="t")
    me.request("2")
    with pytest.raises(TransferError):
        me.chunk(0, FRAME, damage=damage)
    assert me.failures[0].startswith("1: me/r.c was not called: chunk")
    assert me.ids == ["2"]
    me.assert_nothing_is_left()


@given(st.lists(st.integers(0, 3), max_size=8), st.randoms(use_true_random=False))
def test_all_requests_are_delivered_in_order(sizes: list[int], random: Any) -> None:
    """``sizes`` are numbers of chunks, or 0 for no body. Chunks and requests arrive in a random mix."""
    me = Callee()
    requests = [(str(n), size) for n, size in enumerate(sizes)]
    chunks = [(name, index, size) for name, size in requests for index in range(size)]
    while requests or chunks:
        if requests and (not chunks or random.random() < 0.5):
            name, size = requests.pop(0)
            me.request(name, transfer=name if size else None)
        else:
            name, index, size = chunks.pop(0)
            me.chunk(index, FRAME[index * 9 : None if index == size - 1 else index * 9 + 9], transfer=name)
    assert me.ids == [str(n) for n in range(len(sizes))]
    me.assert_nothing_is_left()


def test_a_body_that_is_incomplete_after_its_last_chunk_was_lost() -> None:
    me = Callee()
    me.request("1", transfer="t")
    me.request("2", transfer="u")
    me.chunk(0, FRAME[:9])
    me.wait()
    assert [message.headers["complete"] for message in me.sent] == ["t", "u"]
    me.chunks.check_complete("you", "u", SIZE)  # a first check may be too early
    assert me.failures == []
    for _ in range(2):
        me.chunks.check_complete("you", "t", SIZE)
        me.chunks.check_complete("you", "u", SIZE)
    lost = "me/r.c was not called: the body from you was sent while this actor was disconnected"
    assert me.failures == [f"1: {lost}", f"2: {lost}"]
    me.assert_nothing_is_left()
    me.sent.clear()
    me.wait()
    assert me.sent == []


def test_a_check_of_a_complete_body_changes_nothing() -> None:
    me = Callee()
    me.chunk(0, FRAME, uses=2)
    me.request("1", transfer="t")
    me.chunks.check_complete("you", "t", SIZE)
    me.request("2", transfer="t")
    assert me.ids == ["1", "2"]


def test_a_body_that_cannot_be_stored_fails_its_request(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Assembly, "append", Mock(side_effect=MemoryError))
    me = Callee()
    me.request("1", transfer="t")
    with pytest.raises(TransferError):
        me.chunk(0, FRAME)
    assert me.failures == [
        "1: me/r.c was not called: the receiver cannot store a body from you: MemoryError()"
    ]
    me.assert_nothing_is_left()


@pytest.mark.parametrize("kind", [Kind.SERVICE, Kind.TASK])
def test_an_error_of_our_own_fails_one_request_and_does_not_reach_the_connection(
    kind: Kind, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    me = Callee()
    with monkeypatch.context() as patch:
        patch.setattr(me, "deliver", Mock(side_effect=OSError(22, "Invalid argument")))
        tag = me.receive(Envelope(kind, "1", ("you", "x"), ("me", "r"), "c"))
    me.wait()
    assert me.acked == [tag]
    (failure,) = me.failures
    assert "an error in RoleML (please report it) at the receiver: OSError(22" in failure
    assert caplog.records[0].exc_info[0] is OSError
    me.request("2")
    assert me.ids == ["2"]


@pytest.mark.parametrize("cancelled_id", ["1", "another call with its key"])
def test_a_task_that_is_cancelled_while_it_waits_for_the_spare_copy_does_not_run(cancelled_id: str) -> None:
    me = Callee()
    task = Envelope(Kind.TASK, "1", ("you", "x"), ("me", "r"), "c", key="k")
    tag = me.receive(task, transfer="t", size=SIZE, spare=1)
    me.receive(task._replace(kind=Kind.CANCEL, id=cancelled_id))
    me.chunk(0, FRAME)
    assert [envelope.kind for envelope, _ in me.delivered] == [Kind.CANCEL]
    assert tag in me.acked
    assert len(me.failures) == (cancelled_id != task.id)
