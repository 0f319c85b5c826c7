"""How long the chunks of a large body are kept, at the receiver and at the sender."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from roleml.messaging.codec import Codec
from roleml.messaging.rabbitmq import chunks as module
from roleml.messaging.rabbitmq import uploads
from roleml.messaging.rabbitmq.chunks import STALLED_S, Assembly
from roleml.messaging.rabbitmq.large_bodies import Resend
from roleml.messaging.rabbitmq.uploads import Kept
from tests.messaging.rabbitmq.place import Place


@pytest.mark.parametrize("total", [None, "4", 3, 4, 9, 2**70])
def test_a_body_is_complete_whatever_size_its_sender_has_announced(
    total: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "HUGE_BYTES", 1)
    assembly = Assembly(total)
    for chunk in (b"ab", b"cd"):
        assembly.append(chunk)
    assert (bytes(assembly.frame()), len(assembly), assembly.total) == (
        b"abcd",
        4,
        None if total == "4" else total,
    )


def keep(me: Place, name: str, receivers: str, **more: Any) -> None:
    uses = {(receiver, name) for receiver in receivers}
    me.uploads.begin(name, Kept("me", dict.fromkeys(receivers, 1), uses, **more))
    me.uploads.keep(name, Codec().encode(bytes(200_000)))


def sent_chunks(me: Place) -> list[int]:
    return [message.headers["index"] for message in me.sent if message.body]


def test_a_body_is_kept_while_a_receiver_downloads_and_that_of_a_task_until_all_results(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock, me = SimpleNamespace(now=5.0), Place("me")
    monkeypatch.setattr(uploads, "time", SimpleNamespace(monotonic=lambda: clock.now))
    keep(me, "task", "ab", is_task=True)
    keep(me, "silent", "c")
    keep(me, "slow", "d")
    sizes = []
    for downloading in "ddx":
        clock.now += STALLED_S + 1
        me.uploads.prolong(downloading)
        me.wait()
        sizes.append(len(me.uploads))
    for receiver in "aab":
        me.uploads.release(receiver, "task")
        sizes.append(len(me.uploads))
    assert sizes == [2, 2, 1, 1, 1, 0]


def test_a_source_keeps_only_the_last_events_of_a_channel() -> None:
    me = Place("me")
    for number in range(5):
        keep(me, f"event {number}", "", exchange="x")
    assert len(me.uploads) == uploads.KEPT_EVENTS


def test_chunks_are_sent_again_only_after_a_known_loss(monkeypatch: pytest.MonkeyPatch) -> None:
    me = Place("me")
    monkeypatch.setattr(uploads, "threading", Mock(Thread=lambda target, **_: Mock(start=target)))
    keep(me, "t", "a")
    for first, attempt in ((1, "first"), (1, "first"), (2, "first"), (3, "second")):
        me.uploads.send_again("a", Resend("t", "me", first, attempt))
    me.sent[-1].returned = True
    me.sent[-1].settle()
    me.uploads.send_again("a", Resend("t", "me", 3, "second"))
    assert sent_chunks(me) == [1, 2, 3, 3, 3]


def test_the_repeated_requests_of_an_earlier_release_wait_for_the_upload(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    me = Place("me")
    monkeypatch.setattr(uploads, "threading", Mock(Thread=lambda target, **_: Mock(start=target)))
    keep(me, "t", "a")
    for first in (1, 1, 2):
        me.uploads.send_again("a", Resend("t", "me", first))
    assert sent_chunks(me) == [1, 2, 3]
    for message in me.sent:
        message.settle()
    me.uploads.send_again("a", Resend("t", "me", 3))
    assert sent_chunks(me) == [1, 2, 3, 3]
