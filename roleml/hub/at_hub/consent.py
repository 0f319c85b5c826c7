"""The choice of sites for a run while some owners have not accepted the signing keys of other sites."""

from __future__ import annotations

from collections.abc import Mapping

from roleml.hub.common.messages import CheckIn
from roleml.hub.common.status_text import abbreviate_names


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
