"""The place of a run, on one machine or at a hub, as a setting by which runs are compared."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from roleml.runs.input_files import DATA_CHECKSUM
from roleml.runs.run import Run

__all__ = ["AT_HUB", "SITE_CHECKSUMS", "place_of", "sites_with_other_data", "with_places"]

#: the keys in the details of a submitted run for its number, owner and devices, and for each site's checksum
AT_HUB, SITE_CHECKSUMS = "hub", "data_checksums"
#: Only local runs have the first setting, and the second has an effect only at a hub.
_OF_ONE_PLACE = (DATA_CHECKSUM, "fleet")


def place_of(run: Run | None) -> str:
    return "hub" if run is not None and AT_HUB in run.details else "local"


def with_places(runs: Sequence[Run | None], settings: Sequence[Any]) -> list[Any]:
    """Add `place` to the settings of runs in different places, instead of the differences that it implies."""
    places = list(map(place_of, runs))
    if len(set(places)) < 2 or not all(isinstance(each, Mapping) for each in settings):
        return list(settings)
    pairs = list(zip(places, settings, strict=True))
    implied = [key for key in _OF_ONE_PLACE if len({(at, repr(each.get(key))) for at, each in pairs}) == 2]
    return [{**{key: each[key] for key in each if key not in implied}, "place": at} for at, each in pairs]


def sites_with_other_data(runs: Sequence[Run]) -> list[str]:
    """Return the sites whose data are not the same in all of these runs."""
    found = {pair for run in runs for pair in run.details.get(SITE_CHECKSUMS, {}).items()}
    sites = [site for site, _ in found]
    return sorted({site for site in sites if sites.count(site) > 1})
