"""The place of a run, on one machine or at a hub, as a setting by which runs are compared."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from roleml.library.conductor.helpers import escaped
from roleml.runs.folder import HUB_RECORD
from roleml.runs.input_files import DATA_CHECKSUM
from roleml.runs.run import Run
from roleml.shared.collections.nested import value_at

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
#: the key for those settings of a list's actors that a run at a hub does not store
_OTHER_ACTOR_KEYS = "actors"
#: Only local runs have the first two settings, and the third has an effect only at a hub.
_PLACE_DEPENDENT_KEYS = (DATA_CHECKSUM, _OTHER_ACTOR_KEYS, "fleet")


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
    configs = map(_as_stored_at_hub, settings)
    placed = [{**config, "place": place} for config, place in zip(configs, places, strict=True)]
    for key in _PLACE_DEPENDENT_KEYS:
        variants = {(config["place"], repr(config.get(key))) for config in placed}
        if len(variants) == 2:  # one value for each place
            for config in placed:
                config.pop(key, None)
    return placed


def _as_stored_at_hub(config: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the settings of a list of actors in the layout that a hub stores. Others stay as they are."""
    profiles = config.get("profiles")
    if not isinstance(profiles, list) or not any(value_at(profile, "roles") for profile in profiles):
        return config
    sections = sections_of_list(profiles)
    sections["relationships"] = {profile["name"]: _members_in_full(profile) for profile in profiles}
    other_keys = {
        profile["name"]: {key: value for key, value in profile.items() if key not in ("name", *sections)}
        for profile in profiles
    }
    experiment = {**(config.get("experiment") or {}), "commands": []}
    return {**config, **sections, "experiment": experiment, _OTHER_ACTOR_KEYS: other_keys}


def sections_of_list(profiles: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """Return the sections of a run configuration with the names, roles and links of a list of actors."""

    def by_actor(key: str) -> dict[str, Any]:
        return {profile["name"]: profile[key] for profile in profiles if profile.get(key)}

    return {
        "profiles": [{"name": profile["name"]} for profile in profiles],
        "roles": escaped(by_actor("roles")),  # a list has no templates
        "relationship_links": by_actor("relationship_links"),
    }


def _members_in_full(profile: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the members of a listed actor's relationships as `actor/role`. A list may omit either part."""

    def in_full(member: object) -> str:
        actor, _, role = str(member).partition("/")
        return f"{actor or profile['name']}/{role or 'actor'}"

    return {
        name: list(map(in_full, members if isinstance(members, list) else [members]))
        for name, members in (profile.get("relationships") or {}).items()
    }


def sites_with_other_data(runs: Sequence[Run]) -> list[str]:
    """Return the names of the sites whose data checksum is not the same in all of these runs at a hub."""
    checksums = {pair for run in runs for pair in run.details.get(SITE_CHECKSUMS, {}).items()}
    sites = [site for site, _ in checksums]
    return sorted({site for site in sites if sites.count(site) > 1})
