"""Architectures: who trains with whom.

Each has a file with its roles, and with an `Architecture` that places these roles on actors.
See docs/methods/architectures.md and docs/write-roles/add-architecture.md.
"""

from __future__ import annotations

from roleml.library.architectures.base import FEATURES, Architecture
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.architectures.observer import Observer
from roleml.library.architectures.registry import ARCHITECTURES, make_architecture
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.shared.options import Option

__all__ = [
    "ARCHITECTURES",
    "FEATURES",
    "Architecture",
    "ClientNames",
    "Coordinator",
    "Observer",
    "Option",
    "Setup",
    "make_architecture",
]
