"""The metrics, logs and activity of the simulated actors in one process, on their way to the record.

No message and no subscription is needed for them. So nothing can be missed, and idle actors cost nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from typing import Any

from roleml.core.actor.log_forwarding import is_forwarded, line_of
from roleml.core.actor.native import NATIVE_ROLE_NAME
from roleml.core.logs import Sink, active_actor, let_pass
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.logs import LogLine
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Pace, Request

#: Called with each entry of metrics and each line of a log, in the thread that logs it.
Logged = Callable[[Entry | LogLine], object]
#: True while an actor starts during the run. As for those that start before it, only warnings are passed on.
starting = ContextVar("roleml_starting", default=False)


class Feed(Sink):
    """A logging handler that also takes metrics. It passes both on between :meth:`open` and :meth:`end`."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        #: true if metrics also stay in memory, for the outcome of the run
        self.keeps_metrics = True
        #: the number of actors here, if their accounts are recorded
        self.recorded_actors = 0
        #: the number of tasks whose handlers have ended; threads may lose a count
        self.tasks_ended = 0
        #: the number of entries of metrics, and of the application's handlers that have returned
        self.work_done = 0
        self._logged: Logged | None = None
        self._actors: Mapping[str, bool] = {}
        self._handling: dict[object, str] = {}  # without a lock: each use is a single operation

    def open(self, logged: Logged, actors: Mapping[str, bool]) -> None:
        """Begin to pass on metrics and warnings. `actors` tells for each one whether its log is included."""
        self._logged, self._actors = logged, actors
        logging.getLogger("roleml").addHandler(self)

    def add_like(self, actor: str, others: Iterable[str]) -> None:
        """Treat the logs of further actors like that of a known one."""
        if actor in self._actors:
            self._actors = {**self._actors, **dict.fromkeys(others, self._actors[actor])}

    def include_info(self) -> None:
        """Pass on the logs from the level INFO."""
        self.setLevel(logging.INFO)
        let_pass()

    def end(self) -> None:
        """Pass on nothing more."""
        self._logged = None
        logging.getLogger("roleml").removeHandler(self)
        let_pass()

    def add(self, item: Entry | LogLine) -> None:
        self.work_done += isinstance(item, Entry)
        if (logged := self._logged) is not None:
            logged(item)

    def emit(self, record: logging.LogRecord) -> None:
        if starting.get() and record.levelno < logging.WARNING:
            return
        actor = active_actor()
        if actor is None or actor not in self._actors:  # such as before the first one is built
            actor = "simulation"
        if is_forwarded(record) and self._actors.get(actor, record.levelno >= logging.WARNING):
            try:
                self.add(LogLine(actor=actor, **line_of(record)))
            except (TypeError, ValueError):  # the arguments do not fit the message
                self.handleError(record)

    def pace(self, pace: Pace, request: Request, work: Callable[[], Any]) -> Any:
        """Run a handler, and count its actor as busy."""
        key = object()
        self._handling[key] = request.target[0]
        try:
            value = pace(request, work)
        finally:
            del self._handling[key]
            self.tasks_ended += request.kind is Kind.TASK
        self.work_done += request.kind is not Kind.CONTROL and request.target[1] != NATIVE_ROLE_NAME
        return value

    def begin_client_task(self, client: str) -> object:
        """Count a client of a group trainer as busy. Return the key for `end_client_task`."""
        key = object()
        self._handling[key] = client
        return key

    def end_client_task(self, key: object) -> None:
        """Count the task of a group trainer's client as ended."""
        del self._handling[key]
        self.tasks_ended += 1

    def busy(self) -> set[str]:
        """Return the actors with a running handler."""
        return set(self._handling.copy().values())
