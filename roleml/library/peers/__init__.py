"""Equal roles that work together without a server: see `PeerGroup`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.peers.base import Peers
    from roleml.library.peers.consensus import spread
    from roleml.library.peers.group import PeerGroup

__all__ = ["PeerGroup", "Peers", "spread"]

export_lazily(__name__)
