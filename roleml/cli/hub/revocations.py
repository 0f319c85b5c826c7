"""The work of `roleml hub init --remove` and `--rotate` beside the login: trust, audit log and open runs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from roleml.cli.hub.membership import Membership
from roleml.hub.at_hub.invitations import SUFFIX, update_private_file
from roleml.hub.at_hub.store import Folder, stored_state
from roleml.hub.at_hub.study_rules import RULES_FILE
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.messages import HUB, OPEN
from roleml.hub.common.record import Line, Record, login_name
from roleml.hub.site_rules.name_lists import without_names
from roleml.hub.site_rules.settings import HubSettings
from roleml.runs.folder import HUB_RECORD
from roleml.shared.text_files import read_text
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import YAMLError, load_yaml

_REMOVED = "removed"
_ROTATED = "rotated"


def record_revocations(before: HubSettings, members: Membership) -> None:
    """Add a line to the hub's audit log for each removal and new password. Raises as `Record.add`."""
    record = _record_of(before)
    for event, names in ((_REMOVED, members.removed), (_ROTATED, members.rotated)):
        for name in dict.fromkeys(names):
            record.file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            kind = "user" if is_person(before, name) else "site"
            reason = f"the {HUB if name == HUB else kind}'s old login has ended"
            record.add(Line(event, 0, name, by=login_name(), reason=reason))


def is_person(settings: HubSettings, name: str) -> bool:
    """Return True if the hub's file lists a name as a user or an admin."""
    return name in (*(settings.users or ()), *settings.admins)


def former_members(before: HubSettings, members: Membership) -> set[str]:
    """Return the names that this call or an earlier one has removed, unless they were invited again."""
    names = set(members.removed)
    with suppress(OSError, CommandError):  # `record_revocations` reports that
        names.update(line.owner for line in _record_of(before).lines() if line.event == _REMOVED)
    return names - set(members.names)


def without_trust(keys: Mapping[str, Any], users: Collection[str]) -> dict[str, Any]:
    """Return the keys of a site's or hub's file without the signing keys of these users."""
    trusts = keys.get("trusts")
    if not isinstance(trusts, Mapping):
        return dict(keys)
    return {**keys, "trusts": {user: key for user, key in trusts.items() if user not in users}}


def remove_trust(folder: Path, users: Collection[str], holders: Iterable[str]) -> list[Path]:
    """Remove the signing keys of these users from a study's files, and return the files that had one.

    These are the hub's file, the study's rules, and the invitations of `holders`.
    """
    changed = []
    for file, keys in _files_with_trust(folder, holders) if users else ():
        remaining = without_trust(keys, users)
        if remaining != keys:
            changed.append(update_private_file(file, {"trusts": remaining["trusts"]}))
    return changed


def open_runs_of(before: HubSettings, user: str) -> list[Ticket] | None:
    """Return a user's queued and running runs, or None if the hub's folder has no readable queue."""
    try:
        state = stored_state(Folder(before.of_own_machine().own_folder / "queue"))
    except OSError, CommandError:
        return None
    if state is None:
        return None
    return [ticket for ticket in state.tickets if ticket.owner == user and ticket.state in OPEN]


def _record_of(settings: HubSettings) -> Record:
    return Record(settings.of_own_machine().own_folder / HUB_RECORD)


def _files_with_trust(folder: Path, holders: Iterable[str]) -> Iterator[tuple[Path, dict[str, Any]]]:
    """Yield each file of a study that may have the key `trusts`, with its keys."""
    for file in (folder / "hub.yaml", folder / RULES_FILE, *(folder / f"{name}{SUFFIX}" for name in holders)):
        keys = None
        with suppress(FileNotFoundError, YAMLError, ValueError):  # no site can use a damaged invitation
            if "trusts" in read_text(file):  # parsing a thousand files would take long
                keys = load_yaml(file, edit=without_names)
        if isinstance(keys, dict):
            yield file, keys
