"""The work of `roleml hub init` for a hub whose sites all belong to its users: their rules, and the keys."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from roleml.hub.at_hub.invitations import OWN_MACHINES_WARNING, SUFFIX
from roleml.hub.at_hub.study_rules import RULES_FILE
from roleml.hub.common.messages import HUB
from roleml.hub.common.signatures import public_key, require_cryptography
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError

#: The file that tells later calls that the hub was made with --own-machines.
_MARKER = "own-machines.txt"
#: The values that cancel the safe rules of an invitation.
_RULES = {
    "approve": False,
    "requires": [],
    "min_count": None,
    "max_seconds": None,
    "environment": None,
    "sites": None,
}


def has_own_machines(folder: Path, *, has_flag: bool) -> bool:
    """Return True for a hub of one's own machines. Raise CommandError if the flag meets an existing hub."""
    is_marked = exists(folder / _MARKER)
    if has_flag and is_marked and exists(folder / "hub.yaml"):
        raise CommandError(
            f"--own-machines is only for a new folder, and {folder} has such a hub already; repeat the "
            "command without the flag, and new sites get the same settings"
        )
    of_study = ("hub.yaml", RULES_FILE, f"roleml-{HUB}", f"*{SUFFIX}")
    if has_flag and not is_marked and any(any(folder.glob(pattern)) for pattern in of_study):
        raise CommandError(
            f"--own-machines is only for a new folder, since it would weaken the rules of the study in "
            f"{folder}; nothing was changed. Name another folder"
        )
    if has_flag or is_marked:
        require_cryptography("the signing keys of --own-machines")
    return has_flag or is_marked


def mark_folder(folder: Path) -> dict[str, Any]:
    """Record that a new hub's sites are one's own machines, and return their rules."""
    replace_text(folder / _MARKER, f"This hub was made with --own-machines.\n{OWN_MACHINES_WARNING}\n")
    return dict(_RULES)


def make_keys(folder: Path, users: Iterable[str]) -> dict[str, str]:
    """Give each user a private key, unless it exists. Return the public keys, as the value of `trusts`."""
    return {user: public_key(key_file(folder, user).parent, user) for user in users}


def key_file(folder: Path, user: str) -> Path:
    return folder / "keys" / f"{user}.key"
