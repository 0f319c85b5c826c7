"""The base class of torch models, with their module, optimiser, loss, device and parameters."""

from __future__ import annotations

import inspect
import logging
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.core.advisories import OptionalSearch
from roleml.core.logs import warn_once
from roleml.library.declarations import declared, may_use_device_anywhere
from roleml.library.models.arrays import leaves, named
from roleml.library.models.bases import Kind
from roleml.library.models.optimizers import BASE_LR, options_for_group
from roleml.library.models.torch.attributes import Part, deep_copy, parts_in, restore, save
from roleml.library.models.torch.copy_on_write import unmap_shared_pages
from roleml.library.models.torch.devices import choose_device, is_accelerator, move, using_device
from roleml.library.models.torch.entry_kinds import module_kinds, origins
from roleml.library.models.torch.frozen import FrozenRecord, FrozenWeights
from roleml.library.models.torch.loss_terms import expecting_term
from roleml.library.models.torch.memory import (
    FreeableModel,
    clear_optimizer,
    copy_optimizer_state,
    load_optimizer_state,
)
from roleml.library.models.torch.normalisation import fixed_buffers
from roleml.library.models.torch.residence import Residence, add_turns
from roleml.library.models.torch.step_hooks import StepHooks
from roleml.library.models.turns import RESIDENCE, offloads_idle_models
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import nearest

logger = logging.getLogger("roleml.models")

# torch has one random generator per process, so models with a seed are built one after the other
_SEEDED_BUILD = threading.Lock()


#: attributes that are saved with the module and the optimiser, or belong to the configuration
_BUILT_IN_ATTRIBUTES = frozenset(
    {"_module", "_dropped", "optimizer", "device", "copy_on_get_params", "skip_frozen", RESIDENCE}
)
_FROZEN_RECORD = "_SimpleTorchModel__frozen_record"


class SimpleTorchModel(FreeableModel, ABC):
    """A module with its optimiser and loss. A subclass creates them in `build_model`.

    All further keyword arguments of the constructor are passed to `build_model`.

    In a simulation, a model is on its GPU only during `build_model`, `train`, `test`, `scores` and the
    methods for gradients, and waits on the CPU in between. The attribute `device` says where the module is.
    """

    params_are_state_dict = True
    """True if `get_params` returns the entries of the module's state dict, under their own names."""
    allows_views = True
    """True if the result of `params_in_place` may replace that of `get_params`, also for `set_params`."""

    def __init__(
        self,
        device: str | torch.device | None = None,
        num_threads: int | None = None,
        copy_on_get_params: bool = True,
        seed: int | None = None,
        skip_frozen: bool = False,
        **options: Any,
    ) -> None:
        """Build the module, the optimiser and the loss with `build_model`, and move them to the device.

        Args:
            device: a torch device, or `auto` for the accelerator of this machine: see `choose_device`. By
                default, this is the environment variable `ROLEML_DEVICE`, or else the CPU.
            num_threads: the number of threads that torch uses, in the whole process.
            copy_on_get_params: with False, `get_params` returns the model's own tensors. This saves a copy,
                but is only safe if the model is not trained while the receiver reads them.
            seed: the seed for the initial weights. It has no effect on torch's global generator.
            skip_frozen: leave out parameters that are not trained (`requires_grad=False`) wherever parameters
                are read or replaced, so that they do not travel. All copies of the model need the same ones.
                A frozen parameter that a round changes or unfreezes is included from then on.
        """
        if num_threads is not None:
            torch.set_num_threads(num_threads)
        self._dropped = {}
        self.__frozen_record = FrozenRecord()
        self.device = choose_device(device)
        self.copy_on_get_params = copy_on_get_params
        self.skip_frozen = skip_frozen
        with using_device(self.device):
            self.__build(seed, options)
            if is_accelerator(self.device):
                offloads = offloads_idle_models() and not may_use_device_anywhere(type(self))
                self.__residence = Residence(self.device, offloads)
                if offloads:
                    self.__residence.offload(self)

    def __build(self, seed: int | None, options: Mapping[str, Any]) -> None:
        """Call `build_model`, and move its results to the device."""
        if seed is None:
            self.module, self.optimizer, self.criterion = self.build_model(**options)
        else:
            with _SEEDED_BUILD, torch.random.fork_rng(devices=[]):
                torch.default_generator.manual_seed(seed)  # a hundred times as fast: no accelerators
                self.module, self.optimizer, self.criterion = self.build_model(**options)
        move(self.module, self.device, loss=self.criterion, optimizers=self._optimizers_to_move())
        unmap_shared_pages(self.module.parameters())  # a trial has read them

    def _optimizers_to_move(self) -> list[Optimizer]:
        """Return the optimisers that follow the module to another device."""
        return [value for value in leaves(vars(self)) if isinstance(value, Optimizer)]

    def _forget_optimizer_state(self) -> None:
        """Clear the momentum and all other state of the model's optimisers."""
        for optimizer in leaves(vars(self)):
            if isinstance(optimizer, Optimizer):
                clear_optimizer(optimizer)

    @contextmanager
    def _fine_tuning(self) -> Iterator[None]:
        """After a fine-tuning, restore what `state_dict` lacks: gradients, frozen flags and layers' modes."""
        weights = [(weight, weight.requires_grad, weight.grad) for weight in self._module.parameters()]
        modes = {layer: layer.training for layer in self._module.modules()}
        self._module.zero_grad()
        try:
            yield
        finally:
            for weight, is_trained, gradient in weights:
                weight.requires_grad_(is_trained)
                weight.grad = None if gradient is None else gradient.to(weight.device)
            for layer, is_training in modes.items():
                layer.training = is_training

    def _weights_of_all_clients(self) -> Iterable[torch.Tensor]:
        """Return the frozen weights that the models of a process share, and that stay on the accelerator."""
        return ()

    def __init_subclass__(cls, **options: Any) -> None:
        """Give a subclass turns on its accelerator, and a signature with the options of `build_model`."""
        super().__init_subclass__(**options)
        add_turns(cls)
        # editors and `roleml check` see exactly the options that `build_model` accepts
        cls.__signature__ = _constructor_signature(cls)  # type: ignore[attr-defined]  # for inspect

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        """Restore a pickled model. Those of earlier versions lack some attributes."""
        attributes = {"_module" if name == "module" else name: value for name, value in state.items()}
        self.__dict__.update(
            {"_dropped": {}, "skip_frozen": False, _FROZEN_RECORD: FrozenRecord(), **attributes}
        )

    @abstractmethod
    def build_model(self, **options: Any) -> tuple[nn.Module, Optimizer, nn.Module]:
        """Return the module, an optimiser of its parameters, and the loss, all on the CPU."""

    def get_params(self) -> dict[str, Any]:
        """Return the module's state dict: parameters, buffers, and extra state, which may be any value.

        Tied weights are in it under each of their names.
        """
        state = self._params_of(self.module)
        if self.copy_on_get_params:
            return {name: deep_copy(value) for name, value in state.items()}
        return state

    def params_in_place(self) -> Any:
        """Return the parameters like `get_params`, but as the model's own tensors where possible."""
        if not declared(self, "params_are_state_dict"):
            return self.get_params()
        return self._params_of(self.module, keep_vars=True)

    def param_kinds(self) -> dict[str, Kind]:
        """Map each name in `get_params()` to "trained", "statistics", "other" or "tied".

        `bases.ParametersDescribed` defines these categories.
        """
        if not declared(self, "params_are_state_dict"):  # it may use other names
            return {name: origin.kind for name, origin in origins(self, named(self.get_params())).items()}
        kinds = module_kinds(self._module)
        record = self.__frozen_record
        for name in (record.changing | record.frozen_later) & kinds.keys():
            if kinds[name] != "tied":  # an entry keeps the kind that it had at the start
                if name in record.changing:
                    kinds[name] = "other"
                else:
                    kinds[name] = "trained"
        return {name: kinds[name] for name in self._params_of(self._module, keep_vars=True)}

    def set_params(self, params: Mapping[str, Any]) -> None:
        """Copy values into the module. They may be on another device. The optimiser keeps its state.

        Tied weights need only one of their names.
        """
        if self._dropped or self.skip_frozen:
            params = self._view_frozen_weights().prepare_to_load(self._with_tied(params))
            self._allocate(params)
        if self.skip_frozen:
            mismatched = self._params_of(self.module).keys() ^ params.keys()
            if mismatched:
                raise KeyError(
                    f"the parameters differ from the ones that the model trains: {sorted(mismatched)}"
                )
        incompatible_keys = self.module.load_state_dict(params, strict=False)
        if any(incompatible_keys) and not self.skip_frozen:
            # this raises torch's error, unless only second names of tied weights were missing
            self.module.load_state_dict(self._with_tied(params))

    def update_params(self, params: Mapping[str, Any]) -> None:
        """Copy values for some parameters into the module. The others keep their values."""
        new = self._with_tied(params)
        replaces_all_dropped = self._dropped.keys() <= new.keys()
        if self._dropped and replaces_all_dropped:
            current = deep_copy(self._params_in_memory())
        else:
            current = self.get_params()
        self.set_params({**params, **{name: new.get(name, value) for name, value in current.items()}})

    def saved_parts(self) -> Mapping[str, Any]:
        """Return the attributes that a checkpoint stores besides the module and the optimiser, by name.

        By default, these are all other attributes. A checkpoint skips functions, and can store:

        - objects with `state_dict` and `load_state_dict`, such as a scheduler;
        - random generators;
        - plain data, such as numbers, strings, arrays and tensors;
        - lists, tuples and dicts of the above.
        """
        return {
            name: value
            for name, value in vars(self).items()
            if name not in _BUILT_IN_ATTRIBUTES and name != _FROZEN_RECORD
        }

    def state_dict(self) -> dict[str, Any]:
        """Return a checkpoint: copies of the states of the module, the optimiser and other attributes."""
        module = self._params_in_memory()
        dropped = list(self._dropped)
        parts = save(self._parts(), type(self).__qualname__)
        optimizer = self.optimizer.state_dict()
        state = {
            "module": deep_copy(module),
            "dropped": dropped,
            "optimizer": copy_optimizer_state(optimizer),
            "parts": deep_copy(parts),
        }
        frozen = self._view_frozen_weights().state_dict(self.optimizer)
        if frozen:
            state["frozen"] = frozen
        return state

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the module, the optimiser and other attributes from a checkpoint of any version."""
        module = state_dict["module"]
        dropped = state_dict.get("dropped")
        if dropped:
            self._drop(dropped)
            module = self._view_frozen_weights().prepare_to_load(module, without=dropped)
            self._allocate(module)
            self._module.load_state_dict(module, strict=False)
        else:
            self.set_params(module)
        frozen = self._view_frozen_weights()
        frozen.load_state_dict(state_dict.get("frozen", {}), self.optimizer, state_dict["optimizer"])
        load_optimizer_state(self.optimizer, state_dict["optimizer"])
        saved = state_dict.get("parts")
        for name, part in (saved or {}).items():
            if "data" in part and "." not in name:
                self.__dict__.setdefault(name, None)  # the training may have created it
        restore(self._parts(), saved, type(self).__qualname__, self.device)

    def _parts(self) -> Iterator[Part]:
        """Yield a reader and writer (`Part`) for each extra attribute to checkpoint, such as a scheduler."""
        saved_elsewhere = {
            id(value) for value in (*self._tensors_by_name().values(), self._module, self.optimizer)
        }
        return parts_in(self.saved_parts(), partial(setattr, self), saved_elsewhere)

    def _with_tied(self, params: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return `params` with the values of tied weights under each of their names."""
        tensors = self._tensors_by_name()
        values_by_id = {id(tensors[name]): value for name, value in params.items() if name in tensors}
        missing = {
            name: values_by_id[id(tensor)]
            for name, tensor in tensors.items()
            if name not in params and id(tensor) in values_by_id
        }
        if missing:
            return {**params, **missing}
        return params

    def _params_in_memory(self) -> dict[str, Any]:
        """Return the parameters by name, except those that `free` has discarded to save memory."""
        params = self._params_of(self._module)
        return {name: value for name, value in params.items() if name not in self._dropped}

    def _params_of(self, module: nn.Module, *, keep_vars: bool = False) -> dict[str, Any]:
        """Return `module.state_dict()`, without the frozen parameters that `skip_frozen` omits."""
        state = module.state_dict(keep_vars=keep_vars)
        for name in FrozenWeights(module, self.__frozen_record, skips=self.skip_frozen).skipped():
            state.pop(name, None)
        return state

    def _view_frozen_weights(self) -> FrozenWeights:
        """Return an object that tracks which of the module's parameters are frozen, and which changed.

        Other modules of the library get it through `frozen_weights_of`.
        """
        return FrozenWeights(self._module, self.__frozen_record, skips=self.skip_frozen)

    @contextmanager
    def hooked(
        self,
        *,
        loss_term: Callable[[Mapping[str, torch.Tensor]], torch.Tensor] | None = None,
        correct: Callable[[Mapping[str, torch.Tensor]], None] | None = None,
        keep_graph: bool = False,
    ) -> Iterator[None]:
        """Add a loss term or modify the gradients before each optimiser step, within the context.

        `loss_term` gets the parameters by name, and returns a term that is added to the loss. `correct` gets
        the gradients by name, and may modify them in place.

        This works with any training that uses `optimizer`, also with a closure or a `GradScaler`: see
        `StepHooks`. Parameters without a gradient are left out.
        With `keep_graph`, `loss_term` can use outputs of layers, if `default_xy_train` trains the module.
        """
        with (
            StepHooks(self.module, loss_term, correct).attached(self.optimizer),
            expecting_term(self.optimizer) if keep_graph else nullcontext(),
        ):
            yield

    @contextmanager
    def fixed_statistics(self) -> Iterator[None]:
        """Freeze running statistics, such as the means of batch normalisation, within the context.

        Within the context, each layer that has a floating-point buffer in the state dict stays in evaluation
        mode, whatever the training does. So the layer is trained as it is used later, and its statistics tell
        nothing about the data. Layers inside it are not affected, such as a dropout beside a positional
        encoding.
        """
        buffers = [tensor for tensor in self._tensors_by_name().values() if tensor.is_floating_point()]
        with fixed_buffers(self.module, buffers):
            yield

    @contextmanager
    def adjusted(self, **options: Any) -> Iterator[None]:
        """Change options of the optimiser, such as `lr`, within the context. Unknown options are ignored."""
        groups = list(self.optimizer.param_groups)  # the training may add a group
        warn_of_misspelt(options.keys() - groups[0].keys(), groups[0])
        before = [{name: group[name] for name in options if name in group} for group in groups]
        for group, old_values in zip(groups, before, strict=True):
            own = options_for_group(options, group.get("lr"))
            group.update({name: own[name] for name in old_values})
        try:
            yield
        finally:
            for group, old_values in zip(groups, before, strict=True):
                group.update(old_values)


add_turns(SimpleTorchModel)


@OptionalSearch("the options of the optimiser")
def warn_of_misspelt(unknown: Iterable[str], known: Iterable[str]) -> None:
    """Log a "did you mean" warning for each `unknown` optimiser option that resembles a `known` one."""
    for name in unknown:
        suggestion = nearest(name, sorted(known))
        if suggestion and name != BASE_LR:
            warn_once(logger, f"the optimiser has no option {name!r}; did you mean {suggestion!r}?")


def _constructor_signature(cls: type[SimpleTorchModel]) -> inspect.Signature:
    """Return a model class's constructor signature, with `**options` expanded to those of `build_model`.

    A class that defines its own `__init__` keeps the signature of that method.
    """
    parameters = list(signature_of(cls.__init__).parameters.values())[1:]
    if cls.__init__ is not SimpleTorchModel.__init__:
        return inspect.Signature(parameters)
    parameters = parameters[:-1]
    taken = {parameter.name for parameter in parameters}
    for option in list(signature_of(cls.build_model).parameters.values())[1:]:
        if option.kind is option.VAR_POSITIONAL or option.name in taken:
            continue
        if option.kind is not option.VAR_KEYWORD:
            option = option.replace(kind=option.KEYWORD_ONLY)
        parameters.append(option)
    return inspect.Signature(parameters)
