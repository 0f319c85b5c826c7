"""Automatic start: clients register at a server, which begins when enough of them are registered."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.initiator.client import ClientInitiator
    from roleml.library.initiator.server import ServerInitiator

__all__ = ["ClientInitiator", "ServerInitiator"]

export_lazily(__name__)
