"""The parts of a report that roles provide: the reasons of their waits, and a coordinator's progress."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from numbers import Real
from typing import Any

from roleml.core.actor.handler_stats import MOST_CHARACTERS, HandlerStats
from roleml.core.actor.runnables import Runnables
from roleml.core.context import Context
from roleml.core.role.base import Role
from roleml.shared.explained_waits import ExplainedWait, explained_waits

#: The maximum number of a role's scores in a report.
MOST_SCORES = 50
_PROGRESS = "_roleml_progress"


def describe_waits(ctx: Context, stats: HandlerStats, runnables: Runnables) -> list[dict[str, Any]]:
    """Return an entry for each thread of an actor that waits with a reason, the longest wait first.

    Of nested waits, the innermost one counts, unless an outer one lacks its quorum.
    """
    by_thread: dict[int, dict[str, Any]] = {}
    for wait in explained_waits():
        is_ours = wait.variables.copy().run(Context.active_context) is ctx
        if not is_ours or by_thread.get(wait.thread, {}).get("lacks_quorum"):
            continue
        reason = _reason_of(wait)
        if reason:
            handler = stats.handler_in(wait.thread, wait.began_s)
            role, channel = handler or (runnables.role_in(wait.thread), "")
            by_thread[wait.thread] = {
                "role": role,
                "channel": channel,
                "reason": reason,
                "for_s": time.monotonic() - wait.since_s,
                "lacks_quorum": wait.lacks_quorum,
            }
    return sorted(by_thread.values(), key=lambda each: -each["for_s"])


def _reason_of(wait: ExplainedWait) -> str:
    try:
        reason = wait.reason() if callable(wait.reason) else wait.reason
    except Exception as error:  # noqa: BLE001  # a user's function must not keep its actor from reporting
        reason = f"the function for its reason raised {type(error).__name__}: {error}"
    return str(reason or "")[:MOST_CHARACTERS]


def begin_progress(role: Role, rounds_done: int, rounds: int) -> None:
    """Let the reports of a coordinator's actor show a new or resumed run, without any scores yet."""
    vars(role)[_PROGRESS] = {"rounds_done": rounds_done, "rounds": rounds, "scores": {}}


def record_progress(role: Role, rounds_done: int, metrics: Mapping[str, Any]) -> None:
    """Record the completed rounds, and those `metrics` that are finite numbers. Other scores stay."""
    progress = progress_of(role)
    if progress is None:
        return
    scores = dict(progress["scores"])
    for name, value in metrics.items():
        if isinstance(value, Real) and math.isfinite(value):
            scores[str(name)] = float(value)
        else:
            scores.pop(str(name), None)  # an earlier value would hide that the model has diverged
    vars(role)[_PROGRESS] = {
        **progress,
        "rounds_done": rounds_done,
        "scores": dict(list(scores.items())[:MOST_SCORES]),
    }


def progress_of(role: Role) -> dict[str, Any] | None:
    """Return the progress of a role's current or last run, or None if it has begun no run."""
    progress: dict[str, Any] | None = vars(role).get(_PROGRESS)
    return progress
