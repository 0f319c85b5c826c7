"""The clients' work in a run of this process, counted in floating-point operations."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any
from unittest import mock

from torch import nn

from roleml.library.algorithms import Algorithm
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.scoring.single_pass import ScoredTest

LAYERS = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d)
#: layers with weights whose work is negligible: a look-up, or a few operations for each output
CHEAP_LAYERS = (
    *(nn.BatchNorm1d, nn.BatchNorm2d, nn.BatchNorm3d, nn.GroupNorm, nn.LayerNorm),
    *(nn.InstanceNorm1d, nn.InstanceNorm2d, nn.InstanceNorm3d, nn.Embedding, nn.PReLU),
)
#: the methods whose operations do not count: all tests, and the trial of a new model
UNCOUNTED = [(ScoredTest, "run"), (ModuleModel, "build_model")]


class WorkCounter:
    """A counter of the operations in linear and convolutional layers, forward and backward.

    Each client's `personalize_copy` counts once, although it precedes each test.
    """

    def __init__(self) -> None:
        self._caller = threading.current_thread()
        self._has_unknown_layer = False
        self._of_rounds: list[int] = []
        self._of_personal_models: dict[Any, list[int]] = {}
        #: the list that gets the operations of the running code
        self._counts = ContextVar("counts", default=self._of_rounds)

    @property
    def operations(self) -> int:
        """The count, or 0 if it is unknown: another kind of layer with weights has run, such as an LSTM."""
        if self._has_unknown_layer:
            return 0
        return sum(self._of_rounds) + sum(map(sum, self._of_personal_models.values()))

    @contextmanager
    def counting(self, method: type | None) -> Iterator[None]:
        """Count a run within the context. `method` is its algorithm's class, unless that is built in."""
        with ExitStack() as contexts:
            contexts.enter_context(nn.modules.module.register_module_forward_hook(self._count))
            for cls, name in UNCOUNTED:
                contexts.enter_context(self._diverting(cls, name, lambda *_: []))
            if getattr(method, "personalize_copy", None) not in (None, Algorithm.personalize_copy):
                contexts.enter_context(
                    self._diverting(method, "personalize_copy", self._begin_personal_model)
                )
            yield

    def _begin_personal_model(self, local: Any) -> list[int]:
        counts = self._of_personal_models[local.client] = []
        return counts

    def _diverting(self, cls: Any, name: str, choose_list: Callable[..., list[int]]) -> Any:
        """Return a context in which a method's operations go to the list that its arguments choose."""
        original = getattr(cls, name)

        @functools.wraps(original)
        def diverted(instance: Any, *args: Any, **options: Any) -> Any:
            token = self._counts.set(choose_list(*args))
            try:
                return original(instance, *args, **options)
            finally:
                self._counts.reset(token)

        return mock.patch.object(cls, name, diverted)

    def _count(self, layer: nn.Module, inputs: Any, outputs: Any) -> None:
        if threading.current_thread() is self._caller:
            return  # the caller's thread only tries the model, before and after the run
        if not isinstance(layer, LAYERS):
            if _has_own_weights(layer) and not isinstance(layer, CHEAP_LAYERS):
                self._has_unknown_layer = True
            return
        passes = 1
        if outputs.requires_grad:  # the gradients of the weights and of the inputs cost a pass each
            passes += layer.weight.requires_grad + any(each.requires_grad for each in inputs)
        self._counts.get().append(2 * passes * outputs.numel() * layer.weight.shape[1:].numel())


def _has_own_weights(layer: nn.Module) -> bool:
    """Return True if a module has weights that do not belong to one of its inner layers."""
    lists = [each for each in layer.children() if isinstance(each, nn.ParameterList | nn.ParameterDict)]
    return bool(lists or list(layer.parameters(recurse=False)))
