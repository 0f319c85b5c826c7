"""Trainers: the roles that train a model on the data of a client."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.trainers.epoch import EpochTrainer
    from roleml.library.trainers.gradient import GradientsTrainer
    from roleml.library.trainers.local_training import LocalTrainer, Request

__all__ = ["EpochTrainer", "GradientsTrainer", "LocalTrainer", "Request"]

export_lazily(__name__)
