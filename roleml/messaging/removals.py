"""The actors that were recently given up for good. Reports name them, and surveys then omit them."""

from __future__ import annotations

import threading
import time

#: Twice the time for which RabbitMQ keeps the service queues of a lost actor, by which a survey finds it.
REMEMBERED_S = 1200.0
MOST_REMOVALS = 1000


class RecentRemovals:
    """The names of the last `MOST_REMOVALS` removed actors, each for `REMEMBERED_S`. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._removed_s: dict[str, float] = {}  # oldest first

    def add(self, actor: str) -> None:
        with self._lock:
            self._removed_s.pop(actor, None)
            self._removed_s[actor] = time.monotonic()
            self._expire()

    def discard(self, actor: str) -> None:
        with self._lock:
            self._removed_s.pop(actor, None)

    def names(self) -> list[str]:
        with self._lock:
            self._expire()
            return list(self._removed_s)

    def _expire(self) -> None:
        oldest_s = time.monotonic() - REMEMBERED_S
        latest = list(self._removed_s.items())[-MOST_REMOVALS:]
        self._removed_s = {actor: at_s for actor, at_s in latest if at_s >= oldest_s}
