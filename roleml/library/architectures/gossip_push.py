"""Gossip without rounds: each peer merges what has arrived, trains, and sends its model to one neighbour.

This is gossip learning: Ormándi et al., "Gossip Learning with Linear Models on Fully Distributed Data", 2013
(arXiv:1109.1396).
"""

from __future__ import annotations

from roleml.library.architectures.active_peer import ActivePeer
from roleml.library.architectures.gossip_ages import AgeingPeer


class PushingPeer(AgeingPeer, ActivePeer):
    """A peer that takes one turn after another, at its own pace."""

    def turn(self) -> None:
        if self.by_age:
            self.average_by_age(self.arrived())
        else:
            self.average(self.arrived())
        self.train_model()
        neighbours = self.reachable()
        if neighbours:
            self.send(self.random.choice(neighbours))
