"""The Conductor deploys roles to many actors from one place, and controls them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.conductor.base import Conductor
    from roleml.library.conductor.deployment import AbsentError, DeploymentError
    from roleml.library.conductor.peers import PeersConductor

__all__ = ["AbsentError", "Conductor", "DeploymentError", "PeersConductor"]

export_lazily(__name__)
