"""A test that a torch module treats each record of a batch alone, which DP-SGD relies on.

Clipping bounds the influence of a record only if it has one gradient, and changes no other gradient.
The test tries copies of the module on a few records. It finds mistakes, but it is not a proof.
"""

from __future__ import annotations

import copy
import random
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from roleml.core.actor import rng_state
from roleml.library.data.batching.batches import Share, records_in
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.batches import as_batch, labels_for_loss
from roleml.library.models.torch.copies import copy_module
from roleml.library.models.turns import on_device
from roleml.library.trainers.dp_sgd import backward, gradients_of_records, refusal, summed_loss

Records = Sequence[tuple[Any, Any]]

#: the number of real records in the test, and the factor of one more, which makes weak mixing visible
RECORDS, OUTLIER = 4, 20
#: the number of seeds with which a random module is tried, since it may mix only some batches
SEEDS = 8
#: how often a result has to repeat itself, since two random results may agree by chance
REPEATS = 4
_MIXES = (
    "its result for one record depends on the other records of the batch; remove statistics, "
    "attention and other operations over the first dimension, and mask any padding"
)
_MIXES_GRADIENTS = (
    "the gradient of one record depends on the other records of the batch; keep the "
    "records apart, and in the same order in all layers. Packed sequences change that order"
)
_FAILURES = (RuntimeError, LookupError, AssertionError, TypeError, AttributeError)


def check_independence(model: SimpleTorchModel, dataset: Any) -> None:
    """Raise ValueError if one record can move the sum of clipped gradients by more than the limit.

    Item `i` of `dataset` is a record `(x, y)`. The model and the random generators stay as they are.
    """
    if isinstance(dataset, Share):
        dataset.check_records()
    if not len(dataset):
        return
    with on_device(model), rng_state.preserved(), torch.enable_grad():
        places = np.linspace(0, len(dataset) - 1, RECORDS).astype(int).tolist()
        trial = _Trial(model)
        (records,) = records_in(dataset, [places])
        try:
            trial.check(records)
        except _FAILURES as error:
            raise refusal(f"a trial with a few of them fails: {error}") from error


class _WithoutDropout(TorchFunctionMode):
    """Turns off dropout in this thread, and leaves all else in the mode for training."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if args and "dropout" in getattr(func, "__name__", ""):
            return args[0]
        return func(*args, **(kwargs or {}))


class _Trial:
    """The experiments with one model. Each begins with a new copy of its module and its loss."""

    def __init__(self, model: SimpleTorchModel) -> None:
        self._model = model
        is_exact = all(each.is_cpu and each.element_size() >= 4 for each in model.module.parameters())
        #: the relative error of outputs; a gradient also jumps if rounding moves a value across a ReLU's kink
        self._rounding, self._jumps = (1e-3, 1e-2) if is_exact else (0.05, 0.2)

    def check(self, records: Records) -> None:
        outlier = self._outlier(records[-1])
        batch = [*records, outlier or records[0]]
        for size in (len(batch), 2):  # another dimension may happen to have one of these sizes
            self._gradients(batch[:size], training=True)
        self._check_loss(records)
        is_random = self._is_random(batch, training=True)
        for seed in range(SEEDS if is_random else 1):
            self._check_companions(records, batch[-1], str(seed))
        if not is_random or not self._is_random(batch, training=False):
            self._check_sum(batch, training=not is_random)
        if is_random:
            self._check_first_gradient(records, batch[-1])

    def _outlier(self, record: tuple[Any, Any]) -> tuple[Any, Any] | None:
        """Return a record with much larger numbers, if the module can read it."""
        x = np.asarray(record[0])
        # numbers may be indices, and a wrong one leaves a GPU unusable
        if x.dtype.kind != "f" or torch.device(self._model.device).type != "cpu":
            return None
        outlier = x * OUTLIER, record[1]
        try:
            outputs, gradients = self._gradients([outlier, record], training=True)
        except (ValueError, *_FAILURES):
            return None
        return outlier if outputs.isfinite().all() and gradients.isfinite().all() else None

    def _check_loss(self, records: Records) -> None:
        """Refuse a loss that only exists for several records, since each record gets its own."""
        with self._copies(training=True) as (module, criterion):
            x, y = as_batch(module, criterion, *_stacked(records), self._model.device)
            outputs = module(x).detach().requires_grad_()
            y = labels_for_loss(criterion, outputs, y)
            together = _slope(criterion(outputs, y), outputs)
            alone = _slope(
                sum(map(criterion, torch.split(outputs, 1), torch.split(y, 1), strict=False)), outputs
            )
        _require(
            not together > 0 or alone > 0,
            "its loss compares the records of a batch, and gives no gradient for one record; use "
            "a loss that is a mean over records",
        )

    def _is_random(self, batch: Records, *, training: bool) -> bool:
        """Tell whether the module draws random numbers beyond dropout, or changes from call to call."""
        with rng_state.seeded(""):
            untouched = self._draws()
        with rng_state.seeded(""):
            self._gradients(batch, training=training)
            if self._draws() != untouched:
                return True
        with self._copies(training=training) as parts:
            first, *others = (self._forward(parts, batch)[0] for _ in range(1 + REPEATS))
        return not all(self._agree(first, each) for each in others)

    def _draws(self) -> tuple[float, ...]:
        """Return the next number of each global generator, which tells how many were drawn before."""
        numbers = (torch.rand(1, device=device).item() for device in ("cpu", self._model.device))
        return random.random(), np.random.random(), *numbers

    def _check_companions(self, records: Records, other: tuple[Any, Any], seed: str) -> None:
        """Give one record other companions, with the same random numbers. Nothing else may change."""
        draws = []

        def observe(batch: Records) -> tuple[list[torch.Tensor], dict[str, torch.Tensor]]:
            with rng_state.seeded(seed), self._copies(training=True) as parts:
                output = self._forward(parts, batch)[0][1]
                draws.append(self._draws())
                state = parts[0].state_dict()
                kept = {name: each.clone() for name, each in state.items() if isinstance(each, torch.Tensor)}
                return [output, *self._forward(parts, records[1:])], kept

        usual, changed = [records[1], records[0], records[2]], [other, records[0], other]
        (before, kept_before), (after, kept_after) = observe(usual), observe(changed)
        differing = [name for name in kept_before if not _equal(kept_before[name], kept_after[name])]
        agrees = list(map(self._agree, before, after, strict=False))
        if draws[0] != draws[1]:  # the data decide how many numbers are drawn, as in RReLU
            agrees = [True] * len(agrees)
        # the seed does not reach a generator of the module's own, and other threads draw numbers too
        for batch, seen, kept in [(usual, before, kept_before), (changed, after, kept_after)] * REPEATS:
            if all(agrees) and not differing:
                return
            again, kept_again = observe(batch)
            differing = [name for name in differing if _equal(kept[name], kept_again[name])]
            # what follows a random value is random too
            repeats = list(map(self._agree, seen, again, strict=False))
            agrees = [each or not all(repeats[: at + 1]) for at, each in enumerate(agrees)]
        _require(agrees[0], _MIXES)
        _require(
            all(agrees) and not differing,
            f"it keeps values of one batch{f' in {differing[0]!r}' if differing else ''}, which get "
            "no noise; remove running statistics, 'max_norm', and other state that depends on the data",
        )

    def _check_sum(self, batch: Records, *, training: bool) -> None:
        """Require that the clipped gradients of a batch add up to those of its records alone."""
        outputs, gradients = self._gradients(batch, training=training)
        limit = max(float(gradients.norm(dim=1).nanmedian()) / 2, 0.01)
        rest = _clipped(gradients, limit).sum(0)
        for output, record in zip(outputs, batch, strict=True):
            own, twice = self._gradients([record, record], training=training)  # `squeeze` fails for one
            _require(self._agree(output, own[0], outputs[:RECORDS]), _MIXES)
            rest -= _clipped(twice, limit).mean(0)
        _require(not rest.norm() > self._jumps * limit, _MIXES_GRADIENTS)

    def _check_first_gradient(self, records: Records, other: tuple[Any, Any]) -> None:
        """Give the first record other companions, with the same random numbers. Its gradient must stay."""
        rows, draws = [], set()
        for batch in [records, [records[0], *[other] * (len(records) - 1)]] * 3:
            with rng_state.seeded(""):
                rows.append(self._gradients(batch, training=True)[1][0])
                draws.add(self._draws())
        seed_decides_all = len(draws) == 1 and all(map(_equal, rows, rows[2:], strict=False))
        if seed_decides_all:
            limit = max(float(rows[0].norm()), 0.01)
            _require(not (rows[0] - rows[1]).norm() > self._jumps * limit, _MIXES_GRADIENTS)

    def _gradients(self, batch: Records, *, training: bool) -> tuple[torch.Tensor, torch.Tensor]:
        """Return the outputs, and a row for each record with the gradient that Opacus would clip."""
        with self._copies(training=training) as (module, criterion), gradients_of_records(module):
            outputs, loss = summed_loss(module, criterion, *_stacked(batch), self._model.device)
            backward(loss, module, len(batch))
            rows = (getattr(weight, "grad_sample", None) for weight in module.parameters())
            flat = [each.reshape(len(batch), -1).float() for each in rows if each is not None]
            return outputs.detach(), torch.cat(flat, dim=1).detach()

    def _forward(self, parts: tuple[nn.Module, Any], batch: Records) -> list[torch.Tensor]:
        return [each.detach() for each in summed_loss(*parts, *_stacked(batch), self._model.device)]

    @contextmanager
    def _copies(self, *, training: bool) -> Iterator[tuple[nn.Module, Any]]:
        """Provide a module and a loss whose changes are discarded."""
        module, criterion, state = self._model.module, self._model.criterion, None
        try:
            module, criterion = copy_module((module, criterion))
        except TypeError, RuntimeError:  # such as a module with a lock
            state = copy.deepcopy(module.state_dict())
        for layer in module.train(training).modules():
            if list(layer.parameters(recurse=False)):  # Opacus ignores layers that are not in training
                layer.training = True
        _fill_zeros(module)
        try:
            with _WithoutDropout():
                yield module, criterion
        finally:
            if state is not None:
                module.train().load_state_dict(state)
                module.zero_grad()

    def _agree(self, first: torch.Tensor, second: torch.Tensor, *of_scale: torch.Tensor) -> bool:
        """Tell whether values differ only by rounding, in relation to the largest of all given ones."""
        first, second, *others = (each.float().nan_to_num(0, 0, 0) for each in (first, second, *of_scale))
        scale = max(0.01, *(float(each.abs().max()) for each in (first, *others)))
        return first.shape == second.shape and float((first - second).abs().max()) <= self._rounding * scale


def _fill_zeros(module: nn.Module) -> None:
    """Give values to trained weights that are all 0. They would hide what the module does once it learns."""
    generator = torch.Generator().manual_seed(0)
    with torch.no_grad():
        for weight in module.parameters():
            if weight.requires_grad and weight.numel() and not weight.any():
                inputs = weight[0].numel() if weight.dim() > 1 else 100
                weight.copy_(torch.randn(weight.shape, generator=generator) / inputs**0.5)


def _require(condition: bool, reason: str) -> None:
    if not condition:
        raise refusal(reason)


def _stacked(records: Records) -> tuple[Any, Any]:
    x, y = map(np.stack, zip(*records, strict=True))
    return x, y


def _equal(first: torch.Tensor, second: torch.Tensor) -> bool:
    return first.shape == second.shape and torch.equal(first.nan_to_num(), second.nan_to_num())


def _clipped(gradients: torch.Tensor, limit: float) -> torch.Tensor:
    clipped: torch.Tensor = gradients * (limit / gradients.norm(dim=1, keepdim=True).clamp_min(limit))
    return clipped


def _slope(loss: Any, outputs: torch.Tensor) -> float:
    """Return the norm of a loss's gradient. It is NaN or 0 if the loss teaches nothing."""
    if not getattr(loss, "requires_grad", False):
        return 0.0
    return float(torch.autograd.grad(loss.sum(), outputs)[0].norm())
