"""The tasks in a queue without a consumer, as far as their callers report them.

The broker counts messages. These also include cancellations, the tasks that they cancel, and chunks. An
observer must never read the queue to tell them apart: a requeued task counts as a crash of its actor, and a
queue that is read does not expire.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from roleml.shared.units import counted


def awaited_tasks(reports: Mapping[str, Mapping[str, Any]]) -> Counter[str]:
    """Return the number of tasks that the reporting actors wait for, by ``actor/role``."""
    awaited: Counter[str] = Counter()
    for report in reports.values():
        awaited.update(report.get("awaited_tasks", {}))
    return awaited


def describe_unawaited(target: str, number: int) -> str:
    """Return the note about messages to ``actor/role`` that are stored, but do not count as waiting tasks."""
    actor = target.partition("/")[0]
    return (
        f"{target} has {counted(number, 'stored message')} that no running actor waits for; any task that "
        f"was not cancelled will still run when the role returns. To drop all tasks for {actor}, stop it and "
        f"run: roleml broker forget --force {actor}"
    )
