"""The hub's list of the sites that have joined, as it is stored with the queue. No I/O, and no clock."""

from __future__ import annotations

import math

from roleml.hub.at_hub.schedule import Schedule

#: Up to this number of sites, each change is stored at once.
_SMALL_FLEET = 100
#: Each further site adds this time between two copies, so that the hub's load does not grow with the fleet.
_PAUSE_PER_SITE_S = 0.01


class KnownSites:
    """A copy of the members' labels, users and unsent output, for `State`.

    In a large fleet, it may lag. After a restart, a site that it lacks counts as invited until it checks in.
    """

    def __init__(self, schedule: Schedule) -> None:
        self._schedule = schedule
        self._copied = -math.inf
        self.labels: dict[str, list[str]] = {}
        self.works_for: dict[str, list[str] | None] = {}
        self.sending: dict[str, dict[str, str]] = {}

    def update(self, now: float) -> bool:
        """Replace the copy if it is outdated and that is due. Return True if it was replaced."""
        schedule = self._schedule
        members = schedule.members
        pause_s = _PAUSE_PER_SITE_S * (len(members) - _SMALL_FLEET)
        if not schedule.has_changed_members or 0 <= now - self._copied < pause_s:
            return False
        schedule.has_changed_members = False
        self._copied = now
        self.labels = {name: each.told.labels for name, each in members.items()}
        self.works_for = {name: each.told.works_for for name, each in members.items()}
        self.sending = {name: each.told.sending for name, each in members.items() if each.told.sending}
        return True
