"""The conclusions of a run's process from the reports of its actors."""

from __future__ import annotations

from typing import Any

import pytest

from roleml.hub.common.messages import Activity
from roleml.hub.execution.activity import next_activity


def report(running: dict[str, float], **waits: str) -> dict[str, Any]:
    """Return the report of `a`, with the seconds of its handlers, and the kinds of its calls by actor."""
    calls = [{"target": f"{actor}/role.channel", "kind": kind} for actor, kind in waits.items()]
    roles = {"trainer": {"durations": {}}}
    return {"actor": "a", "waiting_for": calls, "roles": roles, "running": {"trainer": running}}


def test_only_calls_to_other_processes_are_waited_for() -> None:
    before = Activity(handler="trainer.train", for_s=9, idle_s=9)
    assert next_activity(before, [report({}, a="task", b="service", c="control")], 1, 0) == Activity(
        waits_for=["b"]
    )


@pytest.mark.parametrize(
    ("idle_s", "used_s", "waits", "expected_s"),
    [(3, 0.05, {}, 5), (8, 0.05, {}, 9), (3, 0.06, {}, 0), (3, 0, {"b": "task"}, 0)],
)
def test_the_oldest_handler_is_idle_while_it_neither_computes_nor_waits_for_others(
    idle_s: float, used_s: float, waits: dict[str, str], expected_s: float
) -> None:
    found = next_activity(Activity(idle_s=idle_s), [report({"test": 1, "train": 9}, **waits)], 2, used_s)
    assert (found.handler, found.for_s, found.idle_s) == ("trainer.train", 9, expected_s)
