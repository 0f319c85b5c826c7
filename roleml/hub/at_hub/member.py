"""The hub's knowledge of one site, and the time after which a silent site is offline."""

from __future__ import annotations

from dataclasses import dataclass

from roleml.hub.common.messages import (
    IDLE_S,
    CheckIn,
)

#: A site without a check-in for this long is offline, even if it is connected, unless it downloads a run.
SILENT_S = 45.0
#: The hub cannot see a piece of a run move. A site that takes longer than at this rate, 8 kbit/s, hangs.
SLOWEST_BYTES_PER_S = 1000


@dataclass
class Member:
    """The last known state of a site."""

    told: CheckIn
    seen: float
    #: the last time at which the site could work
    available: float
    online: bool = True
    #: the bytes of large submissions that it was sent since its last check-in
    download_bytes: int = 0
    #: the time from its last check-in until the next is due: see `IdleSites`
    interval_s: float = IDLE_S
    #: True if it went offline at an unknown time before `seen`, while the hub was not running
    left_earlier: bool = False

    @property
    def is_downloading(self) -> bool:
        return self.download_bytes > 0

    @property
    def silent_after(self) -> float:
        """The time after which its check-in is overdue, even after a download since its last connection."""
        if not self.is_downloading:
            return self.seen + SILENT_S + self.interval_s - IDLE_S
        return max(self.seen, self.available) + SILENT_S + self.download_bytes / SLOWEST_BYTES_PER_S

    @property
    def works(self) -> bool:
        """True if the site is online and not paused."""
        return self.online and not self.told.paused
