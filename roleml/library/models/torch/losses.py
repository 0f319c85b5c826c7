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
from roleml.shared.units import counted

#: the name for the loss that a module computes itself
OWN_LOSS = "own"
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
        """Return the mean cross entropy of probabilities `outputs`, for class indices or soft labels `y`."""
        logs = outputs.clamp_min(torch.finfo(outputs.dtype).tiny).log()
        if y.shape == outputs.shape and y.is_floating_point():  # a probability for each class
            return -(logs * y).sum(dim=1).mean()
        return nn.functional.nll_loss(logs, y, ignore_index=self.ignore_index)


def resolve_option(value: Any, known: Mapping[str, Any], option: str) -> Any:
    """Resolve an option's value, such as "adam" or "torch.optim.Adam", to the object that it names.

    A name without dots is looked up in `known`, and a dotted name is imported. Other values are returned as
    they are. An unknown name raises an error that mentions `option`.
    """
    if type(value) is not str or "." in value:
        return as_definition(value)
    if value.lower() not in known:
        raise option_error(option, f"is {value!r}, which is unknown{did_you_mean(value, known)}")
    return known[value.lower()]


def build_loss(loss: Any, last: str = "", ignore_index: int | None = None) -> Any:
    """Build the loss function for the option `loss`: a name such as "mse", a class, function or object.

    Args:
        last: the module's last operation. After "Sigmoid" or "Softmax", the names "binary" and
            "cross-entropy" give a loss that does not apply this activation again.
        ignore_index: the label to ignore, if the loss is constructed here and supports that.
    """
    if loss == OWN_LOSS:
        return OwnLoss()
    if type(loss) is str and (loss.lower(), last) in (("binary", "Sigmoid"), ("cross-entropy", "Softmax")):
        definition: Any = nn.BCELoss if last == "Sigmoid" else CrossEntropyOfProbabilities
    else:
        definition = resolve_option(loss, LOSSES, "loss")
    if inspect.isfunction(definition):
        definition = _CLASSES.get(definition, definition)
    if not isinstance(definition, type):
        return definition
    criterion = definition()
    if ignore_index is not None and hasattr(criterion, "ignore_index"):
        criterion.ignore_index = ignore_index
    return criterion


def default_loss_name(result: Any, task: str, outputs: int, match: str | None) -> str:
    """Choose the default loss for a task and a module's output: "cross-entropy", "binary" or "mse".

    Args:
        result: the module's output for one batch.
        outputs: the number of classes or regression targets in the data.
        match: the layout of the output: "each" (one value per label), "classes" or "classes-last" (class
            scores in the second or the last dimension), or None if it is unknown.

    Raises:
        TypeError, ValueError: there is no such loss.
    """
    if not isinstance(result, torch.Tensor):
        raise TypeError(f"the model returns a {type(result).__qualname__}; return a tensor, or add a 'loss'")
    if task == "custom":
        raise option_error(
            "loss", "is missing, and the target is not one field of classes or numbers; add one"
        )
    default = {"classification": "cross-entropy", "multilabel": "binary"}.get(task, "mse")
    if match == "each":
        if task == "classification" and outputs == 2:
            return "binary"
        return default
    if match is not None and (result.dim() > 2 or match == "classes-last"):
        return default
    is_segmentation = task == "classification" and result.dim() > 2
    if is_segmentation:
        model_outputs = result.shape[1]
    else:
        model_outputs = result[0].numel()
    if task == "classification" and (model_outputs, outputs) == (1, 2):
        return "binary"
    if model_outputs != outputs and not (task == "multilabel" and result.dim() > 2):
        if task == "classification":
            what = f"{outputs} classes"
        else:
            what = f"{counted(outputs, 'value')} to predict"
        if task == "classification" and model_outputs > outputs:
            alternative = ", or list all 'classes'"
        elif task == "classification" and model_outputs == 1:
            alternative = ", or write 'task: regression'"
        elif task == "regression" and outputs == 1:
            alternative = ", or write 'task: classification' and list all 'classes'"
        else:
            alternative = ""
        raise ValueError(
            f"the model has {counted(model_outputs, 'output')}, and the data have {what}; "
            f"give its last layer {counted(outputs, 'output')}{alternative}"
        )
    return default
