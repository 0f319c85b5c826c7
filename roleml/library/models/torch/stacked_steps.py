"""The steps of SGD, Adam and AdamW for a stack: each tensor has a row for each client."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, fields, replace
from typing import Any

import torch
from torch.optim import SGD, Adam, AdamW, Optimizer

__all__ = ["OPTIMIZERS", "STEP", "Rule", "Tensors", "rule_of", "step_count"]

Tensors = dict[str, torch.Tensor]

OPTIMIZERS = (SGD, Adam, AdamW)
#: the name of the number of steps in the state of a parameter
STEP = "step"


@dataclass(frozen=True)
class Rule:
    """The options of a group of parameters, with torch's names. Only Adam and AdamW have `betas`."""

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
        if self.betas:
            return ("exp_avg", "exp_avg_sq", *(["max_exp_avg_sq"] if self.amsgrad else []))
        return ("momentum_buffer",) if self.momentum else ()

    def changed(self, options: Mapping[str, Any], known: Set[str]) -> Rule:
        """Return this rule with those options that the optimiser knows."""
        return replace(self, **_numbers(options, options.keys() & known)) if options else self

    def step(self, weight: torch.Tensor, gradient: torch.Tensor, state: Tensors) -> None:
        """Change the weights and their state: the `averages`, and with them the count `STEP`."""
        if self.maximize:
            gradient = -gradient
        if self.weight_decay and self.decoupled_weight_decay:
            weight.mul_(1 - self.lr * self.weight_decay)
        elif self.weight_decay:
            gradient = gradient.add(weight, alpha=self.weight_decay)
        if state:
            state[STEP] += 1
        if self.betas:
            self._adam(weight, gradient, state)
        else:
            weight.add_(self._with_momentum(gradient, state) if state else gradient, alpha=-self.lr)

    def _with_momentum(self, gradient: torch.Tensor, state: Tensors) -> torch.Tensor:
        velocity = state["momentum_buffer"].mul_(self.momentum)
        if self.dampening:  # but not in a client's first step
            velocity.addcmul_(gradient, _for_rows(1 - self.dampening * (state[STEP] > 1).double(), gradient))
        else:
            velocity.add_(gradient)
        return gradient.add(velocity, alpha=self.momentum) if self.nesterov else velocity

    def _adam(self, weight: torch.Tensor, gradient: torch.Tensor, state: Tensors) -> None:
        first, second = self.betas
        mean = state["exp_avg"].lerp_(gradient, 1 - first)
        square = state["exp_avg_sq"].mul_(second).addcmul_(gradient, gradient, value=1 - second)
        if self.amsgrad:
            square = torch.maximum(state["max_exp_avg_sq"], square, out=state["max_exp_avg_sq"])
        divisor = square.sqrt().div_(_for_rows((1 - second ** state[STEP]).sqrt(), weight)).add_(self.eps)
        weight.addcdiv_(mean, divisor.mul_(_for_rows(1 - first ** state[STEP], weight)), value=-self.lr)


_OPTIONS = frozenset(each.name for each in fields(Rule))


def rule_of(optimizer: Optimizer, group: dict[str, Any]) -> Rule:
    """Return the current options of one of an optimiser's `param_groups`."""
    options = _numbers(group, optimizer.defaults.keys())
    if type(optimizer) is AdamW:  # torch 2.6 does not have the option
        options["decoupled_weight_decay"] = True
    return Rule(**options)


def _numbers(options: Mapping[str, Any], names: Set[str]) -> dict[str, Any]:
    return {
        name: tuple(map(float, options[name])) if name == "betas" else float(options[name])
        for name in _OPTIONS.intersection(names)
    }


def step_count(steps: float, group: dict[str, Any], weight: torch.Tensor) -> torch.Tensor:
    """Return the number of steps in the form that Adam keeps."""
    on_device = group.get("fused") or group.get("capturable")
    return torch.tensor(steps, dtype=torch.float32, device=weight.device if on_device else "cpu")


def _for_rows(numbers: torch.Tensor, stacked: torch.Tensor) -> torch.Tensor:
    """Return a number for each client in a shape that applies it to the client's row."""
    return numbers.to(stacked.dtype).to(stacked.device).view(-1, *[1] * (stacked.dim() - 1))
