"""Calls of a user's module and loss with the fields of a batch. Their parameters tell what they take."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

import torch
from torch import nn

from roleml.library.models.fields import LABELS, Inputs, NamedPair, RawBatch
from roleml.library.models.torch.batches import OF_CLASSES, OF_NUMBERS, as_batch, fitted

__all__ = [
    "WHOLE",
    "OwnLoss",
    "Parameters",
    "call",
    "computing_loss",
    "is_usual",
    "loss_for",
    "moved",
    "own_loss",
    "prediction_in",
    "unpacked",
]

#: the usual names of a parameter that takes all inputs in one dict
WHOLE = ("batch", "inputs", "features", "sample", "data")


class Parameters(NamedTuple):
    """The parameters of a function, or of a module's `forward`."""

    names: list[str]
    required: int
    #: the number of arguments that it takes by position
    most: float
    takes_any_key: bool

    @staticmethod
    def of(function: Any) -> Parameters:
        try:
            every = inspect.signature(getattr(function, "forward", function)).parameters.values()
        except ValueError:  # compiled code
            return Parameters([], 0, torch.inf, False)
        kinds = [each.kind for each in every]
        named = [each for each in every if each.kind not in (each.VAR_POSITIONAL, each.VAR_KEYWORD)]
        if not named and isinstance(function, nn.Module) and len(inner := list(function.children())) == 1:
            return Parameters.of(inner[0])  # a wrapper, such as that of torch.compile
        placed = [each for each in named if each.kind is not each.KEYWORD_ONLY]
        return Parameters(
            [each.name for each in named],
            sum(each.default is each.empty for each in placed),
            torch.inf if inspect.Parameter.VAR_POSITIONAL in kinds else len(placed),
            inspect.Parameter.VAR_KEYWORD in kinds,
        )

    def fit(self, keys: Any) -> bool:
        """Tell whether fields with these keys can be passed by name."""
        keys, names = set(keys), set(self.names)
        if not all(isinstance(key, str) for key in keys) or not keys >= set(self.names[: self.required]):
            return False
        return keys <= names or (self.takes_any_key and bool(keys & names or not names))


def moved(value: Any, device: torch.device | str) -> Any:
    """Return a batch of any structure with its tensors on a device."""
    if hasattr(value, "to"):
        return value.to(device)
    if isinstance(value, NamedPair):
        return NamedPair.of([moved(each, device) for each in value], value.names)
    if isinstance(value, Mapping):
        found = {key: moved(each, device) for key, each in value.items()}
        return Inputs(found) if isinstance(value, Inputs) else found
    if isinstance(value, tuple | list):
        parts = [moved(each, device) for each in value]
        return type(value)(*parts) if hasattr(value, "_fields") else type(value)(parts)
    return value


def unpacked(
    batch: Any, module: nn.Module, criterion: Any, device: torch.device | str
) -> tuple[Any, dict[Any, Any], int]:
    """Return the inputs of a batch for `call`, its targets on the device, and its number of samples."""
    if isinstance(batch, RawBatch):
        return batch[0], moved(batch.targets, device), batch.size
    x, y = as_batch(module, criterion, batch[0], batch[1], device)
    return x, {0: y}, len(y)


def call(module: nn.Module, x: Any, device: torch.device | str) -> Any:
    """Return the outputs of a module for a tensor, or for `Inputs`."""
    if not isinstance(x, Inputs):
        return module(x)
    takes, fields = Parameters.of(module), moved(x, device)
    values = list(fields.values())
    if takes.fit(fields):
        return module(**fields)
    if takes.most == 1 and (len(values) > 1 or (takes.names == ["batch"] and 0 not in fields)):
        return module(dict(fields) if isinstance(next(iter(fields)), str) else values)
    if len(values) == 1 and isinstance(values[0], Mapping) and takes.fit(values[0]):
        return module(**values[0])
    if len(values) == 1 and isinstance(values[0], tuple | list) and takes.required > 1:
        return module(*values[0])
    return module(*values)


def prediction_in(outputs: Any) -> torch.Tensor | None:
    """Return the tensor among a module's outputs that is its prediction, if that is evident."""
    if not isinstance(outputs, torch.Tensor):
        named = outputs if isinstance(outputs, Mapping) else {"logits": getattr(outputs, "logits", None)}
        outputs = named.get("logits", named.get("out"))  # of transformers, and of torchvision
    return outputs if isinstance(outputs, torch.Tensor) else None


def own_loss(outputs: Any) -> torch.Tensor | None:
    """Return the loss that a module has computed: its result `loss`, or the sum of a dict of losses."""
    if not isinstance(outputs, Mapping):
        outputs = {"loss": getattr(outputs, "loss", outputs)}
    terms = [outputs["loss"]] if "loss" in outputs else list(outputs.values())
    if not terms or not all(isinstance(each, torch.Tensor) and not each.dim() for each in terms):
        return None
    total: torch.Tensor = sum(terms[1:], terms[0])
    return total


class OwnLoss(nn.Module):
    """The loss of a module that computes it itself."""

    __name__ = "the model's own loss"

    def forward(self, outputs: Any) -> Any:
        return own_loss(outputs)


@contextmanager
def computing_loss(module: nn.Module) -> Iterator[None]:
    """Let a module that returns its losses only in training do so in a test.

    Its innermost layers, such as dropout and batch normalisation, stay in evaluation mode.
    """
    for layer in module.eval().modules():
        layer.training = any(True for _ in layer.children()) and not hasattr(layer, "dropout")
    module.training = True
    try:
        yield
    finally:
        module.eval()


def is_usual(criterion: Any) -> bool:
    """Tell whether a loss is one of torch's that compare one prediction with one label."""
    return type(criterion) in OF_CLASSES | OF_NUMBERS


def loss_for(criterion: Any, outputs: Any, targets: Mapping[Any, Any], *, classes_last: bool) -> Any:
    """Return the loss of a batch. A loss gets the outputs and the targets in as many pieces as it takes.

    Raises:
        TypeError: the loss is one of torch's, and the outputs or the targets are not one tensor.
    """
    values, prediction = list(targets.values()), prediction_in(outputs)
    if is_usual(criterion):
        if prediction is None or len(values) != 1 or not isinstance(y := values[0], torch.Tensor):
            raise TypeError(
                f"{type(criterion).__name__} compares two tensors, but the model returns a "
                f"{type(outputs).__name__}, and the target is {[type(each).__name__ for each in values]}"
            )
        if type(criterion) in OF_CLASSES and y.shape != prediction.shape:
            if classes_last:
                prediction, y = prediction.flatten(0, -2), y.flatten()
            y = y.long()
        return criterion(prediction, fitted(criterion, prediction, y))
    takes = Parameters.of(criterion)
    values = values if takes.most > 1 else []
    if isinstance(outputs, tuple | list) and 1 + len(values) < takes.required == len(outputs) + len(values):
        # such as loss(reconstruction, x, mu, logvar)
        places = [at for at, name in enumerate(takes.names[: len(outputs) + 1]) if name in (*LABELS, "x")]
        at = places[-1] if places else len(outputs)
        return criterion(*outputs[:at], *values, *outputs[at:])
    if len(values) >= takes.most:
        values = [dict(targets) if isinstance(next(iter(targets)), str) else values]
    return criterion(outputs, *values)
