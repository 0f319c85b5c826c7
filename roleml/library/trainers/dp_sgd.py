"""DP-SGD (Abadi et al., CCS 2016). Opacus computes and clips the gradient of each record."""

from __future__ import annotations

import copy
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from torch import nn

from roleml.core.role.helpers import check_cancelled
from roleml.library.data.sources import extra
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.batches import OF_CLASSES, as_batch, fitted
from roleml.library.models.torch.kinds import BATCH_NORM
from roleml.library.updates.gaussian import add_noise

__all__ = ["check_model", "train_privately"]


def _opacus() -> Any:
    """Import Opacus, which would configure the logging of the process unless there is a handler."""
    logging.root.addHandler(handler := logging.NullHandler())
    try:
        return extra("opacus", "records", "the privacy of records")
    finally:
        logging.root.removeHandler(handler)


def check_model(model: Any) -> None:
    """Raise ValueError unless the gradients of single records can be clipped in this model."""
    if not isinstance(model, SimpleTorchModel):
        raise ValueError(f"the privacy of records needs a torch module, not {type(model).__qualname__}")  # noqa: TRY004
    opacus, module = _opacus(), model.module.train()
    errors = [  # Opacus does not look at layers without parameters
        f"its layer {name!r} keeps statistics of several records"
        for name, layer in module.named_modules()
        if isinstance(layer, BATCH_NORM) or getattr(layer, "track_running_stats", False)
    ]
    errors += opacus.validators.ModuleValidator.validate(module) + opacus.GradSampleModule.validate(module)
    if errors:
        raise ValueError(
            f"the model cannot protect records: {errors[0]}; use nn.GroupNorm for normalisation, or try "
            "opacus.validators.ModuleValidator.fix(model)"
        )


def train_privately(
    model: SimpleTorchModel, records: Any, steps: int, norm: float, multiplier: float
) -> None:
    """Train for an epoch. In each step, each of the `records` takes part with the probability `1 / steps`.

    The batches and the noise come from the operating system's generator. That of torch, which Opacus would
    use, has the seed of the run, and the server knows it.
    """
    module, size = model.module.train(), len(records)
    with _gradients_of_records(module):
        clipping = _opacus().optimizers.DPOptimizer(
            model.optimizer,
            noise_multiplier=0,
            max_grad_norm=norm,
            expected_batch_size=None,
            loss_reduction="sum",
        )
        for _ in range(steps):
            check_cancelled()
            clipping.zero_grad(set_to_none=True)
            chosen = np.flatnonzero(np.frombuffer(os.urandom(8 * size), np.uint64) % steps == 0)
            if len(chosen):
                x, y = map(np.stack, zip(*(records[index] for index in chosen.tolist()), strict=True))
                _summed_loss(model, x, y).backward()
                clipping.pre_step()
            for weight in clipping.params:
                total = torch.zeros_like(weight) if weight.grad is None else weight.grad.detach()
                noisy = add_noise(total.cpu().double().numpy().ravel(), multiplier * norm)
                weight.grad = torch.from_numpy(noisy * steps / size).reshape(weight.shape).to(weight)
            model.optimizer.step()
        clipping.zero_grad(set_to_none=True)


@contextmanager
def _gradients_of_records(module: nn.Module) -> Iterator[None]:
    in_place: list[Any] = [layer for layer in module.modules() if getattr(layer, "inplace", False)]
    hooked = _opacus().GradSampleModule(module, loss_reduction="sum")
    for layer in in_place:
        layer.inplace = False  # torch refuses changes to the output of a layer with a hook
    try:
        yield
    finally:
        hooked.to_standard_module()
        for layer in in_place:
            layer.inplace = True


def _summed_loss(model: SimpleTorchModel, x: Any, y: Any) -> Any:
    """Add up the loss of each record alone. In a weighted mean, a record would change other gradients."""
    criterion: Any = model.criterion
    x, y = as_batch(model.module, criterion, x, y, model.device)
    outputs = model.module(x.requires_grad_().clone() if x.is_floating_point() else x)  # else the hooks warn
    y = fitted(criterion, outputs, y)
    if type(criterion) in OF_CLASSES:
        criterion = copy.copy(criterion)
        criterion.reduction = "sum"
        return criterion(outputs, y)
    return sum(map(criterion, outputs.split(1), y.split(1)))
