"""Algorithms for federated learning. Each defines its steps at the server and at the clients.

A coordinator selects one by name. The base class is federated averaging. Other algorithms override the
methods that differ, so that they read like their papers. They need not know how models and messages are
transferred.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.algorithms.base import Algorithm, LocalTraining
    from roleml.library.algorithms.ditto import Ditto
    from roleml.library.algorithms.fedbn import FedBN
    from roleml.library.algorithms.fednova import FedNova, walked
    from roleml.library.algorithms.fedprox import FedProx, near
    from roleml.library.algorithms.registry import ALGORITHMS, make_algorithm, name_of, saved_state
    from roleml.library.algorithms.scaffold import Scaffold

__all__ = [
    "ALGORITHMS",
    "Algorithm",
    "Ditto",
    "FedBN",
    "FedNova",
    "FedProx",
    "LocalTraining",
    "Scaffold",
    "make_algorithm",
    "name_of",
    "near",
    "saved_state",
    "walked",
]

export_lazily(__name__)
