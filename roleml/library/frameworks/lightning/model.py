"""A `LightningModule` as a model, which Lightning's own `Trainer` trains and evaluates.

A client's epochs add up to one call of `Trainer.fit`: see `ClientFit`.
"""

from __future__ import annotations

import logging
import math
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from roleml.core.actor import rng_state
from roleml.core.advisories import advisory
from roleml.core.logs import warn_once
from roleml.library.frameworks.absorbed_scale import inverse_scale, note_absorbed_scale
from roleml.library.frameworks.lightning.evaluation import temporary_optimizers
from roleml.library.frameworks.lightning.fit import ClientFit, held_objects
from roleml.library.frameworks.lightning.hooks import (
    END_HOOKS,
    START_HOOKS,
    any_callback_has,
    is_pruning,
    may_stop_trainer,
    steps_in_evaluation,
)
from roleml.library.frameworks.lightning.trainer import (
    callbacks_for_evaluation,
    load_callback_states,
    new_trainer,
    own_callbacks,
    replaced_hooks,
    skip,
)
from roleml.library.models.arrays import leaves
from roleml.library.models.assumed_round import first_round_if_unknown
from roleml.library.models.batch_size import samples_in
from roleml.library.models.fields import NamedPair, RawBatch
from roleml.library.models.observed import MetricSums, Observe, is_read_on_demand
from roleml.library.models.optimizers import BASE_LR, STEP_OPTIONS, options_for_group, warn_of_high_rate
from roleml.library.models.recognition import lightning_package_of, overrides_hook
from roleml.library.models.torch.attributes import deep_copy
from roleml.library.models.torch.batches import BroadcastWatch, read_numbers
from roleml.library.models.torch.calls import batch_to_device
from roleml.library.models.torch.copies import copy_module
from roleml.library.models.torch.devices import has_float64
from roleml.library.models.torch.normalisation import has_fixed_buffers
from roleml.library.models.torch.output_layer import Scale, absorb_scale, converting, output_layer_of
from roleml.library.models.torch.step_hooks import StepHooks, prepare_loss_terms
from roleml.library.models.torch.step_options import StepOptions
from roleml.library.models.torch.trial import FAILURES
from roleml.library.models.torch.wrapped import (
    ModuleModel,
    Rescaled,
    TensorBatches,
    build_or_copy_module,
    make_optimizer,
)
from roleml.shared.errors import option_error

logger = logging.getLogger("roleml.models")

#: the findings for a module whose `forward` is missing, or does not predict the labels
_UNSCORED = {"match": None, "accuracy": False, "unusual": True}
#: the parts of a logged name that tell the split, as in `val_loss`, `train/acc` and `loss/val`
_SPLIT_IN_NAME = re.compile(r"^(train|training|val|valid|validation|test)[_/]|[_/](train|val|test)$")
_VALIDATION_METRIC = re.compile(r"\bval(id|idation)?[_/]|[_/]val\b")


class LightningModel(ModuleModel):
    """A model that uses the steps, optimisers, schedulers and logged metrics of a `LightningModule`."""

    applies_lr = reads_round = True
    allows_views = False  # its hooks may keep any state, so simulated clients cannot share one module
    #: True for a model that only serves the trials before a run, which may therefore change it
    is_throwaway = False
    #: the value for the pickles of 8cd27e4, which lack it
    _scale: Scale | None = None

    def build_model(  # type: ignore[override]  # the options of this model
        self,
        module: Any,
        shape: Sequence[int],
        arguments: Mapping[str, Any] | None = None,
        max_epochs: int = 1,
        optimizer: Any = None,
        optimizer_args: Mapping[str, Any] | None = None,
        lr: float | None = None,
        copies: bool = False,
        absorbed: bool = False,
        keeps_objects: bool = False,
        **options: Any,
    ) -> tuple[nn.Module, Optimizer, nn.Module]:
        """Build or copy the user's module, and call its `setup`. `ModuleModel` has the other arguments.

        The returned optimiser is never stepped, and the loss is only for scores.

        Args:
            max_epochs: the epochs of the whole run, which the module reads as `trainer.max_epochs`.
            optimizer: replaces `configure_optimizers`.
            lr: replaces the highest rate and the schedulers of `configure_optimizers`.
            absorbed: the last layer has absorbed the `scale`, as in a result of `unwrapped`.
            keeps_objects: marks a module that needs the same optimisers and callbacks in all epochs. All
                modules get them, so it only keeps the settings equal to those of stored runs.
        """
        network: Any = build_or_copy_module(module, arguments or {}, copies=copies)
        if lightning_package_of(network) is None:
            raise TypeError(f"the model is a {type(network).__qualname__}; a LightningModule is needed")
        self._network = network
        self._max_epochs = max_epochs
        self._lr = lr
        self._client_fit = ClientFit(network, max_epochs)
        self._step_hooks: list[StepHooks] = []
        self._replacements: dict[str, Any] = {}
        if optimizer is not None or not overrides_hook(network, "configure_optimizers"):
            configure = partial(make_optimizer, network, optimizer or "sgd", optimizer_args, lr)
            self._replacements["configure_optimizers"] = configure
        self._set_up_module()
        self._step_options = StepOptions(**{name: options.pop(name, None) for name in STEP_OPTIONS})
        self._step_options.check(network, None, self.device)
        for name in self._step_options.used:
            if name != "precision" and not network.automatic_optimization:
                raise option_error(name, "has no effect with manual optimisation; apply it in training_step")

        build = partial(super().build_model, lambda: network, shape, **options)
        self._unscored: dict[str, Any] | None = None
        self._scale = None
        self._output_layer = ""
        try:
            built = build()
        except TypeError, ValueError:  # Lightning needs no `forward`; `try_steps` finds real mistakes
            self._unscored = {**_UNSCORED, "raw": isinstance(options.get("sample"), RawBatch)}
            return build(trial=self._unscored)
        if isinstance(built[0], Rescaled):
            self._scale = options["scale"]
            dtype = getattr(torch, options.get("dtype", "float32"))
            with rng_state.preserved():
                self._output_layer = output_layer_of(
                    network, torch.zeros(2, *shape, dtype=dtype, device=self.device)
                )
            if absorbed:
                absorb_scale(network.get_submodule(self._output_layer), inverse_scale(options["scale"]))
        return built

    def _set_up_module(self) -> None:
        """Call the hooks that may create layers, and note which layers the user keeps in evaluation mode."""
        network = self._network
        if not network.training:  # such as the result of an earlier run
            network.train()
        if overrides_hook(network, "setup") or overrides_hook(network, "configure_model"):
            with new_trainer(network, self.device, self._max_epochs) as trainer:
                network.trainer = trainer
                type(network).prepare_data(network)
                type(network).setup(network, "fit")
                type(network).configure_model(network)
        self._layers_in_eval = _layers_in_eval(network)

    @property
    def findings(self) -> dict[str, Any] | None:
        """The facts that running the module on a real batch has shown: see `ModuleModel`."""
        return self._unscored or super().findings

    def takes_standardised_targets(self, batch: Any) -> bool:
        """Tell whether the loss of `training_step` depends only on the errors of the module's outputs.

        `batch` has standardised targets. The model must have been built with a `scale`.
        """
        if self._scale is None:
            return False
        x, y = batch
        shifted_batch: Any = x, y + 5
        if isinstance(batch, NamedPair):
            shifted_batch = NamedPair.of(shifted_batch, batch.names)
        try:
            plain = self._measure_training_step([batch], None)
            shifted = self._measure_training_step([shifted_batch], [[5.0], [1.0]])
        except FAILURES:  # such as a binary loss, which refuses negative targets
            return False
        is_same = "loss" in plain and math.isclose(plain["loss"], shifted["loss"], rel_tol=1e-4)
        if not is_same and self._may_try_in_place():  # the first step may have changed the second one
            self.is_throwaway = False
            return self.takes_standardised_targets(batch)
        return is_same

    def unwrapped(self) -> nn.Module:
        """Return the trained module, which predicts in the targets' unit, if possible without a wrapper."""
        if self._scale is not None:
            network: nn.Module = copy_module(self._network).eval()
            if absorb_scale(network.get_submodule(self._output_layer), self._scale):
                note_absorbed_scale(network, self._scale)
                return network
        return super().unwrapped()

    def _converted_outputs(self, network: Any, scale: Scale | None) -> AbstractContextManager[None]:
        """Return a context in which the steps of `network` get its outputs converted with `scale`."""
        if scale is None:
            return nullcontext()
        layer = network.get_submodule(self._output_layer)
        return replaced_hooks(layer, {"forward": converting(layer.forward, scale)})

    def try_steps(self, batch: Any) -> bool:
        """Run `training_step` on a batch without training, and raise ValueError if it fails.

        Return True if its loss is a cross entropy over classes.
        """
        try:
            with _LossWatch() as watch:
                self._measure_training_step([batch], self._scale)
        except FAILURES as error:
            text = f"Lightning fails on a batch: {type(error).__name__}: {error}"
            if isinstance(error, KeyError) and _VALIDATION_METRIC.search(str(error)):
                text += "; clients do not validate while they train, so read it in on_validation_end"
            # the traceback lets the message name the user's line
            raise ValueError(text).with_traceback(error.__traceback__) from error
        watch.require_no_broadcast("training_step")
        return bool(watch.has_cross_entropy)

    @advisory("the hooks of the LightningModule")
    def training_warnings(self, *, may_miss_epochs: bool) -> Iterator[str]:
        """Yield a warning for each part of the module that a run cannot honour."""
        network = self._network
        if steps_in_evaluation(network):
            yield (
                "clients do not validate while they train, so a scheduler's step after a validation has no "
                "effect; make that step in on_train_epoch_end"
            )
        if may_stop_trainer(network):
            yield "trainer.should_stop ends only a client's epoch; to end the run early, use 'patience'"
        callbacks = own_callbacks(network)
        if any(map(is_pruning, callbacks)):
            yield "ModelPruning begins again in each epoch, since clients cannot merge its masks"
        has_end = any(overrides_hook(network, hook) for hook in END_HOOKS)
        if may_miss_epochs and (has_end or any_callback_has(callbacks, END_HOOKS)):
            yield (
                f"on_train_end, where weight averaging takes effect, runs after a client's epoch "
                f"{self._max_epochs}, and clients of this run may not get that far"
            )

    def describe_training(self) -> str:
        """Return a phrase for a run's summary that says which parts of the module train it."""
        if self._replacements:
            optimizer = self._replacements["configure_optimizers"]()
            return f"its training_step, {type(optimizer).__name__} with lr {optimizer.defaults.get('lr')}"
        if self._lr is not None:
            return "its training_step and optimisers, with 'lr' instead of its rates and schedulers"
        return "its training_step and configure_optimizers"

    @staticmethod
    def implied_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
        """Return `{}`: only the module knows its default learning rate."""
        return {}

    def train(self, data: Iterable[Any], **options: Any) -> dict[str, float]:
        """Train for one epoch. Return the mean `loss` and the logged metrics.

        `options` such as `lr` apply to the optimisers in this epoch only.
        """
        network = self._network
        fit = self._client_fit
        if self._lr is not None and not self._replacements:
            options.setdefault("lr", self._lr)
        hooks = {**self._replacements, "validation_step": None}
        for name, layer in network.named_modules():
            layer.training = name not in self._layers_in_eval and not has_fixed_buffers(layer)
        metrics = _EpochMetrics()
        hooks["on_train_epoch_end"] = _with_check_of_monitors(network)
        callbacks = metrics.training_callbacks()
        if self._step_hooks and self._step_options.used:
            callbacks["on_before_optimizer_step"] = _prepare_loss_terms
        with self._trainer(network, hooks, callbacks, fit.epoch, self._step_options) as trainer:
            fit.run_epoch(trainer, _TrainerBatches(data, self._scale), self._adjusted_steps(trainer, options))
            self._layers_in_eval = _layers_in_eval(network)
            return metrics.result(trainer)

    @contextmanager
    def _adjusted_steps(self, trainer: Any, options: Mapping[str, Any]) -> Iterator[None]:
        """Apply an epoch's options and the algorithm to a trainer's optimisers, within the context."""
        if self._client_fit.is_fine_tuning and (peak := _highest_rate(trainer.optimizers)):
            options = {"lr": peak, **options}
        with _adjusted(trainer, options), ExitStack() as undo:
            if "lr" in options and not self._client_fit.restarts_each_epoch:
                for held in held_objects(trainer).values():
                    if isinstance(held, LRScheduler):
                        undo.enter_context(replaced_hooks(held, {"step": skip}))
            for step_hooks in self._step_hooks:
                undo.enter_context(step_hooks.attached(trainer.optimizers[0]))
            yield

    def test(self, data: Iterable[Any]) -> dict[str, float]:
        """Evaluate on batches. Return the module's own loss and logged metrics, and a classifier's accuracy.

        The test split prefers `test_step`, and other data `validation_step`. Without a loss from these, it is
        that of `training_step`. A user's function `evaluate` replaces all this.
        """
        return self.observed_test(data, None)

    def observed_test(self, data: Iterable[Any], observe: Observe | None) -> dict[str, float]:
        """Work like `test`, and show each batch to `observe`: see `library.models.observed`."""
        if self._evaluate is not None:
            return super().observed_test(data, observe)
        if isinstance(data, Iterator):
            data = list(data)
        if isinstance(data, Sized) and not data:
            return {}
        sums = MetricSums()

        def score_batch(batch: Any) -> None:
            with rng_state.preserved():
                sums.add(self._metric_sums([batch], observe))

        shares_pass = self.has_scores and is_read_on_demand(data)
        # the steps must run the very module that the scores describe
        is_changed = self._scale is not None or any(
            overrides_hook(self._network, name) for name in _HOOKS_BEFORE_TESTS
        )
        metrics = self._measure_evaluation_step(data, score_batch if shares_pass and not is_changed else None)
        if "loss" not in metrics:
            on_batch = score_batch if shares_pass and not sums else None
            metrics = self._measure_training_step(data, self._scale, on_batch) | metrics
        lacks_accuracy = self._task != "regression" and "accuracy" not in metrics
        if self.has_scores and (lacks_accuracy or "loss" not in metrics):
            metrics = (sums or self._metric_sums(data, observe)).means() | metrics
        return metrics

    def _measure_evaluation_step(self, data: Iterable[Any], on_batch: _OnBatch | None) -> dict[str, float]:
        """Return the metrics of `validation_step` or `test_step`, or `{}` if the module has neither."""
        network = self._network
        stages = [stage for stage in ("validation", "test") if overrides_hook(network, f"{stage}_step")]
        if not stages:
            return {}
        stage = stages[0]
        if getattr(data, "is_for_test", False):
            stage = stages[-1]
        metrics = _EpochMetrics()
        callbacks: dict[str, Any] = {f"on_{stage}_batch_end": metrics.add_named_loss}
        callbacks["on_train_start"] = _stop
        own = callbacks_for_evaluation(network)
        needs_start = self._evaluation_needs_start(own)
        if needs_start:  # its hooks may change anything
            network, own = copy_module((network, own))
        load_callback_states(own, self._client_fit.progress)
        hooks = {"configure_callbacks": lambda: own}
        with (
            rng_state.seeded("test"),
            self._trainer(network, hooks, callbacks) as trainer,
            ExitStack() as undo,
        ):
            if needs_start:
                self._start_without_training(trainer, network, own, data)
                network.load_state_dict(self._network.state_dict(), strict=False)
            else:
                start = partial(self._start_without_training, trainer, network, (), data)
                undo.enter_context(temporary_optimizers(trainer, network, start))
            evaluate = {"validation": trainer.validate, "test": trainer.test}[stage]
            with self._converted_outputs(network, self._scale):
                evaluate(network, _TrainerBatches(data, on_batch=on_batch), verbose=False)
            return metrics.result(trainer)

    def _evaluation_needs_start(self, callbacks: Sequence[Any]) -> bool:
        """Tell whether a validation may rely on hooks for the start of a `fit` that have not run."""
        network = self._network
        if any_callback_has(callbacks, START_HOOKS):
            return True
        return not self._client_fit.has_started and any(overrides_hook(network, hook) for hook in START_HOOKS)

    def _start_without_training(
        self, trainer: Any, network: Any, callbacks: Sequence[Any], data: Any
    ) -> None:
        """Run a `fit` that stops before its first epoch, so that the trainer has optimisers."""
        without_end = dict.fromkeys((*END_HOOKS, "teardown"), skip)
        hooks: dict[str, Any] = {"validation_step": None, **without_end}
        if self._replacements:
            hooks["configure_optimizers"] = partial(make_optimizer, network, "sgd", None, None)
        with first_round_if_unknown(), replaced_hooks(network, hooks), ExitStack() as undo:
            for callback in callbacks:
                undo.enter_context(replaced_hooks(callback, without_end))
            trainer.fit(network, _TrainerBatches(data))

    def _measure_training_step(
        self, data: Iterable[Any], scale: Scale | None, on_batch: _OnBatch | None = None
    ) -> dict[str, float]:
        """Return the metrics of `training_step` in evaluation mode, without a backward pass.

        It runs on a copy of the module, since it may store something of the held-out samples. `scale`
        converts the outputs that the step gets.
        """
        network = (self._network if self._may_try_in_place() else copy_module(self._network)).train()
        metrics = _EpochMetrics()
        hooks: dict[str, Any] = {"validation_step": None, "configure_callbacks": list}
        if self._replacements:
            hooks["configure_optimizers"] = partial(make_optimizer, network, "sgd", None, None)
        hooks |= dict.fromkeys(_HOOKS_THAT_TRAIN, skip)
        hooks["on_train_epoch_end"] = _with_check_of_monitors(network)
        callbacks = {"on_train_batch_start": lambda *_: network.eval(), **metrics.training_callbacks()}
        if network.automatic_optimization:
            hooks["optimizer_step"] = lambda epoch, index, optimizer, closure: closure()
        with rng_state.seeded("test"), self._trainer(network, hooks, callbacks) as trainer:
            with first_round_if_unknown(), self._converted_outputs(network, scale):
                trainer.fit(network, _TrainerBatches(data, on_batch=on_batch))
            self._compare_rates(trainer.optimizers)
            return metrics.result(trainer)

    def _may_try_in_place(self) -> bool:
        """Tell whether a trial needs no copy. Its `Trainer` would keep a module's memory on a GPU."""
        network = self._network
        may_change = not network.automatic_optimization or any(
            overrides_hook(network, it) for it in START_HOOKS
        )
        return self.is_throwaway and not may_change and self.device.type == "cpu"

    def _compare_rates(self, optimizers: Sequence[Optimizer]) -> None:
        """Warn if the option `lr` is far above the rates of the module's own optimisers."""
        if self._lr is None or self._replacements:
            return
        for optimizer in optimizers:
            warn_of_high_rate(self._lr, optimizer, _highest_rate(optimizers))

    @contextmanager
    def _trainer(
        self,
        network: Any,
        hooks: Mapping[str, Any],
        callbacks: Mapping[str, Any],
        epoch: int = 0,
        step_options: StepOptions | None = None,
    ) -> Iterator[Any]:
        """Yield a `Trainer` with `callbacks` that may run `epoch`, while the module has other `hooks`."""
        max_epochs = max(self._max_epochs, epoch + 1)
        if not has_float64(self.device) and not overrides_hook(network, "transfer_batch_to_device"):
            hooks = {**hooks, "transfer_batch_to_device": _transfer_without_float64}
        try:
            with (
                new_trainer(network, self.device, max_epochs, callbacks, step_options) as trainer,
                replaced_hooks(network, hooks),
            ):
                yield trainer
        finally:
            if network is not self._network and self.device.type != "cpu":
                # the trainer's cycles of references would keep this copy on the accelerator
                for weight in network.parameters():
                    weight.data = weight.new_empty(0)

    @contextmanager
    def hooked(
        self,
        *,
        loss_term: Callable[[Mapping[str, torch.Tensor]], torch.Tensor] | None = None,
        correct: Callable[[Mapping[str, torch.Tensor]], None] | None = None,
        keep_graph: bool = False,
    ) -> Iterator[None]:
        """Add a loss term or modify the gradients at each step of the module's optimiser, in the context."""
        if keep_graph or not self._network.automatic_optimization:
            raise TypeError("this algorithm cannot change Lightning's steps; use the model 'torch-module'")
        self._step_hooks.append(StepHooks(self.module, loss_term, correct))
        try:
            yield
        finally:
            self._step_hooks.pop()

    def saved_parts(self) -> Mapping[str, Any]:
        """Return the gradient scaler, if there is one. `state_dict` adds the state of Lightning itself."""
        return self._step_options.saved_parts()

    @property
    def loop_options(self) -> list[str]:
        """The options that only Lightning's loop applies, so an algorithm's own steps would ignore them."""
        return self._step_options.used

    def count_step_batches(self) -> int:
        """Return the number of batches for one step of the optimiser."""
        return self._step_options.batches_per_step

    def state_dict(self) -> dict[str, Any]:
        """Return a checkpoint: the weights, the trainer's progress, and what `on_save_checkpoint` adds."""
        state = super().state_dict()
        added = {"state_dict": dict(state["module"])}
        self._network.on_save_checkpoint(added)
        added.pop("state_dict", None)
        own = {"progress": self._client_fit.progress, "layers_in_eval": self._layers_in_eval, "added": added}
        return {**state, "lightning": deep_copy(own)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the result of `state_dict`."""
        super().load_state_dict(state_dict)
        own = deep_copy(state_dict["lightning"])
        self._client_fit.load(own["progress"])
        self._layers_in_eval = own["layers_in_eval"]
        if own["added"]:
            self._network.on_load_checkpoint({**own["added"], "state_dict": dict(state_dict["module"])})

    def _forget_optimizer_state(self) -> None:
        self._client_fit.forget_optimizer_state()

    @contextmanager
    def _fine_tuning(self) -> Iterator[None]:
        """Also begin a new fit at the schedulers' peak, so that the client's past epochs have no effect."""
        with self._client_fit.fine_tuning(), super()._fine_tuning():
            yield

    def _optimizer_and_average_tensors(self) -> Iterator[torch.Tensor]:
        """Yield the state tensors of the module's optimisers, which an idle client can free."""
        progress = self._client_fit.progress
        return filter(torch.is_tensor, leaves([progress.get("optimizers"), progress.get("gradients")]))


_OnBatch = Callable[[Any], object]
#: the hooks that may change a module for its evaluation steps, such as to averaged weights
_HOOKS_BEFORE_TESTS = (
    "configure_callbacks",
    *(
        f"on_{stage}_{event}"
        for stage in ("validation", "test")
        for event in ("model_eval", "start", "epoch_start", "batch_start")
    ),
)
#: the hooks that compute or use gradients, or act on a trained model
_HOOKS_THAT_TRAIN = (
    *("backward", "on_after_backward", "on_before_optimizer_step", "lr_scheduler_step"),
    *("on_train_batch_end", "on_train_end", "on_fit_end"),
)


def _stop(trainer: Any, _: Any) -> None:
    trainer.should_stop = True


def _with_check_of_monitors(network: Any) -> Callable[[], None]:
    """Return a module's `on_train_epoch_end`, after which a scheduler without its metric is switched off."""
    own_hook = network.on_train_epoch_end
    validates = overrides_hook(network, "validation_step")

    def end_epoch() -> None:
        own_hook()
        for config in network.trainer.lr_scheduler_configs:
            if (
                validates
                and config.reduce_on_plateau
                and config.monitor not in (None, *network.trainer.callback_metrics)
            ):
                config.frequency = sys.maxsize
                warn_once(
                    logger,
                    f"clients do not validate while they train, so the scheduler lacks {config.monitor!r}, "
                    f"and keeps its rate; log {_without_split(config.monitor)!r} in training_step too",
                )

    return end_epoch


def _prepare_loss_terms(trainer: Any, _: Any, optimizer: Optimizer) -> None:
    """Weight an algorithm's loss terms like the accumulated batches, and add them before Lightning clips."""
    group_size = trainer.accumulate_grad_batches
    batches = trainer.fit_loop.epoch_loop.batch_idx % group_size + 1
    prepare_loss_terms(optimizer, batches / group_size, adds_now=trainer.gradient_clip_val is not None)


class _LossWatch(BroadcastWatch):
    """A context that also detects a cross entropy over classes."""

    has_cross_entropy = False

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if getattr(func, "__name__", "") in ("cross_entropy", "log_softmax"):
            self.has_cross_entropy = True
        return super().__torch_function__(func, types, args, kwargs)


class _EpochMetrics:
    """The means over an epoch's samples of the loss, and of the metrics that are logged for each step."""

    def __init__(self) -> None:
        #: each step's value and its number of samples. Reading a value at once would wait for the device.
        self._steps: dict[str, list[tuple[Any, int]]] = {}
        self._logged_in_last_step: dict[str, Any] = {}

    def training_callbacks(self) -> dict[str, Any]:
        """Return the callbacks that measure a training, and end it after one epoch."""
        return {"on_train_batch_end": self._add_training_step, "on_train_epoch_end": self._end_epoch}

    def add_named_loss(self, trainer: Any, module: Any, outputs: Any, batch: Any, *_: Any) -> None:
        """Count the loss of a step that has returned `{"loss": ...}`."""
        if isinstance(outputs, Mapping) and outputs.get("loss") is not None:
            loss = _snapshot(outputs["loss"]) * trainer.accumulate_grad_batches  # Lightning has divided it
            self._add({"loss": loss}, batch)

    def result(self, trainer: Any) -> dict[str, float]:
        """Return the means, and the metrics that Lightning has reduced over the epoch."""
        metrics = {}
        for name, steps in self._steps.items():
            values, sizes = zip(*steps, strict=True)
            total = 0.0
            for value, size in zip(read_numbers(values), sizes, strict=True):
                total += value * size
            metrics[name] = total / sum(sizes)
        for name, logged in _logged_metrics(trainer).items():
            if float(logged) != float(self._logged_in_last_step.get(name, math.nan)):
                metrics[name] = float(logged)
        return metrics

    def _add_training_step(self, trainer: Any, module: Any, outputs: Any, batch: Any, *_: Any) -> None:
        """Count the metrics that a training step has logged, and its loss."""
        self._logged_in_last_step = _logged_metrics(trainer)
        self._add(self._logged_in_last_step, batch)
        if "loss" not in self._logged_in_last_step:
            self.add_named_loss(trainer, module, outputs, batch)

    def _add(self, values: Mapping[str, Any], batch: Any) -> None:
        """Add the metrics of a batch, weighted by its number of samples."""
        size = samples_in(batch, is_batch=True) or 1
        for name, value in values.items():
            self._steps.setdefault(name, []).append((value, size))

    def _end_epoch(self, trainer: Any, _: Any) -> None:
        """Stop the trainer. A scheduler that waits for a validation metric gets that of the training."""
        trainer.should_stop = True
        for config in trainer.lr_scheduler_configs:
            if not config.monitor or config.monitor in trainer.callback_metrics:
                continue
            name = _without_split(config.monitor)
            metrics = self.result(trainer)
            if name in metrics:
                trainer.callback_metrics[config.monitor] = torch.tensor(metrics[name])
                warn_once(
                    logger,
                    f"clients do not validate while they train, so the scheduler follows the training's "
                    f"{name} instead of {config.monitor!r}",
                )


def _snapshot(value: Any) -> float | torch.Tensor:
    """Return a metric as a float, or as a copy if it is on an accelerator."""
    if isinstance(value, torch.Tensor) and not value.is_cpu:
        return value.detach().clone()
    return float(value)


def _logged_metrics(trainer: Any) -> dict[str, Any]:
    """Return the latest values of `self.log`, without Lightning's copies such as `loss_step`."""
    logged = trainer.callback_metrics
    copies = {f"{name}_{interval}" for name in logged for interval in ("step", "epoch")}
    return {_without_split(name): _snapshot(value) for name, value in logged.items() if name not in copies}


def _without_split(name: str) -> str:
    """Return "loss" for a logged name such as "val_loss". RoleML adds the split itself."""
    return _SPLIT_IN_NAME.sub("", name)


def _layers_in_eval(module: nn.Module) -> list[str]:
    """Return the names of the layers in evaluation mode, which Lightning leaves so while it trains."""
    return [name for name, layer in module.named_modules() if not layer.training]


def _configured_rate(group: Mapping[str, Any]) -> float:
    """Return the learning rate of a parameter group, without the effect of a scheduler's warm-up."""
    return float(group.get("max_lr") or group.get("initial_lr") or group.get("lr") or 0)


def _highest_rate(optimizers: Sequence[Optimizer]) -> float:
    """Return the highest learning rate with which a parameter group of the optimisers was configured."""
    groups = [group for optimizer in optimizers for group in optimizer.param_groups]
    return max(map(_configured_rate, groups), default=0.0)


@contextmanager
def _adjusted(trainer: Any, options: Mapping[str, Any]) -> Iterator[None]:
    """Set options of a trainer's optimisers within the context.

    With `lr`, its schedulers do nothing, and the parameter groups keep the ratios of their rates.
    """
    if "lr" in options and _highest_rate(trainer.optimizers):
        options = {BASE_LR: _highest_rate(trainer.optimizers), **options}
    with ExitStack() as undo:
        for optimizer in trainer.optimizers:
            for group in optimizer.param_groups:
                names = options.keys() & group.keys()
                undo.callback(group.update, {name: group[name] for name in names})
                own = options_for_group(options, _configured_rate(group))
                group.update({name: own[name] for name in names})
        for config in trainer.lr_scheduler_configs:
            scheduler = config.scheduler
            # OneCycleLR raises an error after its last step, which a fast or resumed client may pass
            has_ended = hasattr(scheduler, "total_steps") and scheduler.last_epoch >= scheduler.total_steps
            if has_ended and "lr" not in options:
                for group in scheduler.optimizer.param_groups:  # its last step has gone past the minimum
                    group["lr"] = group.get("min_lr", group["lr"])
                warn_once(
                    logger,
                    f"{type(scheduler).__name__} ended before the run did, and keeps its last, low rate; "
                    "for a new cycle, begin a run with 'start_from'",
                )
            if "lr" in options or has_ended:
                undo.enter_context(replaced_hooks(config, {"reduce_on_plateau": False, "monitor": None}))
                undo.enter_context(replaced_hooks(scheduler, {"step": skip}))
        yield


def _transfer_without_float64(batch: Any, device: torch.device, dataloader_idx: int) -> Any:
    """Move a batch as Lightning's hook `transfer_batch_to_device` does, with float32 for float64."""
    return batch_to_device(batch, device)


class _TrainerBatches(TensorBatches):
    """Batches of tensors on the CPU, as the user's own loader would yield them."""

    def __init__(self, batches: Any, scale: Scale | None = None, on_batch: _OnBatch | None = None) -> None:
        """Wrap batches. With the targets' means and deviations as `scale`, the targets are standardised.

        `on_batch` sees each batch before its conversion.
        """
        super().__init__(batches)
        self._on_batch = on_batch
        self._scale = scale

    def __iter__(self) -> Iterator[Any]:
        """Yield each batch. If the dataset's items are dicts, so is the batch."""
        for original in self._batches:
            if self._on_batch is not None:
                self._on_batch(original)
            (batch,) = TensorBatches([original])
            values = batch
            if self._scale is not None:
                x, y = batch
                mean, deviation = y.new_tensor(self._scale)
                values = x, (y - mean) / deviation
            if isinstance(batch, NamedPair):
                yield dict(NamedPair.of(tuple(values), batch.names).items())
            else:
                yield values
