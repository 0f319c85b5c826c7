"""The number of tasks in a queue without a consumer.

The broker counts messages. These also include cancellations, the tasks that they cancel, and chunks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import large_bodies
from roleml.messaging.rabbitmq.headers import MalformedError, envelope_of
from roleml.messaging.rabbitmq.tasks import is_same_task

if TYPE_CHECKING:  # the process of a run starts faster without the client for HTTP
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI

#: Limits for a queue to be read, since the broker loads all of its messages into memory for that.
MOST_MESSAGES = 2000
MOST_BYTES = 256 << 20


def awaited_tasks(reports: Mapping[str, Mapping[str, Any]]) -> Counter[str]:
    """Return the number of tasks that the reporting actors wait for, by ``actor/role``."""
    return Counter(
        call["target"].partition(".")[0]
        for report in reports.values()
        for call in report.get("waiting_for", ())
        if call["kind"] == "task"
    )


def tasks_in(queue: Mapping[str, Any], awaited: int, api: ManagementAPI, vhost: str) -> int | None:
    """Return the number of tasks that will run, or None if the queue is too large or we may not read it.

    ``queue`` is its entry in the management API. It is read only if it has more messages than the ``awaited``
    tasks of running callers. The messages keep their places, but are marked as redelivered. Their actor takes
    that for one crash, which never dead-letters a task by itself.
    """
    ready: int = queue["messages_ready"]
    if ready <= awaited or "message_bytes" not in queue:
        return ready
    if ready > MOST_MESSAGES or queue["message_bytes"] > MOST_BYTES:
        return None
    try:
        headers = api.peek_headers(vhost, queue["name"], MOST_MESSAGES)
    except MsgConnectionError as error:
        is_forbidden = getattr(error.__cause__, "code", None) in (
            HTTPStatus.UNAUTHORIZED,
            HTTPStatus.FORBIDDEN,
        )
        return None if is_forbidden else ready
    return count_uncancelled(headers)


def count_uncancelled(messages: Iterable[Mapping[str, Any]]) -> int:
    """Count the tasks that will run, given the headers of a queue's messages in order.

    A message that is not RoleML's counts too, since somebody has meant it as a task.
    """
    foreign = 0
    tasks: dict[tuple[str, str], Envelope] = {}
    cancelled = set()
    for headers in messages:
        try:
            envelope = envelope_of(headers)
        except MalformedError:
            if headers.get("kind") != large_bodies.KIND:
                foreign += 1
            continue
        call = (envelope.source[0], envelope.id)
        if envelope.kind is Kind.CANCEL:
            cancelled.add(call)  # a requeued copy of its task may follow
            cancelled.update(each for each, task in tasks.items() if is_same_task(task, envelope))
            tasks = {each: task for each, task in tasks.items() if each not in cancelled}
        elif envelope.kind is Kind.TASK and call not in cancelled:
            tasks[call] = envelope
    return len(tasks) + foreign
