"""The table of an actor's pending requests, and its handling of cancelled tasks."""

from __future__ import annotations

from fractions import Fraction

import pytest

from roleml.messaging.codec import Body, Codec
from roleml.messaging.embedded import EmbeddedTransport
from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.signing import Seals
from roleml.shared.executors import shared_pool
from tests.actors import DEADLINE_S


class Refusing(EmbeddedTransport):
    def watch(self, actor: str) -> None:
        raise MsgConnectionError("refused")


def test_requests_are_not_pending_if_the_broker_refuses_to_watch_their_target() -> None:
    mailbox = Mailbox(Refusing("a"), Codec(), shared_pool())
    with pytest.raises(MsgConnectionError, match="refused"):
        mailbox.post(Kind.TASK, ("a", "role"), [("b", "role"), ("c", "role")], "work", None)
    assert mailbox.unanswered == []


def test_a_cancelled_task_from_another_process_is_not_unpickled() -> None:
    codec, seals, skipped = Codec(allow_pickle=True), Seals(b"k" * 32), []
    mailbox = Mailbox(EmbeddedTransport("b"), codec, shared_pool(), seals)
    mailbox.server.on_skipped = lambda request: skipped.append(request.content)
    for task_id, content in (("1", Fraction), ("2", "plain")):
        task, body = Envelope(Kind.TASK, task_id, ("a", "role"), ("b", "role"), "work"), codec.encode(content)
        if body.pickled:
            (task,) = seals.sealed([task], body)
        mailbox.deliver(task._replace(kind=Kind.CANCEL), codec.encode(None))
        mailbox.deliver(task, Body.from_frame(body.to_frame()))
    assert mailbox.server.finish(DEADLINE_S) == 0
    assert skipped == ["plain"]
