"""Hooks with which an algorithm changes the gradients, in whatever way a training calls its optimiser."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from weakref import WeakKeyDictionary

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.library.models.torch.loss_terms import add_gradients

Tensors = Mapping[str, torch.Tensor]

#: the hooks that each optimiser has at the moment
_attached: WeakKeyDictionary[Optimizer, tuple[StepHooks, ...]] = WeakKeyDictionary()


def prepare_loss_terms(optimizer: Optimizer, share: float, *, adds_now: bool) -> None:
    """Let an algorithm's loss terms act in the optimiser's next step as if each batch's loss had them.

    Args:
        share: the batches of this step, divided by those of a complete group of accumulated batches.
        adds_now: add the terms to the unscaled gradients at once, so that they are clipped with them.
    """
    for hooks in _attached.get(optimizer, ()):
        hooks.prepare_term(share, adds_now=adds_now)


class StepHooks:
    """The `loss_term` and `correct` of `HookedModel`, applied to the gradients that each step really uses.

    With `optimizer.step(closure)`, they run after each call of the closure. With a `GradScaler`, they get
    unscaled gradients, and do not run for a step that the scaler skips.
    """

    def __init__(
        self,
        module: nn.Module,
        loss_term: Callable[[Tensors], torch.Tensor | float] | None,
        correct: Callable[[Tensors], None] | None,
    ) -> None:
        """Store an algorithm's two optional callbacks for each optimiser step of `module`.

        Args:
            loss_term: gets the parameters by name, and returns a term that is added to the loss.
            correct: gets the gradients by name, and may modify them in place.
        """
        self._module = module
        self._loss_term = loss_term
        self._correct = correct
        self._has_stepped = self._is_stepping = False
        self._term_share = 1.0
        #: the value of the loss term, if the gradients of the coming step have it already
        self._added_term: Any = None

    @contextmanager
    def attached(self, optimizer: Optimizer) -> Iterator[None]:
        """Apply the extra loss term and the gradient correction at each optimiser step, in the context.

        Raises RuntimeError at the end if the weights have changed without any step of this optimiser.
        """
        before = self._weight_norms()
        outer = _attached.get(optimizer, ())
        _attached[optimizer] = (*outer, self)
        try:
            with (
                optimizer.register_step_pre_hook(self._before_step),
                optimizer.register_step_post_hook(self._after_step),
            ):
                yield
        finally:
            if outer:
                _attached[optimizer] = outer
            else:
                del _attached[optimizer]
        if not self._has_stepped and any(
            not torch.allclose(before[name], now, rtol=0, atol=0, equal_nan=True)
            for name, now in self._weight_norms().items()
            if name in before
        ):
            raise RuntimeError(
                "the algorithm has no effect, since the training has changed the weights without a step of "
                "the model's optimiser; train with the given 'optimizer', or use the algorithm 'fedavg'"
            )

    def prepare_term(self, share: float, *, adds_now: bool) -> None:
        """Set the weight of the next step's loss term, and possibly add it: see `prepare_loss_terms`."""
        self._term_share = share
        self._added_term = None
        if adds_now:
            self._added_term = self._add_term()

    def _weight_norms(self) -> dict[str, torch.Tensor]:
        """Return the norm of each trainable parameter by name, as a cheap way to detect changes."""
        return {
            name: torch.linalg.vector_norm(weight.detach())
            for name, weight in self._module.named_parameters()
            if weight.requires_grad and not isinstance(weight, nn.UninitializedParameter)
        }

    def _before_step(
        self, optimizer: Optimizer, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> tuple[tuple[Any, ...], dict[str, Any]] | None:
        """Apply the extra loss term and the gradient correction. This is the optimiser's pre-step hook.

        If the step has a closure, return new `(args, kwargs)` whose closure does that instead.
        """
        if self._is_stepping:  # a subclass calls `super().step()`, for which torch runs the hooks again
            return None
        if self._loss_term is not None and isinstance(optimizer, torch.optim.SparseAdam):
            raise ValueError(
                "the algorithm adds a term to the loss, whose gradients are dense, and SparseAdam needs "
                "sparse ones; use Adam and embeddings with sparse=False, or use the algorithm 'fedavg'"
            )
        self._has_stepped = self._is_stepping = True
        if callable(kwargs.get("closure")):
            return args, {**kwargs, "closure": self._wrap_closure(kwargs["closure"])}
        if len(args) > 1 and callable(args[1]):  # the first is the optimiser
            return (args[0], self._wrap_closure(args[1]), *args[2:]), kwargs
        if _unscale(optimizer):
            self._add_term()
            self._correct_gradients()
        return None

    def _after_step(self, *_: Any) -> None:
        """Note that the optimiser's step has ended, so that the next step runs the callbacks again."""
        self._is_stepping = False

    def _wrap_closure(self, closure: Callable[[], Any]) -> Callable[[], Any]:
        """Wrap the closure of `optimizer.step`, to apply the extra loss term and the gradient correction.

        The loss that it returns fits the changed gradients, as a line search needs. Such a search only
        compares losses within a step. So the first loss stays as it is, and the training reports the same
        loss as without a closure.
        """
        first_term: Any = None
        start: dict[str, torch.Tensor] = {}

        def hooked_closure() -> Any:
            """Call the original closure, apply the algorithm's changes, and return a loss that fits them."""
            nonlocal first_term
            loss = closure()
            term = self._add_term()
            if self._correct is not None:
                weights = self._weights()
                uncorrected = {name: gradient.clone() for name, gradient in self._gradients().items()}
                self._correct_gradients()
                for name, gradient in self._gradients().items():  # the linear term with this gradient
                    weight = weights[name].detach()
                    displacement = weight - start.setdefault(name, weight.clone())
                    term = term + ((gradient - uncorrected[name]) * displacement).sum()
            if first_term is None or loss is None:
                first_term = term
                return loss
            return loss + (term - first_term)

        return hooked_closure

    def _add_term(self) -> Any:
        """Backpropagate the algorithm's extra loss term. Return its value, or 0.0 if there is none."""
        if self._loss_term is None:
            return 0.0
        if self._added_term is not None:
            return self._added_term
        with torch.enable_grad():
            term = self._loss_term(self._weights())
            if self._term_share != 1 and isinstance(term, torch.Tensor):
                term = term * self._term_share
            add_gradients(term)
        if isinstance(term, torch.Tensor):
            return term.detach().reshape(())
        return 0.0

    def _correct_gradients(self) -> None:
        """Let the algorithm's callback `correct`, if there is one, modify the gradients in place."""
        if self._correct is not None:
            self._correct(self._gradients())

    def _weights(self) -> dict[str, nn.Parameter]:
        """Return the module's parameters that have a gradient, by name."""
        return {name: weight for name, weight in self._module.named_parameters() if weight.grad is not None}

    def _gradients(self) -> dict[str, torch.Tensor]:
        """Return the existing gradients of the module's parameters by name, without copying them."""
        return {
            name: weight.grad for name, weight in self._module.named_parameters() if weight.grad is not None
        }


def _unscale(optimizer: Any) -> bool:
    """Undo the scale of a `GradScaler`. Return False if the step will be skipped for an overflow.

    A scaler leaves both to a fused optimiser, and tells it in the attributes `grad_scale` and `found_inf`.
    """
    if getattr(optimizer, "found_inf", None):
        return False
    scale = getattr(optimizer, "grad_scale", None)
    if scale is not None:
        for group in optimizer.param_groups:
            for weight in group["params"]:
                if weight.grad is not None:
                    weight.grad.div_(scale.to(weight.grad.device))
        optimizer.grad_scale = None
    return True
