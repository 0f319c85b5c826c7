"""The rules that a study adds to the safe ones. The hub's folder keeps them for the sites that join later."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from roleml.hub.at_hub.invitations import OF_LOGIN, OF_SIGNING_KEYS, update_private_file
from roleml.hub.site_rules.settings import read_device_keys
from roleml.shared.paths import exists
from roleml.shared.usage import CommandError

RULES_FILE = "roleml-rules.yaml"
_HEAD = "# The rules that 'roleml hub init' gives each new site, beside the safe ones. You may edit them.\n"


def read_rules_file(file: Path) -> dict[str, Any]:
    """Return the keys for invitations in a file. Its paths are the sites', and need not exist here."""
    keys = read_device_keys(file)
    for key in (key for key in OF_LOGIN if key in keys):
        raise CommandError(f"{file} has {key!r}, which each invitation gets from this command; remove it")
    return keys


def stored_rules(folder: Path) -> dict[str, Any] | None:
    """Return the rules in a hub's folder, or None if it has not kept them."""
    file = folder / RULES_FILE
    return read_rules_file(file) if exists(file) else None


def store_rules(folder: Path, rules: Mapping[str, Any]) -> None:
    update_private_file(folder / RULES_FILE, rules, head=_HEAD, without=OF_SIGNING_KEYS)


def merge_rules(rules: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return `rules` with the keys of `changes`. The variables of `environment` count as separate keys."""
    merged = {**rules, **changes}
    if rules.get("environment") and changes.get("environment"):
        merged["environment"] = {**rules["environment"], **changes["environment"]}
    if (
        changes.get("verify_keys") is False
    ):  # after a return, `sites: null` would leave new sites without keys
        return {key: rule for key, rule in merged.items() if key not in OF_SIGNING_KEYS}
    return merged
