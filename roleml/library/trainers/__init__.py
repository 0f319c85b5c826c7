"""Trainers: the roles that train a model on the data of a client."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.trainers.epoch import EpochTrainer
    from roleml.library.trainers.gradient import GradientsTrainer

__all__ = ["EpochTrainer", "GradientsTrainer"]

export_lazily(__name__)
