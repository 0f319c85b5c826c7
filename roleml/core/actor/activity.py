"""The parts of a report that roles provide: the reasons of their waits, and a coordinator's progress."""

from __future__ import annotations

import math
import time
from collections.abc import Mapping
from contextlib import suppress
from numbers import Real
from typing import Any

from roleml.core.actor.handler_stats import MOST_CHARACTERS, HandlerStats
from roleml.core.actor.runnables import Runnables
from roleml.core.context import Context
from roleml.core.role.base import Role
from roleml.shared.explained_waits import ExplainedWait, explained_waits
from roleml.shared.printable import LONGEST_NAME, shortened, without_surrogates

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
    """Return a wait's reason as a short text. Its function may return or raise anything."""
    try:
        reason = wait.reason() if callable(wait.reason) else wait.reason
        is_array = getattr(reason, "ndim", 0) > 0  # an array has no truth value
        text = str(reason) if is_array or reason else ""
    except (Exception, SystemExit) as error:  # noqa: BLE001  # it must not keep its actor from reporting
        text = f"the function for its reason raised {type(error).__name__}"
        with suppress(Exception):  # the error's `__str__` is the user's code too
            text += f": {error}"
    return without_surrogates(text)[:MOST_CHARACTERS]


def begin_progress(role: Role, rounds_done: int, rounds: int) -> None:
    """Let the reports of a coordinator's actor show a new or resumed run, without any scores yet."""
    vars(role)[_PROGRESS] = {"rounds_done": rounds_done, "rounds": rounds, "scores": {}}


def record_progress(role: Role, rounds_done: int, metrics: Mapping[str, Any]) -> None:
    """Record the completed rounds, and those `metrics` that are finite numbers. Other scores stay."""
    progress = progress_of(role)
    if progress is None:
        return
    scores = dict(progress["scores"])
    for metric, value in metrics.items():
        name = shortened(without_surrogates(str(metric)), LONGEST_NAME)
        if _is_finite_number(value):
            scores[name] = float(value)
        else:
            scores.pop(name, None)  # an earlier value would hide that the model has diverged
    vars(role)[_PROGRESS] = {
        **progress,
        "rounds_done": rounds_done,
        "scores": dict(list(scores.items())[:MOST_SCORES]),
    }


def _is_finite_number(value: object) -> bool:
    try:
        return isinstance(value, Real) and math.isfinite(value)
    except OverflowError:  # an int that no float can hold
        return False


def progress_of(role: Role) -> dict[str, Any] | None:
    """Return the progress of a role's current or last run, or None if it has begun no run."""
    progress: dict[str, Any] | None = vars(role).get(_PROGRESS)
    return progress
