"""Checks for groups without a server that would wait for more peers than there are."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.experiments.checks.consistency import Check
from roleml.experiments.checks.findings import Code
from roleml.library.peers import PeerGroup

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


def check_quorums(check: Check) -> None:
    """Warn of each `PeerGroup` role whose quorum is larger than its number of configured peers."""
    warnings: dict[KeyPath, str] = {}  # one position may apply to several actors
    for actor in check.actors.values():
        for name, role in actor.roles.items():
            quorum = role.options.get("quorum")
            if role.cls is None or not issubclass(role.cls, PeerGroup) or not isinstance(quorum, int):
                continue
            peers = {(actor.name, name), *(member.instance for member in actor.members("peer"))}
            if quorum > len(peers):
                text = f"'quorum' is {quorum}, but there are only {len(peers)} peers; lower it, or add peers"
                warnings[role.path] = text
    for path, text in warnings.items():
        check.warn((*path, "options", "quorum"), text, Code.ROUNDS)
