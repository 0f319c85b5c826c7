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
from roleml.library.models.torch.batches import CLASS_LOSSES, ELEMENTWISE_LOSSES, THRESHOLDS, BroadcastWatch
from roleml.library.models.torch.calls import (
    CallSignature,
    call_loss,
    call_module,
    computing_loss,
    is_builtin_loss,
    loss_in_outputs,
    prediction_in,
    unpack_batch,
)
from roleml.library.models.torch.copies import copy_module
from roleml.library.models.torch.losses import (
    OWN_LOSS,
    CrossEntropyOfProbabilities,
    build_loss,
    default_loss_name,
)
from roleml.shared.errors import option_error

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


class TrialSettings(NamedTuple):
    """The options of a model that its trial needs: see `ModuleModel`."""

    task: str
    outputs: int
    loss: Any
    ignore_index: int | None
    checks_loss: bool


def probe_module(
    module: nn.Module,
    sample: Any,
    zeros: tuple[Sequence[int], str],
    settings: TrialSettings,
    device: torch.device,
) -> tuple[dict[str, Any], bool]:
    """Run a user's module and loss on one batch, to find out how to train and evaluate the module.

    Return a dict of findings, and True if a batch of zeros would lead to the same model, so that clients do
    not need to be sent the findings. The dict may have these keys:

    - `last`: the module's last operation, such as "Sigmoid".
    - `match`: the layout of the outputs relative to the labels; see `output_layout`.
    - `link`: "sigmoid" or "softmax", if the loss applies that to the outputs first.
    - `loss`: the name of the default loss, if the user has chosen none.
    - `ignored`: the label that metrics leave out.
    - `accuracy`: True if an accuracy can be computed.
    - `one_class`: True if the labels are one-hot or soft, and the outputs stand for one class of several.
    - `raw`: True if the batches are `RawBatch`es.
    - `converts`: the dtype to which samples must be cast, or None.
    - `logits`: True if the loss gets only the attribute `logits` of the outputs.
    - `flat`: True if there is one row of outputs per sample.
    - `trains`: True if the module returns its loss only in training mode.
    - `unusual`: True if `default_xy_test` cannot evaluate the module.
    - `arranges`: True if `default_xy_train` cannot train it.

    Args:
        sample: a real batch, or None to use a batch of zeros.
        zeros: the shape and the dtype of one sample in a batch of zeros.

    Raises:
        TypeError, ValueError: the module, the loss and the data do not fit each other.
    """
    task = settings.task
    is_raw = isinstance(sample, RawBatch)
    shape, dtype = zeros
    blank = torch.zeros(2, *shape, dtype=getattr(torch, dtype), device=device)
    if sample is not None:
        x, targets, size = unpack_batch(sample, module, nn.Identity(), device)
    else:
        x = blank
        targets = {}
        size = 2

    # 1. Run the module.
    outputs, input_dtype = try_forward(module.eval(), x, device)
    gets_targets = isinstance(x, Inputs) and bool(targets.keys() & x.keys())
    is_detector = gets_targets and isinstance(outputs, list)
    if is_detector:
        with computing_loss(module):
            outputs, _ = try_forward(module, x, device)
    uses_logits = hasattr(outputs, "logits") and not is_raw
    loss_input = outputs.logits if uses_logits else outputs
    prediction = prediction_in(outputs)
    y = next(iter(targets.values()), None)
    last = last_operation(prediction)
    match = _match_first_target(prediction, targets, settings)

    # 2. Choose the loss.
    returns_loss = settings.loss is None and is_raw and loss_in_outputs(outputs) is not None
    if returns_loss and (size > 1 or outputs is not prediction):
        loss = OWN_LOSS
    elif settings.loss:
        loss = settings.loss
    else:
        if prediction is None:
            result = loss_input
        else:
            result = prediction
        loss = default_loss_name(result, task, settings.outputs, match)
    if last is None and task != "regression" and type(loss) is str and loss != OWN_LOSS:
        _require_logits(prediction)
    criterion = build_loss(loss, last or "", settings.ignore_index)
    findings: dict[str, Any] = {"last": last or "", "converts": input_dtype, "logits": uses_logits}
    findings["flat"] = not is_raw and getattr(loss_input, "ndim", 3) <= 2
    if not settings.loss:
        findings["loss"] = loss
    if sample is None:
        is_mask = task == "classification" and getattr(loss_input, "ndim", 0) > 2 and loss_input.shape[1] == 1
        if is_mask:
            findings |= {"match": "each", "accuracy": True, "unusual": True}
        return findings, True

    # 3. Run the loss, which tells what the outputs mean.
    if settings.checks_loss or is_raw:
        findings |= _try_loss(
            _copy_loss(criterion, device), loss_input, targets, match, settings.ignore_index
        )
        if (
            match == "classes"
            and not is_builtin_loss(criterion)
            and _are_embeddings(criterion, loss_input, targets)
        ):
            match = None
    if loss == OWN_LOSS and match == "classes-last" and not _has_unshifted_labels(outputs, y):
        match = None
    is_binary = task == "classification" and match == "each"
    # one output of a layer is a logit, unless a loss of differences compares it with 0 and 1
    gives_probability = type(criterion) in THRESHOLDS or (
        not is_builtin_loss(criterion) and last in (*LINEAR, "Sigmoid")
    )
    if is_binary and is_raw and not gives_probability:
        match = None
    findings |= {"raw": is_raw, "trains": is_detector, "match": match}
    findings["accuracy"] = (
        task == "classification" and match is not None and (gives_probability or not is_binary)
    )
    if settings.ignore_index is not None:
        findings["ignored"] = settings.ignore_index
    _add_activation(findings, criterion, loss_input, targets, settings)

    # 4. Decide whether the default loops can train and evaluate the module.
    is_plain = match == "classes" or (match == "each" and not is_binary)
    is_plain |= is_binary and type(criterion) in THRESHOLDS and getattr(y, "ndim", 0) == 1
    is_plain &= settings.ignore_index in (None, getattr(criterion, "ignore_index", None))
    findings["unusual"] = is_raw or not is_plain or not isinstance(loss_input, torch.Tensor)
    findings["arranges"] = is_raw or match == "classes-last" or not isinstance(loss_input, torch.Tensor)
    needs_sample = findings["unusual"] or findings.keys() & {"link", "one_class"} or input_dtype == "int64"
    return findings, not needs_sample and _accepts_input(module, blank)


def count_outputs(module: nn.Module, batch: Any) -> tuple[int | None, str | None]:
    """Return the number of a module's outputs for each sample, and their `last_operation`.

    The number is None unless the outputs are one row for each sample. Raises ValueError if the module fails.
    """
    device = next((weight.device for weight in module.parameters()), torch.device("cpu"))
    x, _, size = unpack_batch(batch, module, nn.Identity(), device)
    outputs, _ = try_forward(module.eval(), x, device)
    prediction = prediction_in(outputs)
    if prediction is None or prediction.dim() not in (1, 2) or len(prediction) != size:
        return None, None
    return prediction[0].numel(), last_operation(prediction)


def _match_first_target(
    prediction: torch.Tensor | None, targets: dict[Any, Any], settings: TrialSettings
) -> str | None:
    """Return the layout in which a module predicts a batch's first target, or None if it does not.

    The layout is "each" (one output per label), "classes" or "classes-last" (class scores in the second or
    the last dimension).
    """
    y = next(iter(targets.values()), None)
    user_loss = settings.loss and build_loss(settings.loss)
    match = output_layout(
        prediction, y, settings.task, settings.outputs, usual=type(user_loss) in CLASS_LOSSES
    )
    if _has_swapped_dimensions(prediction, y):
        _refuse_swapped_dimensions(user_loss, prediction, y)
        match = None
    if len(targets) > 1 and not _predicts_first_target(user_loss, match, prediction, settings.outputs):
        match = None
    return match


def _add_activation(
    findings: dict[str, Any], criterion: Any, outputs: Any, targets: dict[Any, Any], settings: TrialSettings
) -> None:
    """Set `findings["link"]` to "sigmoid" or "softmax" if the loss applies that to a module's outputs.

    Also set `findings["one_class"]` if the targets turn out to be one-hot or soft class labels.
    """
    task = settings.task
    last = findings["last"]
    match = findings["match"]
    y = next(iter(targets.values()), None)
    if task == "regression" and type(criterion) is nn.BCEWithLogitsLoss:
        findings["link"] = "sigmoid"
    elif task != "classification" and match == "each" and type(criterion) is nn.CrossEntropyLoss:
        findings["link"] = "softmax"
    # a regression of shares, such as those of a mixture, may also end with a softmax
    is_cross_entropy = type(criterion) in (nn.CrossEntropyLoss, CrossEntropyOfProbabilities)
    predicts_shares = task == "regression" and last == "Softmax" and not is_cross_entropy
    has_distributions = match == "each" and not predicts_shares and are_distributions(y)
    if task != "classification" and (settings.loss or last == "Softmax") and has_distributions:
        if last == "Softmax":
            findings.pop("link", None)
        elif last == "LogSoftmax" or _applies_softmax(criterion, outputs, targets):
            findings["link"] = "softmax"
        if last == "Softmax" or findings.get("link") == "softmax":
            findings["one_class"] = True


def _has_swapped_dimensions(prediction: torch.Tensor | None, y: Any) -> bool:
    """Tell whether outputs begin with (time, samples) and labels with (samples, time), or the reverse."""
    if prediction is None or not isinstance(y, torch.Tensor) or min(prediction.dim(), y.dim()) < 2:
        return False
    first, second = prediction.shape[:2]
    return first != second and min(first, second) > 1 and y.shape[:2] == (second, first)


def _refuse_swapped_dimensions(loss: Any, prediction: Any, y: Any) -> None:
    """Raise the error for outputs whose time and batch dimensions are swapped, unless `loss` is custom.

    A built-in or default loss would compare outputs with the labels of other samples.
    """
    if not loss or is_builtin_loss(loss):
        raise SwappedDimensionsError(
            f"the model's outputs have the shape {tuple(prediction.shape)}, and the labels {tuple(y.shape)}, "
            "so time and samples are in different dimensions; return outputs.transpose(0, 1), or use "
            "batch_first=True"
        )


def _predicts_first_target(loss: Any, match: str | None, prediction: Any, classes: int) -> bool:
    """Guess whether the first of a batch's several targets is the label that the module predicts.

    It is if the prediction has a score for each of the `classes` (`match` is "classes"), or if the further
    arguments of the loss are named like sample weights.
    """
    if match == "classes" and prediction.shape[1] == classes:
        return True
    if loss:
        others = CallSignature.of(loss).names[2:]
    else:
        others = []
    return bool(others) and all(name == "w" or "weight" in name for name in others)


def _are_embeddings(loss: Any, outputs: Any, targets: dict[Any, Any]) -> bool:
    """Guess whether a module's outputs are embeddings instead of class scores.

    They are if the loss stays the same when their columns are rotated, as a loss of distances does.
    """
    if not isinstance(outputs, torch.Tensor) or outputs.dim() != 2:
        return False
    return _ignores_change(loss, outputs, targets, lambda made_up: made_up.roll(1, dims=1))


def _applies_softmax(loss: Any, outputs: Any, targets: dict[Any, Any]) -> bool:
    """Guess whether a user's loss applies a softmax: adding 1 to all outputs must not change it."""
    if is_builtin_loss(loss) or not isinstance(outputs, torch.Tensor):
        return False
    return _ignores_change(loss, outputs, targets, lambda made_up: made_up + 1)


def _ignores_change(
    loss: Any, outputs: torch.Tensor, targets: dict[Any, Any], change: Callable[[torch.Tensor], torch.Tensor]
) -> bool:
    """Tell whether a loss is invariant to the function `change`, on made-up values shaped like `outputs`."""
    steps = torch.arange(1, outputs.numel() + 1, dtype=torch.float64)
    made_up = (steps**2 * 2**0.5 % 1).reshape(outputs.shape)
    made_up = made_up.to(torch.promote_types(outputs.dtype, torch.float32)).to(outputs.device)
    try:
        with eager_mode():
            first, second = (
                call_loss(_copy_loss(loss, outputs.device), values, targets, classes_last=False).item()
                for values in (made_up, change(made_up))
            )
    except FAILURES:  # it needs real outputs
        return False
    return math.isclose(first, second, rel_tol=1e-5)


def _copy_loss(loss: Any, device: torch.device | str) -> Any:
    """Copy a loss module to `device`, so that trying it cannot change the user's. Return a function as is."""
    if isinstance(loss, nn.Module):
        return copy_module(loss).to(device)
    return loss


def _accepts_input(module: nn.Module, x: torch.Tensor) -> bool:
    """Tell whether `module(x)` runs without an error."""
    try:
        with eager_mode(), torch.no_grad():
            module(x)
    except FAILURES:
        return False
    return True


def _try_loss(
    criterion: Any, outputs: Any, targets: dict[Any, Any], match: str | None, ignored: int | None
) -> dict[str, Any]:
    """Check that a loss function returns one number for a module's outputs. Raises ValueError if not.

    The returned dict has `logits: True` if the loss only works on `outputs.logits`.

    Args:
        match: "classes-last" if the class scores are in the last dimension of the outputs.
        ignored: the label that the loss must ignore, or None.
    """
    if ignored is not None and type(criterion) in ELEMENTWISE_LOSSES:
        raise ValueError(
            f"{type(criterion).__name__} cannot ignore the label {ignored}; use a 'loss' that does"
        )
    errors = []
    candidates = [outputs]
    if hasattr(outputs, "logits"):
        candidates.append(outputs.logits)
    for candidate in candidates:
        try:
            with eager_mode(), BroadcastWatch() as watch:
                loss = call_loss(criterion, candidate, targets, classes_last=match == "classes-last")
        except FAILURES as error:
            errors.append(error)
            continue
        if not isinstance(loss, torch.Tensor) or loss.numel() != 1:
            raise option_error(
                "loss", f"returns {getattr(loss, 'shape', type(loss))}; return one number, as a tensor"
            )
        watch.require_no_broadcast("the loss")
        return {} if candidate is outputs else {"logits": True}
    raise ValueError(
        f"the loss fails on the model's outputs and the target: {type(errors[0]).__name__}: {errors[0]}; "
        "change 'loss' or 'target', or compute the loss yourself in 'fit' or a 'script'"
    ) from errors[0]


def _has_unshifted_labels(outputs: Any, y: Any) -> bool:
    """Tell whether the loss in a module's `outputs` compares each token with the label at its position.

    That is so for token classification, but not for a language model, which predicts the next token.
    """
    loss = loss_in_outputs(outputs)
    logits = prediction_in(outputs)
    assert loss is not None
    assert logits is not None
    return torch.allclose(
        nn.functional.cross_entropy(logits.flatten(0, -2).float(), y.flatten()), loss.float()
    )


def _require_logits(prediction: Any) -> None:
    """Raise ValueError if all outputs are from 0 to 1, so that they may be probabilities or logits.

    This is for a module whose last operation autograd does not reveal. The error asks for a `loss`.
    """
    if bool(((prediction >= 0) & (prediction <= 1)).all()):
        raise option_error(
            "loss",
            "is needed, since the model's last operation is hidden, and its outputs may be logits or "
            "probabilities; pass a loss object, such as nn.BCELoss() or nn.CrossEntropyLoss()",
        )


@contextmanager
def eager_mode() -> Iterator[None]:
    """Turn `torch.compile` off and gradients on within the context, so that autograd sees each operation."""
    with _STANCE, torch.compiler.set_stance("force_eager"), torch.enable_grad():
        yield


def try_forward(module: nn.Module, x: Any, device: torch.device | str) -> tuple[Any, str | None]:
    """Run a module on the batch `x`. If it rejects the dtype of `x`, try again with a more suitable one.

    Return the outputs, and the name of that other dtype or None. The module gets a hook that casts later
    batches too. So whole numbers reach an embedding as integers, and a linear layer as floats.

    Raises:
        ValueError: the module fails.
    """
    try:
        with eager_mode():
            try:
                return call_module(module, x, device), None
            except (RuntimeError, ValueError) as error:
                dtype = _alternative_dtype(module, x)
                if dtype is None:
                    raise
                try:
                    outputs = module(x.to(getattr(torch, dtype)))
                except FAILURES:
                    if x.is_floating_point() and dtype == "int64":
                        raise error from None
                    raise
            convert_inputs(module, dtype)
            return outputs, dtype
    except FAILURES as error:
        raise ValueError(_explain_forward_error(x, error)) from error


def convert_inputs(module: nn.Module, dtype: str) -> None:
    """Add a hook to a module that casts its first input to a dtype such as "int64", in every call."""
    module.register_forward_pre_hook(partial(_converted, getattr(torch, dtype)))


def last_operation(result: Any) -> str | None:
    """Return the name of the last autograd operation behind a tensor, such as "Sigmoid".

    Operations that only reshape or copy are skipped. Return None if a custom function or compiled code hides
    the operation, and "" if there is none.
    """
    node = getattr(result, "grad_fn", None)
    while node is not None:
        if isinstance(node, torch.autograd.function.FunctionCtx) or "Differentiable" in node.name():
            return None
        name = str(node.name()).partition("Backward")[0]
        if name not in _ARRANGING:
            return name
        node = node.next_functions[0][0]
    return ""


def output_layout(
    prediction: torch.Tensor | None, y: Any, task: str, classes: int, *, usual: bool
) -> str | None:
    """Infer from their shapes how a module's `prediction` corresponds to the labels `y`.

    Return "each" for one output per label, "classes" for class scores in the second dimension, "classes-last"
    for class scores in the last dimension, or None if none of these fits.

    Args:
        classes: the number of classes.
        usual: True for a built-in torch loss, which prefers the second dimension if both fit.
    """
    if prediction is None or not isinstance(y, torch.Tensor) or task == "custom":
        return None
    if prediction.numel() == y.numel():
        if task != "classification" or classes <= 2:
            return "each"
        return None
    if task != "classification" or prediction.dim() < 2:
        return None
    fits_second, fits_last = (
        size >= classes and prediction.numel() == size * y.numel()
        for size in (prediction.shape[1], prediction.shape[-1])
    )
    if fits_last and prediction.dim() == 2 and len(prediction) != len(y):
        return "classes-last"  # all tokens of the batch in one dimension
    if fits_last and prediction.dim() > 2 and (not fits_second or (prediction.dim() == 3 and not usual)):
        return "classes-last"
    if not fits_second:
        return None
    return "classes"


def _alternative_dtype(module: nn.Module, x: Any) -> str | None:
    """Return the name of a dtype to try after a module has rejected the batch `x`, or None.

    It is the dtype of the module's weights, or "int64" for whole numbers if the module has embeddings.
    """
    if isinstance(x, Inputs):
        return None
    module_dtype = next(
        (weight.dtype for weight in module.parameters() if weight.is_floating_point()), x.dtype
    )
    if module_dtype != x.dtype:
        return str(module_dtype).removeprefix("torch.")
    embeds = any(isinstance(layer, nn.Embedding | nn.EmbeddingBag) for layer in module.modules())
    if embeds and torch.equal(x, x.round()):
        return "int64"
    return None


def _converted(dtype: torch.dtype, _: nn.Module, inputs: tuple[Any, ...]) -> tuple[Any, ...]:
    """Cast a module's first input to `dtype`. Pickled modules refer to this forward pre-hook by name."""
    if inputs:
        return (inputs[0].to(dtype), *inputs[1:])
    return inputs


def _explain_forward_error(x: Any, error: Exception) -> str:
    """Return the message, with advice, for a module that has raised `error` on the batch `x`."""
    if isinstance(x, Inputs):
        return (
            f"the model fails on the fields {', '.join(map(str, x))} of a batch: {type(error).__name__}: "
            f"{error}; name its inputs as 'columns', or call it yourself in 'fit' or a 'script'"
        )
    shape: Sequence[int] = tuple(x.shape[1:])
    text = f"the model cannot read samples of the shape {shape}: {error}"
    if isinstance(error, TypeError) and "forward() missing" in str(error):
        return (
            f"{text}; a table or an array reaches the model as one tensor. For several arguments, pass a "
            "dataset with a field for each, and the target last, such as TensorDataset(users, items, ratings)"
        )
    if not any(word in str(error).lower() for word in ("shape", "size", "channels", "dimension", "d input")):
        return text
    if len(shape) == 3:
        fix = "the options 'size' and 'grey'"
    else:
        fix = "the number of its inputs"
    if "channels" in str(error) and (len(shape) == 2 or (len(shape) == 3 and shape[0] > 4)):
        fix = "the images to the shape (channels, height, width)"
    return f"{text}; change {fix}, or use lazy layers such as nn.LazyLinear"
