"""A plain torch module as a model: the loss, the optimiser and the training loop are added to it."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from contextlib import nullcontext
from itertools import chain
from pickle import PicklingError
from types import MappingProxyType
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.role.helpers import check_cancelled
from roleml.library.models.arrays import as_metrics
from roleml.library.models.fields import IGNORED, Inputs, NamedPair, RawBatch
from roleml.library.models.torch.batches import OF_CLASSES, MeanLoss, as_batch, clear_gradients
from roleml.library.models.torch.calls import call, computing_loss, loss_for, moved, prediction_in, unpacked
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.torch.copies import copy_error, copy_module
from roleml.library.models.torch.devices import move
from roleml.library.models.torch.frozen import training_unfrozen
from roleml.library.models.torch.loss_terms import backward
from roleml.library.models.torch.losses import LOSSES, CrossEntropyOfProbabilities, by_name, criterion_of
from roleml.library.models.torch.trial import Settings, convert_inputs, findings_of, tried
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects

__all__ = [
    "LOSSES",
    "CrossEntropyOfProbabilities",
    "ModuleModel",
    "Rescaled",
    "TensorBatches",
    "implied_lr",
    "make_optimizer",
]

#: operations in autograd's graph whose results have a limited range
_LIMITED = ("Sigmoid", "Softmax", "Tanh", "Hardtanh", "Relu", "Softplus", "Exp", "Abs", "Clamp", "ClampMin")
OPTIMIZERS = {"sgd": torch.optim.SGD, "adam": torch.optim.Adam, "adamw": torch.optim.AdamW}
#: The learning rate of SGD. Its own default of 0.001 hardly changes a model in a few rounds.
SGD_LR = 0.05


class ModuleModel(SimpleTorchXYModel):
    """A model around any module that maps a batch of samples to a batch of outputs."""

    trains_as_usual = can_drop_gradients = True

    #: the result of the trial: see `findings_of`
    __found: Mapping[str, Any] = MappingProxyType({})
    __is_usual = True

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
        ignore_index: int | None = None,
        trial: Mapping[str, Any] | None = None,
        sample: Any = None,
        changing: Sequence[str] = (),
        copies: bool = False,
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
            ignore_index: the label that is not a class.
            trial: the `findings` of a model that has got a `sample`. Without both, a batch of zeros is tried.
            sample: a real batch, with which the module and the loss are tried.
            changing: frozen parameters that the training changes, so that `skip_frozen` must not leave them
                out.
            copies: copy the module that the class or function returns, since its calls share layers.

        Raises:
            TypeError, ValueError: the module does not fit the data.
        """
        made = _own_module(module, arguments or {}, copies=copies)
        is_lazy = any(map(nn.parameter.is_lazy, chain(made.parameters(), made.buffers())))
        if is_lazy and (isinstance(sample, RawBatch) or (trial or {}).get("raw")):
            raise ValueError("the model has lazy layers, and the batches are raw; call it once with a batch")
        device = torch.device("cpu") if is_lazy else self.device  # the seed is that of the CPU
        move(made, device)
        if trial is None:
            settings = Settings(task, outputs, loss, ignore_index, checks_loss=evaluate is None)
            found, self.__is_usual = findings_of(made, sample, (shape, dtype), settings, device)
        else:
            found = dict(trial)
            if is_lazy:
                tried(made.eval(), torch.zeros(2, *shape, dtype=getattr(torch, dtype)), device)
            if found.get("converts"):
                convert_inputs(made, found["converts"])
        self.__found, self._task, self._last = found, task, found.get("last", "")
        if found.get("logits") and not found.get("raw"):
            made = _Logits(made)
        criterion = criterion_of(loss or found.get("loss", "mse"), self._last, ignore_index)
        if scale is not None and self._last not in _LIMITED and found.get("flat"):
            made = made if isinstance(made, Rescaled) else Rescaled(made, *scale)  # an earlier result has one
            if loss is None or (type(loss) is str and loss.lower() in ("mse", "mae", "huber")):
                criterion = _StandardisedLoss(criterion, scale[1])
        self._fit: Callable[..., Any] | None = as_definition(fit)
        self._evaluate: Callable[..., Any] | None = as_definition(evaluate)
        self.module = made
        self._view_frozen_weights().include(changing)
        return made, make_optimizer(made, optimizer, optimizer_args, lr), criterion

    @property
    def findings(self) -> dict[str, Any] | None:
        """The value for `trial`, in plain types. None if a batch of zeros tells as much as the `sample`."""
        return None if self.__is_usual else dict(self.__found)

    @property
    def ignore_index(self) -> int | None:
        """The label that has no scores."""
        ignored: int | None = self.__found.get("ignored", getattr(self.criterion, "ignore_index", None))
        return ignored

    @property
    def has_scores(self) -> bool:
        """True if the outputs stand for classes or numbers to predict. Otherwise, see `outputs`."""
        return self.__found.get("match", "each") is not None

    @property
    def predicts_one_class(self) -> bool:
        """True if the labels are one-hot or soft, and the `scores` are the probabilities of their classes."""
        return bool(self.__found.get("one_class"))

    def saved_parts(self) -> Mapping[str, Any]:
        parts = super().saved_parts()
        return {name: each for name, each in parts.items() if not name.startswith("_ModuleModel__")}

    def drop_gradients(self) -> None:
        if self._fit is None:  # such a function may add the gradients of the next round
            super().drop_gradients()

    @property
    def trains_in_stacks(self) -> bool:
        return self._fit is None and not self.__found.get("arranges")

    def train(self, data: Iterable[Any], **options: Any) -> dict[str, float]:
        with training_unfrozen(self.module, self.optimizer, self._view_frozen_weights().record):
            return self.__train_epoch(data, options)

    def __train_epoch(self, data: Iterable[Any], options: Mapping[str, Any]) -> dict[str, float]:
        if self._fit is None and self.__found.get("arranges"):
            with self.adjusted(**options):
                return self.__train(data)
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
            return self.__test(data) if self.__found.get("unusual") else super().test(data)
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
        if isinstance(self.criterion, nn.PoissonNLLLoss) and not isinstance(x, Inputs):
            return super().scores(x)
        prediction = prediction_in(self.outputs(x))
        if prediction is None or not (self.has_scores or self._task in ("regression", "custom")):
            raise TypeError("the model's outputs are neither classes nor numbers to predict; use 'predict'")
        return self.__meaning(prediction)

    def outputs(self, x: Any) -> Any:
        """Return the module's outputs for a batch, as they are."""
        with torch.no_grad():
            return call(self.module.eval(), self.__inputs(x), self.device)

    def __meaning(self, prediction: torch.Tensor) -> torch.Tensor:
        """Return the scores for some outputs. Classes are in the second dimension."""
        outputs, match = prediction.detach().cpu().double(), self.__found.get("match")
        if self.__found.get("link") == "softmax":
            return outputs.softmax(dim=1)
        if self.predicts_one_class:  # the module's own softmax has rounded its sum
            return outputs / outputs.sum(dim=1, keepdim=True)
        if self._task in ("regression", "custom"):
            if getattr(self.criterion, "log_input", False):
                return outputs.exp()
            return outputs.sigmoid() if self.__found.get("link") == "sigmoid" else outputs
        outputs = outputs.movedim(-1, 1) if match == "classes-last" else outputs
        if self._last == "Softmax":
            return outputs
        is_single = outputs.numel() == len(outputs)
        if not (self._task == "multilabel" or match == "each" or is_single):
            return outputs.softmax(dim=1)
        is_probability = self._last == "Sigmoid" or isinstance(self.criterion, nn.BCELoss)
        chances = outputs if is_probability else outputs.sigmoid()
        if self._task == "multilabel":
            return chances[:, None] if chances.dim() == 3 else chances  # a mask without a channel
        if is_single:
            return chances
        chances = chances.squeeze(1)
        return torch.stack([1 - chances, chances], dim=1)

    def __inputs(self, x: Any) -> Any:
        return x if isinstance(x, Inputs) else as_batch(self.module, self.criterion, x, [0], self.device)[0]

    def __forward(self, batch: Any, mean: MeanLoss) -> tuple[Any, Any, Any]:
        """Return the outputs, the loss and the labels of a batch, and add the loss to a mean."""
        check_cancelled()
        x, targets, size = unpacked(batch, self.module, self.criterion, self.device)
        outputs = call(self.module, x, self.device)
        given = outputs.logits if self.__found.get("logits") and isinstance(x, Inputs) else outputs
        loss = loss_for(self.criterion, given, targets, classes_last=self.__found["match"] == "classes-last")
        y: Any = next(iter(targets.values()), None)
        counted = (
            y.flatten() if type(self.criterion) in OF_CLASSES and self.__found["match"] != "each" else None
        )
        mean.add(loss.item(), torch.empty(size) if counted is None else counted.long())
        return outputs, loss, y

    def __train(self, data: Iterable[Any]) -> dict[str, float]:
        self.module.train()
        mean = MeanLoss(self.criterion)
        for batch in data:
            clear_gradients(self.optimizer)
            backward(self.__forward(batch, mean)[1], self.optimizer)
            self.optimizer.step()
        return mean.metrics()

    def __test(self, data: Iterable[Any]) -> dict[str, float]:
        self.module.eval()
        mean, correct, counted = MeanLoss(self.criterion), 0, 0
        with torch.no_grad(), computing_loss(self.module) if self.__found.get("trains") else nullcontext():
            for batch in data:
                outputs, _, y = self.__forward(batch, mean)
                if self.__found["accuracy"] and (prediction := prediction_in(outputs)) is not None:
                    chances, y = self.__meaning(prediction), y.cpu().flatten()
                    said = chances > 0.5 if chances.numel() == len(y) else chances.argmax(dim=1)
                    is_class = (y != IGNORED) & (y != self.ignore_index)
                    correct += int(((said.flatten() == y) & is_class).sum())
                    counted += int(is_class.sum())
        return {**({"accuracy": correct / counted} if counted else {}), **mean.metrics()}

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

    def __iter__(self) -> Iterator[Any]:
        for batch in self._batches:
            check_cancelled()
            if isinstance(batch, RawBatch):
                yield moved(batch.whole, self._device)
            else:
                parts = tuple(self._converted(part) for part in batch)
                yield NamedPair.of(parts, batch.names) if isinstance(batch, NamedPair) else parts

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


class _Logits(nn.Module):
    """A module of transformers, which returns its outputs within an object."""

    def __init__(self, module: nn.Module) -> None:
        super().__init__()
        self.module = module

    def forward(self, *inputs: Any, **named: Any) -> Any:
        """Return the logits, with all outputs as attributes. A call with names gets the object itself."""
        outputs = self.module(*inputs, **named)
        if named:
            return outputs
        logits = outputs.logits.view_as(outputs.logits)
        vars(logits).update(outputs if isinstance(outputs, Mapping) else {"logits": outputs.logits})
        return logits


def _own_module(definition: Any, arguments: Mapping[str, Any], *, copies: bool) -> nn.Module:
    """Build the user's module, or copy it. Raises ValueError if it cannot be copied."""
    module = as_definition(definition)
    if not isinstance(module, nn.Module):
        module = module(**with_objects(dict(arguments)))
        if not isinstance(module, nn.Module):
            raise TypeError(f"{definition} makes a {type(module).__qualname__}; a torch module is needed")
        if not copies:
            return module
    try:
        return copy_module(module)
    except (TypeError, RuntimeError, PicklingError) as error:  # such as a module with a lock
        raise copy_error(f"it cannot be copied: {error}") from error


def make_optimizer(
    module: nn.Module, optimizer: Any, arguments: Mapping[str, Any] | None, lr: float | None
) -> Optimizer:
    """Make an optimiser of the parameters that are not frozen.

    `optimizer` is a name in `OPTIMIZERS`, a class or function, or its dotted name.
    """
    make = by_name(optimizer, OPTIMIZERS, "optimizer")
    if not callable(make):
        raise option_error(
            "optimizer",
            f"is one object, and each client needs its own; write {type(make).__name__}",
            TypeError,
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
