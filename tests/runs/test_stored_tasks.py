"""The tasks among the messages of a queue."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from roleml.messaging.exceptions import MsgConnectionError
from roleml.monitoring.stored_tasks import MOST_BYTES, MOST_MESSAGES, count_uncancelled, tasks_in


def message(kind: str, call: str, caller: str = "boss/boss", **more: str) -> dict[str, str]:
    return {"kind": kind, "id": call, "from": caller, "to": "pod/worker", "channel": "work", **more}


@pytest.mark.parametrize(
    ("messages", "left"),
    [
        pytest.param([message("task", "1"), message("cancel", "1"), message("task", "2")], 1, id="pair"),
        pytest.param([message("cancel", "1"), message("task", "1")], 0, id="overtaken"),
        pytest.param([message("cancel", "1"), message("task", "2")], 1, id="lone cancellation"),
        pytest.param([message("task", "1"), message("task", "1")], 1, id="copy"),
        pytest.param([message("task", "1"), message("cancel", "1", "other/boss")], 1, id="other caller"),
        pytest.param([message("task", "1", key="k"), message("cancel", "2", key="k")], 0, id="same key"),
        pytest.param(
            [message("cancel", "1", key="k"), message("task", "2", key="k")], 1, id="key used again"
        ),
        pytest.param([{"kind": "chunk", "from": "boss"}, message("task", "1")], 1, id="chunk"),
        pytest.param([{}], 1, id="foreign"),
    ],
)
def test_a_task_counts_once_unless_it_is_cancelled(messages: list[dict[str, str]], left: int) -> None:
    assert count_uncancelled(messages) == left


@pytest.mark.parametrize(
    ("ready", "nbytes", "awaited", "tasks"),
    [(2, 9, 2, 2), (MOST_MESSAGES + 1, 9, 0, None), (2, MOST_BYTES + 1, 0, None)],
)
def test_a_queue_is_not_read_if_callers_await_all_of_it_or_it_is_large(
    ready: int, nbytes: int, awaited: int, tasks: int | None
) -> None:
    unusable: Any = None
    assert tasks_in({"messages_ready": ready, "message_bytes": nbytes}, awaited, unusable, "app") == tasks


def test_a_broken_request_hides_no_task() -> None:
    def fail(*_: object) -> None:
        raise MsgConnectionError("cannot reach the management API")

    api: Any = SimpleNamespace(peek_headers=fail)
    assert tasks_in({"name": "q", "messages_ready": 2, "message_bytes": 9}, 0, api, "app") == 2
