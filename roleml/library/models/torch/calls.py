"""Calls of a user's module and loss, whose signatures decide how the values of a batch are passed."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import nn

from roleml.library.models.fields import LABELS, Inputs, NamedPair, RawBatch
from roleml.library.models.torch.batches import CLASS_LOSSES, ELEMENTWISE_LOSSES, as_batch, labels_for_loss
from roleml.library.models.torch.devices import input_to_device
from roleml.shared.signatures import signature_of

#: the usual names of a parameter that takes all inputs in one dict
WHOLE_BATCH_NAMES = ("batch", "inputs", "features", "sample", "data")


class CallSignature(NamedTuple):
    """A summary of the signature of a function, or of a module's `forward`."""

    names: list[str]
    #: the number of positional parameters without a default
    required: int
    #: the number of arguments that it takes by position
    most: float
    #: True if it has `**kwargs`
    takes_any_key: bool

    @staticmethod
    def of(function: Any) -> CallSignature:
        """Read the argument names and counts from the signature of a function, or of a module's `forward`."""
        try:
            parameters = signature_of(getattr(function, "forward", function)).parameters.values()
        except ValueError:  # compiled code
            return CallSignature([], 0, torch.inf, False)
        kinds = [parameter.kind for parameter in parameters]
        named = [
            parameter
            for parameter in parameters
            if parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        ]
        if not named and isinstance(function, nn.Module):
            children = list(function.children())
            if len(children) == 1:  # a wrapper, such as that of torch.compile
                return CallSignature.of(children[0])
        positional = [parameter for parameter in named if parameter.kind is not parameter.KEYWORD_ONLY]
        return CallSignature(
            [parameter.name for parameter in named],
            sum(parameter.default is parameter.empty for parameter in positional),
            torch.inf if inspect.Parameter.VAR_POSITIONAL in kinds else len(positional),
            inspect.Parameter.VAR_KEYWORD in kinds,
        )

    def accepts_keywords(self, keys: Any) -> bool:
        """Tell whether the function can be called with exactly these `keys` as keyword arguments."""
        keys = set(keys)
        names = set(self.names)
        if not all(isinstance(key, str) for key in keys) or not keys >= set(self.names[: self.required]):
            return False
        return keys <= names or (self.takes_any_key and bool(keys & names or not names))


def batch_to_device(value: Any, device: torch.device | str) -> Any:
    """Return a batch of any structure with its tensors on a device."""
    if isinstance(value, torch.Tensor):
        return input_to_device(value, device)
    if hasattr(value, "to"):
        return value.to(device)
    if isinstance(value, NamedPair):
        return NamedPair.of([batch_to_device(item, device) for item in value], value.names)
    if isinstance(value, Mapping):
        fields = {key: batch_to_device(item, device) for key, item in value.items()}
        if isinstance(value, Inputs):
            return Inputs(fields)
        return fields
    if isinstance(value, tuple | list):
        items = [batch_to_device(item, device) for item in value]
        if hasattr(value, "_fields"):
            return type(value)(*items)
        return type(value)(items)
    return value


def batch_for_module(batch: Any, module: nn.Module, criterion: Any, device: torch.device | str) -> Any:
    """Return a batch on a device: a pair `(x, y)` as `as_batch` converts it, and others in their own form."""
    if isinstance(batch, RawBatch):
        return batch_to_device(batch.whole, device)
    if isinstance(batch, tuple | list) and len(batch) == 2 and all(map(_has_numbers, batch)):
        return as_batch(module, criterion, batch[0], batch[1], device)
    return batch_to_device(batch, device)


def _has_numbers(value: object) -> bool:
    """Return True for a tensor, and for an array that can become one."""
    return isinstance(value, torch.Tensor) or (isinstance(value, np.ndarray) and value.dtype.kind in "biufc")


def unpack_batch(
    batch: Any, module: nn.Module, criterion: Any, device: torch.device | str
) -> tuple[Any, dict[Any, Any], int]:
    """Split a batch into `(model inputs, dict of targets on the device, number of samples)`.

    A plain batch `(x, y)` is converted to the dtypes of `module` and `criterion`. Its targets are `{0: y}`.
    """
    if isinstance(batch, RawBatch):
        return batch[0], batch_to_device(batch.targets, device), batch.size
    x, y = as_batch(module, criterion, batch[0], batch[1], device)
    return x, {0: y}, len(y)


def call_module(module: nn.Module, x: Any, device: torch.device | str) -> Any:
    """Run a module on the inputs `x` of a batch, and return its outputs.

    `x` is a tensor, or an `Inputs` dict. The values of such a dict are moved to `device`, and are passed by
    keyword, by position or as one argument, whichever fits the signature of `forward`.
    """
    if not isinstance(x, Inputs):
        return module(x)
    signature = CallSignature.of(module)
    fields = batch_to_device(x, device)
    values = list(fields.values())
    if signature.accepts_keywords(fields):
        return module(**fields)
    if signature.most == 1 and (len(values) > 1 or (signature.names == ["batch"] and 0 not in fields)):
        has_names = isinstance(next(iter(fields)), str)
        if has_names:
            return module(dict(fields))
        return module(values)
    if len(values) == 1 and isinstance(values[0], Mapping) and signature.accepts_keywords(values[0]):
        return module(**values[0])
    if len(values) == 1 and isinstance(values[0], tuple | list) and signature.required > 1:
        return module(*values[0])
    return module(*values)


def prediction_in(outputs: Any) -> torch.Tensor | None:
    """Return a module's prediction: `outputs` if it is a tensor, or its `logits` or `out`, or else None."""
    if isinstance(outputs, Mapping):
        outputs = outputs.get("logits", outputs.get("out"))  # of transformers, and of torchvision
    elif not isinstance(outputs, torch.Tensor):
        outputs = getattr(outputs, "logits", None)
    if not isinstance(outputs, torch.Tensor):
        return None
    return outputs


def loss_in_outputs(outputs: Any) -> torch.Tensor | None:
    """Return the scalar loss in the outputs of a module that computes its own loss, or None.

    It is the key or attribute `loss`, the output itself, or the sum of a dict of scalar losses.
    """
    if not isinstance(outputs, Mapping):
        outputs = {"loss": getattr(outputs, "loss", outputs)}
    if "loss" in outputs:
        terms = [outputs["loss"]]
    else:
        terms = list(outputs.values())
    if not terms or not all(isinstance(term, torch.Tensor) and not term.dim() for term in terms):
        return None
    total: torch.Tensor = sum(terms[1:], terms[0])
    return total


class OwnLoss(nn.Module):
    """The loss of a module that computes it itself."""

    __name__ = "the model's own loss"

    def forward(self, outputs: Any) -> Any:
        """Return the loss that the module has already computed and put into its `outputs`."""
        return loss_in_outputs(outputs)


@contextmanager
def computing_loss(module: nn.Module) -> Iterator[None]:
    """Put a module's containers into training mode within the context, so that it returns its losses.

    This serves to evaluate modules such as torchvision's detectors, which return losses only in training.

    Its innermost layers, such as dropout and batch normalisation, stay in evaluation mode.
    """
    for layer in module.eval().modules():
        layer.training = any(True for _ in layer.children()) and not hasattr(layer, "dropout")
    module.training = True
    try:
        yield
    finally:
        module.eval()


def is_builtin_loss(criterion: Any) -> bool:
    """Tell whether a loss is a built-in torch loss of `(prediction, label)`, such as `nn.MSELoss`."""
    return type(criterion) in CLASS_LOSSES | ELEMENTWISE_LOSSES


def call_loss(criterion: Any, outputs: Any, targets: Mapping[Any, Any], *, classes_last: bool) -> Any:
    """Call the loss function `criterion` on a module's outputs and a batch's targets. Return the loss.

    Several outputs or targets are passed separately or together, whichever fits the loss's signature.
    `classes_last` says that the class scores are in the last dimension, as in `(batch, tokens, classes)`.

    Raises:
        TypeError: the loss is one of torch's, and the outputs or the targets are not one tensor.
    """
    values = list(targets.values())
    prediction = prediction_in(outputs)
    if is_builtin_loss(criterion):
        y = values[0] if len(values) == 1 else None
        if prediction is None or not isinstance(y, torch.Tensor):
            raise TypeError(
                f"{type(criterion).__name__} compares two tensors, but the model returns a "
                f"{type(outputs).__name__}, and the target is {[type(value).__name__ for value in values]}"
            )
        if type(criterion) in CLASS_LOSSES and y.shape != prediction.shape:
            if classes_last:
                prediction = prediction.flatten(0, -2)
                y = y.flatten()
            y = y.long()
        return criterion(prediction, labels_for_loss(criterion, prediction, y))
    signature = CallSignature.of(criterion)
    if signature.most <= 1:
        values = []
    if isinstance(outputs, tuple | list) and 1 + len(values) < signature.required == len(outputs) + len(
        values
    ):
        # such as loss(reconstruction, x, mu, logvar)
        target_positions = [
            position
            for position, name in enumerate(signature.names[: len(outputs) + 1])
            if name in (*LABELS, "x")
        ]
        if target_positions:
            position = target_positions[-1]
        else:
            position = len(outputs)
        return criterion(*outputs[:position], *values, *outputs[position:])
    if len(values) >= signature.most:
        has_names = isinstance(next(iter(targets)), str)
        if has_names:
            return criterion(outputs, dict(targets))
        return criterion(outputs, values)
    return criterion(outputs, *values)
