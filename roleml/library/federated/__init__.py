"""Federated averaging, with one role for each responsibility.

McMahan et al., "Communication-Efficient Learning of Deep Networks from Decentralized Data", AISTATS 2017
(arXiv:1602.05629). The server actor hosts `coordinator`, `client-selector`, `configurator` and `aggregator`.
Each client hosts a `trainer`, which is a member of the server's relationship `client`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.federated.aggregator import CollectiveAggregator, WeightedCollectiveAggregator
    from roleml.library.federated.configurator import ClientConfigurator, WarmUpClientConfigurator
    from roleml.library.federated.coordinator import FLCoordinator
    from roleml.library.federated.selector import ClientSelector

__all__ = [
    "ClientConfigurator",
    "ClientSelector",
    "CollectiveAggregator",
    "FLCoordinator",
    "WarmUpClientConfigurator",
    "WeightedCollectiveAggregator",
]

export_lazily(__name__)
