"""Training the models of several clients as one computation, in simulations with the setting `batch`.

The handlers of several clients call `train` at about the same time, and one thread trains for all of them.
Each client has its own data and optimiser, as without batching. Only the gradients are computed at once.
"""

from __future__ import annotations

import io
import logging
import pickle
import threading
from collections import defaultdict
from collections.abc import Callable, Generator, Hashable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from types import FunctionType
from typing import Any

import torch
from torch import nn
from torch.func import functional_call, vmap
from torch.optim import Optimizer

from roleml.core.logs import warn_once
from roleml.core.role.helpers import check_cancelled
from roleml.library.models.torch.batches import MeanLoss, as_batch, clear_gradients, loss_of
from roleml.library.models.torch.loss_terms import backward
from roleml.library.models.torch.normalisation import norms_of_one
from roleml.shared.executors import shared_pool, waiting

__all__ = ["Batching", "batching", "pays"]

logger = logging.getLogger("roleml.simulation")

Tensors = dict[str, torch.Tensor]

#: On the CPU, stacking the parameters of a larger model takes more time than it saves.
MOST_PARAMETERS = 1_000_000


def pays(module: nn.Module) -> bool:
    """Tell whether training such modules together saves time. If not, the log says so once."""
    known = (each for each in module.parameters() if not isinstance(each, nn.UninitializedParameter))
    if sum(each.numel() for each in known if each.is_cpu) <= MOST_PARAMETERS:
        return True
    name = type(module).__qualname__
    warn_once(logger, f"models with a {name} are trained one after the other: for their size, that is faster")
    return False


class _WithLoss(nn.Module):
    """A module that returns the loss of a batch."""

    def __init__(self, module: nn.Module, criterion: nn.Module) -> None:
        super().__init__()
        self.module, self.criterion = module, criterion

    def forward(self, x: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
        return loss_of(self.module, self.criterion, x, y)[0]


class _Structure(pickle.Pickler):
    """A pickler that writes a module without the values of its parameters and buffers."""

    def __init__(self, file: io.BytesIO, module: nn.Module) -> None:
        super().__init__(file)
        self._values = {id(value) for value in (*module.parameters(), *module.buffers())}

    def persistent_id(self, part: Any) -> Any:
        if id(part) in self._values:
            return tuple(part.shape), part.dtype, str(part.device), part.requires_grad
        return id(part) if isinstance(part, type | FunctionType) else None  # pickle refuses local ones


class _Epoch:
    """One pass of a client's model over its data."""

    def __init__(
        self,
        module: nn.Module,
        optimizer: Optimizer,
        criterion: nn.Module,
        data: Iterable[tuple[Any, Any]],
        device: torch.device | str,
    ) -> None:
        self.module = _WithLoss(module, criterion)
        #: equal for modules that differ only in the values of their parameters and buffers
        self.structure: Hashable = None
        #: the metrics, or the error that ended the epoch
        self.outcome: Future[dict[str, float]] = Future()
        self.x = self.y = torch.empty(0)
        #: the loss of the batch `x`, `y`, if the gradients are known
        self.loss: float | None = None
        self._steps = self._train(optimizer, data, device)
        self._context = copy_context()  # tells whether the client's task was cancelled

    def advance(self) -> None:
        """Make the step for the current batch, and read the next one. This may end the epoch."""
        try:
            self._context.run(next, self._steps)
        except StopIteration as end:
            self.outcome.set_result(end.value)
        except BaseException as error:  # noqa: BLE001  # the client's handler raises it, and the others go on
            self.outcome.set_exception(error)

    def _train(
        self, optimizer: Optimizer, data: Iterable[tuple[Any, Any]], device: torch.device | str
    ) -> Generator[None, None, dict[str, float]]:
        module, criterion = self.module.module, self.module.criterion
        module.train()
        mean, before = MeanLoss(criterion), None
        for x, y in data:
            check_cancelled()
            if not len(y):
                continue
            self.x, self.y = as_batch(module, criterion, x, y, device)
            self.loss, labels = None, self.y
            clear_gradients(optimizer)
            yield  # `_compute_together` may find the gradients meanwhile
            if self.loss is None:
                clear_gradients(optimizer)  # it may have failed halfway
                loss, labels = loss_of(module, criterion, self.x, self.y, before)
                backward(loss, optimizer)
                self.loss = float(loss.item())
                del loss  # with its graph, before the next one is built
            optimizer.step()
            mean.add(self.loss, labels)
            before = self.x, self.y
        return mean.metrics()


class Batching:
    """Trains models of this process at once: up to `batch` of the shared pool."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._gathered: list[_Epoch] = []
        self._warned: set[type] = set()

    def train(self, *arguments: Any) -> dict[str, float]:
        """Train like `default_xy_train`, together with other handlers that call this at about the same time.

        Training begins when so many models are here, or when all tasks that were queued before have begun.
        """
        epoch, threads = _Epoch(*arguments), torch.get_num_threads()
        epoch.advance()
        if epoch.outcome.done():
            return epoch.outcome.result()
        self._attempt(_describe, [epoch])
        with self._lock:
            self._gathered.append(epoch)
            number = len(self._gathered)
            epochs = self._take() if number == shared_pool().batch else []
        if epochs:
            self._train(epochs)
        elif number == 1:
            shared_pool().compute(partial(self._train_gathered, threads))
        with waiting():
            return epoch.outcome.result()

    def _take(self) -> list[_Epoch]:
        epochs, self._gathered = self._gathered, []
        return epochs

    def _train_gathered(self, threads: int) -> None:
        """Train all models that are here, with as many threads of torch as their handlers use."""
        torch.set_num_threads(threads)
        with self._lock:
            epochs = self._take()
        self._train(epochs)

    def _train(self, epochs: Sequence[_Epoch]) -> None:
        while epochs := [each for each in epochs if not each.outcome.done()]:
            alike = defaultdict(list)
            for each in epochs:
                alike[each.structure, each.x.shape, each.x.dtype, each.y.shape, each.y.dtype].append(each)
            for group in alike.values():
                if len(group) > 1 and not norms_of_one(group[0].module, group[0].x):
                    self._attempt(_compute_together, group)
            for each in epochs:
                each.advance()

    def _attempt(self, work: Callable[[Sequence[_Epoch]], None], epochs: Sequence[_Epoch]) -> None:
        """Do this for epochs with equal modules. After an error, each of them goes on alone."""
        try:
            work(epochs)
        except BaseException as error:  # noqa: BLE001  # if it is a client's, that client will raise it again
            for each in epochs:
                each.structure = id(each)
            cls = type(epochs[0].module.module)
            if cls not in self._warned:
                self._warned.add(cls)
                logger.warning(
                    "models with a %s are trained one after the other: %s", cls.__qualname__, error
                )


def _describe(epochs: Sequence[_Epoch]) -> None:
    """Set the `structure` of epochs."""
    for each in epochs:
        file = io.BytesIO()
        _Structure(file, each.module).dump(each.module)
        each.structure = file.getvalue()


def _compute_together(epochs: Sequence[_Epoch]) -> None:
    """Compute the losses and gradients for the batches of several epochs, which have the same structure."""
    module = epochs[0].module
    params = [dict(each.module.named_parameters()) for each in epochs]
    buffers = [dict(each.module.named_buffers()) for each in epochs]

    def loss_of(params: Tensors, buffers: Tensors, x: torch.Tensor, y: torch.Tensor) -> Any:
        state = {**params, **buffers}
        loss = functional_call(module, state, (x, y))
        return loss, {name: state[name] for name in buffers}

    x, y = torch.stack([each.x for each in epochs]), torch.stack([each.y for each in epochs])
    losses, changed = vmap(loss_of)(_stacked(params), _stacked(buffers), x, y)
    losses.backward(losses.new_ones(len(epochs)))  # through the stacked parameters to those of each model
    for name, values in changed.items():  # such as the running means of BatchNorm
        for state, value in zip(buffers, values, strict=True):
            state[name].copy_(value)
    for each, loss in zip(epochs, losses.tolist(), strict=True):
        each.loss = loss


def _stacked(states: Sequence[Mapping[str, torch.Tensor]]) -> Tensors:
    return {name: torch.stack([state[name] for state in states]) for name in states[0]}


#: trains the models of this process
batching = Batching()
