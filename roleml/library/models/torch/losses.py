"""Losses by name, and the usual loss of each task."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

import torch
from torch import nn

from roleml.library.models.torch.calls import OwnLoss
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.suggestions import did_you_mean

__all__ = ["LOSSES", "OWN", "CrossEntropyOfProbabilities", "by_name", "criterion_of", "usual_loss"]

#: the name for the loss that a module computes itself
OWN = "own"
LOSSES: dict[str, type[nn.Module]] = {
    "cross-entropy": nn.CrossEntropyLoss,
    "nll": nn.NLLLoss,
    "binary": nn.BCEWithLogitsLoss,
    "mse": nn.MSELoss,
    "mae": nn.L1Loss,
    "huber": nn.HuberLoss,
}
#: The class of a function tells which labels it needs, and what the outputs mean.
_CLASSES: dict[Any, type[nn.Module]] = {
    nn.functional.cross_entropy: nn.CrossEntropyLoss,
    nn.functional.nll_loss: nn.NLLLoss,
    nn.functional.binary_cross_entropy: nn.BCELoss,
    nn.functional.binary_cross_entropy_with_logits: nn.BCEWithLogitsLoss,
    nn.functional.mse_loss: nn.MSELoss,
    nn.functional.l1_loss: nn.L1Loss,
    nn.functional.huber_loss: nn.HuberLoss,
    nn.functional.smooth_l1_loss: nn.SmoothL1Loss,
}


class CrossEntropyOfProbabilities(nn.Module):
    """The cross entropy for a module that ends with a softmax, which torch's own loss would apply again."""

    ignore_index = -100

    def forward(self, outputs: Any, y: Any) -> Any:
        logs = outputs.clamp_min(torch.finfo(outputs.dtype).tiny).log()
        if y.shape == outputs.shape and y.is_floating_point():  # a probability for each class
            return -(logs * y).sum(dim=1).mean()
        return nn.functional.nll_loss(logs, y, ignore_index=self.ignore_index)


def by_name(value: Any, known: Mapping[str, Any], option: str) -> Any:
    """Return the object for the value of an option: a short name, a dotted name, or the object."""
    if type(value) is not str or "." in value:
        return as_definition(value)
    if value.lower() not in known:
        raise option_error(option, f"is {value!r}, which is unknown{did_you_mean(value, known)}")
    return known[value.lower()]


def criterion_of(loss: Any, last: str = "", ignore_index: int | None = None) -> Any:
    """Return a loss. That of a name does not repeat the sigmoid or softmax with which the module ends."""
    if loss == OWN:
        return OwnLoss()
    if type(loss) is str and (loss.lower(), last) in (("binary", "Sigmoid"), ("cross-entropy", "Softmax")):
        found: Any = nn.BCELoss if last == "Sigmoid" else CrossEntropyOfProbabilities
    else:
        found = by_name(loss, LOSSES, "loss")
    found = _CLASSES.get(found, found) if inspect.isfunction(found) else found
    if not isinstance(found, type):
        return found
    made = found()
    if ignore_index is not None and hasattr(made, "ignore_index"):
        made.ignore_index = ignore_index
    return made


def usual_loss(result: Any, task: str, outputs: int, match: str | None) -> str:
    """Return the name of the loss for a module's result. For `match`, see `match_of`.

    Raises:
        TypeError, ValueError: there is no such loss.
    """
    if not isinstance(result, torch.Tensor):
        raise TypeError(f"the model returns a {type(result).__qualname__}; return a tensor, or add a 'loss'")
    if task == "custom":
        raise option_error(
            "loss", "is missing, and the target is not one field of classes or numbers; add one"
        )
    usual = {"classification": "cross-entropy", "multilabel": "binary"}.get(task, "mse")
    if match == "each":
        return "binary" if task == "classification" and outputs == 2 else usual
    if match is not None and (result.dim() > 2 or match == "classes-last"):
        return usual
    of_pixels = task == "classification" and result.dim() > 2
    found = result.shape[1] if of_pixels else result[0].numel()
    if task == "classification" and (found, outputs) == (1, 2):
        return "binary"
    if found != outputs and not (task == "multilabel" and result.dim() > 2):
        what = "classes" if task == "classification" else "values to predict"
        other = ", or list all 'classes'" if task == "classification" and found > outputs else ""
        raise ValueError(
            f"the model has {found} outputs, and the data have {outputs} {what}; give its last layer "
            f"{outputs} outputs{other}"
        )
    return usual
