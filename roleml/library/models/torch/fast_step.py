"""The step of an optimiser, without the wrappers that take a quarter of a small model's training."""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch.optim import SGD, Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook, register_optimizer_step_pre_hook
from torch.optim.sgd import sgd

from roleml.library.models.torch.hooks import hooks_at, step_hooks

#: The options of SGD that define its step, and those that only choose an implementation.
FORMULA = frozenset({"lr", "momentum", "dampening", "weight_decay", "nesterov", "maximize"})
VARIANTS = frozenset({"foreach", "fused", "differentiable"})


def fast_step_function(optimizer: Optimizer, device: torch.device | str) -> Callable[[], object]:
    """Return a faster equivalent of `optimizer.step`, with identical results. Use it for one epoch.

    Only torch's own SGD on the CPU gets faster, and only while it has no hooks.
    """
    if not (type(optimizer) is SGD and str(device) == "cpu" and _is_standard_sgd(optimizer)):
        return optimizer.step
    hooks = (*_GLOBAL_HOOKS, *step_hooks(optimizer))

    def step() -> None:
        """Make one SGD step: directly, or through `optimizer.step` if that is hooked or replaced."""
        if any(hooks) or "step" in vars(optimizer):
            optimizer.step()
        else:
            _direct_sgd_step(optimizer)

    return step


def has_plain_step(optimizer: Optimizer) -> bool:
    """Tell whether an optimiser's `step` and `zero_grad` are torch's own, and no global step hook exists.

    A scheduler wraps `step`, but only to count the calls.
    """
    methods = (optimizer.step, optimizer.zero_grad)
    modules = [getattr(method, "__globals__", {}).get("__name__", "") for method in methods]
    return all(name.startswith("torch.") for name in modules) and not any(_GLOBAL_HOOKS)


def _is_standard_sgd(optimizer: SGD) -> bool:
    """Tell whether an SGD optimiser has torch's own `step`, and no special option such as `fused`."""
    return (
        getattr(optimizer.step, "__globals__", {}).get("__name__") == Optimizer.__module__
        and optimizer.defaults.keys() == FORMULA | VARIANTS
        and not any(group[name] for group in optimizer.param_groups for name in VARIANTS)
    )


def _direct_sgd_step(optimizer: SGD) -> None:
    """Make one SGD step with torch's functional `sgd`, which skips the hooks and profiler wrappers."""
    with torch.set_grad_enabled(False):
        for group in optimizer.param_groups:
            weights = [weight for weight in group["params"] if weight.grad is not None]
            if group["momentum"]:
                states = [optimizer.state[weight] for weight in weights]
            else:
                states = []
            buffers = [state.get("momentum_buffer") for state in states]
            options = {name: group[name] for name in FORMULA}
            sgd(weights, [weight.grad for weight in weights], buffers, foreach=False, fused=False, **options)
            for state, buffer in zip(states, buffers, strict=True):
                state["momentum_buffer"] = buffer


_GLOBAL_HOOKS = hooks_at(register_optimizer_step_pre_hook), hooks_at(register_optimizer_step_post_hook)
