"""DP-SGD (Abadi et al., CCS 2016). Opacus computes and clips the gradient of each record."""

from __future__ import annotations

import copy
import logging
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.utils.hooks import RemovableHandle

from roleml.core.role.helpers import check_cancelled
from roleml.library.data.batching.batches import records_in
from roleml.library.data.common.reader_tools import extra
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.batches import CLASS_LOSSES, as_batch, labels_for_loss
from roleml.library.models.torch.entry_kinds import BATCH_NORM
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.updates.gaussian import add_noise
from roleml.shared.errors import option_error
from roleml.shared.running_passes import count_batch

#: the advice for each option of `StepOptions`
_INSTEAD = {
    "max_grad_norm": "write 'clip', which bounds the gradient of each record",
    "accumulate": "raise 'batch_size' instead",
    "precision": "remove it, since the gradients of records are clipped in full precision",
}


def refusal(reason: str) -> ValueError:
    """Return the error for a model with which clipping would not bound the influence of a record."""
    return ValueError(f"the model cannot protect records: {reason}")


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
        raise ValueError(f"record-level DP needs a torch module, not {type(model).__qualname__}")  # noqa: TRY004
    if isinstance(model, ModuleModel) and model._fit is not None:
        raise refusal("DP-SGD has its own training loop, and would never call 'fit'; remove that option")
    for name in model.used_step_options() if isinstance(model, ModuleModel) else ():
        raise option_error(name, f"does not work with 'of: records'; {_INSTEAD[name]}")
    opacus, module = _opacus(), model.module.train()
    errors = [  # Opacus does not look at layers without parameters
        f"its layer {name!r} keeps statistics of several records"
        for name, layer in module.named_modules()
        if isinstance(layer, BATCH_NORM) or getattr(layer, "track_running_stats", False)
    ]
    errors += opacus.validators.ModuleValidator.validate(module) + opacus.GradSampleModule.validate(module)
    if errors:
        raise refusal(
            f"{errors[0]}; use nn.GroupNorm for normalisation, or try "
            "opacus.validators.ModuleValidator.fix(model)"
        )


def train_privately(
    model: SimpleTorchModel,
    records: Any,
    steps: int,
    norm: float,
    multiplier: float,
    count: int | None = None,
) -> None:
    """Train for an epoch. In each step, each of the `records` takes part with the probability `1 / steps`.

    The epoch has `count` steps, and by default `steps`.

    The batches and the noise come from the operating system's generator. That of torch, which Opacus would
    use, has the seed of the run, and the server knows it.
    """
    module, size = model.module.train(), len(records)
    with gradients_of_records(module):
        clipping = _opacus().optimizers.DPOptimizer(
            model.optimizer,
            noise_multiplier=0,
            max_grad_norm=norm,
            expected_batch_size=None,
            loss_reduction="sum",
        )
        batches = (_poisson_sample(size, steps) for _ in range(count or steps))
        for chosen in records_in(records, batches):
            check_cancelled()
            count_batch()
            clipping.zero_grad(set_to_none=True)
            if len(chosen):
                x, y = map(np.stack, zip(*chosen, strict=True))
                backward(summed_loss(module, model.criterion, x, y, model.device)[1], module, len(chosen))
                clipping.pre_step()
            for weight in clipping.params:
                total = torch.zeros_like(weight) if weight.grad is None else weight.grad.detach()
                noisy = add_noise(total.cpu().double().numpy().ravel(), multiplier * norm)
                weight.grad = torch.from_numpy(noisy * steps / size).reshape(weight.shape).to(weight)
            _clear_padding(module, "grad")
            model.optimizer.step()
        clipping.zero_grad(set_to_none=True)


def _poisson_sample(size: int, steps: int) -> list[int]:
    """Choose each of `size` indices with the probability `1 / steps`, with the system's generator."""
    check_cancelled()
    return list(np.flatnonzero(np.frombuffer(os.urandom(8 * size), np.uint64) % steps == 0).tolist())


@contextmanager
def gradients_of_records(module: nn.Module) -> Iterator[None]:
    """Let `backward` give each parameter a `grad_sample`, with a row for each row of its layer's input."""
    in_place: list[Any] = [layer for layer in module.modules() if getattr(layer, "inplace", False)]
    wrapper = _opacus().GradSampleModule
    usual = [layer for layer in module.modules() if type(layer) in wrapper.GRAD_SAMPLERS]
    for layer in usual:
        vars(layer)["register_full_backward_hook"] = partial(_hook_output, layer)
    try:
        hooked = wrapper(module, loss_reduction="sum")
    finally:
        for layer in usual:
            del vars(layer)["register_full_backward_hook"]
    for layer in in_place:
        layer.inplace = False  # torch refuses changes to the output of a layer with a hook
    try:
        yield
    finally:
        hooked.to_standard_module()
        for layer in in_place:
            layer.inplace = True


def _hook_output(layer: nn.Module, hook: Callable[..., None]) -> RemovableHandle:
    """Call a backward hook with the gradient of a layer's output.

    Unlike torch's own backward hooks, this allows changes in place, such as `out += identity` in a ResNet.
    """

    def after_forward(_: nn.Module, _inputs: Any, output: torch.Tensor) -> torch.Tensor:
        if output.requires_grad:
            output.register_hook(lambda gradient: hook(layer, None, (gradient,)))  # type: ignore[no-untyped-call]  # torch
        return output.clone()  # a change to a view would discard its hook

    return layer.register_forward_hook(after_forward)


def backward(loss: Any, module: nn.Module, records: int) -> None:
    """Compute the gradient of each record, within `gradients_of_records`.

    Raises:
        ValueError: a layer had no row for each record. Opacus would clip the rows, whatever they are.
    """
    loss.backward()
    _clear_padding(module, "grad_sample")
    for name, weight in module.named_parameters():
        if (rows := getattr(weight, "grad_sample", None)) is not None and len(rows) != records:
            raise refusal(
                f"the layer of {name!r} does not get the records in the "
                "first dimension of its input, so their gradients cannot be clipped; give each layer the "
                "shape (records, ...), without flatten(0, 1) or a transpose, and with batch_first=True"
            )


def _clear_padding(module: nn.Module, attribute: str) -> None:
    """Keep the `padding_idx` of embeddings untrained, as torch does. Opacus and the noise would change it."""
    for layer in module.modules():
        if isinstance(layer, nn.Embedding) and layer.padding_idx is not None:
            gradient = getattr(layer.weight, attribute, None)
            if gradient is not None:
                gradient[..., layer.padding_idx, :] = 0


def summed_loss(module: nn.Module, criterion: Any, x: Any, y: Any, device: Any) -> tuple[Any, Any]:
    """Return the outputs, and the sum of the loss of each record alone.

    In a weighted mean, or any other loss of a whole batch, a record would change the gradients of others.
    """
    x, y = as_batch(module, criterion, x, y, device)
    outputs = module(x.requires_grad_().clone() if x.is_floating_point() else x)  # else the hooks warn
    if len(outputs) != len(y):
        raise refusal("its outputs do not have the records in their first dimension; transpose them")
    y = labels_for_loss(criterion, outputs, y)
    if type(criterion) in CLASS_LOSSES:
        criterion = copy.copy(criterion)
        criterion.reduction = "sum"
        return outputs, criterion(outputs, y)
    return outputs, sum(map(criterion, outputs.split(1), y.split(1), strict=False))
