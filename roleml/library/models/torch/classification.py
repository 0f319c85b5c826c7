"""Models that use batches `(x, y)`, where `y` has the labels that the loss needs: classes, or other numbers.

Batches are tensors or NumPy arrays, so the datasets of this library work without conversion.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, ClassVar

import torch

from roleml.library.models.observed import Observe
from roleml.library.models.torch.apply_gradients import default_xy_apply_gradients
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.compute_gradients import (
    default_xy_compute_gradients,
)
from roleml.library.models.torch.test import (
    default_xy_scores,
    default_xy_test,
    scores_of_outputs,
    xy_metric_sums,
)
from roleml.library.models.torch.train import default_xy_train

Batch = tuple[torch.Tensor, torch.Tensor]


class SimpleTorchXYTestableModel(SimpleTorchModel):
    """A model that can be evaluated: see `default_xy_test` for the metrics."""

    test_metrics: ClassVar[tuple[str, ...]] = ("accuracy", "loss")
    """The metrics that `test` returns, for `roleml check`. A regression has no accuracy."""

    def test(self, data: Iterable[Batch]) -> dict[str, float]:
        """Evaluate on batches `(x, y)`. Return the mean `loss`, and the `accuracy` of a classifier."""
        return default_xy_test(self.module, self.criterion, data, self.device)

    def observed_test(self, data: Iterable[Batch], observe: Observe | None) -> dict[str, float]:
        """Work like `test`, and show each batch to `observe`: see `library.models.observed`."""
        to_scores = partial(scores_of_outputs, self.criterion)
        return xy_metric_sums(self.module, self.criterion, data, self.device, observe, to_scores).means()

    def scores(self, x: Any) -> torch.Tensor:
        """Return the class probabilities for a batch, or the predicted values of a regression."""
        return default_xy_scores(self.module, self.criterion, x, self.device)


class SimpleTorchXYTrainableModel(SimpleTorchModel):
    """A model that can be trained for an epoch: see `default_xy_train`.

    Hyperparameters that the optimiser has, such as `lr`, apply to this epoch. Others are ignored.
    """

    applies_lr = trains_as_usual = True
    """True if `train` only steps the optimiser on the loss of each batch, from new gradients."""

    @property
    def trains_in_stacks(self) -> bool:
        """True if a simulation may train many such models as one computation, without calling `train`.

        The setting `stack` turns that on. The computation does the work of `default_xy_train`.
        """
        return True

    def train(self, data: Iterable[Batch], **options: Any) -> dict[str, float]:
        """Train for one epoch, and return the mean `loss`. `options` such as `lr` go to the optimiser."""
        with self.adjusted(**options):
            return default_xy_train(self.module, self.optimizer, self.criterion, data, self.device)


class SimpleTorchGradientsOperableModel(SimpleTorchModel):
    """A model that computes the gradients of a batch, and makes optimiser steps with such gradients.

    There is one flat tensor of gradients for each parameter.
    """

    def compute_gradients(self, data: Batch, **_: Any) -> tuple[dict[str, float], list[torch.Tensor]]:
        """Return the `loss` of one batch as metrics, and a flat gradient for each parameter."""
        x, y = data
        return default_xy_compute_gradients(self.module, self.optimizer, self.criterion, x, y, self.device)

    def apply_gradients(self, gradients: Sequence[torch.Tensor]) -> None:
        """Make one optimiser step with `gradients`, one for each parameter of the module, in order."""
        default_xy_apply_gradients(self.module, self.optimizer, gradients)


class SimpleTorchXYModel(
    SimpleTorchXYTestableModel, SimpleTorchXYTrainableModel, SimpleTorchGradientsOperableModel
):
    """A model that can be trained and evaluated, and that can compute and apply gradients."""
