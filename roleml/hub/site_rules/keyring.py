"""The signing keys that sites make themselves, and whose public halves the hub passes on.

A site accepts the first key of each of its `sites`. Any other key needs the consent of its owner. The hub
could forge first keys, so the owners compare the fingerprint of all keys on another way.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from roleml.hub.common.formats import checked_content
from roleml.hub.common.messages import from_mapping
from roleml.hub.common.signatures import require_cryptography
from roleml.hub.site_rules.settings import OWN_KEYS, DeviceSettings
from roleml.library.secure import KEYS
from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

KEY_LINE = re.compile(r"[\w-]+:[0-9a-f]{64}")
#: The file with the names of all sites of which a key was ever accepted.
_MET = "met.txt"
#: The site writes a `KeyChange` to the first file. The owner answers with its fingerprint in the second.
_CHANGE = "change.json"
_CONSENT = "consent.txt"


def fingerprint(keys: Mapping[str, str]) -> str:
    """Return 160 bits of the SHA-256 of the sorted lines `NAME:KEY`, in groups that are easy to read out."""
    lines = "".join(f"{name}:{key}\n" for name, key in sorted(keys.items()))
    return hashlib.sha256(lines.encode()).digest()[:20].hex("-", 2)


@dataclass(frozen=True)
class KeyChange:
    """A change of the sites' keys that waits for the owner's consent."""

    #: words such as `new: west`
    summary: str
    #: the fingerprint of all keys after the change
    fingerprint: str


def pending_key_change(device_folder: Path) -> KeyChange | None:
    """Return the change of keys to which the owner of a site has yet to consent, if there is one."""
    file = device_folder / OWN_KEYS / _CHANGE
    try:
        change = from_mapping(KeyChange, checked_content(json.loads(file.read_bytes()), file))
    except (FileNotFoundError, ValueError, TypeError):  # the site writes a damaged file again at its start
        return None
    if _read_consent(file.parent) == change.fingerprint:
        return None
    return change


def consent_to_keys(device_folder: Path, confirmed_fingerprint: str) -> KeyChange:
    """Let a site accept the pending change of keys. Raises CommandError if it has another fingerprint."""
    change = pending_key_change(device_folder)
    if change is None:
        raise CommandError(f"no keys wait for your consent at the site in {device_folder}")
    if confirmed_fingerprint.strip().lower() != change.fingerprint:
        raise CommandError(
            f"the keys that the hub has passed on have another fingerprint, {change.fingerprint}; "
            "nothing was accepted. Compare it with the other sites again"
        )
    replace_text(device_folder / OWN_KEYS / _CONSENT, change.fingerprint)
    return change


def _read_consent(keys_folder: Path) -> str:
    """Return the fingerprint to which the owner has consented, or an empty text."""
    try:
        return (keys_folder / _CONSENT).read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return ""


class Keyring:
    """A site's folder for `ROLEML_KEYS`: its own key, and the public keys that it has accepted.

    It does nothing while the settings have no `sites`. For one thread at a time.
    """

    def __init__(self) -> None:
        self._folder = Path()
        self._own = ""
        self._last_logged = ""
        self._accepted: dict[str, str] = {}
        self._met: set[str] = set()
        #: the keys that the hub has passed on, and their fingerprint; None until it has
        self._offered: dict[str, str] | None = None
        self._seen = ""
        #: the sites whose offered keys are not accepted
        self._doubted: set[str] = set()

    def open(self, settings: DeviceSettings) -> None:
        """Read the keys, after making the site's own if it has none. Raises CommandError and OSError."""
        if self._own or not settings.sites:
            return
        if {**os.environ, **settings.environment}.get(KEYS):
            raise CommandError(f"with 'sites', a site makes its own key; remove 'sites', or unset {KEYS}")
        require_cryptography("signing keys")
        from roleml.library.secure.identity import read_identity, read_public, write_keys

        name = str(settings.name)
        folder = self._folder = settings.own_folder / OWN_KEYS
        try:
            without_private_key = []
            if not (folder / f"{name}.key").exists():
                without_private_key.append(name)
            if write_keys(folder, [name], rotate=without_private_key):
                logger.info("made the signing key %s, which stays on this machine", folder / f"{name}.key")
            read_identity(folder, name)
        except ValueError as error:
            raise CommandError(
                f"the keys in {folder} are damaged; restore that folder, or delete it to make a new key"
            ) from error
        self._accepted = {each: key.hex() for each, key in read_public(folder).items()}
        met = (folder / _MET).read_text(encoding="utf-8").split() if (folder / _MET).exists() else []
        self._met = {*met, *self._accepted}
        self._own = self._accepted[name]

    def check_in_fields(self, settings: DeviceSettings) -> dict[str, Any]:
        """Return the fields of `CheckIn` about keys: the site's own, the last offer, and the unaccepted."""
        try:
            self.open(settings)
        except (CommandError, OSError) as error:  # 'sites' was added after the start
            self._log_if_new(logging.WARNING, str(error))
        if settings.sites:
            return {"key": self._own, "keys_seen": self._seen, "unaccepted_keys": sorted(self._doubted)}
        return {}

    def update(self, settings: DeviceSettings, offered: Mapping[str, str] | None) -> bool:
        """Accept the public keys that the hub has `offered`, as far as the owner allows.

        None means that the offer is unchanged. Return True if the set of unaccepted keys has changed.
        """
        if offered is not None:
            self._seen = fingerprint(offered)
            self._offered = {
                name: key for name, key in offered.items() if KEY_LINE.fullmatch(f"{name}:{key}")
            }
        before = self._doubted
        self._doubted = set()
        if settings.sites and self._own and self._offered is not None:
            wanted = self._offered | {str(settings.name): self._own}
            first = {name: wanted[name] for name in wanted.keys() & set(settings.sites) - self._met}
            try:
                if fingerprint(wanted) in (settings.accept_keys, _read_consent(self._folder)):
                    self._store_accepted(wanted)
                    (self._folder / _CONSENT).unlink(missing_ok=True)  # it cannot bring old keys back later
                else:
                    self._store_accepted(self._accepted | first)
                self._report_to_owner(settings, wanted)
            except OSError as error:
                self._log_if_new(logging.WARNING, f"the keys of the other sites cannot be stored: {error}")
            self._doubted = {name for name, key in wanted.items() if self._accepted.get(name) != key}
        return before != self._doubted

    def refusal(self, devices: Iterable[str]) -> str:
        """Return the reason why the site takes no part in a run with these sites, or an empty text."""
        names = _join_sorted(self._doubted.intersection(devices))
        return names and f"its owner has not accepted the new signing key of {names} (--accept-keys)"

    def _store_accepted(self, keys: dict[str, str]) -> None:
        from roleml.library.secure.identity import write_public

        if keys != self._accepted:
            replace_text(self._folder / _MET, "\n".join(sorted({*self._met, *keys})) + "\n")
            write_public(self._folder, {name: bytes.fromhex(key) for name, key in sorted(keys.items())})
            self._accepted = keys
            self._met = {*self._met, *keys}

    def _report_to_owner(self, settings: DeviceSettings, wanted: Mapping[str, str]) -> None:
        """Log the fingerprint of the offered keys `wanted`. If they need consent, store a `KeyChange`."""
        accepted = self._accepted
        changes = {
            "changed": [name for name in wanted if accepted.get(name, wanted[name]) != wanted[name]],
            "new": wanted.keys() - accepted.keys(),
            "removed": accepted.keys() - wanted.keys(),
        }
        summary = "; ".join(f"{kind}: {_join_sorted(names)}" for kind, names in changes.items() if names)
        if summary:
            change = KeyChange(summary, fingerprint(wanted))
            text = (
                f"the hub passes on other signing keys ({summary}). This site takes no part in runs with a "
                "key that you have not accepted. If the other sites confirm this fingerprint: "
                f"roleml runs {settings.own_folder} --accept-keys {change.fingerprint}"
            )
            if text != self._last_logged:
                replace_text(self._folder / _CHANGE, json.dumps(asdict(change)))
            self._log_if_new(logging.WARNING, text)
            return
        (self._folder / _CHANGE).unlink(missing_ok=True)
        missing = set(settings.sites) - self._met
        if missing:
            text = f"the fingerprint of all keys waits for {_join_sorted(missing)} to join"
        else:
            text = (
                f"the keys of {_join_sorted(accepted)} have the fingerprint {fingerprint(accepted)}. "
                "Compare it with the other sites, for example by phone. Until then, you trust the hub"
            )
        self._log_if_new(logging.INFO, text)

    def _log_if_new(self, level: int, text: str) -> None:
        if text != self._last_logged:
            logger.log(level, "%s", text)
        self._last_logged = text


def _join_sorted(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
