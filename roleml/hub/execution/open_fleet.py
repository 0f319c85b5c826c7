"""The fleet of an open run for its server: the hub tells who is available, and starts the drawn sites."""

from __future__ import annotations

import bisect
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from roleml.core.role.base import Role
from roleml.hub.common.availability import Availability
from roleml.hub.common.open_runs import cohort_size
from roleml.hub.common.submission import Study
from roleml.library.analytics.server import TableServer
from roleml.library.caveats import SiteAbsence
from roleml.library.rounds.clients.rotation import Rotation, RotationSizes
from roleml.library.rounds.coordinating import BaseCoordinator

#: The hub's news about the fleet are read at most once in this time.
FRESH_S = 0.25
#: the reason for the sites that the server has stopped drawing
EXCLUDED = "failed or did not start, three times in a row"
#: The timeline of a report shows only the first rounds. So absences are kept for this many of the first drawn
#: sites, and up to this number.
MOST_FOLLOWED = 200
MOST_ABSENCES = 1000


class OpenFleet:
    """The `Fleet` of a server at a hub.

    Args:
        folder: the folder of the server's part, which has the `Availability`.
        activate: passes the sites that should have a process on to the hub.
    """

    def __init__(self, folder: Path, activate: Callable[[list[str]], object]) -> None:
        #: is called with sites that have worked for the run, before their processes end
        self.on_rest: Callable[[Collection[str]], object] = lambda _: None
        #: the sites that should have a process
        self.active: list[str] = []
        self._folder = folder
        self._activate = activate
        self._availability = Availability()
        self._read_at_s: float | None = None
        #: the first drawn sites, each with the time since which it is unavailable, if it is
        self._followed: dict[str, float | None] = {}
        self._absences: list[tuple[str, float, float]] = []

    def rotation_of(self, server: Role, study: Study) -> Rotation:
        """Let the role that leads a run draw its clients from this fleet."""
        if not isinstance(server, BaseCoordinator | TableServer):
            raise TypeError(f"{type(server).__name__} cannot lead an open run; remove 'open' from 'fleet'")
        wish = study.fleet
        cohort = cohort_size(study.config) or wish.at_least or 1
        sizes = RotationSizes(cohort, max(cohort, wish.at_least or 1), wish.sample_size, wish.wait_s)
        rotation = server.draw_clients_from(self, sizes)
        rotation.seed = wish.draw_seed
        return rotation

    def available(self) -> Sequence[str]:
        return self._current().sites

    def size(self) -> int:
        return self._current().fitting

    def has_undecided(self) -> bool:
        return bool(self._current().absent.get(SiteAbsence.UNDECIDED.value))

    def set_active(self, sites: Collection[str]) -> None:
        for site in sorted(sites):
            if len(self._followed) < MOST_FOLLOWED:
                self._followed.setdefault(site, None)
        self._activate(sorted(sites))
        self.active = sorted(sites)

    def before_rest(self, sites: Collection[str]) -> None:
        self.on_rest(sites)

    def describe(self, excluded: Mapping[str, str]) -> dict[str, Any]:
        """Return the number of fitting sites, and of those that cannot take part for each reason."""
        absent = dict(self._current().absent)
        count = len(excluded.keys() & self.available())  # the hub has counted the others
        if count:
            absent[EXCLUDED] = count
        return {"fitting": self.size(), "absent": absent}

    def _current(self) -> Availability:
        now_s = time.monotonic()
        if self._read_at_s is None or now_s - self._read_at_s >= FRESH_S:
            self._availability = Availability.read(self._folder)
            self._read_at_s = now_s
            self._follow_sites()
        return self._availability

    def _follow_sites(self) -> None:
        """Begin or end the absence of each followed site whose availability has changed."""
        available = self._availability.sites
        now = time.time()
        for site, since in self._followed.items():
            index = bisect.bisect_left(available, site)
            if available[index : index + 1] != [site]:
                self._followed[site] = since or now
            elif since is not None:
                self._followed[site] = None
                if len(self._absences) < MOST_ABSENCES:
                    self._absences.append((site, since, now))

    def absences(self) -> list[tuple[str, float, float]]:
        """Return the site, the start and the end of each period in which a drawn site was unavailable."""
        now = time.time()
        return self._absences + [(site, since, now) for site, since in self._followed.items() if since]
