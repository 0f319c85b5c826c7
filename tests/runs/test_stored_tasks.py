"""The tasks among the messages of a queue."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from roleml.messaging.exceptions import MsgConnectionError
from roleml.monitoring.stored_tasks import MOST_BYTES, MOST_MESSAGES, tasks_in, uncancelled_tasks


def message(kind: str, call: str, caller: str = "boss/boss", **more: str) -> dict[str, str]:
    return {"kind": kind, "id": call, "from": caller, "to": "pod/worker", "channel": "work", **more}


@pytest.mark.parametrize(
    ("messages", "left"),
    [
        ([message("task", "1"), message("cancel", "1"), message("task", "2")], ["2"]),
        ([message("cancel", "1"), message("task", "1")], []),
        ([message("cancel", "1"), message("task", "2")], ["2"]),
        ([message("task", "1"), message("task", "1")], ["1"]),
        ([message("task", "1"), message("cancel", "1", "other/boss")], ["1"]),
        (
            [message("task", "1", key="k"), message("cancel", "2", key="k"), message("task", "3", key="k")],
            ["3"],
        ),
        ([{"kind": "chunk", "from": "boss"}, {}, message("task", "1")], ["1"]),
    ],
    ids=["pair", "overtaken", "lone cancellation", "copy", "other caller", "same key", "chunk and stranger"],
)
def test_a_task_counts_once_unless_it_is_cancelled(messages: list[dict[str, str]], left: list[str]) -> None:
    assert [task.id for task in uncancelled_tasks(messages)] == left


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
