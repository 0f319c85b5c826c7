"""One client's `Trainer.fit` of Lightning, which lasts for all rounds although each epoch has a new trainer.

The optimisers, schedulers and callbacks stay alive between epochs, since the user's code may hold them.
After a resume they are made again, and get their saved states.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any
from uuid import uuid4

import torch
from torch import nn
from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from roleml.library.frameworks.lightning.hooks import END_HOOKS, START_HOOKS, is_pruning
from roleml.library.frameworks.lightning.trainer import (
    load_callback_states,
    own_callbacks,
    progress_of,
    replaced_hooks,
    restore_counters,
    restore_optimizers,
    skip,
)
from roleml.library.models.arrays import leaves
from roleml.library.models.recognition import lightning_package_of
from roleml.library.models.torch.attributes import deep_copy
from roleml.library.models.torch.memory import clear_optimizer, clear_optimizer_state

#: for each parameter group of an optimiser, the names of its parameters; None for one outside of the module
GroupNames = list[list[str | None]]


@dataclass
class _LiveObjects:
    """The objects that one trainer hands to the next."""

    optimizers: list[Optimizer]
    scheduler_configs: list[Any]
    callbacks: list[Any]
    #: stochastic weight averaging adds an epoch for batch normalisation
    max_epochs: int


class ClientFit:
    """The state of one module's training between its epochs."""

    def __init__(self, module: Any, max_epochs: int) -> None:
        self._module = module
        self._max_epochs = max_epochs
        #: the state for a checkpoint: see `progress_of`. It shares its tensors with the live objects.
        self.progress: dict[str, Any] = {}
        #: True once the module's `on_fit_start` and `on_train_start` have run in this process
        self.has_started = False
        self.is_fine_tuning = False
        self._live: _LiveObjects | None = None
        self._groups: list[GroupNames] = []
        #: after a resume, the round's weights, which hooks that run for a second time must not change
        self._weights: dict[str, Any] | None = None

    @property
    def epoch(self) -> int:
        """The number of the next epoch, from 0."""
        return int(self.progress.get("epochs", 0))

    @property
    def restarts_each_epoch(self) -> bool:
        """True if a release has begun this training that made all objects again for each epoch."""
        return bool(self.progress) and "id" not in self.progress

    def load(self, progress: dict[str, Any]) -> None:
        """Go on from a stored `progress`. If it is the current one, as after a test, the objects stay."""
        if self._live is None or progress.get("id") != self.progress["id"]:
            self._live = None
            self.progress = progress

    @contextmanager
    def fine_tuning(self) -> Iterator[None]:
        """Make the epochs of a block a new fit, whose hooks for the start do not change the weights.

        The caller then loads the earlier `progress`, which continues as after a resume.
        """
        self._live = None
        self.progress = {}
        self.has_started = False
        self.is_fine_tuning = True
        try:
            yield
        finally:
            self.has_started = False
            self.is_fine_tuning = False

    def forget_optimizer_state(self) -> None:
        """Clear the state of the live optimisers, and their saved states. Schedulers continue."""
        held = [value for value in leaves(vars(self._module)) if isinstance(value, Optimizer)]
        for optimizer in (*(self._live.optimizers if self._live else ()), *held):
            clear_optimizer(optimizer)
        for saved in (*self.progress.get("optimizers", ()), *self.progress.get("held", {}).values()):
            if "param_groups" in saved:
                clear_optimizer_state(saved["state"], saved["param_groups"])

    def run_epoch(self, trainer: Any, batches: Any, around_steps: Any) -> None:
        """Let a new trainer make the next epoch, whose steps run within the context `around_steps`."""
        module = self._module
        live = self._live
        self._live = None  # after an error, the objects would be in the middle of an epoch
        callbacks = own_callbacks(module) if live is None else live.callbacks
        is_last = self.epoch + 1 == self._max_epochs
        if self.restarts_each_epoch:
            load_callback_states(callbacks, self.progress)
        elif live is not None and self.epoch < self._max_epochs:
            trainer.fit_loop.max_epochs = live.max_epochs
        elif live is None and (self.progress or self.is_fine_tuning):
            self._weights = deep_copy(module.state_dict())
        restore_counters(trainer, self.progress)

        own_epoch_end = module.on_train_epoch_end

        def begin_epoch(*_: Any) -> None:
            if trainer.current_epoch == self.epoch:
                if live is None and self.progress:
                    self._restore_training(trainer, modes)
                elif live is None and self.is_fine_tuning:
                    self._restore_weights()
                if self.progress and not self.restarts_each_epoch:
                    self._continue_loop(trainer)
                contexts.enter_context(around_steps)

        def begin_batch(_trainer: Any, _module: Any, _batch: Any, index: int) -> None:
            if index == 0:  # the last epoch's metrics must not count for this one
                for name in self.progress.get("metrics", ()):
                    trainer.callback_metrics.pop(name, None)

        def end_epoch() -> None:
            own_epoch_end()  # the module may set `should_stop`, too
            trainer.should_stop = not is_last or self.restarts_each_epoch

        driver = type("RoleMLFit", (lightning_package_of(module).Callback,), {})()
        driver.on_fit_start = lambda *_: self._hand_over(trainer, live, callbacks)
        driver.on_train_epoch_start = begin_epoch
        driver.on_train_batch_start = begin_batch
        driver.on_train_end = lambda *_: self._note_groups(trainer)
        modes = {layer: layer.training for layer in module.modules()}
        self._groups = []
        with (
            self._hooks_of_epoch(driver, callbacks, live, is_last=is_last),
            replaced_hooks(module, {"on_train_epoch_end": end_epoch}),
            ExitStack() as contexts,
        ):
            trainer.fit(module, batches)
        if trainer.current_epoch == self.epoch:  # there were no batches
            self._live = live
            return
        self.has_started = True
        if self.restarts_each_epoch:
            self.progress = progress_of(trainer)
            return
        self.progress = progress_of(trainer) | self._further_progress(trainer, callbacks)
        self._live = _LiveObjects(
            trainer.optimizers, trainer.lr_scheduler_configs, callbacks, trainer.max_epochs
        )

    @contextmanager
    def _hooks_of_epoch(
        self, driver: Any, callbacks: list[Any], live: _LiveObjects | None, *, is_last: bool
    ) -> Iterator[None]:
        """Give the trainer the live objects, and skip the hooks for a start or an end that this is not."""
        of_module: dict[str, Any] = {"configure_callbacks": lambda: [driver, *callbacks]}
        of_callbacks: dict[str, Any] = {}
        if self.has_started:
            of_module |= dict.fromkeys(START_HOOKS, skip)
        if live is not None:
            of_module["configure_optimizers"] = lambda: live.optimizers
            of_callbacks |= dict.fromkeys(("setup", *START_HOOKS), skip)
        if not is_last:
            of_module |= dict.fromkeys(END_HOOKS, skip)
            if not self.restarts_each_epoch:
                of_callbacks |= dict.fromkeys((*END_HOOKS, "teardown"), skip)
        with ExitStack() as undo:
            undo.enter_context(replaced_hooks(self._module, of_module))
            for callback in callbacks:
                if not is_pruning(callback):  # only its end gives the weights their names back
                    undo.enter_context(replaced_hooks(callback, of_callbacks))
            yield

    def _hand_over(self, trainer: Any, live: _LiveObjects | None, callbacks: Sequence[Any]) -> None:
        """Give a trainer the live schedulers, or give its new callbacks their states after their `setup`."""
        if live is not None:
            trainer.strategy.lr_scheduler_configs = live.scheduler_configs
            self._regroup(trainer, self.progress["groups"])
            _renew_optimizer_wrappers(self._module)
        elif self.progress and not self.restarts_each_epoch:
            load_callback_states(callbacks, self.progress)
            for callback, saved in zip(self._averaging(callbacks), self.progress["averages"], strict=True):
                checkpoint = {**saved, "current_model_state": self._weights}
                callback.on_load_checkpoint(trainer, self._module, checkpoint)

    def _restore_training(self, trainer: Any, modes: Mapping[nn.Module, bool]) -> None:
        """Give new optimisers and schedulers their states, and undo what the repeated start has changed."""
        module = self._module
        progress = self.progress
        if self.restarts_each_epoch:
            restore_optimizers(trainer, progress)
            return
        self._restore_weights()
        frozen = set(progress["frozen"])
        for name, weight in module.named_parameters():
            weight.requires_grad_(name not in frozen)
        for name, layer in module.named_modules():
            layer.training = modes.get(layer, layer.training)
            if name in progress["tracks_statistics"]:
                layer.track_running_stats = progress["tracks_statistics"][name]
        self._regroup(trainer, progress["groups"])
        restore_optimizers(trainer, progress)
        for name, held in held_objects(trainer).items():
            if name in progress["held"]:
                held.load_state_dict(progress["held"][name])

    def _restore_weights(self) -> None:
        """Undo the changes that the hooks for a repeated start have made to the weights."""
        self._module.load_state_dict(self._weights, strict=False)
        self._weights = None

    def _continue_loop(self, trainer: Any) -> None:
        """Restore what a new `fit` has reset: the count of batches, the last metrics, and the gradients."""
        trainer.fit_loop.epoch_loop.batch_progress.total.load_state_dict(self.progress["batches"])
        trainer.callback_metrics.update(self.progress["metrics"])
        for name, weight in self._module.named_parameters():
            if name in self.progress["gradients"]:
                weight.grad = self.progress["gradients"][name].to(weight.device, copy=True)

    def _further_progress(self, trainer: Any, callbacks: Sequence[Any]) -> dict[str, Any]:
        """Return the state that `progress_of` lacks for a resume, and an `id` of this state."""
        module = self._module
        averages = []
        for callback in self._averaging(callbacks):
            checkpoint: dict[str, Any] = {"state_dict": {}}
            callback.on_save_checkpoint(trainer, module, checkpoint)
            averages.append(checkpoint)
        gradients = {}
        if not module.automatic_optimization:  # it may accumulate them across the end of an epoch
            weights = module.named_parameters()
            gradients = {name: weight.grad.detach() for name, weight in weights if weight.grad is not None}
        return {
            "id": uuid4().hex,
            "batches": trainer.fit_loop.epoch_loop.batch_progress.total.state_dict(),
            "metrics": {
                name: torch.as_tensor(value).detach().cpu()
                for name, value in trainer.callback_metrics.items()
            },
            "gradients": gradients,
            "groups": self._groups,
            "frozen": [name for name, weight in module.named_parameters() if not weight.requires_grad],
            "tracks_statistics": {
                name: layer.track_running_stats
                for name, layer in module.named_modules()
                if hasattr(layer, "track_running_stats")
            },
            "held": {name: held.state_dict() for name, held in held_objects(trainer).items()},
            "averages": averages,
        }

    def _averaging(self, callbacks: Sequence[Any]) -> list[Any]:
        """Return the callbacks for weight averaging, whose `state_dict` lacks the average."""
        cls = lightning_package_of(self._module).callbacks.WeightAveraging
        return [callback for callback in callbacks if isinstance(callback, cls)]

    def _note_groups(self, trainer: Any) -> None:
        """Note the names of the parameters that each optimiser trains."""
        names = {weight: name for name, weight in self._module.named_parameters()}
        self._groups = [
            [[names.get(weight) for weight in group["params"]] for group in optimizer.param_groups]
            for optimizer in trainer.optimizers
        ]

    def _regroup(self, trainer: Any, groups: Sequence[GroupNames]) -> None:
        """Let the optimisers train the named parameters.

        The training may have added groups, and a move to some devices replaces the parameters.
        """
        weights = dict(self._module.named_parameters())
        for optimizer, group_names in zip(trainer.optimizers, groups, strict=False):
            own = optimizer.param_groups
            del own[len(group_names) :]
            own += [{"params": []} for _ in group_names[len(own) :]]  # the saved state has their options
            for group, names in zip(own, group_names, strict=True):
                before = list(group["params"])
                group["params"][:] = [
                    weights[name] if name in weights else before[position]
                    for position, name in enumerate(names)
                ]
                for old, new in zip(before, group["params"], strict=False):
                    if old is not new and old in optimizer.state:
                        optimizer.state[new] = optimizer.state.pop(old)


def _renew_optimizer_wrappers(module: Any) -> None:
    """Replace results of `self.optimizers()` in a module's attributes, since they belong to one trainer."""
    wrapper_class = lightning_package_of(module).core.optimizer.LightningOptimizer
    current = {wrapper.optimizer: wrapper for wrapper in leaves(module.optimizers())}

    def renew(value: Any) -> Any:
        return current.get(value.optimizer, value) if isinstance(value, wrapper_class) else value

    attributes = vars(module)
    for name, value in attributes.items():
        if type(value) in (list, tuple) and any(isinstance(each, wrapper_class) for each in value):
            attributes[name] = type(value)(map(renew, value))
        else:
            attributes[name] = renew(value)


def held_objects(trainer: Any) -> dict[str, Any]:
    """Return the optimisers and schedulers in a module's attributes that its trainer does not know."""
    known = [*trainer.optimizers, *(config.scheduler for config in trainer.lr_scheduler_configs)]
    known += leaves(trainer.lightning_module.optimizers())
    return {
        f"{name}.{position}": value
        for name, attribute in vars(trainer.lightning_module).items()
        for position, value in enumerate(leaves(attribute))
        if isinstance(value, Optimizer | LRScheduler) and value not in known
    }
