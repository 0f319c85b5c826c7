"""The order of calls to a callee that names no incarnation, whose services overtake its stored tasks."""

from __future__ import annotations

import contextlib
from collections.abc import Callable

from roleml.messaging.exceptions import MessagingError
from roleml.messaging.requests import Pending

#: How often the caller checks whether the callee will ever take the task.
CHECK_S = 1.0


def wait_until_accepted(task: Pending, ask_in_service: Callable[[], Pending]) -> None:
    """Wait until a callee that names no incarnation has accepted a stored task.

    This returns immediately if the callee's answer names its incarnation, since such a callee keeps the order
    itself. It also does if the role is offline or not in service. The service call then fails.
    """
    with contextlib.suppress(MessagingError):
        while True:
            question = ask_in_service()
            question.wait()
            is_unnamed = question.callee is not None and not question.callee.id
            if not (is_unnamed and question.value()) or task.wait(CHECK_S, Pending.ACCEPTED):
                return
