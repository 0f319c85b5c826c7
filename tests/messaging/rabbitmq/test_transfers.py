"""How long the chunks of a large body are kept, at the receiver and at the sender."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from roleml.messaging.rabbitmq import chunks as module
from roleml.messaging.rabbitmq.chunks import STALLED_S, Assembly, Uploads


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


def test_a_body_is_kept_for_all_its_receivers_and_that_of_a_task_without_a_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock, uploads = SimpleNamespace(now=5.0), Uploads(Mock())
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: clock.now))

    def keep(name: str, now: float, *, task: bool = False) -> int:
        clock.now = now
        uploads.keep(name, "me", Mock(), {}, [("a", name), ("b", name)], task=task)
        return len(uploads)

    sizes = [keep("task", 5, task=True), keep("old", 5), keep("x", 5 + STALLED_S), keep("y", 6 + STALLED_S)]
    for receiver, name in (("a", "old"), ("a", "task"), ("a", "task"), ("b", "task")):
        uploads.release(receiver, name)
        sizes.append(len(uploads))
    assert sizes == [1, 2, 3, 3, 3, 3, 3, 2]
