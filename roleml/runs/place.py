"""The place of a run, on one machine or at a hub, as a setting by which runs are compared."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from roleml.runs.folder import HUB_RECORD
from roleml.runs.input_files import DATA_CHECKSUM
from roleml.runs.run import Run

#: the keys in the details of a submitted run for its number, owner and sites, and for each site's checksum
AT_HUB = "hub"
SITE_CHECKSUMS = "data_checksums"
#: the key for the names of the data sets that each site has read; "*" stands for its data for all runs
SITE_DATA_SETS = "data_sets"
#: the key for the versions of the imported packages, by machine; only a downloaded run has it
MACHINE_VERSIONS = "machine_versions"
#: the key for the fate of each site that has failed or left, in words; only a downloaded run has it
FAILED_SITES = "failed_sites"
#: the key for the reason why the hub holds the model back; only a downloaded run has it
HELD_BACK = "held_back"
#: the key for the counts of an open run's sites: see `FleetSummary`
FLEET_COUNTS = "fleet_counts"
#: the key for the periods in which drawn sites of an open run were unavailable, as `[site, began, ended]`
SITE_ABSENCES = "site_absences"
#: the roles that a hub adds to the actors of a submitted run
HUB_ROLES = frozenset({"hub-journal", "hub-clerk"})
#: Only local runs have the first setting, and the second has an effect only at a hub.
_PLACE_DEPENDENT_KEYS = (DATA_CHECKSUM, "fleet")


def place_of(run: Run | None) -> str:
    """Return "hub" for a run that was submitted to a hub with real sites, and "local" for any other."""
    if run is not None and AT_HUB in run.details:
        return "hub"
    return "local"


def held_back_notice(run: Run) -> str:
    """Return why the hub holds a run's model back, or an empty text.

    A downloaded run has the reason in its details. For a folder of the hub, its audit log has it.
    """
    folder = run.folder.resolve()
    if HELD_BACK in run.details or not folder.name.isdecimal():
        return str(run.details.get(HELD_BACK, ""))
    number = int(folder.name)
    advice = f"to deliver it anyway, run 'roleml deliver {number}'"
    notice = ""
    with suppress(OSError), (folder.parent.parent / HUB_RECORD).open("rb") as lines:
        for line in lines:
            with suppress(ValueError):  # a crash may have cut it off
                match json.loads(line):
                    case {"event": "held back", "number": of_run, "reason": reason} if of_run == number:
                        notice = f"the model is held back: {reason}; {advice}"
                    # a restored hub may submit another run with this number
                    case {"event": "delivered" | "submitted", "number": of_run} if of_run == number:
                        notice = ""
    return notice


def with_places(runs: Sequence[Run | None], settings: Sequence[Any]) -> list[Any]:
    """Return each run's settings, with a key `place` ("local" or "hub") if the runs differ in that.

    Settings that differ only because of the place are removed, so that a comparison shows one difference.
    `settings` has one configuration for each run.
    """
    places = list(map(place_of, runs))
    if len(set(places)) < 2 or not all(isinstance(config, Mapping) for config in settings):
        return list(settings)
    placed = [{**config, "place": place} for config, place in zip(settings, places, strict=True)]
    for key in _PLACE_DEPENDENT_KEYS:
        variants = {(config["place"], repr(config.get(key))) for config in placed}
        if len(variants) == 2:  # one value for each place
            for config in placed:
                config.pop(key, None)
    return placed


def sites_with_other_data(runs: Sequence[Run]) -> list[str]:
    """Return the names of the sites whose data checksum is not the same in all of these runs at a hub."""
    checksums = {pair for run in runs for pair in run.details.get(SITE_CHECKSUMS, {}).items()}
    sites = [site for site, _ in checksums]
    return sorted({site for site in sites if sites.count(site) > 1})
