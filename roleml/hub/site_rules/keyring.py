"""The signing keys that sites make themselves, and whose public halves the hub passes on.

A site accepts the first key of each of its `sites`, until its owner has confirmed a fingerprint. Any other
key needs her consent. The hub could forge first keys, so the owners compare the fingerprint on another way.
"""

from __future__ import annotations

import hashlib
import json
import logging
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from roleml.hub.common.formats import checked_content
from roleml.hub.common.messages import from_mapping
from roleml.hub.common.signatures import require_cryptography
from roleml.hub.site_rules.settings import OWN_KEYS, DeviceSettings
from roleml.library.caveats import UNVERIFIED_KEYS_LIMIT
from roleml.library.secure import KEYS
from roleml.shared.files_in_use import delete_file
from roleml.shared.paths import exists
from roleml.shared.private_files import warn_if_exposed_on_windows
from roleml.shared.replacing import replace_text
from roleml.shared.shell import quote_path
from roleml.shared.units import some_of
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

KEY_LINE = re.compile(r"[\w-]+:[0-9a-f]{64}")
#: The file with the names of all sites of which a key was ever accepted.
_MET = "met.txt"
#: The file of `write_public`, which the owner's commands read without the package cryptography.
_PUBLIC = "public.txt"
#: The site writes a `KeyChange` to the first file. The owner answers with its fingerprint in the second.
_CHANGE = "change.json"
_CONSENT = "consent.txt"
#: The files with the last fingerprint that the owner has confirmed, and with the `sites` without a key.
_CONFIRMED = "confirmed.txt"
_MISSING = "missing.txt"
#: This file in a site's folder tells the owner's commands that the site has `verify_keys: false`.
_UNVERIFIED = "unverified-keys.txt"
UNVERIFIED_NOTICE = (
    f"with 'verify_keys: false', this site trusts its hub to follow the protocol. {UNVERIFIED_KEYS_LIMIT}"
)
#: the most names of sites in a sentence
_MOST_NAMES = 30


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

    @property
    def only_removes(self) -> bool:
        """True if no key is new or changed, so that no run waits for the consent."""
        return self.summary.startswith("removed:")

    def describe_removal(self) -> str:
        """Return the words before the command that accepts a change which `only_removes`."""
        return (
            f"the hub now lists fewer signing keys ({self.summary}). No run needs your consent for that. "
            "You can stop accepting the removed keys, but each new key then needs your consent. To do so, "
            "if the other sites confirm this fingerprint:"
        )


@dataclass(frozen=True)
class KeysInUse:
    """The keys that a site has accepted, as its owner sees them."""

    sites: list[str]
    fingerprint: str
    #: the sites of the invitation that have never had a key
    missing: list[str]
    #: True if the owner has confirmed this fingerprint
    is_confirmed: bool

    @property
    def site_names(self) -> str:
        """The names of the sites, of which a long list has only the first ones."""
        return some_of(self.sites, _MOST_NAMES)

    @property
    def needs_confirmation(self) -> bool:
        """True if the owner should compare the fingerprint. No other site has that of her key alone."""
        return not self.is_confirmed and len(self.sites) > 1

    def describe_trust(self) -> list[str]:
        """Return sentences that say how far the owner relies on the hub."""
        if self.is_confirmed:
            lines = ["You have confirmed it, so each further key needs your consent."]
            consequence = ""
        elif not self.needs_confirmation:
            lines = ["There is nothing to compare until this site has another site's key."]
            consequence = " You still trust the hub for each missing key."
        else:
            lines = [
                "Compare it with the other sites' owners, for example by phone. Until then, you rely on "
                "the hub not to forge keys."
            ]
            consequence = " Unless you confirm the fingerprint, you still trust the hub for each missing key."
        if self.missing:
            lines.append(f"Not joined yet: {some_of(self.missing, _MOST_NAMES)}.{consequence}")
        return lines

    def describe(self, device_folder: Path) -> list[str]:
        """Return lines with the fingerprint, its meaning, and the command that confirms it."""
        lines = [
            "sites identify each other in secure aggregation by their signing keys. Together, the keys of "
            f"{self.site_names} have the fingerprint {self.fingerprint}."
        ]
        lines += self.describe_trust()
        if self.needs_confirmation:
            # Only a change that waits for consent has a complete command, so the two cannot be confused.
            command = f"roleml runs {quote_path(device_folder)} --accept-keys FINGERPRINT"
            lines.append(f"To confirm it, enter the fingerprint that they tell you: {command}")
        return lines


def trusts_hub(device_folder: Path) -> bool:
    """Return True if the site with this folder has `verify_keys: false`.

    Any earlier keys stay in the folder, so that a changed key still needs consent if the rule is removed.
    """
    return exists(device_folder / _UNVERIFIED)


def keys_in_use(device_folder: Path) -> KeysInUse | None:
    """Return the accepted keys of the site with this folder, or None if it uses none."""
    folder = device_folder / OWN_KEYS
    keys = dict(line.split(":") for line in KEY_LINE.findall(_read_if_present(folder / _PUBLIC)))
    if not keys or trusts_hub(device_folder):
        return None
    current = fingerprint(keys)
    missing = _read_if_present(folder / _MISSING).split()
    return KeysInUse(sorted(keys), current, missing, current == _read_if_present(folder / _CONFIRMED))


def pending_key_change(device_folder: Path) -> KeyChange | None:
    """Return the change of keys to which the owner of a site has yet to consent, if there is one."""
    file = device_folder / OWN_KEYS / _CHANGE
    try:
        change = from_mapping(KeyChange, checked_content(json.loads(file.read_bytes()), file))
    except FileNotFoundError, ValueError, TypeError:  # the site writes a damaged file again at its start
        return None
    if trusts_hub(device_folder) or _read_if_present(file.parent / _CONSENT) == change.fingerprint:
        return None
    return change


def consent_to_keys(device_folder: Path, confirmed_fingerprint: str) -> KeyChange:
    """Let a site accept the pending change of keys, or confirm those in use: the summary is then empty.

    Afterwards, each further key needs consent. Raises CommandError if neither has this fingerprint.
    """
    given = confirmed_fingerprint.strip().lower()
    change = pending_key_change(device_folder)
    if change is not None and given == change.fingerprint:
        replace_text(device_folder / OWN_KEYS / _CONSENT, given)
        return change
    in_use = keys_in_use(device_folder)
    if in_use is not None and given == in_use.fingerprint:
        replace_text(device_folder / OWN_KEYS / _CONFIRMED, given)
        return KeyChange("", given)
    expected = change or in_use
    if expected is None:
        raise CommandError(f"no keys are waiting for your consent at the site in {device_folder}")
    raise CommandError(
        f"the hub's list of keys has a different fingerprint, {expected.fingerprint}; nothing was accepted. "
        "Compare it with the other sites again"
    )


def _read_if_present(file: Path) -> str:
    """Return the text of a file, or an empty text if it does not exist."""
    try:
        return file.read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return ""


def _provide_own_key(folder: Path, name: str) -> None:
    """Make a site's key if it has none, and list it among the public keys. An existing key always stays.

    Raises:
        OSError, ValueError: the folder cannot be written, or a file in it is damaged.
    """
    from roleml.library.secure.identity import public_key_of, read_public, write_keys, write_public

    file = folder / f"{name}.key"
    accepted = read_public(folder) if exists(folder / _PUBLIC) else {}
    if not exists(file):
        write_keys(folder, [name], rotate=[name])
        if name in accepted:
            logger.warning("%s was missing, so this site has a new key, which the others must accept", file)
        else:
            logger.info("created the signing key %s, which stays on this machine", file)
    elif name not in accepted:  # as after a power cut between the two files
        if exists(folder / _MET):
            logger.warning("%s has lost keys, so the other sites' keys need your consent", folder / _PUBLIC)
        write_public(folder, {**accepted, name: public_key_of(file)})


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
        self._offered: Mapping[str, str] | None = None
        self._seen = ""
        #: the sites whose offered keys are not accepted
        self._doubted: set[str] = set()
        #: the inputs of the last decision about the offer, and the keys that the log has shown last
        self._decided: object = None
        self._shown: KeysInUse | None = None
        #: the value of `verify_keys` that the site's folder shows; None until it does
        self._shown_rule: bool | None = None

    def open(self, settings: DeviceSettings) -> None:
        """Read the keys, after making the site's own if it has none. Raises CommandError and OSError."""
        self._show_rule(settings)
        if self._own or not settings.sites:
            return
        if settings.key_folder:
            raise CommandError(f"with 'sites', a site makes its own key; remove 'sites', or unset {KEYS}")
        require_cryptography("signing keys")
        from roleml.library.secure.identity import read_identity, read_public

        name = str(settings.name)
        folder = self._folder = settings.own_folder / OWN_KEYS
        try:
            _provide_own_key(folder, name)
            read_identity(folder, name)
        except ValueError as error:
            raise CommandError(
                f"the keys in {folder} are damaged; restore that folder, or delete it to make a new key"
            ) from error
        warn_if_exposed_on_windows(folder / f"{name}.key")
        self._accepted = {each: key.hex() for each, key in read_public(folder).items()}
        met = (folder / _MET).read_text(encoding="utf-8").split() if exists(folder / _MET) else []
        self._met = {*met, *self._accepted}
        self._own = self._accepted[name]

    def _show_rule(self, settings: DeviceSettings) -> None:
        """Tell the owner, in the log and through the site's folder, if the site does not verify keys."""
        if settings.verify_keys == self._shown_rule:
            return
        self._shown_rule = settings.verify_keys
        with suppress(OSError):  # no run depends on this file
            if settings.verify_keys:
                delete_file(settings.own_folder / _UNVERIFIED)
            else:
                logger.info("%s", UNVERIFIED_NOTICE)
                replace_text(settings.own_folder / _UNVERIFIED, UNVERIFIED_NOTICE, durable=False)

    def check_in_fields(self, settings: DeviceSettings) -> dict[str, Any]:
        """Return the fields of `CheckIn` about keys: the site's own, the last offer, and the unaccepted."""
        try:
            self.open(settings)
        except (CommandError, OSError) as error:  # 'sites' was added after the start
            self._warn_if_new(str(error))
        fields: dict[str, Any] = {"verifies_keys": settings.verifies_keys}
        if settings.sites:
            fields |= {"key": self._own, "keys_seen": self._seen, "unaccepted_keys": sorted(self._doubted)}
        return fields

    def update(self, settings: DeviceSettings, offered: Mapping[str, str] | None) -> bool:
        """Accept the public keys that the hub has `offered`, as far as the owner allows.

        None means that the offer is unchanged. Return True if the set of unaccepted keys has changed.
        """
        if offered is not None and offered is not self._offered:
            self._seen = fingerprint(offered)
            self._offered = offered
        before = self._doubted
        if not (settings.sites and self._own and self._offered is not None):
            self._decided = None
            self._doubted = set()
            return bool(before)
        try:
            consent = _read_if_present(self._folder / _CONSENT)
            confirmed = _read_if_present(self._folder / _CONFIRMED)
            inputs = (self._seen, settings.sites, settings.accept_keys, consent, confirmed)
            if inputs == self._decided:
                return False
            self._decided = None
            self._accept_allowed(settings, consent, confirmed)
            self._decided = inputs
        except OSError as error:
            self._warn_if_new(f"the keys of the other sites cannot be stored: {error}")
        self._doubted = {name for name, _ in self._wanted_keys(settings).items() - self._accepted.items()}
        return before != self._doubted

    def _wanted_keys(self, settings: DeviceSettings) -> dict[str, str]:
        """Return the well-formed keys of the offer, with the site's true key."""
        offered = self._offered or {}
        valid = {name: key for name, key in offered.items() if KEY_LINE.fullmatch(f"{name}:{key}")}
        return valid | {str(settings.name): self._own}

    def _accept_allowed(self, settings: DeviceSettings, consent: str, confirmed: str) -> None:
        """Store the offered keys that the owner allows, given the fingerprints in her two files."""
        wanted = self._wanted_keys(settings)
        if fingerprint(wanted) in (settings.accept_keys, consent):
            replace_text(self._folder / _CONFIRMED, fingerprint(wanted))
            self._store_accepted(wanted)
            delete_file(self._folder / _CONSENT)  # it cannot bring old keys back later
        elif settings.accept_keys == fingerprint(self._accepted):
            replace_text(self._folder / _CONFIRMED, fingerprint(self._accepted))
        elif not (confirmed or consent or settings.accept_keys):
            first = {name: wanted[name] for name in wanted.keys() & set(settings.sites) - self._met}
            self._store_accepted(self._accepted | first)
        self._report_keys_in_use(settings, wanted)
        self._report_change(settings, wanted)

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

    def _report_keys_in_use(self, settings: DeviceSettings, wanted: Mapping[str, str]) -> None:
        """Log the fingerprint of the accepted keys if it is new, and store the sites that have not joined."""
        missing = "\n".join(sorted(set(settings.sites) - self._met - wanted.keys()))
        if missing != _read_if_present(self._folder / _MISSING):
            replace_text(self._folder / _MISSING, missing, durable=False)
        in_use = keys_in_use(settings.own_folder)
        if in_use is not None and in_use != self._shown:
            self._shown = in_use
            logger.info("%s", " ".join(in_use.describe(settings.own_folder)))

    def _report_change(self, settings: DeviceSettings, wanted: Mapping[str, str]) -> None:
        """If the offered keys `wanted` need consent, log their fingerprint, and store a `KeyChange`."""
        accepted = self._accepted
        changes = {
            "changed": [name for name in wanted if accepted.get(name, wanted[name]) != wanted[name]],
            "new": wanted.keys() - accepted.keys(),
            "removed": accepted.keys() - wanted.keys(),
        }
        summary = "; ".join(f"{kind}: {_join_sorted(names)}" for kind, names in changes.items() if names)
        if summary:
            change = KeyChange(summary, fingerprint(wanted))
            advice = (
                f"the hub now lists different signing keys ({summary}). This site takes no part in runs "
                "with a key that you have not accepted. If the other sites confirm this fingerprint:"
            )
            if change.only_removes:
                advice = change.describe_removal()
            folder = quote_path(settings.own_folder)
            text = f"{advice} roleml runs {folder} --accept-keys {change.fingerprint}"
            if text != self._last_logged:
                replace_text(self._folder / _CHANGE, json.dumps(asdict(change)))
            self._warn_if_new(text)
            return
        delete_file(self._folder / _CHANGE)
        self._last_logged = ""

    def _warn_if_new(self, text: str) -> None:
        if text != self._last_logged:
            logger.warning("%s", text)
        self._last_logged = text


def _join_sorted(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
