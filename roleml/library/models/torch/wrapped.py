"""A plain torch module as a model: the loss, the optimiser and the training loop are added to it."""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from functools import partial
from itertools import chain
from pickle import PicklingError
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.actor import rng_state
from roleml.core.role.helpers import check_cancelled
from roleml.library.models.arrays import as_metrics
from roleml.library.models.batch_terms import take_batch_term
from roleml.library.models.fields import IGNORED, Inputs, NamedPair, RawBatch
from roleml.library.models.observed import MetricSums, Observe, ObservedBatch
from roleml.library.models.optimizers import takes_named_parameters
from roleml.library.models.recognition import is_keras_model
from roleml.library.models.torch.batches import CLASS_LOSSES, MeanLoss, as_batch
from roleml.library.models.torch.calls import (
    batch_for_module,
    batch_to_device,
    call_loss,
    call_module,
    computing_loss,
    prediction_in,
    unpack_batch,
)
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.torch.copies import copy_error, copy_module
from roleml.library.models.torch.copy_on_write import unmap_shared_pages
from roleml.library.models.torch.devices import input_to_device, move
from roleml.library.models.torch.frozen import training_unfrozen
from roleml.library.models.torch.frozen_modes import FrozenInEval, frozen_layers_in_eval
from roleml.library.models.torch.loss_terms import with_batch_term
from roleml.library.models.torch.losses import (
    LOSSES,
    CrossEntropyOfProbabilities,
    build_loss,
    resolve_option,
)
from roleml.library.models.torch.own_batches import dataset_for_user
from roleml.library.models.torch.step_options import StepOptions
from roleml.library.models.torch.test import rows_of, scores_of_outputs, xy_metric_sums
from roleml.library.models.torch.train import default_xy_train
from roleml.library.models.torch.training_steps import TrainingSteps
from roleml.library.models.torch.trial import TrialSettings, convert_inputs, probe_module, try_forward
from roleml.library.models.turns import fit_turn
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects
from roleml.shared.signatures import signature_of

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


class _Forward(NamedTuple):
    """A batch after the module has run on it."""

    outputs: Any
    loss_input: Any
    targets: dict[Any, Any]
    size: int


class ModuleModel(SimpleTorchXYModel):
    """A model around any module that maps a batch of samples to a batch of outputs."""

    trains_as_usual = applies_lr = can_drop_gradients = True

    #: the result of the trial: see `probe_module`
    __found: Mapping[str, Any] = MappingProxyType({})
    __is_usual = True
    __step_options = StepOptions()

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
        precision: str | None = None,
        accumulate: int | None = None,
        max_grad_norm: float | None = None,
    ) -> tuple[nn.Module, Optimizer, nn.Module]:
        """Build or copy the user's module, and try it on a batch. Return it with an optimiser and a loss.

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
            precision: `bf16` or `fp16`, for mixed precision in the training.
            accumulate: the number of batches for each step of the optimiser.
            max_grad_norm: the norm to which the gradients are clipped before each step.

        Raises:
            TypeError, ValueError: the module does not fit the data.
        """
        network = build_or_copy_module(module, arguments or {}, copies=copies)
        self.__frozen_in_eval = frozen_layers_in_eval(network)
        is_lazy = any(map(nn.parameter.is_lazy, chain(network.parameters(), network.buffers())))
        if is_lazy and (isinstance(sample, RawBatch) or (trial or {}).get("raw")):
            raise ValueError("the model has lazy layers, and the batches are raw; call it once with a batch")
        if is_lazy:  # the seed is that of the CPU
            device = torch.device("cpu")
        else:
            device = self.device
        move(network, device)
        if trial is None:
            settings = TrialSettings(task, outputs, loss, ignore_index, checks_loss=evaluate is None)
            findings, self.__is_usual = probe_module(network, sample, (shape, dtype), settings, device)
        else:
            findings = dict(trial)
            if is_lazy:
                try_forward(network.eval(), torch.zeros(2, *shape, dtype=getattr(torch, dtype)), device)
            if findings.get("converts"):
                convert_inputs(network, findings["converts"])
        self.__found = findings
        self._task = task
        self._last = findings.get("last", "")
        if findings.get("logits") and not findings.get("raw"):
            network = _Logits(network)
        criterion = build_loss(loss or findings.get("loss", "mse"), self._last, ignore_index)
        is_scale_by_step = scale is not None and np.ndim(scale) > 2  # of a forecast with several targets
        if scale is not None and (self.can_scale_target or (is_scale_by_step and self._last not in _LIMITED)):
            if not isinstance(network, Rescaled):  # the result of an earlier run already is
                network = Rescaled(network, *scale)
            if loss is None or (type(loss) is str and loss.lower() in ("mse", "mae", "huber")):
                criterion = _StandardisedLoss(criterion, scale[1])
        self._fit: Callable[..., Any] | None = as_definition(fit)
        self._evaluate: Callable[..., Any] | None = as_definition(evaluate)
        step_options = StepOptions(precision, accumulate, max_grad_norm)
        if step_options.used:
            if fit is not None:
                raise option_error(
                    step_options.used[0], "has no effect with 'fit'; apply it in that function"
                )
            step_options.check(network, criterion, self.device)
            self.__step_options = step_options
        self.module = network
        self._view_frozen_weights().include(changing)
        return network, make_optimizer(network, optimizer, optimizer_args, lr), criterion

    @property
    def frozen_in_eval(self) -> FrozenInEval:
        """The frozen layers that the user has left in evaluation mode, and that a training switches back."""
        return self.__frozen_in_eval

    @property
    def findings(self) -> dict[str, Any] | None:
        """The facts that running the module on a real batch has shown, such as its last activation.

        Pass them as the option `trial` to build the same model without that batch. They are None if a batch
        of zeros shows the same.
        """
        if self.__is_usual:
            return None
        return dict(self.__found)

    @property
    def ignore_index(self) -> int | None:
        """The label that the loss and the metrics ignore, such as -100 for padding, or None."""
        ignored: int | None = self.__found.get("ignored", getattr(self.criterion, "ignore_index", None))
        return ignored

    @property
    def has_scores(self) -> bool:
        """True if the module outputs class scores or regression values, and not, say, embeddings."""
        return self.__found.get("match", "each") is not None

    @property
    def predicts_one_class(self) -> bool:
        """True if each label is a vector that stands for one class (one-hot or soft), not for several.

        The method `scores` then returns class probabilities that add up to 1.
        """
        return bool(self.__found.get("one_class"))

    @property
    def one_hot_axis(self) -> int | None:
        """1 if the scores compare the most likely class with that of a vector of labels, and else None."""
        has_softmax = self._last == "Softmax" or self.__found.get("link") == "softmax"
        has_several_labels = self._task == "multilabel" and self.__found.get("flat")
        if self.predicts_one_class or (has_softmax and not has_several_labels):
            return 1
        return None

    def saved_parts(self) -> Mapping[str, Any]:
        """Return the attributes that a checkpoint stores besides the module and the optimiser, by name."""
        parts = super().saved_parts()
        own = {name: value for name, value in parts.items() if not name.startswith("_ModuleModel__")}
        return own | self.__step_options.saved_parts()

    def used_step_options(self) -> list[str]:
        """Return which of `precision`, `accumulate` and `max_grad_norm` change the training."""
        return self.__step_options.used

    @property
    def loop_options(self) -> list[str]:
        """The options that only `train` applies, so that an algorithm's own steps would ignore them."""
        return self.__step_options.used if self._fit is None else ["fit"]

    def count_step_batches(self) -> int:
        """Return the number of batches for one step of the optimiser."""
        return self.__step_options.batches_per_step

    def drop_gradients(self) -> None:
        """Free the gradients, unless a user's `fit` function may accumulate them over rounds."""
        if self._fit is None:
            super().drop_gradients()

    @property
    def trains_in_stacks(self) -> bool:
        """True if a simulation may train many such models as one computation, without calling `train`.

        That needs the default training loop: plain batches `(x, y)`, no `StepOptions`, and no `fit`.
        """
        return self._fit is None and not self.__found.get("arranges") and not self.__step_options.used

    @property
    def reads_round(self) -> bool:
        """True if the user's `fit` trains the model, and so may read `federated.client().round`."""
        return self._fit is not None

    def train(self, data: Iterable[Any], **options: Any) -> dict[str, float]:
        """Train for one epoch, and return metrics such as `loss`. `options` such as `lr` apply to it only."""
        with training_unfrozen(self.module, self.optimizer, self._view_frozen_weights().record):
            return self.__train_epoch(data, options)

    def __train_epoch(self, data: Iterable[Any], options: Mapping[str, Any]) -> dict[str, float]:
        """Train for one epoch, with the user's `fit` function or a built-in loop. Return the metrics."""
        if self._fit is None and self.__found.get("arranges"):
            with self.adjusted(**options):
                return self.__train_on_any_batches(data)
        if self.__step_options.used:
            with self.adjusted(**options):
                return default_xy_train(
                    self.module, self.optimizer, self.criterion, data, self.device, self.__step_options
                )
        if self._fit is None:
            return super().train(data, **options)
        rng_state.forbid_lending()  # `fit` may call a built-in loop
        fit_options = {}
        if "optimizer" in signature_of(self._fit).parameters:
            fit_options["optimizer"] = self.optimizer
        with fit_turn(), self.adjusted(**options):
            result = self._fit(self.module.train(), TensorBatches(data, self.device), **fit_options)
            move(self.module, self.device, optimizers=[self.optimizer])  # `fit` may have chosen its own
        if not isinstance(result, Mapping):
            result = {"loss": result}
        metrics = {}
        for name, value in result.items():
            if isinstance(value, torch.Tensor):
                value = value.detach()
            if hasattr(value, "__float__"):
                metrics[name] = float(value)
        return metrics

    def test(self, data: Iterable[Any]) -> dict[str, float]:
        """Evaluate on batches, with the user's `evaluate` function or a built-in loop. Return the metrics."""
        return self.observed_test(data, None)

    def observed_test(self, data: Iterable[Any], observe: Observe | None) -> dict[str, float]:
        """Work like `test`, and show each batch to `observe`: see `library.models.observed`."""
        if self._evaluate is None:
            metrics = self._metric_sums(data, observe).means()
        elif isinstance(data, Sized) and not len(data):
            metrics = {}
        else:
            with torch.no_grad():
                result = self._evaluate(self.module.eval(), TensorBatches(data, self.device))
            metrics = as_metrics(result, self._task)
        unmap_shared_pages(self._module.parameters())
        return metrics

    @staticmethod
    def implied_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
        """Return `{"lr": the optimiser's default}` if the model's `arguments` set neither `lr` nor `fit`.

        Otherwise, return `{}`. `roleml.runs.defaults` records the result among the settings of a run.
        """
        if arguments.get("fit"):
            return {}
        return implied_lr(arguments)

    def scores(self, x: Any) -> torch.Tensor:
        """Return the probabilities of the classes, or the predicted numbers, as the task needs."""
        return self.__scores_of_outputs(self.outputs(x), is_raw=isinstance(x, Inputs))

    def __scores_of_outputs(self, outputs: Any, *, is_raw: bool = False) -> torch.Tensor:
        """Convert the module's outputs for a plain or raw batch to the result of `scores`."""
        if isinstance(self.criterion, nn.PoissonNLLLoss) and not is_raw:
            return scores_of_outputs(self.criterion, outputs)
        prediction = prediction_in(outputs)
        if prediction is None or not (self.has_scores or self._task in ("regression", "custom")):
            raise TypeError("the model's outputs are neither classes nor numbers to predict; use 'predict'")
        return self.__to_scores(prediction)

    def outputs(self, x: Any) -> Any:
        """Return the module's outputs for a batch, as they are."""
        with torch.no_grad():
            return call_module(self.module.eval(), self.__inputs(x), self.device)

    def __to_scores(self, prediction: torch.Tensor) -> torch.Tensor:
        """Convert the module's raw output to class probabilities, or to the values of a regression.

        A sigmoid or softmax is applied unless the module has done so. Classes are in the second dimension.
        """
        outputs = prediction.detach().cpu().double()
        match = self.__found.get("match")
        if self.__found.get("link") == "softmax":
            return outputs.softmax(dim=1)
        if self.predicts_one_class:  # the module's own softmax has rounded its sum
            return outputs / outputs.sum(dim=1, keepdim=True)
        if self._task in ("regression", "custom"):
            if getattr(self.criterion, "log_input", False):
                return outputs.exp()
            if self.__found.get("link") == "sigmoid":
                return outputs.sigmoid()
            return outputs
        if match == "classes-last":
            outputs = outputs.movedim(-1, 1)
        if self._last == "Softmax":
            return outputs
        is_single = outputs.numel() == len(outputs)
        if not (self._task == "multilabel" or match == "each" or is_single):
            return outputs.softmax(dim=1)
        is_probability = self._last == "Sigmoid" or isinstance(self.criterion, nn.BCELoss)
        if is_probability:
            probabilities = outputs
        else:
            probabilities = outputs.sigmoid()
        if self._task == "multilabel":
            if probabilities.dim() == 3:  # a mask without a channel
                return probabilities[:, None]
            return probabilities
        if is_single:
            return probabilities
        probabilities = probabilities.squeeze(1)
        return torch.stack([1 - probabilities, probabilities], dim=1)

    def __inputs(self, x: Any) -> Any:
        """Convert samples to a tensor with the module's dtype and device. An `Inputs` dict stays as it is."""
        if isinstance(x, Inputs):
            return x
        return as_batch(self.module, self.criterion, x, [0], self.device)[0]

    def __forward(self, batch: Any) -> _Forward:
        """Run the module on a batch of any structure."""
        check_cancelled()
        x, targets, size = unpack_batch(batch, self.module, self.criterion, self.device)
        outputs = call_module(self.module, x, self.device)
        if self.__found.get("logits") and isinstance(x, Inputs):
            loss_input = outputs.logits
        else:
            loss_input = outputs
        return _Forward(outputs, loss_input, targets, size)

    def __loss(self, forward: _Forward, mean: MeanLoss) -> Any:
        """Return the loss of a batch, and add it to the running `mean`."""
        _, loss_input, targets, size = forward
        loss = call_loss(
            self.criterion, loss_input, targets, classes_last=self.__found["match"] == "classes-last"
        )
        y: Any = next(iter(targets.values()), None)
        if type(self.criterion) in CLASS_LOSSES and self.__found["match"] != "each":
            mean.add(loss, y.flatten().long())
        else:
            mean.add(loss, torch.empty(size))  # only the number of samples counts
        return loss

    def __train_on_any_batches(self, data: Iterable[Any]) -> dict[str, float]:
        """Make one optimiser step per batch, also for dicts or several targets. Return the mean `loss`."""
        self.module.train()
        mean = MeanLoss(self.criterion)
        batch_term = take_batch_term(self.optimizer)
        with TrainingSteps(
            self.module, self.optimizer, self.criterion, self.device, self.__step_options
        ) as steps:
            for batch in data:
                with steps.forward_pass():
                    forward = self.__forward(batch)
                    loss = self.__loss(forward, mean)
                    if batch_term is not None:
                        on_device = batch_for_module(batch, self.module, self.criterion, self.device)
                        loss = with_batch_term(loss, batch_term(on_device, forward.outputs))
                del forward  # the backward pass may free the outputs
                steps.descend(loss)
                del loss  # with its graph, before the next one is built
        return mean.metrics()

    def _metric_sums(self, data: Iterable[Any], observe: Observe | None) -> MetricSums:
        """Evaluate on batches with the built-in loop. Return the sums of `loss`, and of any `accuracy`."""
        if not self.__found.get("unusual"):
            to_scores = self.__scores_of_outputs
            return xy_metric_sums(self.module, self.criterion, data, self.device, observe, to_scores)
        self.module.eval()
        sums = MetricSums()
        returns_losses = self.__found.get("trains")
        with torch.no_grad(), computing_loss(self.module) if returns_losses else nullcontext():
            for batch in data:
                forward = self.__forward(batch)
                if observe is not None and not returns_losses:
                    is_raw = isinstance(batch, RawBatch)
                    scores = partial(self.__scores_of_outputs, forward.outputs, is_raw=is_raw)
                    observe(ObservedBatch(batch[1], scores, partial(self.__sums_of_rows, forward)))
                sums.add(self.__sums_of_batch(forward))
        return sums

    def __sums_of_batch(self, forward: _Forward) -> MetricSums:
        mean = MeanLoss(self.criterion)
        self.__loss(forward, mean)
        prediction = prediction_in(forward.outputs)
        if not self.__found["accuracy"] or prediction is None:
            return MetricSums(loss=mean.sums())
        probabilities = self.__to_scores(prediction)
        y = next(iter(forward.targets.values())).cpu().flatten()
        if probabilities.numel() == len(y):
            predicted = probabilities > 0.5
        else:
            predicted = probabilities.max(dim=1).indices  # for masks, `argmax` is many times slower
        is_class = (y != IGNORED) & (y != self.ignore_index)
        correct = int(((predicted.flatten() == y) & is_class).sum())
        return MetricSums(accuracy=(correct, int(is_class.sum())), loss=mean.sums())

    def __sums_of_rows(self, forward: _Forward, rows: list[int]) -> MetricSums:
        outputs = rows_of(forward.loss_input, rows, forward.size)
        targets = {key: rows_of(value, rows, forward.size) for key, value in forward.targets.items()}
        return self.__sums_of_batch(_Forward(outputs, outputs, targets, len(rows)))

    @property
    def can_scale_target(self) -> bool:
        """False if the module predicts images, or ends with a function of limited range such as ReLU."""
        return self._last not in _LIMITED and self.has_flat_outputs

    @property
    def has_flat_outputs(self) -> bool:
        """True if the module returns one row of outputs for each sample."""
        return bool(self.__found.get("flat"))

    @property
    def scales_target(self) -> bool:
        """True if the module learns standardised regression targets, and its outputs are scaled back."""
        return isinstance(self.module, Rescaled)

    def unwrapped(self) -> nn.Module:
        """Return the trained torch module in evaluation mode, for use without RoleML."""
        module = self.module.eval()
        if isinstance(module, _Logits):
            return module.module
        return module


class TensorBatches:
    """Batches of tensors on a device. As in a `DataLoader`, the length is the number of batches."""

    def __init__(self, batches: Any, device: torch.device | str = "cpu") -> None:
        """Wrap an iterable of batches, so that iterating gives torch tensors on `device`."""
        self._batches = batches
        self._device = device
        self.dataset = dataset_for_user(batches)

    def __iter__(self) -> Iterator[Any]:
        """Yield each batch with its arrays as tensors on the device. Raises if the task is cancelled."""
        for batch in self._batches:
            check_cancelled()
            if isinstance(batch, RawBatch):
                yield batch_to_device(batch.whole, self._device)
            else:
                tensors = tuple(self._as_tensor_or_texts(array) for array in batch)
                if isinstance(batch, NamedPair):
                    yield NamedPair.of(tensors, batch.names)
                else:
                    yield tensors

    def __len__(self) -> int:
        """Return the number of batches."""
        # the length of a view is in samples
        number: int | None = getattr(self._batches, "number_of_batches", None)
        if number is None:
            return len(self._batches)
        return number

    def _as_tensor_or_texts(self, array: Any) -> Any:
        """Convert an array of numbers to a tensor on the device, and an array of strings to a list."""
        is_text = getattr(array.dtype, "kind", None) in ("O", "U")
        if is_text:
            return array.tolist()
        return input_to_device(torch.as_tensor(array), self._device)


class Rescaled(nn.Module):
    """A module that predicts standardised numbers, with its outputs converted to their real unit."""

    mean: torch.Tensor
    deviation: torch.Tensor

    def __init__(self, module: nn.Module, mean: Sequence[float], deviation: Sequence[float]) -> None:
        """Wrap a regression module. `mean` and `deviation` have one value for each target."""
        super().__init__()
        self.module = module
        self.register_buffer("mean", torch.tensor(mean), persistent=False)
        self.register_buffer("deviation", torch.tensor(deviation), persistent=False)

    def forward(self, x: torch.Tensor) -> Any:
        """Return `module(x) * deviation + mean`: the predictions in the targets' original units."""
        return self.module(x) * self.deviation + self.mean


class _StandardisedLoss(nn.Module):
    """A regression loss with the gradient of standardised targets, so that usual learning rates work.

    Its value is in the targets' original units.
    """

    def __init__(self, loss: nn.Module, deviation: Sequence[float]) -> None:
        """Wrap a regression loss. `deviation` has the standard deviation of each target."""
        super().__init__()
        self.loss = loss
        self.__name__ = type(loss).__name__
        self.register_buffer("deviation", torch.tensor(deviation), persistent=False)

    def forward(self, outputs: Any, y: Any) -> Any:
        """Return the loss in the targets' units, but with the gradient of the standardised loss."""
        y = y.reshape(outputs.shape)
        standardised = self.loss(outputs / self.deviation, y / self.deviation)
        return self.loss(outputs.detach(), y) + (standardised - standardised.detach())


class _Logits(nn.Module):
    """A wrapper that lets a transformers model return its logits, instead of an object of outputs."""

    def __init__(self, module: nn.Module) -> None:
        """Wrap a module whose output has the attribute `logits`."""
        super().__init__()
        self.module = module

    def forward(self, *inputs: Any, **named: Any) -> Any:
        """Run the wrapped model, and return its logits, with its other outputs as their attributes.

        A call with keyword arguments returns the model's original output object instead.
        """
        outputs = self.module(*inputs, **named)
        if named:
            return outputs
        logits = outputs.logits.view_as(outputs.logits)
        if isinstance(outputs, Mapping):
            vars(logits).update(outputs)
        else:
            vars(logits)["logits"] = outputs.logits
        return logits


def build_or_copy_module(definition: Any, arguments: Mapping[str, Any], *, copies: bool) -> nn.Module:
    """Return a torch module for one client. Raises ValueError if a needed copy fails.

    If `definition` is a module, it is copied. A class or function is called with `arguments`, and with
    `copies`, its result is copied too.
    """
    module = as_definition(definition)
    if not isinstance(module, nn.Module):
        build = partial(module, **with_objects(dict(arguments)))
        module = build()
        if is_keras_model(module):
            module = _with_first_names(module, build)
        if not isinstance(module, nn.Module):
            raise TypeError(f"{definition} makes a {type(module).__qualname__}; a torch module is needed")
        if not copies:
            return module
    try:
        return copy_module(module)
    except (TypeError, RuntimeError, PicklingError) as error:  # such as a module with a lock
        raise copy_error(f"it cannot be copied: {error}") from error


def _with_first_names(model: Any, build: Callable[[], Any]) -> Any:
    """Return a Keras model with the weights of `model`, and the names that the first call of `build` gives.

    Keras numbers the layers that a thread makes, as in `dense_3`, and torch names the weights after them.
    A new thread begins to count again, so all clients get the same names.
    """
    with rng_state.preserved(), ThreadPoolExecutor(1) as thread:
        renamed = thread.submit(contextvars.copy_context().run, build).result()
    renamed.set_weights(model.get_weights())
    return renamed


def make_optimizer(
    module: nn.Module, optimizer: Any, arguments: Mapping[str, Any] | None, lr: float | None
) -> Optimizer:
    """Make an optimiser of the parameters that are not frozen.

    `optimizer` is a name in `OPTIMIZERS`, a class or function, or its dotted name. A function whose first
    parameter is called `named_parameters` gets pairs of a name and a parameter.
    """
    constructor = resolve_option(optimizer, OPTIMIZERS, "optimizer")
    if not callable(constructor):
        raise option_error(
            "optimizer",
            f"is one object, and each client needs its own; write {type(constructor).__name__}",
            TypeError,
        )
    options = dict(arguments or {})
    if lr is not None:
        options["lr"] = lr
    elif constructor is torch.optim.SGD:
        options.setdefault("lr", SGD_LR)
    while isinstance(module, Rescaled | _Logits):  # the names are those of the user's module
        module = module.module
    trained: list[Any] = [
        (name, weight) for name, weight in module.named_parameters() if weight.requires_grad
    ]
    if not takes_named_parameters(constructor):
        trained = [weight for _, weight in trained]
    if not trained:
        raise ValueError("the model has no parameters to train; unfreeze some, or add adapters")
    instance: Optimizer = constructor(trained, **options)
    return instance


def implied_lr(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return `{"lr": the learning rate that the optimiser will use}` for model `arguments` without `lr`.

    Return `{}` if they set `lr`, or if the optimiser's default is unknown.
    """
    if arguments.get("lr") is not None:
        return {}
    name = arguments.get("optimizer")
    if isinstance(name, str):
        constructor = OPTIMIZERS.get(name.lower(), getattr(name, "value", None))
    else:
        constructor = name
    if constructor is torch.optim.SGD:
        default_lr = SGD_LR
    else:
        default_lr = None
    lr = (arguments.get("optimizer_args") or {}).get("lr", default_lr)
    if lr is None and callable(constructor):
        lr = getattr(signature_of(constructor).parameters.get("lr"), "default", None)
    if not isinstance(lr, int | float):
        return {}
    return {"lr": lr}
