"""A plain torch module as a model: the loss, the optimiser and the training loop are added to it."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from contextlib import suppress
from functools import partial
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.arrays import as_metrics
from roleml.library.models.torch.batches import as_batch
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects
from roleml.shared.suggestions import did_you_mean

__all__ = [
    "CrossEntropyOfProbabilities",
    "ModuleModel",
    "Rescaled",
    "TensorBatches",
    "implied_lr",
    "make_optimizer",
]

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
#: Operations in autograd's graph that only arrange numbers, and those whose results have a limited range.
_ARRANGING = ("View", "UnsafeView", "ReshapeAlias", "Squeeze", "Unsqueeze", "Select", "Slice", "Clone")
_LIMITED = ("Sigmoid", "Softmax", "Tanh", "Hardtanh", "Relu", "Softplus", "Exp", "Abs", "Clamp", "ClampMin")
OPTIMIZERS = {"sgd": torch.optim.SGD, "adam": torch.optim.Adam, "adamw": torch.optim.AdamW}
#: The learning rate of SGD. Its own default of 0.001 hardly changes a model in a few rounds.
SGD_LR = 0.05


class ModuleModel(SimpleTorchXYModel):
    """A model around any module that maps a batch of samples to a batch of outputs."""

    def build_model(  # type: ignore[override]  # the options of this model
        self,
        module: Any,
        shape: Sequence[int],
        arguments: Mapping[str, Any] | None = None,
        dtype: str = "float32",
        task: str = "classification",
        outputs: int = 1,
        scale: Sequence[Sequence[float]] | None = None,
        loss: Any = None,
        optimizer: Any = "sgd",
        optimizer_args: Mapping[str, Any] | None = None,
        lr: float | None = None,
        fit: Any = None,
        evaluate: Any = None,
    ) -> tuple[nn.Module, Optimizer, nn.Module]:
        """
        Args:
            module: a module, which is copied, or a class or function that is called with `arguments`.
            shape: the shape of one sample. Lazy layers take theirs from it.
            dtype: the type of the samples.
            task: `classification`, `regression` or `multilabel`. It selects the default loss.
            outputs: the number of classes, or of numbers to predict.
            scale: the means and deviations of the numbers to predict. The module learns standardised ones,
                unless it predicts images, or ends with a function of limited range such as ReLU.
            loss: a name in `LOSSES`, or a loss, its class or its dotted name.
            optimizer: see `make_optimizer`.
            fit: a function that trains for one epoch. It gets the module and the batches, and `optimizer`
                if it has this parameter. It may return the loss, or metrics by name.
            evaluate: a function that tests. It gets the module and the batches; see `as_metrics`.

        Raises:
            TypeError, ValueError: the module does not fit the data.
        """
        given = as_definition(module)
        made = (
            copy.deepcopy(given)
            if isinstance(given, nn.Module)
            else given(**with_objects(dict(arguments or {})))
        )
        if not isinstance(made, nn.Module):
            raise TypeError(f"{module} makes a {type(made).__qualname__}; a torch module is needed")
        result = _tried(made.cpu(), shape, getattr(torch, dtype))
        if hasattr(result, "logits"):
            made, result = _Logits(made), result.logits
        self._task, self._last = task, _last_operation(result)
        criterion = _criterion(loss or _usual_loss(result, task, outputs), self._last)
        if scale is not None and self._last not in _LIMITED and getattr(result, "ndim", 3) <= 2:
            made = made if isinstance(made, Rescaled) else Rescaled(made, *scale)  # an earlier result has one
            if loss is None or (type(loss) is str and loss.lower() in ("mse", "mae", "huber")):
                criterion = _StandardisedLoss(criterion, scale[1])
        self._fit: Callable[..., Any] | None = as_definition(fit)
        self._evaluate: Callable[..., Any] | None = as_definition(evaluate)
        return made, make_optimizer(made, optimizer, optimizer_args, lr), criterion

    def drop_gradients(self) -> None:
        if self._fit is None:  # such a function may add the gradients of the next round
            super().drop_gradients()

    def train(self, data: Iterable[Any], **options: Any) -> dict[str, float]:
        if self._fit is None:
            return super().train(data, **options)
        wanted = "optimizer" in inspect.signature(self._fit).parameters
        with self.adjusted(**options):
            more = {"optimizer": self.optimizer} if wanted else {}
            result = self._fit(self.module.train(), TensorBatches(data, self.device), **more)
        metrics = result if isinstance(result, Mapping) else {"loss": result}
        return {
            name: float(value.detach() if isinstance(value, torch.Tensor) else value)
            for name, value in metrics.items()
            if hasattr(value, "__float__")
        }

    def test(self, data: Iterable[Any]) -> dict[str, float]:
        if self._evaluate is None:
            return super().test(data)
        if isinstance(data, Sized) and not len(data):
            return {}
        with torch.no_grad():
            result = self._evaluate(self.module.eval(), TensorBatches(data, self.device))
        return as_metrics(result, self._task)

    @staticmethod
    def implied_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
        """Return the learning rate that these arguments stand for: see `roleml.runs.defaults`."""
        return {} if arguments.get("fit") else implied_lr(arguments)

    def scores(self, x: Any) -> torch.Tensor:
        """Return the probabilities of the classes, or the predicted numbers, as the task needs."""
        if isinstance(self.criterion, nn.PoissonNLLLoss):
            return super().scores(x)
        with torch.no_grad():
            samples, _ = as_batch(self.module, self.criterion, x, [0], self.device)
            outputs: torch.Tensor = self.module.eval()(samples).cpu().double()
        if self._task == "regression" or self._last == "Softmax":
            return outputs
        if self._task == "multilabel" or outputs.numel() == len(outputs):
            is_probability = self._last == "Sigmoid" or isinstance(self.criterion, nn.BCELoss)
            return outputs if is_probability else outputs.sigmoid()
        return outputs.softmax(dim=1)

    @property
    def scales_target(self) -> bool:
        """True if the module learns standardised numbers."""
        return isinstance(self.module, Rescaled)

    def unwrapped(self) -> nn.Module:
        """Return the module, ready for new samples."""
        module = self.module.eval()
        return module.module if isinstance(module, _Logits) else module


class TensorBatches:
    """Batches of tensors on a device. As in a `DataLoader`, the length is the number of batches."""

    def __init__(self, batches: Any, device: torch.device | str = "cpu") -> None:
        self._batches, self._device = batches, device
        self.dataset = getattr(batches, "dataset", batches)

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        for batch in self._batches:
            check_cancelled()
            yield tuple(self._converted(part) for part in batch)

    def __len__(self) -> int:
        # the length of a view is in samples
        number: int | None = getattr(self._batches, "number_of_batches", None)
        return len(self._batches) if number is None else number

    def _converted(self, part: Any) -> Any:
        is_text = getattr(part.dtype, "kind", None) in ("O", "U")
        return part.tolist() if is_text else torch.as_tensor(part, device=self._device)


class Rescaled(nn.Module):
    """A module that predicts standardised numbers, with its outputs converted to their real unit."""

    mean: torch.Tensor
    deviation: torch.Tensor

    def __init__(self, module: nn.Module, mean: Sequence[float], deviation: Sequence[float]) -> None:
        super().__init__()
        self.module = module
        self.register_buffer("mean", torch.tensor(mean), persistent=False)
        self.register_buffer("deviation", torch.tensor(deviation), persistent=False)

    def forward(self, x: torch.Tensor) -> Any:
        return self.module(x) * self.deviation + self.mean


class _StandardisedLoss(nn.Module):
    """A loss with the gradient of standardised numbers, so that usual learning rates work.

    Its value is that of the real numbers.
    """

    def __init__(self, loss: nn.Module, deviation: Sequence[float]) -> None:
        super().__init__()
        self.loss, self.__name__ = loss, type(loss).__name__
        self.register_buffer("deviation", torch.tensor(deviation), persistent=False)

    def forward(self, outputs: Any, y: Any) -> Any:
        y = y.reshape(outputs.shape)
        standardised = self.loss(outputs / self.deviation, y / self.deviation)
        return self.loss(outputs.detach(), y) + (standardised - standardised.detach())


class CrossEntropyOfProbabilities(nn.Module):
    """The cross entropy for a module that ends with a softmax, which torch's own loss would apply again."""

    def forward(self, outputs: Any, y: Any) -> Any:
        return nn.functional.nll_loss(outputs.clamp_min(torch.finfo(outputs.dtype).tiny).log(), y)


class _Logits(nn.Module):
    """A module of transformers, which returns its outputs within an object."""

    def __init__(self, module: nn.Module) -> None:
        super().__init__()
        self.module = module

    def forward(self, x: torch.Tensor) -> Any:
        return self.module(x).logits


def make_optimizer(
    module: nn.Module, optimizer: Any, arguments: Mapping[str, Any] | None, lr: float | None
) -> Optimizer:
    """Make an optimiser of the parameters that are not frozen.

    `optimizer` is a name in `OPTIMIZERS`, a class or function, or its dotted name.
    """
    make = _named(optimizer, OPTIMIZERS, "optimizer")
    if not callable(make):
        raise TypeError(
            f"'optimizer' is one object, and each client needs its own; write {type(make).__name__}"
        )
    options = {**({"lr": SGD_LR} if make is torch.optim.SGD else {}), **(arguments or {})}
    trained = [each for each in module.parameters() if each.requires_grad]
    if not trained:
        raise ValueError("the model has no parameters to train; unfreeze some, or add adapters")
    made: Optimizer = make(trained, **(options if lr is None else {**options, "lr": lr}))
    return made


def implied_lr(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `lr` that `make_optimizer` uses, if a model's arguments have none."""
    if arguments.get("lr") is not None:
        return {}
    name = arguments.get("optimizer")
    make = OPTIMIZERS.get(name.lower(), getattr(name, "value", None)) if isinstance(name, str) else name
    lr = (arguments.get("optimizer_args") or {}).get("lr", SGD_LR if make is torch.optim.SGD else None)
    if lr is None and callable(make):
        lr = getattr(inspect.signature(make).parameters.get("lr"), "default", None)
    return {"lr": lr} if isinstance(lr, int | float) else {}


def _named(value: Any, known: Mapping[str, Any], option: str) -> Any:
    if type(value) is not str or "." in value:
        return as_definition(value)
    if value.lower() not in known:
        raise ValueError(f"{option!r} is {value!r}, which is unknown{did_you_mean(value, known)}")
    return known[value.lower()]


def _tried(module: nn.Module, shape: Sequence[int], dtype: torch.dtype) -> Any:
    """Return the outputs for a batch of zeros. This gives lazy layers their shape.

    If the module fails, it gets a hook that converts the samples to the type of its weights. So whole numbers
    reach an embedding as they are, and a linear layer as floats.
    """
    samples = torch.zeros(2, *shape, dtype=dtype)
    own = next((each.dtype for each in module.parameters() if each.is_floating_point()), dtype)
    try:
        with torch.enable_grad():
            if own != dtype:
                with suppress(RuntimeError, ValueError):
                    return module.eval()(samples)
                module.register_forward_pre_hook(partial(_converted, own))
            return module.eval()(samples)
    except (RuntimeError, AssertionError, IndexError) as error:
        fix = "the options 'size' and 'grey'" if len(shape) == 3 else "the number of its inputs"
        if "channels" in str(error) and (len(shape) == 2 or (len(shape) == 3 and shape[0] > 4)):
            fix = "the images to the shape (channels, height, width)"
        raise ValueError(
            f"the model cannot read samples of the shape {tuple(shape)}: {error}; change {fix}, or use lazy "
            "layers such as nn.LazyLinear"
        ) from error


def _converted(dtype: torch.dtype, _: nn.Module, inputs: tuple[Any, ...]) -> tuple[Any, ...]:
    return inputs[0].to(dtype), *inputs[1:]


def _last_operation(result: Any) -> str:
    """Return the name of the operation that has computed a tensor, such as `Sigmoid`."""
    node = getattr(result, "grad_fn", None)
    while node is not None:
        if (name := str(node.name()).partition("Backward")[0]) not in _ARRANGING:
            return name
        node = node.next_functions[0][0]
    return ""


def _criterion(loss: Any, last: str) -> Any:
    """Return a loss. That of a name does not repeat the sigmoid or softmax with which the module ends."""
    if type(loss) is str and (loss.lower(), last) in (("binary", "Sigmoid"), ("cross-entropy", "Softmax")):
        return nn.BCELoss() if last == "Sigmoid" else CrossEntropyOfProbabilities()
    found = _named(loss, LOSSES, "loss")
    found = _CLASSES.get(found, found) if inspect.isfunction(found) else found
    return found() if isinstance(found, type) else found


def _usual_loss(result: Any, task: str, outputs: int) -> str:
    if not isinstance(result, torch.Tensor):
        raise TypeError(f"the model returns a {type(result).__qualname__}; return a tensor, or add a 'loss'")
    of_pixels = task == "classification" and result.dim() > 2 and result.shape[1] == outputs
    found = outputs if of_pixels else result[0].numel()
    if task == "classification" and (found, outputs) == (1, 2):
        return "binary"
    if found != outputs:
        what = "classes" if task == "classification" else "values to predict"
        raise ValueError(
            f"the model has {found} outputs, and the data have {outputs} {what}; give its last layer "
            f"{outputs} outputs"
        )
    return {"classification": "cross-entropy", "multilabel": "binary"}.get(task, "mse")
