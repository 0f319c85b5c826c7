"""The steps of SGD, Adam and AdamW for a stack: each tensor has a row for each client."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, fields, replace
from typing import Any

import torch
from torch.optim import SGD, Adam, AdamW, Optimizer

from roleml.library.models.optimizers import options_for_group

Tensors = dict[str, torch.Tensor]

OPTIMIZERS = (SGD, Adam, AdamW)
#: the name of the number of steps in the state of a parameter
STEP = "step"


@dataclass(frozen=True)
class UpdateRule:
    """The update rule of one optimiser parameter group, with torch's names. Only Adam(W) has `betas`."""

    lr: float
    weight_decay: float
    maximize: bool
    momentum: float = 0
    dampening: float = 0
    nesterov: bool = False
    betas: tuple[float, ...] = ()
    eps: float = 0
    amsgrad: bool = False
    decoupled_weight_decay: bool = False

    @property
    def averages(self) -> tuple[str, ...]:
        """The names of the tensors that the optimiser keeps for each parameter."""
        if self.betas and self.amsgrad:
            return ("exp_avg", "exp_avg_sq", "max_exp_avg_sq")
        if self.betas:
            return ("exp_avg", "exp_avg_sq")
        if not self.momentum:
            return ()
        return ("momentum_buffer",)

    def with_options(self, options: Mapping[str, Any], known: Set[str]) -> UpdateRule:
        """Return these optimiser settings overridden by `options`, such as `lr`, if named in `known`."""
        if options:
            options = options_for_group(options, self.lr)
            return replace(self, **_float_options(options, options.keys() & known))
        return self

    def step(self, weight: torch.Tensor, gradient: torch.Tensor, state: Tensors) -> None:
        """Make one SGD or Adam step in place, on a parameter that has a row for each client.

        `state` has the optimiser's moving averages and step counts, and is updated too. It is empty for SGD
        without momentum.
        """
        if self.maximize:
            gradient = -gradient
        if self.weight_decay and self.decoupled_weight_decay:
            weight.mul_(1 - self.lr * self.weight_decay)
        elif self.weight_decay:
            gradient = gradient.add(weight, alpha=self.weight_decay)
        if state:
            state[STEP] += 1
        if self.betas:
            self._adam_step(weight, gradient, state)
        else:
            if state:
                gradient = self._with_momentum(gradient, state)
            weight.add_(gradient, alpha=-self.lr)

    def _with_momentum(self, gradient: torch.Tensor, state: Tensors) -> torch.Tensor:
        """Update SGD's momentum buffer in `state` with a gradient, and return the direction of the step."""
        velocity = state["momentum_buffer"].mul_(self.momentum)
        if self.dampening:  # but not in a client's first step
            velocity.addcmul_(
                gradient, _broadcast_per_client(1 - self.dampening * (state[STEP] > 1).double(), gradient)
            )
        else:
            velocity.add_(gradient)
        if self.nesterov:
            return gradient.add(velocity, alpha=self.momentum)
        return velocity

    def _adam_step(self, weight: torch.Tensor, gradient: torch.Tensor, state: Tensors) -> None:
        """Update Adam's moving averages in `state`, and then `weight`, in place. Each client has one row."""
        beta1, beta2 = self.betas
        mean = state["exp_avg"].lerp_(gradient, 1 - beta1)
        square = state["exp_avg_sq"].mul_(beta2).addcmul_(gradient, gradient, value=1 - beta2)
        if self.amsgrad:
            square = torch.maximum(state["max_exp_avg_sq"], square, out=state["max_exp_avg_sq"])
        divisor = (
            square.sqrt()
            .div_(_broadcast_per_client((1 - beta2 ** state[STEP]).sqrt(), weight))
            .add_(self.eps)
        )
        weight.addcdiv_(
            mean, divisor.mul_(_broadcast_per_client(1 - beta1 ** state[STEP], weight)), value=-self.lr
        )


_OPTIONS = frozenset(each.name for each in fields(UpdateRule))


def read_update_rule(optimizer: Optimizer, group: dict[str, Any]) -> UpdateRule:
    """Return the current options of one of an optimiser's `param_groups`."""
    return UpdateRule(**_float_options(group, optimizer.defaults.keys()))


def _float_options(options: Mapping[str, Any], names: Set[str]) -> dict[str, Any]:
    """Return the optimiser options in `names` that affect the update, such as `lr`, as Python floats."""
    floats: dict[str, Any] = {}
    for name in _OPTIONS.intersection(names):
        if name == "betas":
            floats[name] = tuple(map(float, options[name]))
        else:
            floats[name] = float(options[name])
    return floats


def step_count(steps: float, group: dict[str, Any], weight: torch.Tensor) -> torch.Tensor:
    """Return a count of steps as the tensor that torch's Adam keeps in the state of `weight`.

    It is on the CPU, unless the optimiser's parameter `group` is `fused` or `capturable`.
    """
    on_device = group.get("fused") or group.get("capturable")
    return torch.tensor(steps, dtype=torch.float32, device=weight.device if on_device else "cpu")


def _broadcast_per_client(numbers: torch.Tensor, stacked: torch.Tensor) -> torch.Tensor:
    """Reshape one number per client to `(clients, 1, ...)`, with the dtype and device of `stacked`."""
    return numbers.to(stacked.dtype).to(stacked.device).view(-1, *[1] * (stacked.dim() - 1))
