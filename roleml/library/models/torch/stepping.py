"""The step of an optimiser, without the wrappers that take a quarter of a small model's training."""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch.optim import SGD, Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook
from torch.optim.sgd import sgd

from roleml.library.models.torch.hooks import hooks_at, step_hooks

__all__ = ["has_plain_step", "step_of"]

#: The options of SGD that define its step, and those that only choose an implementation.
FORMULA = frozenset({"lr", "momentum", "dampening", "weight_decay", "nesterov", "maximize"})
VARIANTS = frozenset({"foreach", "fused", "differentiable"})


def step_of(optimizer: Optimizer, device: torch.device | str) -> Callable[[], object]:
    """Return a function that does what `optimizer.step()` does, with the same bits. Use it for one epoch.

    Only torch's own SGD on the CPU gets faster, and only while it has no hooks.
    """
    if not (type(optimizer) is SGD and str(device) == "cpu" and _is_usual(optimizer)):
        return optimizer.step
    hooks = (*_GLOBAL_HOOKS, *step_hooks(optimizer))
    return lambda: optimizer.step() if any(hooks) or "step" in vars(optimizer) else _step(optimizer)


def has_plain_step(optimizer: Optimizer) -> bool:
    """Tell whether only torch's own code runs for the step of any optimiser, and for the methods of this one.

    A scheduler wraps `step`, but only to count the calls.
    """
    methods = (optimizer.step, optimizer.zero_grad)
    modules = [getattr(each, "__globals__", {}).get("__name__", "") for each in methods]
    return all(name.startswith("torch.") for name in modules) and not any(_GLOBAL_HOOKS)


def _is_usual(optimizer: SGD) -> bool:
    """Tell whether the method `step` is torch's own, and has no options that `_step` would ignore."""
    return (
        getattr(optimizer.step, "__globals__", {}).get("__name__") == Optimizer.__module__
        and optimizer.defaults.keys() == FORMULA | VARIANTS
        and not any(group[name] for group in optimizer.param_groups for name in VARIANTS)
    )


def _step(optimizer: SGD) -> None:
    with torch.set_grad_enabled(False):
        for group in optimizer.param_groups:
            weights = [each for each in group["params"] if each.grad is not None]
            states = [optimizer.state[each] for each in weights] if group["momentum"] else []
            buffers = [state.get("momentum_buffer") for state in states]
            options = {name: group[name] for name in FORMULA}
            sgd(weights, [each.grad for each in weights], buffers, foreach=False, fused=False, **options)
            for state, buffer in zip(states, buffers, strict=True):
                state["momentum_buffer"] = buffer


_GLOBAL_HOOKS = hooks_at(register_optimizer_step_pre_hook), hooks_at(register_optimizer_step_post_hook)
