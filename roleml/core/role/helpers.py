"""Helpers for handlers: restrict their callers, and stop when the caller has cancelled."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from roleml.core.role.exceptions import CallerError, TaskCancelledError
from roleml.messaging.cancellation import current_cancellation


def check_cancelled() -> None:
    """Raise an error if the caller has cancelled the task that this handler runs; otherwise do nothing.

    Call it between the steps of long work. It takes less than a microsecond. It may be called anywhere, also
    in a thread that runs in a copy of the handler's context.

    Raises:
        TaskCancelledError: the task was cancelled. A handler need not catch it.
    """
    cancellation = current_cancellation.get()
    if cancellation is not None and cancellation.cancelled:
        raise TaskCancelledError(str(cancellation))


def require_relationship[Handler: Callable[..., Any]](
    name: str, message: str = ""
) -> Callable[[Handler], Handler]:
    """Let only members of the handling actor's relationship ``name`` call a service or task.

    Place it above ``@Service`` or ``@Task``. Other callers get a ``CallerError``. Its text, ``message``, may
    use ``{sender}``, ``{relationship}`` and ``{actor}``.
    """
    text = message or "{sender} is not in the relationship {relationship!r} of actor {actor}"

    def decorate(handler: Handler) -> Handler:
        @functools.wraps(handler)
        def guarded(self: Any, caller: Any, *given: Any, **keywords: Any) -> Any:
            if not self.ctx.relationships.instance_belongs_to_relationship(caller, name):
                raise CallerError(text.format(sender=caller, relationship=name, actor=self.profile.name))
            return handler(self, caller, *given, **keywords)

        return guarded  # type: ignore[return-value]  # a handler again, with its marks kept by wraps

    return decorate
