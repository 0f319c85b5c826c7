"""Models: their protocols and parameters, and classes for torch and scikit-learn."""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.models.bases import GradientsOperableModel, TestableModel, TrainableModel
    from roleml.library.models.entries import Entries
    from roleml.library.models.parameters import validate_update
    from roleml.library.models.sklearn import MLPClassifierModel
    from roleml.library.models.torch.base import SimpleTorchModel
    from roleml.library.models.torch.classification import SimpleTorchXYModel

__all__ = [
    "Entries",
    "GradientsOperableModel",
    "MLPClassifierModel",
    "SimpleTorchModel",
    "SimpleTorchXYModel",
    "TestableModel",
    "TrainableModel",
    "validate_update",
]

export_lazily(__name__)
