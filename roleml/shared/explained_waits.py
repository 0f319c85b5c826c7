"""The registry of this process's waits that have a reason. Actors list them in their reports."""

from __future__ import annotations

import contextvars
import threading
import time
from collections.abc import Callable

from roleml.shared.forks import call_in_forks

_current: dict[ExplainedWait, None] = {}  # oldest first; without a lock, as each use is a single operation
call_in_forks(_current.clear)


class ExplainedWait:
    """A wait of the current thread. It is in the registry from `begin` to `end`."""

    def __init__(self, reason: str | Callable[[], str], waited_s: float, *, lacks_quorum: bool) -> None:
        self.reason = reason
        self.lacks_quorum = lacks_quorum
        self.since_s = time.monotonic() - waited_s
        self.thread = threading.get_ident()
        #: by the clock of handlers, and without `waited_s`
        self.began_s = time.perf_counter()
        #: the context variables of the waiting code, which tell its actor
        self.variables = contextvars.copy_context()

    def begin(self) -> None:
        _current[self] = None

    def end(self) -> None:
        _current.pop(self, None)


def explained_waits() -> list[ExplainedWait]:
    """Return the waits of all threads, in the order of their beginning."""
    return list(_current)
