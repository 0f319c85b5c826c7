"""A plain torch module as a model: the loss, the optimiser and the training loop are added to it."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.shared.importing import as_definition
from roleml.shared.suggestions import did_you_mean

__all__ = ["ModuleModel", "Rescaled", "TensorBatches", "make_optimizer"]

LOSSES: dict[str, type[nn.Module]] = {
    "cross-entropy": nn.CrossEntropyLoss,
    "nll": nn.NLLLoss,
    "binary": nn.BCEWithLogitsLoss,
    "mse": nn.MSELoss,
    "mae": nn.L1Loss,
    "huber": nn.HuberLoss,
}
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
    ) -> tuple[nn.Module, Optimizer, nn.Module]:
        """
        Args:
            module: a module, which is copied, or a class or function that is called with `arguments`.
            shape: the shape of one sample. Lazy layers take theirs from it.
            dtype: the type of the samples.
            task: `classification`, `regression` or `multilabel`. It selects the default loss.
            outputs: the number of classes, or of numbers to predict.
            scale: the means and deviations of the numbers to predict. The module learns standardised ones.
            loss: a name in `LOSSES`, or a loss, its class or its dotted name.
            optimizer: see `make_optimizer`.
            fit: a function that trains for one epoch. It gets the module and the batches, and `optimizer`
                if it has this parameter. It may return the loss, or metrics by name.

        Raises:
            TypeError, ValueError: the module does not fit the data.
        """
        given = as_definition(module)
        made = copy.deepcopy(given) if isinstance(given, nn.Module) else given(**(arguments or {}))
        if not isinstance(made, nn.Module):
            raise TypeError(f"{module} makes a {type(made).__qualname__}; a torch module is needed")
        result = _tried(made.cpu(), shape, dtype)
        if hasattr(result, "logits"):
            made, result = _Logits(made), result.logits
        criterion = _named(loss or _usual_loss(result, task, outputs), LOSSES, "loss")
        criterion = criterion() if isinstance(criterion, type) else criterion
        if scale is not None:
            made, criterion = Rescaled(made, *scale), _StandardisedLoss(criterion, scale[1])
        self._fit: Callable[..., Any] | None = as_definition(fit)
        return made, make_optimizer(made, optimizer, optimizer_args, lr), criterion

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
    """A loss of differences, in units of the labels' deviation, so that usual learning rates work."""

    def __init__(self, loss: nn.Module, deviation: Sequence[float]) -> None:
        super().__init__()
        self.loss = loss
        self.register_buffer("deviation", torch.tensor(deviation), persistent=False)

    def forward(self, outputs: Any, y: Any) -> Any:
        return self.loss(outputs / self.deviation, y.reshape(outputs.shape) / self.deviation)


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


def _named(value: Any, known: Mapping[str, Any], option: str) -> Any:
    if type(value) is not str or "." in value:
        return as_definition(value)
    if value.lower() not in known:
        raise ValueError(f"{option!r} is {value!r}, which is unknown{did_you_mean(value, known)}")
    return known[value.lower()]


def _tried(module: nn.Module, shape: Sequence[int], dtype: str) -> Any:
    """Return the outputs for a batch of zeros. This gives lazy layers their shape."""
    try:
        with torch.no_grad():
            return module.eval()(torch.zeros(2, *shape, dtype=getattr(torch, dtype)))
    except RuntimeError as error:
        fix = "the options 'size' and 'grey'" if len(shape) == 3 else "the number of its inputs"
        raise ValueError(
            f"the model cannot read samples of the shape {tuple(shape)}: {error}; change {fix}, or use lazy "
            "layers such as nn.LazyLinear"
        ) from error


def _usual_loss(result: Any, task: str, outputs: int) -> str:
    if not isinstance(result, torch.Tensor):
        raise TypeError(f"the model returns a {type(result).__qualname__}; return a tensor, or add a 'loss'")
    found = result[0].numel()
    if task == "classification" and (found, outputs) == (1, 2):
        return "binary"
    if found != outputs:
        what = "classes" if task == "classification" else "values to predict"
        raise ValueError(
            f"the model has {found} outputs, and the data have {outputs} {what}; give its last layer "
            f"{outputs} outputs"
        )
    return {"classification": "cross-entropy", "multilabel": "binary"}.get(task, "mse")
