"""A trial of a module with one batch, which tells what its outputs mean."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple

import torch
from torch import nn

from roleml.library.models.arrays import are_distributions
from roleml.library.models.fields import Inputs, RawBatch
from roleml.library.models.torch.batches import OF_CLASSES, OF_NUMBERS, THRESHOLDS, BroadcastWatch
from roleml.library.models.torch.calls import (
    Parameters,
    call,
    computing_loss,
    is_usual,
    loss_for,
    own_loss,
    prediction_in,
    unpacked,
)
from roleml.library.models.torch.copies import copy_module
from roleml.library.models.torch.losses import OWN, CrossEntropyOfProbabilities, criterion_of, usual_loss
from roleml.shared.errors import option_error

__all__ = ["FAILURES", "Settings", "SwappedDimensionsError", "convert_inputs", "findings_of", "tried"]

#: the errors of a module or a loss that does not fit a batch
FAILURES = (RuntimeError, AssertionError, LookupError, TypeError, AttributeError, ValueError)
#: Operations in autograd's graph that only arrange numbers, and those with which layers give logits.
_ARRANGING = (
    *("View", "UnsafeView", "ReshapeAlias", "Squeeze", "Unsqueeze", "Select", "Slice", "Clone"),
    *("ToCopy", "Permute", "Transpose", "T", "Alias"),
)
LINEAR = ("Addmm", "Mm", "Add", "Convolution", "UpsampleBilinear2D", "UpsampleTrilinear3D")
_STANCE = threading.RLock()  # that of the compiler belongs to the process


class SwappedDimensionsError(ValueError):
    """Outputs and labels have time and samples in different dimensions. A square batch would hide that."""


class Settings(NamedTuple):
    """The options of a model that its trial needs: see `ModuleModel`."""

    task: str
    outputs: int
    loss: Any
    ignore_index: int | None
    checks_loss: bool


def findings_of(
    module: nn.Module, sample: Any, zeros: tuple[Sequence[int], str], settings: Settings, device: torch.device
) -> tuple[dict[str, Any], bool]:
    """Try a module and its loss. Return the findings, and whether a batch of zeros gives the same model.

    `sample` is a real batch, or None for one of `zeros`, which are a shape and a type. The findings are:

    - `last`, the module's last operation; `match`, see `match_of`; `link`, what the loss applies first;
    - `loss`, the name of the default loss; `ignored`, the label without scores; `accuracy`, if there is one;
    - `one_class` if the labels are one-hot or soft, and the outputs stand for one class of several;
    - `raw` for raw batches; `converts`, see `tried`; `logits` if the loss gets only those of the outputs;
    - `flat` for one row of outputs per sample; `trains` if the module returns its loss only in training;
    - `crossed`, see `BroadcastWatch`; `unusual` if `default_xy_test` cannot test the module;
    - `arranges` if `default_xy_train` cannot train it.

    Raises:
        TypeError, ValueError: the module, the loss and the data do not fit each other.
    """
    task, is_raw = settings.task, isinstance(sample, RawBatch)
    blank = torch.zeros(2, *zeros[0], dtype=getattr(torch, zeros[1]), device=device)
    x, targets, size = (blank, {}, 2) if sample is None else unpacked(sample, module, nn.Identity(), device)
    outputs, converts = tried(module.eval(), x, device)
    trains = (
        isinstance(x, Inputs) and bool(targets.keys() & x.keys()) and isinstance(outputs, list)
    )  # detections
    if trains:
        with computing_loss(module):
            outputs, _ = tried(module, x, device)
    has_logits = hasattr(outputs, "logits")
    given = outputs.logits if has_logits and not is_raw else outputs
    prediction, y = prediction_in(outputs), next(iter(targets.values()), None)
    last = last_operation(prediction)
    own = settings.loss and criterion_of(settings.loss)
    match = match_of(prediction, y, task, settings.outputs, usual=type(own) in OF_CLASSES)
    if _has_swapped_dimensions(prediction, y):
        _refuse_usual_loss(own, prediction, y)
        match = None
    if len(targets) > 1 and not _has_one_label(own, match, prediction, settings.outputs):
        match = None
    if (
        settings.loss is None
        and is_raw
        and own_loss(outputs) is not None
        and (size > 1 or outputs is not prediction)
    ):
        loss = OWN
    else:
        loss = settings.loss or usual_loss(
            given if prediction is None else prediction, task, settings.outputs, match
        )
    if last is None and task != "regression" and type(loss) is str and loss != OWN:
        _require_logits(prediction)
    criterion = criterion_of(loss, last or "", settings.ignore_index)
    found: dict[str, Any] = {"last": last or "", "converts": converts, "logits": has_logits and not is_raw}
    found |= {"flat": not is_raw and getattr(given, "ndim", 3) <= 2} | (
        {} if settings.loss else {"loss": loss}
    )
    if sample is None:
        is_mask = task == "classification" and getattr(given, "ndim", 0) > 2 and given.shape[1] == 1
        return found | ({"match": "each", "accuracy": True, "unusual": True} if is_mask else {}), True
    if settings.checks_loss or is_raw:
        found |= _try_loss(_copy(criterion, device), given, targets, match, settings.ignore_index)
        if match == "classes" and not is_usual(criterion) and _are_features(criterion, given, targets):
            match = None
    if loss == OWN and match == "classes-last" and not _predicts_in_place(outputs, y):
        match = None
    is_binary = task == "classification" and match == "each"
    # one output of a layer is a logit, unless a loss of differences compares it with 0 and 1
    is_chance = type(criterion) in THRESHOLDS or (not is_usual(criterion) and last in (*LINEAR, "Sigmoid"))
    match = None if is_binary and is_raw and not is_chance else match
    found |= {"raw": is_raw, "trains": trains, "match": match}
    found["accuracy"] = task == "classification" and match is not None and (is_chance or not is_binary)
    if settings.ignore_index is not None:
        found["ignored"] = settings.ignore_index
    if task == "regression" and type(criterion) is nn.BCEWithLogitsLoss:
        found["link"] = "sigmoid"
    elif task != "classification" and match == "each" and type(criterion) is nn.CrossEntropyLoss:
        found["link"] = "softmax"
    # a regression of shares, such as those of a mixture, may also end with a softmax
    is_cross_entropy = type(criterion) in (nn.CrossEntropyLoss, CrossEntropyOfProbabilities)
    predicts_shares = task == "regression" and last == "Softmax" and not is_cross_entropy
    has_distributions = match == "each" and not predicts_shares and are_distributions(y)
    if task != "classification" and settings.loss and has_distributions:
        if last == "Softmax":
            found.pop("link", None)
        elif last == "LogSoftmax" or _applies_softmax(criterion, given, targets):
            found["link"] = "softmax"
        if last == "Softmax" or found.get("link") == "softmax":
            found["one_class"] = True
    is_plain = match == "classes" or (match == "each" and not is_binary)
    is_plain |= is_binary and type(criterion) in THRESHOLDS and getattr(y, "ndim", 0) == 1
    is_plain &= settings.ignore_index in (None, getattr(criterion, "ignore_index", None))
    found["unusual"] = is_raw or not is_plain or not isinstance(given, torch.Tensor)
    found["arranges"] = is_raw or match == "classes-last" or not isinstance(given, torch.Tensor)
    needed = found["unusual"] or found.keys() & {"link", "crossed", "one_class"} or converts == "int64"
    return found, not needed and _reads(module, blank)


def _has_swapped_dimensions(prediction: torch.Tensor | None, y: Any) -> bool:
    """Tell whether outputs begin with (time, samples) and labels with (samples, time), or the reverse."""
    if prediction is None or not isinstance(y, torch.Tensor) or min(prediction.dim(), y.dim()) < 2:
        return False
    first, second = prediction.shape[:2]
    return first != second and min(first, second) > 1 and y.shape[:2] == (second, first)


def _refuse_usual_loss(loss: Any, prediction: Any, y: Any) -> None:
    """Raise ValueError for a loss of torch, which would compare outputs with the labels of other samples."""
    if not loss or is_usual(loss):
        raise SwappedDimensionsError(
            f"the model's outputs have the shape {tuple(prediction.shape)}, and the labels {tuple(y.shape)}, "
            "so time and samples are in different dimensions; return outputs.transpose(0, 1), or use "
            "batch_first=True"
        )


def _has_one_label(loss: Any, match: str | None, prediction: Any, classes: int) -> bool:
    """Tell whether the outputs predict the first of several targets, as they do if the others are weights."""
    if match == "classes" and prediction.shape[1] == classes:
        return True
    others = Parameters.of(loss).names[2:] if loss else []
    return bool(others) and all(name == "w" or "weight" in name for name in others)


def _are_features(loss: Any, outputs: Any, targets: dict[Any, Any]) -> bool:
    """Tell whether a loss ignores the order of the outputs, as one of distances does, and none of classes."""
    if not isinstance(outputs, torch.Tensor) or outputs.dim() != 2:
        return False
    return _ignores_change(loss, outputs, targets, lambda made_up: made_up.roll(1, dims=1))


def _applies_softmax(loss: Any, outputs: Any, targets: dict[Any, Any]) -> bool:
    """Tell whether a loss of one's own ignores a number that is added to all outputs, as a softmax does."""
    if is_usual(loss) or not isinstance(outputs, torch.Tensor):
        return False
    return _ignores_change(loss, outputs, targets, lambda made_up: made_up + 1)


def _ignores_change(
    loss: Any, outputs: torch.Tensor, targets: dict[Any, Any], change: Callable[[torch.Tensor], torch.Tensor]
) -> bool:
    """Tell whether a loss is the same for made-up outputs before and after a change."""
    steps = torch.arange(1, outputs.numel() + 1, dtype=torch.float64)
    made_up = (steps**2 * 2**0.5 % 1).reshape(outputs.shape)
    made_up = made_up.to(torch.promote_types(outputs.dtype, torch.float32)).to(outputs.device)
    try:
        with eagerly():
            first, second = (
                loss_for(_copy(loss, outputs.device), each, targets, classes_last=False).item()
                for each in (made_up, change(made_up))
            )
    except FAILURES:  # it needs real outputs
        return False
    return math.isclose(first, second, rel_tol=1e-5)


def _copy(loss: Any, device: torch.device | str) -> Any:
    """Return a loss for a trial, which must not change the state of the user's object."""
    return copy_module(loss).to(device) if isinstance(loss, nn.Module) else loss


def _reads(module: nn.Module, x: torch.Tensor) -> bool:
    try:
        with eagerly(), torch.no_grad():
            module(x)
    except FAILURES:
        return False
    return True


def _try_loss(
    criterion: Any, outputs: Any, targets: dict[Any, Any], match: str | None, ignored: int | None
) -> dict[str, Any]:
    """Return the findings of a loss. Raises ValueError if it fails."""
    if ignored is not None and type(criterion) in OF_NUMBERS:
        raise ValueError(
            f"{type(criterion).__name__} cannot ignore the label {ignored}; use a 'loss' that does"
        )
    errors = []
    for given in (outputs, *([outputs.logits] if hasattr(outputs, "logits") else [])):
        try:
            with eagerly(), BroadcastWatch() as watch:
                loss = loss_for(criterion, given, targets, classes_last=match == "classes-last")
        except FAILURES as error:
            errors.append(error)
            continue
        if not isinstance(loss, torch.Tensor) or loss.numel() != 1:
            raise option_error(
                "loss", f"returns {getattr(loss, 'shape', type(loss))}; return one number, as a tensor"
            )
        return ({} if given is outputs else {"logits": True}) | ({"crossed": True} if watch.has_seen else {})
    raise ValueError(
        f"the loss fails on the model's outputs and the target: {type(errors[0]).__name__}: {errors[0]}; "
        "change 'loss' or 'target', or compute the loss yourself in 'fit' or a 'script'"
    ) from errors[0]


def _predicts_in_place(outputs: Any, y: Any) -> bool:
    """Tell whether a module's own loss compares each token with its own label, and not the next one."""
    loss, logits = own_loss(outputs), prediction_in(outputs)
    assert loss is not None
    assert logits is not None
    return torch.allclose(
        nn.functional.cross_entropy(logits.flatten(0, -2).float(), y.flatten()), loss.float()
    )


def _require_logits(prediction: Any) -> None:
    """Raise ValueError if outputs whose last operation is hidden may be probabilities."""
    if bool(((prediction >= 0) & (prediction <= 1)).all()):
        raise option_error(
            "loss",
            "is needed, since the model's last operation is hidden, and its outputs may be logits or "
            "probabilities; pass a loss object, such as nn.BCELoss() or nn.CrossEntropyLoss()",
        )


@contextmanager
def eagerly() -> Iterator[None]:
    """Run compiled modules as they are written, with gradients, so that autograd sees each operation."""
    with _STANCE, torch.compiler.set_stance("force_eager"), torch.enable_grad():
        yield


def tried(module: nn.Module, x: Any, device: torch.device | str) -> tuple[Any, str | None]:
    """Return the outputs for a batch, and the type to which the module converts its samples.

    So whole numbers reach an embedding as integers, and a linear layer as floats.

    Raises:
        ValueError: the module fails.
    """
    try:
        with eagerly():
            try:
                return call(module, x, device), None
            except (RuntimeError, ValueError) as error:
                if (other := _other_type(module, x)) is None:
                    raise
                try:
                    outputs = module(x.to(getattr(torch, other)))
                except FAILURES:
                    if x.is_floating_point() and other == "int64":
                        raise error from None
                    raise
            convert_inputs(module, other)
            return outputs, other
    except FAILURES as error:
        raise ValueError(_explanation(x, error)) from error


def convert_inputs(module: nn.Module, dtype: str) -> None:
    """Let a module convert its samples to a type."""
    module.register_forward_pre_hook(partial(_converted, getattr(torch, dtype)))


def last_operation(result: Any) -> str | None:
    """Return the operation that has computed a tensor, such as `Sigmoid`; None if it is hidden."""
    node = getattr(result, "grad_fn", None)
    while node is not None:
        if isinstance(node, torch.autograd.function.FunctionCtx) or "Differentiable" in node.name():
            return None
        if (name := str(node.name()).partition("Backward")[0]) not in _ARRANGING:
            return name
        node = node.next_functions[0][0]
    return ""


def match_of(prediction: torch.Tensor | None, y: Any, task: str, classes: int, *, usual: bool) -> str | None:
    """Return how outputs stand for the labels, or None if they do not. `usual` is true for torch's losses.

    The result is `each` for one output per label, `classes` for one per class in the second dimension, or
    `classes-last` for one per class in the last dimension.
    """
    if prediction is None or not isinstance(y, torch.Tensor) or task == "custom":
        return None
    if prediction.numel() == y.numel():
        return "each" if task != "classification" or classes <= 2 else None
    if task != "classification" or prediction.dim() < 2:
        return None
    second, last = (
        size >= classes and prediction.numel() == size * y.numel()
        for size in (prediction.shape[1], prediction.shape[-1])
    )
    if (
        last and prediction.dim() == 2 and len(prediction) != len(y)
    ):  # all tokens of the batch in one dimension
        return "classes-last"
    if last and prediction.dim() > 2 and (not second or (prediction.dim() == 3 and not usual)):
        return "classes-last"
    return "classes" if second else None


def _other_type(module: nn.Module, x: Any) -> str | None:
    if isinstance(x, Inputs):
        return None
    own = next((each.dtype for each in module.parameters() if each.is_floating_point()), x.dtype)
    if own != x.dtype:
        return str(own).removeprefix("torch.")
    embeds = any(isinstance(each, nn.Embedding | nn.EmbeddingBag) for each in module.modules())
    return "int64" if embeds and torch.equal(x, x.round()) else None


def _converted(dtype: torch.dtype, _: nn.Module, inputs: tuple[Any, ...]) -> tuple[Any, ...]:
    return (inputs[0].to(dtype), *inputs[1:]) if inputs else inputs


def _explanation(x: Any, error: Exception) -> str:
    if isinstance(x, Inputs):
        return (
            f"the model fails on the fields {', '.join(map(str, x))} of a batch: {type(error).__name__}: "
            f"{error}; name its inputs as 'columns', or call it yourself in 'fit' or a 'script'"
        )
    shape: Sequence[int] = tuple(x.shape[1:])
    text = f"the model cannot read samples of the shape {shape}: {error}"
    if not any(word in str(error).lower() for word in ("shape", "size", "channels", "dimension", "d input")):
        return text
    fix = "the options 'size' and 'grey'" if len(shape) == 3 else "the number of its inputs"
    if "channels" in str(error) and (len(shape) == 2 or (len(shape) == 3 and shape[0] > 4)):
        fix = "the images to the shape (channels, height, width)"
    return f"{text}; change {fix}, or use lazy layers such as nn.LazyLinear"
