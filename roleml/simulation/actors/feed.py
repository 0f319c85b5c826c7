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
from roleml.shared.forks import reset_in_forks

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
        reset_in_forks(self, Feed.reset_after_fork)

    def reset_after_fork(self) -> None:
        """Leave the record to the parent."""
        self._logged = None

    def open(self, logged: Logged, actors: Mapping[str, bool]) -> None:
        """Begin to give metrics and warnings to the callback `logged`.

        `actors` maps the name of each actor to True if its log is included.
        """
        self._logged = logged
        self._actors = actors
        logging.getLogger("roleml").addHandler(self)

    def add_like(self, actor: str, others: Iterable[str]) -> None:
        """Include the logs of the actors `others` exactly if the log of `actor` is included."""
        if actor in self._actors:
            self._actors = {**self._actors, **dict.fromkeys(others, self._actors[actor])}

    def include_info(self) -> None:
        """Forward log records of the level INFO too, and not only warnings and errors."""
        self.setLevel(logging.INFO)
        let_pass()

    def end(self) -> None:
        """Stop forwarding metrics and logs, and detach this handler from the logger."""
        self._logged = None
        logging.getLogger("roleml").removeHandler(self)
        let_pass()

    def add(self, item: Entry | LogLine) -> None:
        """Forward an entry of metrics or a log line to the callback of :meth:`open`, if the feed is open."""
        self.work_done += isinstance(item, Entry)
        logged = self._logged
        if logged is not None:
            logged(item)

    def emit(self, record: logging.LogRecord) -> None:
        """Forward a log record with the name of the actor that logged it, unless that log is excluded."""
        if starting.get() and record.levelno < logging.WARNING:
            return
        actor = active_actor()
        if actor is None or actor not in self._actors:  # such as before the first one is built
            actor = "simulation"
        if is_forwarded(record) and self._actors.get(actor, record.levelno >= logging.WARNING):
            try:
                self.add(LogLine(actor=actor, **line_of(record)))
            except TypeError, ValueError:  # the arguments do not fit the message
                self.handleError(record)

    def pace(self, pace: Pace, request: Request, work: Callable[[], Any]) -> Any:
        """Run the handler `work` through the wrapper `pace`, and count its actor as busy meanwhile."""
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
