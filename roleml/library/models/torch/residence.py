"""The moves of a torch model between its accelerator, where it computes, and the CPU, where it waits.

A simulation has many models for one accelerator. Between its turns, each model is *offloaded* to the CPU. So
its updates, checkpoints and offers to peers are on the CPU too, and any thread may read them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import wraps
from types import FunctionType
from typing import Any

import torch
from torch import nn
from torch.optim import Optimizer

from roleml.library.models.arrays import leaves
from roleml.library.models.torch.aliases import aliases_in
from roleml.library.models.torch.devices import moved_to, using_device
from roleml.library.models.turns import RESIDENCE

_CPU = torch.device("cpu")


class Residence:
    """The accelerator of one `SimpleTorchModel`, whose attribute `device` says where its module is now.

    The methods take the model as an argument, since a cycle of references would delay freeing its memory.
    """

    def __init__(self, device: torch.device, offloads: bool = False) -> None:
        self.device = device
        #: True if the model waits on the CPU between its turns
        self.offloads = offloads
        self._open_turns = 0
        self._is_offloaded = False
        self._has_moved = False
        self._carried: list[dict[str, Any]] = []
        #: each tensor's object on the other side, for devices such as XLA, where none can move in place
        self._twins: dict[torch.Tensor, torch.Tensor | None] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle and copy only the settings."""
        return Residence, (self.device, self.offloads)

    @contextmanager
    def turn(self, model: Any) -> Iterator[None]:
        """Wait for the accelerator, and keep the model on it within the context. Turns may be nested."""
        with using_device(self.device):
            self._open_turns += 1
            self._is_offloaded = False
            try:
                if model.device != self.device:
                    self._move(model, self.device)
                yield
            finally:
                self._open_turns -= 1
                if self.offloads and not self._open_turns:
                    self.offload(model)

    def state_access(self, model: Any) -> AbstractContextManager[None]:
        """Return a context for copying a model's state, of which the loss and the scaler never move."""
        return using_device(self.device)

    def params_access(self, model: Any) -> AbstractContextManager[None]:
        """Return a context for copying a model's parameters. It waits if they may be on the accelerator."""
        if self._is_offloaded and not model.skip_frozen:  # a working model may share the frozen ones
            return nullcontext()
        return using_device(self.device)

    @contextmanager
    def carrying(self, model: Any, tensors: Iterable[dict[str, Any]]) -> Iterator[None]:
        """Keep the values of these dicts on the same device as the model, within the context."""
        before = self._carried
        self._carried = [*before, *tensors]
        try:
            with self.params_access(model):
                self._move_carried(model.device)
            yield
        finally:
            self._carried = before

    def offload(self, model: Any) -> None:
        """Move the model to the CPU, unless that could change its results. Call this within a turn."""
        if _can_move(model):
            self._move(model, _CPU)
            self._is_offloaded = True

    def _move(self, model: Any, device: torch.device) -> None:
        """Move the module with its gradients and optimisers. The loss stays, since models may share it."""
        model.device = device
        shared = set(model._weights_of_all_clients())
        moved: dict[torch.Tensor, torch.Tensor] = {}
        try:
            with torch.inference_mode(False), torch.no_grad():
                for layer, name, tensor in _registered_tensors(model._module):
                    if tensor in shared or tensor.device.type == device.type:
                        continue
                    if tensor not in moved:
                        moved[tensor] = self._move_tensor(tensor, device)
                    if moved[tensor] is not tensor:
                        setattr(layer, name, moved[tensor])
                if not shared:
                    model._module.to(device)  # for layers that move more, such as RNNs and torchmetrics
        finally:  # also if the accelerator had room for only a part
            for optimizer in model._optimizers_to_move():
                _follow_parameters(optimizer, moved)
        self._has_moved = True
        # the user's code may have replaced tensors
        self._twins = {tensor: self._twins[tensor] for tensor in moved.values() if tensor in self._twins}
        self._move_carried(device)

    def _move_carried(self, device: torch.device) -> None:
        for tensors in self._carried:
            tensors.update(moved_to(tensors, device))

    def _move_tensor(self, tensor: torch.Tensor, device: torch.device) -> torch.Tensor:
        """Move a parameter or buffer with its gradient. Return the same object, where torch allows that."""
        values = tensor.detach().to(device)
        # the last step may have computed a buffer, and the first one may be a global tensor of the user
        if not isinstance(tensor, nn.Parameter) and not (tensor.is_leaf and self._has_moved):
            return values
        gradient = moved_to(tensor.grad, device)
        tensor.grad = None
        try:
            tensor.data = values
        except RuntimeError:
            tensor = self._switch_to_twin(tensor, values)
        tensor.grad = gradient
        return tensor

    def _switch_to_twin(self, tensor: torch.Tensor, values: torch.Tensor) -> torch.Tensor:
        """Return the object that stands for `tensor` on the device of `values`, with these values.

        It is the same object in each turn, since the user's own optimiser may refer to it.
        """
        twin = self._twins.pop(tensor, None)
        is_first_offload = twin is None and values.is_cpu
        if twin is None:
            twin = nn.Parameter(values, requires_grad=False) if isinstance(tensor, nn.Parameter) else values
        twin.data = values
        twin.requires_grad_(tensor.requires_grad)
        if is_first_offload:  # the tensor may be the user's, so it is neither kept nor emptied
            self._twins[twin] = None
        else:
            self._twins[twin] = tensor
            if not tensor.is_cpu:
                tensor.data = tensor.new_empty(0)
        return twin


#: for each context of a `Residence`, the methods of a model that run in it
_METHODS = {
    "turn": (
        "train",
        "test",
        "observed_test",
        "scores",
        "outputs",
        "compute_gradients",
        "apply_gradients",
        "try_steps",
        "takes_standardised_targets",
    ),
    "params_access": ("get_params", "set_params", "update_params"),
    "state_access": ("state_dict", "load_state_dict"),
}


def add_turns(cls: type) -> None:
    """Make the methods of a model class, such as `train` and `get_params`, wait for its accelerator."""
    for context, names in _METHODS.items():
        for name in names:
            method = vars(cls).get(name)
            if isinstance(method, FunctionType):
                setattr(cls, name, _with_context(method, context))


def _with_context(method: Callable[..., Any], context: str) -> Callable[..., Any]:
    """Wrap a model's method in a context of its `Residence`, by name, so that any release can unpickle it."""

    @wraps(method)
    def call_in_turn(self: Any, /, *args: Any, **options: Any) -> Any:
        residence = getattr(self, RESIDENCE, None)
        if residence is None:
            return method(self, *args, **options)
        with getattr(residence, context)(self):
            return method(self, *args, **options)

    return call_in_turn


def _can_move(model: Any) -> bool:
    """Return False for quantised weights, views, several devices, and tensors in a model's own attributes."""
    shared = set(model._weights_of_all_clients())
    own = {tensor for _, _, tensor in _registered_tensors(model._module)} - shared
    if any(type(tensor) not in (torch.Tensor, nn.Parameter) for tensor in own):
        return False
    if len({tensor.device for tensor in own} - {_CPU}) > 1 or aliases_in(model._module):
        return False
    known = own | shared | set(_tensors_in(model.criterion))
    return all(tensor.is_cpu or tensor in known for tensor in _tensors_in(model.saved_parts()))


def _tensors_in(values: Any) -> Iterator[torch.Tensor]:
    """Yield the tensors in nested containers, and the parameters and buffers of the modules in them."""
    for value in leaves(values):
        if isinstance(value, nn.Module):
            yield from (*value.parameters(), *value.buffers())
        elif isinstance(value, torch.Tensor):
            yield value


def _registered_tensors(module: nn.Module) -> list[tuple[nn.Module, str, torch.Tensor]]:
    """Return `(layer, name, tensor)` for each parameter and buffer. A tied one occurs under each name."""
    return [
        (layer, name, tensor)
        for layer in module.modules()
        for named in (layer.named_parameters, layer.named_buffers)
        for name, tensor in named(recurse=False, remove_duplicate=False)
    ]


def _follow_parameters(optimizer: Optimizer, moved: dict[torch.Tensor, torch.Tensor]) -> None:
    """Give an optimiser the `moved` parameters, and move the state of each one to its device.

    `load_state_dict` would also convert the types of the state, and replace the groups.
    """
    for group in optimizer.param_groups:
        group["params"][:] = [moved.get(weight, weight) for weight in group["params"]]
    states = {moved.get(weight, weight): state for weight, state in optimizer.state.items()}
    optimizer.state.clear()
    optimizer.state.update(states)
    for group in optimizer.param_groups:
        counts_on_cpu = not (group.get("fused") or group.get("capturable"))
        for weight in group["params"]:
            state = states.get(weight, {})
            for name in state:
                if not (counts_on_cpu and name in ("step", "mu_product")):
                    state[name] = moved_to(state[name], weight.device)
