"""The queue of the sites that want to download a delivered model. No I/O, no clock, and no lock."""

from __future__ import annotations

from collections.abc import Callable

#: The most sites that download at the same time, each with one piece under way.
MOST_TURNS = 32
#: A site that asks for no piece for this long loses its turn.
STALLED_S = 60.0


class DownloadTurns:
    """The sites that may download, and those that wait. A waiting site gets a notice, so it need not poll."""

    def __init__(self) -> None:
        #: the time of the last request of each site that has a turn
        self._downloading: dict[str, float] = {}
        #: the waiting sites, in the order of their first request
        self._waiting: dict[str, None] = {}

    def request(self, name: str, now: float) -> bool:
        """Return True if a site may download a piece now. Otherwise, it waits for its turn."""
        if name in self._downloading or len(self._downloading) + len(self._waiting) < MOST_TURNS:
            self._waiting.pop(name, None)
            self._downloading[name] = now
            return True
        self._waiting[name] = None
        return False

    def release(self, name: str) -> None:
        """End the turn or the wait of a site that needs no further piece."""
        self._downloading.pop(name, None)
        self._waiting.pop(name, None)

    def advance(self, is_working: Callable[[str], bool], now: float) -> list[str]:
        """Pass on the turns of lost and stalled sites, and return the sites whose turn has come."""
        self._downloading = {
            name: asked
            for name, asked in self._downloading.items()
            if is_working(name) and now - asked < STALLED_S
        }
        called = []
        while self._waiting and len(self._downloading) < MOST_TURNS:
            name = next(iter(self._waiting))
            del self._waiting[name]
            if is_working(name):
                self._downloading[name] = now
                called.append(name)
        return called
