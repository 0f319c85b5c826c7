"""The check that stacked training (many clients in one computation) equals ordinary training.

It compares single steps that start from the same weights, because rounding errors grow over many steps.
Some differences show only in a few batches, such as those of a hook that clips gradients. So the check also
watches what the module does.
"""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.overrides import TorchFunctionMode, resolve_name

from roleml.core.actor import rng_state
from roleml.library.models.own_code import OwnCode
from roleml.library.models.torch.batches import as_batch
from roleml.library.models.torch.copies import copy_module
from roleml.library.models.torch.stacks.embeddings import EMBEDDINGS
from roleml.library.models.torch.stacks.losses import Batch, WithLoss
from roleml.library.models.torch.stacks.steps import Tensors

#: The attributes of a tensor that a stack hides, with the values that they have there.
_HIDDEN = {"torch.Tensor.requires_grad.__get__": False, "torch.Tensor.grad_fn.__get__": None}
#: A difference is a matter of rounding unless it is so many times the effect of slightly different weights.
MARGIN = 10
#: The number of random directions in which the weights are moved to measure that effect.
DIRECTIONS = 4

#: The numbers that a step computes, by a description such as "the gradient of module.0.weight".
StepResult = dict[str, torch.Tensor]


def step_result(
    loss: torch.Tensor, gradients: Mapping[str, torch.Tensor | None], values: Tensors
) -> StepResult:
    """Collect the loss, gradients and weights of one training step in a dict, for a comparison.

    The keys are phrases for messages, such as "the gradient of fc.weight". `values` are the parameters and
    buffers before the optimiser's update.
    """
    result = {"the loss": loss.detach().reshape(())}
    for name, gradient in gradients.items():
        if gradient is not None:
            result[f"the gradient of {_display_name(name)}"] = gradient.detach().to_dense()
    for name, value in values.items():
        result[f"the value of {_display_name(name)}"] = value.detach().clone()
    return result


class PlainStep(NamedTuple):
    """The inputs of one client's step."""

    #: the parameters and buffers before the step
    values: Tensors
    batch: Batch
    #: the batch before it, if batch normalisation needs that
    before: Batch | None


class StackCheck:
    """A copy of a module and its loss, which computes steps as plain training does.

    Its methods raise the errors of the module, and leave the global random generators as they were.
    """

    def __init__(self, example: WithLoss, trained: Collection[str], device: torch.device | str) -> None:
        """Copy a module and its loss, as the reference with which vectorised training is compared.

        `trained` has the names of the parameters that the optimiser changes.
        """
        self._plain = copy_module(example)
        self._trained = trained
        self._device = device
        self._code = OwnCode(self._plain)
        #: True if a step has looked up embeddings
        self.has_embeddings = False

    def run(self, step: PlainStep) -> StepResult | str:
        """Compute one client's training step in the ordinary way. Return its loss, gradients and weights.

        If the module does something that vectorised training cannot reproduce, such as drawing random
        numbers, return a sentence that says so instead.
        """
        outside_before = self._code.outside_state()
        watch = _CallRecorder(hides_gradients=False)
        with rng_state.preserved():
            generators_before = _generator_states()
            result = self._compute(step, watch)
            if _generator_states() != generators_before:
                return "the module draws random numbers, as dropout does"
        for (name, before), (_, after) in zip(outside_before, self._code.outside_state(), strict=False):
            if before != after:
                return f"the module keeps a state in the variable {name!r}, and not in a buffer"
        if torch.Tensor.register_hook in watch.calls:
            return "the module registers a hook for a gradient, which a stack would not call"
        if watch.has_read_hidden and self._calls_in_stack(step) != watch.calls:
            return "the module has a backward hook or code that depends on requires_grad, which a stack hides"
        self.has_embeddings |= any(function in EMBEDDINGS for function in watch.calls)
        return result

    def difference(self, step: PlainStep, plain: StepResult, stacked: StepResult) -> str | None:
        """Compare the results of one training step, computed ordinarily (`plain`) and vectorised.

        Return a sentence about the difference, or None if rounding explains it.
        """
        for name in plain.keys() ^ stacked.keys():
            return f"{name} exists only with a stack, or only without one"
        distances = _large_distances(plain, stacked)
        if not distances:
            return None
        with rng_state.preserved():
            if _large_distances(plain, self._compute(step)):
                return "the module computes other numbers each time, from the same weights and the same batch"
            # where rounding has a large effect, as at the kink of a ReLU, slightly moved weights have one too
            nearby = [
                _distances(plain, self._compute(other)) for other in _perturbed_steps(step, self._trained)
            ]
        # the errors of large gradients also reach those that should be zero
        gradient_effects = [
            effects[name] for effects in nearby for name in effects if name.startswith("the gradient")
        ]
        for name, distance in distances.items():
            effect = max(effects.get(name, 0.0) for effects in nearby)
            if distance > max([MARGIN * effect, *gradient_effects]):
                return f"a stack computes other numbers than plain training, such as {name}"
        return None

    def _calls_in_stack(self, step: PlainStep) -> list[Any]:
        """Return the torch functions that a step calls when `requires_grad` is hidden, as under `vmap`."""
        watch = _CallRecorder(hides_gradients=True)
        with rng_state.preserved():
            self._compute(step, watch)
        return watch.calls

    def _compute(self, step: PlainStep, watch: _CallRecorder | None = None) -> StepResult:
        """Load a step's weights, and run its batch forward and backward. Return loss, gradients, weights.

        `watch` records the torch functions that the forward pass calls.
        """
        plain = self._plain
        with torch.no_grad():
            for name, tensor in plain.tensors().items():
                tensor.grad = None
                tensor.copy_(step.values[name])
        inputs: list[torch.Tensor] = []
        for batch in (step.batch, step.before):
            if batch is not None:
                converted = as_batch(plain.module, plain.criterion, *batch, self._device)
                inputs += [tensor.clone() for tensor in converted]  # a layer may work in place
        with watch or _CallRecorder(hides_gradients=False):
            loss, _ = plain(*inputs)
        loss.backward()
        tensors = plain.tensors()
        return step_result(loss, {name: tensors[name].grad for name in self._trained}, tensors)


class _CallRecorder(TorchFunctionMode):
    """A record of the functions of torch that some code calls, without the attributes that it reads."""

    def __init__(self, *, hides_gradients: bool) -> None:
        """Start an empty list of torch calls. With `hides_gradients`, tensors seem to need no gradient."""
        super().__init__()
        self._hides_gradients = hides_gradients
        self.calls: list[Callable[..., Any]] = []
        self.has_read_hidden = False

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        """Record and run a torch function. Note reads of `requires_grad` and `grad_fn`, or hide them."""
        if getattr(func, "__name__", "") != "__get__":
            self.calls.append(func)
        else:
            attribute = resolve_name(func)
            if attribute in _HIDDEN:
                self.has_read_hidden = True
                if self._hides_gradients:
                    return _HIDDEN[attribute]
        return func(*args, **(kwargs or {}))


def _generator_states() -> list[Any]:
    """Return the states of the global random generators of Python, NumPy and torch on the CPU.

    Those of accelerators are not needed, since `vmap` itself refuses to draw from them.
    """
    _, keys, *position = np.random.get_state()
    return [random.getstate(), np.asarray(keys).tobytes(), position, torch.get_rng_state().numpy().tobytes()]


def _distances(plain: StepResult, other: StepResult) -> dict[str, float]:
    """Return the Euclidean distance between the tensors of the same name in two results of a step.

    Tensors that are not finite in `plain` are left out, since that training has diverged.
    """
    distances = {}
    for name, expected in plain.items():
        if name in other and math.isfinite(_norm(expected)):
            difference = other[name].cpu().double() - expected.cpu().double()
            distances[name] = _norm(difference.nan_to_num(nan=math.inf))
    return distances


def _large_distances(plain: StepResult, other: StepResult) -> dict[str, float]:
    """Return the distances between same-named tensors of two results that exceed usual rounding errors."""
    # a gradient that should be zero, such as that of a bias before a normalisation, is only rounding errors
    scale = max([1.0, *(_norm(tensor) for name, tensor in plain.items() if name.startswith("the gradient"))])
    large = {}
    for name, distance in _distances(plain, other).items():
        precision = _precision(plain[name])
        if distance > math.sqrt(precision) * _norm(plain[name]) + 8 * precision * scale:
            large[name] = distance
    return large


def _perturbed_steps(step: PlainStep, trained: Collection[str]) -> Iterator[PlainStep]:
    """Yield copies of a training step's inputs, with tiny random changes to the weights named `trained`.

    The changes are a little larger than rounding errors, and come in pairs of opposite sign.
    """
    for seed, sign in itertools.product(range(DIRECTIONS), (1, -1)):
        generator = torch.Generator().manual_seed(seed)
        values = dict(step.values)
        for name in trained:
            weight = values[name]
            direction = torch.randn(weight.shape, generator=generator).to(weight)
            values[name] = weight * (1 + sign * _precision(weight) ** (2 / 3) * direction)
        yield step._replace(values=values)


def _precision(tensor: torch.Tensor) -> float:
    """Return the machine epsilon of a tensor's dtype, but at least that of float32.

    A module in float64 may compute some of its operations in float32.
    """
    single = torch.finfo(torch.float32).eps
    if tensor.is_floating_point():
        return max(single, torch.finfo(tensor.dtype).eps)
    return single


def _norm(tensor: torch.Tensor) -> float:
    """Return the Euclidean norm of a tensor, computed in float64."""
    return float(tensor.cpu().double().norm())


def _display_name(name: str) -> str:
    """Return a parameter's name as the user knows it, without the wrapper's prefix "module."."""
    return name.removeprefix("module.")
