"""Trainers: the roles that train a model on the data of a client.

- `personal.py` keeps a client's personal layers and models.
- `own_steps.py` serves `local.batches()`, and `library/models/batch_terms.py` takes a `batch_term` to the
  training loop.
- `dp_sgd.py` implements record-level DP. Its trainer, in `records.py`, rejects `local.batches()` and
  `batch_term`.
"""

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
