"""The choice of sites for a run while some owners have not accepted the signing keys of other sites."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping

from roleml.hub.common.messages import CheckIn
from roleml.hub.common.status_text import abbreviate_names

#: The hub's refusal for a site that cannot share a secure sum with a run's others, by its `CheckIn.key_rule`.
OTHER_KEY_RULE = {
    True: "it verifies signing keys, and the run's other sites have 'verify_keys: false'",
    False: "it has 'verify_keys: false', and the run's other sites verify signing keys",
}


def commoner_key_rule(sites: Mapping[bool, Collection[str]]) -> bool | None:
    """Return the `CheckIn.key_rule` of most sites, or None without any. Between equals, keys are verified."""
    if not (sites[True] or sites[False]):
        return None
    return len(sites[True]) >= len(sites[False])


def devices_without_consent(check_ins: Mapping[str, CheckIn]) -> dict[str, list[str]]:
    """Return the sites to leave out, so that all others accept each other's keys.

    Each comes with the sites that have not accepted its key. The one with the most of them is left out
    first, since it is probably the new one.
    """
    doubts = {name: each.unaccepted_keys for name, each in check_ins.items() if each.unaccepted_keys}
    left_out: dict[str, list[str]] = {}
    while True:
        doubters: dict[str, list[str]] = {}
        for name, unaccepted in doubts.items():
            for other in unaccepted:
                if other in check_ins and left_out.keys().isdisjoint((name, other)):
                    doubters.setdefault(other, []).append(name)
        if not doubters:
            return left_out
        newest = max(doubters, key=lambda name: len(doubters[name]))
        left_out[newest] = doubters[newest]


def describe_missing_consent(left_out: Mapping[str, list[str]]) -> str:
    """Return the result of `devices_without_consent` in words."""
    return "; ".join(
        f"the key of {name} waits for the consent of {abbreviate_names(doubters)}"
        for name, doubters in left_out.items()
    )


def sites_in_dispute(check_ins: Mapping[str, CheckIn]) -> set[str]:
    """Return few sites without which all others accept each other's keys, for an open run.

    The site with the most disputes goes first, whichever side it is on. So one owner who accepts no key
    cannot shut out a fleet. Between equals, the site that is doubted goes.
    """
    opponents: dict[str, set[str]] = {}
    doubted = set()
    for name, told in check_ins.items():
        for other in told.unaccepted_keys or ():
            if other in check_ins and other != name:
                opponents.setdefault(name, set()).add(other)
                opponents.setdefault(other, set()).add(name)
                doubted.add(other)
    left_out = set()
    while opponents:
        worst = max(opponents, key=lambda name: (len(opponents[name]), name in doubted, name))
        left_out.add(worst)
        for other in opponents.pop(worst):
            opponents[other].remove(worst)
            if not opponents[other]:
                del opponents[other]
    return left_out


class KeyGenerations:
    """The order in which signing keys have appeared, which tells whether a site has seen that of another.

    A site's `unaccepted_keys` say nothing about a key that it has not seen. In a sum, it would report such a
    key as a forgery.
    """

    def __init__(self) -> None:
        #: the number of each fingerprint of all keys, from 0 for the oldest
        self._generations: dict[str, int] = {}
        self._current = 0
        #: the key of each site, and the first generation that is known to have it
        self._keys: dict[str, tuple[str, int]] = {}

    def record_fingerprint(self, fingerprint: str, newest: Iterable[str] = ()) -> None:
        """Take the fingerprint of the keys that the hub passes on now.

        It is the first one with the keys of the sites `newest`, even if `record` got them earlier.
        """
        self._current = self._generations.setdefault(fingerprint, len(self._generations))
        for name in newest:
            if name in self._keys:
                self._keys[name] = (self._keys[name][0], self._current)

    def record(self, name: str, key: str) -> bool:
        """Take the key of a site, which is among the current ones. Return True if it is new."""
        if not key or (name in self._keys and self._keys[name][0] == key):
            return False
        self._keys[name] = (key, self._current)
        return True

    def compatible(self, newcomers: Mapping[str, CheckIn], members: Mapping[str, CheckIn]) -> list[str]:
        """Return the newcomers that can join, so that each member has seen the keys of all others."""
        if not (self._keys and newcomers) or all(each.key_rule is False for each in newcomers.values()):
            return list(newcomers)
        newest_key = max(map(self._appeared, members), default=-1)
        oldest_view = min(map(self._seen, members.values()), default=math.inf)
        joining = []
        for name in sorted(newcomers, key=self._appeared):
            appeared = self._appeared(name)
            seen = self._seen(newcomers[name])
            if max(newest_key, appeared) <= min(oldest_view, seen):
                joining.append(name)
                newest_key = max(newest_key, appeared)
                oldest_view = min(oldest_view, seen)
        return joining

    def _appeared(self, name: str) -> int:
        """Return the first generation with the key of a site, or -1 if it has no key."""
        return self._keys[name][1] if name in self._keys else -1

    def _seen(self, told: CheckIn) -> float:
        """Return the last generation that a site has seen. A site without keys needs none."""
        if told.unaccepted_keys is None or not told.key:
            return math.inf
        return self._generations.get(told.keys_seen, -1)
