"""Gossip in rounds: each peer trains, and then averages its model with those of its neighbours.

This is local decentralised SGD: Koloskova et al., "A Unified Theory of Decentralized SGD with Changing
Topology and Local Updates", ICML 2020 (arXiv:2003.10422).
"""

from __future__ import annotations

import math

from roleml.library.architectures.gossip_ages import AgeingPeer
from roleml.library.architectures.peer import PeerModels
from roleml.library.architectures.round_peer import RoundPeer


class AveragingPeer(AgeingPeer, RoundPeer):
    """A peer that averages with all neighbours that have trained in this round."""

    def merge(self, models: PeerModels) -> None:
        if self.by_age:
            self.average_by_age(models)
            return
        # With these Metropolis weights, two neighbours give each other the same share, so the mean of all
        # models stays the same. A degree counts only the neighbours that are present.
        weights = {peer: 1 / (1 + max(self.degree, model["degree"])) for peer, model in models.items()}
        self.average(models, weights, own_weight=1 - math.fsum(weights.values()))
