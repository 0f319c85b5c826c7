"""Checks for groups without a server that would wait for more peers than there are."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.experiments.checks.findings import Code
from roleml.experiments.checks.fitting import Check
from roleml.library.peers import PeerGroup

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath

__all__ = ["check_quorums"]


def check_quorums(check: Check) -> None:
    """Compare the quorum of each group with the number of its peers in the file."""
    found: dict[KeyPath, str] = {}  # one position may apply to several actors
    for actor in check.actors.values():
        for name, hosted in actor.roles.items():
            quorum = hosted.options.get("quorum")
            if hosted.cls is None or not issubclass(hosted.cls, PeerGroup) or not isinstance(quorum, int):
                continue
            peers = {(actor.name, name), *(member.instance for member in actor.members("peer"))}
            if quorum > len(peers):
                text = f"'quorum' is {quorum}, but there are only {len(peers)} peers; lower it, or add peers"
                found[hosted.path] = text
    for path, text in found.items():
        check.warn((*path, "options", "quorum"), text, Code.ROUNDS)
