"""The sites and users of a hub, as one call of `roleml hub init` changes them."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass

from roleml.hub.common.messages import HUB
from roleml.hub.common.submission import RESERVED
from roleml.hub.site_rules.settings import HubSettings
from roleml.shared.units import some_of
from roleml.shared.usage import CommandError


@dataclass(frozen=True)
class Membership:
    """The lists of the hub's file after the call, and the names that the call changes."""

    devices: list[str]
    users: list[str]
    admins: list[str]
    #: the names that are new in one of the lists
    added: list[str]
    removed: list[str]
    #: the names that get a new password
    rotated: list[str]

    @property
    def names(self) -> list[str]:
        """The names that have an invitation."""
        return list(dict.fromkeys([*self.devices, *self.users, *self.admins]))

    @property
    def has_changes(self) -> bool:
        return bool(self.added or self.removed or self.rotated)


def changed_membership(
    arguments: argparse.Namespace, before: HubSettings, with_password: Collection[str]
) -> Membership:
    """Apply the flags to the lists of the hub's file. Raises CommandError for a name that does not fit.

    ``with_password`` has the names in the folder's file of passwords, which may have left the lists.
    """
    lists = {}
    added = []
    known = set(with_password)
    removed = set(arguments.remove)
    for key in ("devices", "users", "admins"):
        earlier = getattr(before, key) or []
        named = getattr(arguments, key)
        lists[key] = [name for name in dict.fromkeys([*earlier, *named]) if name not in removed]
        listed = set(earlier)
        added += [name for name in named if name not in listed]
        known.update(earlier)
        for name in set(named).intersection(arguments.remove):
            raise CommandError(f"{name} is both added and removed; for a new password, use --rotate {name}")
    members = Membership(**lists, added=added, removed=arguments.remove, rotated=arguments.rotate)
    for name in set(members.rotated).intersection(members.removed):
        raise CommandError(f"{name} is in both --rotate and --remove; choose one of them")
    if not known and not added:
        raise CommandError(
            f"{arguments.folder} has no sites and users; name the folder of your study, or begin one with "
            "names, as in --sites north,south,west --users alice"
        )
    unknown = set(members.removed) - (known - {HUB})
    unknown |= set(members.rotated) - {HUB, *members.names}
    if unknown:
        raise CommandError(
            f"the hub in {arguments.folder} has no site or user {', '.join(sorted(unknown))}; "
            f"it has {some_of(sorted(known - {HUB}), 20) or 'none'}"
        )
    _check_lists(members)
    return members


def _check_lists(members: Membership) -> None:
    people = dict.fromkeys([*members.users, *members.admins])
    if not members.devices or not people:
        raise CommandError(
            "a hub needs sites and users; add names, as in --sites north,south,west --users alice"
        )
    for name in set(members.devices) & set(RESERVED):
        raise CommandError(f"a site cannot be named {name}; choose another name")
    for name, count in Counter(each.lower() for each in (*members.devices, *people)).items():
        if count > 1:  # some file systems ignore the case
            raise CommandError(f"{name} is named twice; give each site and each user a name of their own")
