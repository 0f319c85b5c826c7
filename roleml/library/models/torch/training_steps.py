"""The backward pass and the optimiser's step, during which other clients may use the random generators.

Dropout draws from a generator that all threads share, so a seeded training holds that generator. But only
the forward pass needs it. A client therefore lends it out for the rest of each step, and clients with dropout
train side by side, with the numbers that they would draw one after the other.

Some backward passes do use the generator: `torch.utils.checkpoint` repeats the dropout there, and a hook may
add noise to a gradient. Two checks find them:

- The first backward pass of each kind of model keeps the generators, and shows whether it draws numbers.
- If a later pass calls any Python function, the thread takes the generators back before that function begins.
  This also covers code that draws only now and then, or that restores the generator as `checkpoint` does.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Hashable
from contextlib import AbstractContextManager
from functools import cached_property
from types import FrameType
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.actor import rng_state
from roleml.library.models.torch.batches import CPU, clear_gradients
from roleml.library.models.torch.fast_step import fast_step_function, has_plain_step
from roleml.library.models.torch.hooks import step_hooks, tensor_hooks
from roleml.library.models.torch.loss_terms import backward, expects_term
from roleml.library.models.torch.step_hooks import prepare_loss_terms
from roleml.library.models.torch.step_options import StepOptions
from roleml.shared.errors import option_error

#: After a forward pass with less processor time than this, swapping the generators costs more than it gains.
SHORTEST_FORWARD_S = 0.001

#: For each kind of model, whether its first backward pass has drawn a random number.
_backward_draws: dict[Hashable, bool] = {}


class TrainingSteps:
    """The steps of one epoch. As a context, it ends with a step for a last, incomplete group of batches.

    For each batch, compute the loss within `forward_pass`, and pass it to `descend`.
    """

    def __init__(
        self,
        module: nn.Module,
        optimizer: Optimizer,
        criterion: nn.Module,
        device: torch.device | str,
        options: StepOptions | None = None,
    ) -> None:
        self._module = module
        self._optimizer = optimizer
        self._criterion = criterion
        self._device = device
        self._options = options or StepOptions()
        self._is_plain = not self._options.used
        self._scaler = self._options.new_scaler(device)
        #: the number of batches whose gradients wait for the next step
        self._pending = 0
        if expects_term(optimizer) and (self._scaler is not None or self._options.batches_per_step > 1):
            raise option_error(
                "accumulate" if self._scaler is None else "precision",
                "does not work with an algorithm whose loss term needs keep_graph=True; remove it",
            )
        self._step = fast_step_function(optimizer, device)
        # an accelerator's backward pass runs in another thread, whose Python calls this one cannot watch
        self._hold = rng_state.current_hold() if device in CPU else None
        self._forward_began_s = time.thread_time()

    def __enter__(self) -> TrainingSteps:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is None:
            if self._pending:
                self._step_with_options()
            self._options.keep_scale(self._scaler)

    def forward_pass(self) -> AbstractContextManager[Any]:
        """Clear the gradients of the last step, and return the context in which to compute a batch's loss."""
        if not self._pending:
            clear_gradients(self._optimizer)
        return self._options.autocast(self._device)

    def descend(self, loss: torch.Tensor) -> None:
        """Backpropagate the loss of one batch. If its group is complete, update the weights."""
        if not self._is_plain:
            loss = loss / self._options.batches_per_step
        if self._scaler is not None:
            loss = self._scaler.scale(loss)
        if self._hold is None or not self._hold.may_lend:
            backward(loss, self._optimizer)
            self._end_batch()
            return
        try:
            self._backward_while_lending(loss, self._hold)
            if not self._has_builtin_step():
                self._hold.reclaim()
            self._end_batch()
        finally:
            self._hold.reclaim()
        self._forward_began_s = time.thread_time()

    def _end_batch(self) -> None:
        """Make a step, unless it waits for the gradients of further batches."""
        if self._is_plain:
            self._step()
            return
        self._pending += 1
        if self._pending == self._options.batches_per_step:
            self._step_with_options()

    def _step_with_options(self) -> None:
        """Unscale and clip the pending gradients, and make a step unless they have overflowed."""
        max_norm = self._options.max_grad_norm
        share = self._pending / self._options.batches_per_step
        self._pending = 0
        if self._scaler is not None:
            self._scaler.unscale_(self._optimizer)
        prepare_loss_terms(self._optimizer, share, adds_now=max_norm is not None)
        if max_norm is not None:
            weights = [weight for group in self._optimizer.param_groups for weight in group["params"]]
            nn.utils.clip_grad_norm_(weights, max_norm)
        if self._scaler is None:
            self._step()
        else:
            self._scaler.step(self._optimizer)
            self._scaler.update()

    def _backward_while_lending(self, loss: torch.Tensor, hold: rng_state.Hold) -> None:
        """Backpropagate a loss. Lend the generators if that is safe and pays; the caller reclaims them."""
        is_short = time.thread_time() - self._forward_began_s < SHORTEST_FORWARD_S
        can_watch = sys.getprofile() is None and getattr(loss, "requires_grad", False)
        if is_short or not can_watch or _backward_draws.get(self._model_kind):
            backward(loss, self._optimizer)
        elif self._model_kind in _backward_draws:
            _backward_without_generators(loss, self._optimizer, hold)
        else:
            before = rng_state.comparable_states()
            backward(loss, self._optimizer)
            _backward_draws[self._model_kind] = rng_state.comparable_states() != before

    @cached_property
    def _model_kind(self) -> Hashable:
        """A key for the types of the layers and of the loss, and for whether any weight has a hook."""
        has_hooks = any(any(tensor_hooks(weight)) for weight in self._module.parameters())
        return (has_hooks, type(self._criterion), *map(type, self._module.modules()))

    def _has_builtin_step(self) -> bool:
        """Tell whether the optimiser's step runs only torch's own code, which draws no random numbers."""
        optimizer = self._optimizer
        is_from_torch = type(optimizer).__module__.startswith("torch.optim.")
        is_wrapped = "step" in vars(optimizer)
        return (
            is_from_torch and not is_wrapped and has_plain_step(optimizer) and not any(step_hooks(optimizer))
        )


def _backward_without_generators(loss: torch.Tensor, optimizer: Optimizer, hold: rng_state.Hold) -> None:
    """Backpropagate a loss with the generators lent out. Reclaim them as soon as torch calls Python code."""

    def lend(_gradient: torch.Tensor) -> None:
        """Lend the generators. As the loss's hook, this runs after torch's own preparations in Python."""
        hold.lend()
        sys.setprofile(reclaim_before_call)

    def reclaim_before_call(_frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            hold.reclaim()

    with loss.register_hook(lend):  # type: ignore[no-untyped-call]  # torch has no annotations here
        try:
            backward(loss, optimizer)
        finally:
            sys.setprofile(None)
