"""Architectures: who trains with whom.

Each has a file with its roles, and with an `Architecture` that places these roles on actors.
See docs/methods/architectures.md and docs/write-roles/plug-into-train.md.

`registry.py` lists the built-in architectures, and `turns.py` paces those without rounds.
Gossip's algorithms are in `gossip_rounds.py` and `gossip_push.py`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.core.context import check_name
    from roleml.library.architectures.active_peer import ActivePeer
    from roleml.library.architectures.asynchronous import Async
    from roleml.library.architectures.base import FEATURES, Architecture, RoundShape
    from roleml.library.architectures.coordinator import Coordinator
    from roleml.library.architectures.gossip import Gossip
    from roleml.library.architectures.graphs import check_graph, neighbours_in
    from roleml.library.architectures.hierarchy import Hierarchy
    from roleml.library.architectures.local import Local
    from roleml.library.architectures.neighbourhoods import NeighbourQuorum
    from roleml.library.architectures.observer import Observer
    from roleml.library.architectures.peer import BasePeer, PeerModels
    from roleml.library.architectures.pooled import Pooled
    from roleml.library.architectures.registry import ARCHITECTURES, make_architecture
    from roleml.library.architectures.round_peer import RoundPeer
    from roleml.library.architectures.server import Server
    from roleml.library.architectures.serverless import Serverless
    from roleml.library.architectures.setup import ClientNames, Setup
    from roleml.library.architectures.turns import Turns
    from roleml.library.rounds.round import Round
    from roleml.shared.errors import option_error
    from roleml.shared.options import Option

__all__ = [
    "ARCHITECTURES",
    "FEATURES",
    "ActivePeer",
    "Architecture",
    "Async",
    "BasePeer",
    "ClientNames",
    "Coordinator",
    "Gossip",
    "Hierarchy",
    "Local",
    "NeighbourQuorum",
    "Observer",
    "Option",
    "PeerModels",
    "Pooled",
    "Round",
    "RoundPeer",
    "RoundShape",
    "Server",
    "Serverless",
    "Setup",
    "Turns",
    "check_graph",
    "check_name",
    "make_architecture",
    "neighbours_in",
    "option_error",
]

export_lazily(__name__)
