"""The options `precision`, `accumulate` and `max_grad_norm` of one model, with its gradient scaler."""

from __future__ import annotations

import logging
import math
from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import nn

from roleml.core.logs import warn_once
from roleml.shared.errors import option_error

logger = logging.getLogger("roleml.models")

_HALF_TYPES = {"bf16": torch.bfloat16, "fp16": torch.float16}


class _CountingScaler(torch.GradScaler):
    """The scaler of one epoch, which counts its steps without waiting for the device."""

    def __init__(self, device: str, state: dict[str, Any]) -> None:
        super().__init__(device)
        if state:
            self.load_state_dict(state)
        self._first_scale = self.get_scale()
        self._steps = 0

    def update(self, new_scale: float | torch.Tensor | None = None) -> None:
        self._steps += 1
        super().update(new_scale)

    def has_skipped_most(self) -> bool:
        """Return True if most of the steps have overflowed. Each of those has halved the scale."""
        return self._steps > 0 and self.get_scale() <= math.ldexp(self._first_scale, -(self._steps // 2 + 1))


@dataclass
class StepOptions:
    """The way from the losses of batches to a step of the optimiser. None leaves an option out."""

    precision: str | None = None
    """`bf16` or `fp16`: the type in which `torch.autocast` runs the forward pass and the loss."""
    accumulate: int | None = None
    """The number of batches for each step. Each loss is divided by it, also in a last, smaller group."""
    max_grad_norm: float | None = None
    """The norm to which all gradients together are clipped before a step."""
    #: Only numbers are kept between epochs, so that an idle model has no scaler on the GPU.
    _scaler_state: dict[str, Any] = field(default_factory=dict, init=False)

    def __post_init__(self) -> None:
        if self.precision not in (None, *_HALF_TYPES):
            raise option_error("precision", f"is {self.precision!r}; write bf16 or fp16")
        if self.accumulate is not None and (self.accumulate % 1 or self.accumulate < 1):
            raise option_error("accumulate", f"is {self.accumulate!r}; write an integer of at least 1")
        if self.max_grad_norm is not None and not self.max_grad_norm > 0:
            raise option_error("max_grad_norm", f"is {self.max_grad_norm!r}; write a number above 0")

    @property
    def batches_per_step(self) -> int:
        """The number of batches in a complete group."""
        return self.accumulate or 1

    @property
    def used(self) -> list[str]:
        """The names of the options that change the training."""
        values = {
            "max_grad_norm": self.max_grad_norm,
            "accumulate": self.batches_per_step > 1,
            "precision": self.precision,
        }
        return [name for name, value in values.items() if value]

    def check(self, module: nn.Module, criterion: Any, device: torch.device) -> None:
        """Raise ValueError if torch would ignore an option for this module, or would fail in a step."""
        for layer in module.modules() if self.max_grad_norm else ():
            if isinstance(layer, nn.Embedding | nn.EmbeddingBag) and layer.sparse:
                raise option_error("max_grad_norm", "needs dense gradients; give embeddings sparse=False")
        if self.precision is None:
            return
        if not torch.amp.is_autocast_available(device.type):
            raise option_error("precision", f"needs autocast, which torch lacks on {device.type}; remove it")
        types = {weight.dtype for weight in module.parameters() if weight.requires_grad}
        if types == {torch.float64} or (self.precision == "fp16" and types & set(_HALF_TYPES.values())):
            raise option_error("precision", "needs trained weights in float32; call .float() on the model")
        if device.type == "cuda" and isinstance(criterion, nn.BCELoss):
            raise option_error(
                "precision", "does not work with BCELoss on CUDA; remove the model's last sigmoid"
            )

    def autocast(self, device: torch.device | str) -> AbstractContextManager[Any]:
        """Return the context for the forward pass and the loss of one batch."""
        if self.precision is None:
            return nullcontext()
        return torch.autocast(torch.device(device).type, _HALF_TYPES[self.precision])

    def new_scaler(self, device: torch.device | str) -> torch.GradScaler | None:
        """Return a scaler for one epoch, or None without `fp16`. Afterwards, pass it to `keep_scale`."""
        if self.precision != "fp16":
            return None
        return _CountingScaler(torch.device(device).type, self._scaler_state)

    def keep_scale(self, scaler: torch.GradScaler | None) -> None:
        """Remember the state of an epoch's scaler for the next one. Warn if it has skipped many steps."""
        if scaler is not None:
            self._scaler_state = scaler.state_dict()
        if isinstance(scaler, _CountingScaler) and scaler.has_skipped_most():
            warn_once(
                logger,
                "fp16 skipped most steps of a client's epoch because the gradients overflowed. Each "
                "client's scaler skips steps until its scale fits, so a client with few steps in the whole "
                "run learns little; if the scores are poor, use 'precision: bf16' or none",
            )

    def saved_parts(self) -> dict[str, Any]:
        """Return the entry for a model's `saved_parts`, or `{}` if there is no scaler."""
        return {"gradient_scaler": self} if self.precision == "fp16" else {}

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the scaler."""
        return {"scaler": dict(self._scaler_state)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the state of the scaler."""
        self._scaler_state = dict(state_dict["scaler"])
