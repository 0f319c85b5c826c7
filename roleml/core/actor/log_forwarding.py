"""Forwarding of an actor's log to subscribers on other actors.

One logging handler per process assigns each record to an actor: the one whose handler, ``run()`` or callback
logged it. While there are subscribers, the actor emits its records as events, in batches and at a limited
rate. Records beyond the limit are dropped, and their number is reported.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Any

from roleml.core.logs import Sink, active_actor, frames_of, let_pass
from roleml.shared.clock import shared_clock
from roleml.shared.forks import renew_locks, reset_in_forks
from roleml.shared.tracebacks import with_frames

#: Limits for forwarded records: per second, and in a burst after silence.
RATE, BURST = 50.0, 200.0
BATCH_EVERY_S = 0.5
MOST_CHARACTERS = 2000
#: Loggers that forwarding itself may use. Only their warnings are forwarded, to avoid a feedback loop.
MOVERS = ("roleml.messaging", "roleml.managers", "roleml.threads")


class LogBuffer:
    """The records of one actor that are waiting to be forwarded. Thread-safe.

    Args:
        name: the name of the actor.
        heard: returns True if there is a subscriber.
        emit: sends ``{"records": [...], "dropped": n}``; called in the pool.
    """

    def __init__(self, name: str, heard: Callable[[], bool], emit: Callable[[dict[str, Any]], None]) -> None:
        self.name = name
        self._heard = heard
        self._emit = emit
        self._lock = threading.RLock()  # re-entrant: garbage collection under the lock may log
        self._records: list[dict[str, Any]] = []
        self._dropped = 0
        self._allowed = BURST
        self._last_s = time.monotonic()
        self._flushing = threading.local()

    def put(self, record: logging.LogRecord) -> None:
        """Add a record, unless there is no subscriber or the record was caused by forwarding."""
        if getattr(self._flushing, "now", False) or not self._heard():
            return
        line = line_of(record)
        with self._lock:
            now = time.monotonic()
            self._allowed = min(BURST, self._allowed + RATE * (now - self._last_s))
            self._last_s = now
            first = not self._records and not self._dropped
            if self._allowed < 1:
                self._dropped += 1
            else:
                self._allowed -= 1
                self._records.append(line)
        if first:
            shared_clock().after(BATCH_EVERY_S, self.flush)

    def flush(self) -> None:
        """Send the waiting records."""
        with self._lock:
            records, self._records = self._records, []
            dropped, self._dropped = self._dropped, 0
        if not records and not dropped:
            return
        self._flushing.now = True
        try:
            self._emit({"records": records, "dropped": dropped})
        finally:
            self._flushing.now = False


class _Tap(Sink):
    """The logging handler of the process. It gets INFO and above, whatever the levels of console and file."""

    wanted_level = logging.INFO

    def __init__(self) -> None:
        super().__init__()
        self._buffers: dict[str, LogBuffer] = {}
        reset_in_forks(self, _Tap.reset_after_fork)

    def reset_after_fork(self) -> None:
        """Forward nothing for the parent's actors. Their console and their files still get the records."""
        renew_locks(*self._buffers.values())
        self._buffers.clear()

    def emit(self, record: logging.LogRecord) -> None:
        if not is_forwarded(record):
            return
        buffer = self._buffers.get(active_actor() or "")
        if buffer is not None:
            buffer.put(record)

    def add(self, buffer: LogBuffer) -> None:
        """Start to forward the records of an actor."""
        self._buffers[buffer.name] = buffer
        root = logging.getLogger("roleml")
        if self not in root.handlers:
            root.addHandler(self)
            let_pass()

    def send_now(self, actor: str) -> None:
        """Send the waiting records of an actor without waiting for their batch to fill."""
        buffer = self._buffers.get(actor)
        if buffer is not None:
            buffer.flush()

    def remove(self, buffer: LogBuffer) -> None:
        """Send the waiting records of an actor, and stop forwarding."""
        if self._buffers.get(buffer.name) is buffer:
            del self._buffers[buffer.name]
        buffer.flush()
        if not self._buffers:
            logging.getLogger("roleml").removeHandler(self)
            let_pass()


tap = _Tap()


def is_forwarded(record: logging.LogRecord) -> bool:
    """Return False for a record that forwarding itself may have caused."""
    return record.levelno >= logging.WARNING or not record.name.startswith(MOVERS)


def line_of(record: logging.LogRecord) -> dict[str, Any]:
    """Return a record in JSON types. A long text is cut, but keeps the place of its error."""
    text, place = record.getMessage(), frames_of(record)
    if record.exc_info and (error := record.exc_info[1]) is not None:
        place = "\n" + logging.Formatter().formatException(record.exc_info)
        if len(text + place) > MOST_CHARACTERS and (frames := with_frames("", error)):
            text, place = f"{text}\n{type(error).__name__}: {error}", frames
    place = place[-max(MOST_CHARACTERS // 2, MOST_CHARACTERS - len(text)) :]
    return {
        "time": record.created,
        "level": record.levelname,
        "logger": record.name,
        "text": text[: MOST_CHARACTERS - len(place)] + place,
    }
