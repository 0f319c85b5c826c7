"""The file through which the hub tells the server of an open run about its fleet."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path

from roleml.hub.common.messages import Assignment
from roleml.hub.common.untrusted_files import replace_entry

_FILE = "available.json"


@dataclass(frozen=True)
class Availability:
    """The sites that fit an open run, at one moment. The supervisor writes it before the server starts.

    The rule `min_count` is not here: `Assignment.min_counts` covers each site before it is among `sites`.
    """

    #: the sites from which the server may draw, sorted. Those that it has drawn stay among them
    sites: list[str] = field(default_factory=list)
    #: the number of the other fitting sites, for each value of `SiteAbsence` that applies to any
    absent: dict[str, int] = field(default_factory=dict)

    @property
    def fitting(self) -> int:
        """The number of sites that have joined the hub, and have the name and labels that the run wants."""
        return len(self.sites) + sum(self.absent.values())

    @staticmethod
    def of(assignment: Assignment) -> Availability:
        """Return the availability in the hub's own assignment."""
        return Availability(assignment.candidates or [], assignment.absent)

    @staticmethod
    def read(folder: Path) -> Availability:
        """Return the last availability in the folder of a part. Without the file, no site is available."""
        try:
            return Availability(**json.loads((folder / _FILE).read_bytes()))
        except FileNotFoundError:
            return Availability()

    def write(self, folder: Path) -> None:
        """Replace the file in the folder of a part. A reader never sees half of it."""
        replace_entry(folder / _FILE, json.dumps(vars(self)))
