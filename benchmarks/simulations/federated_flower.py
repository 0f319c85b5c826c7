"""The tasks of `federated.py` with Flower's server and strategy, and one client in the same process.

Flower's own simulation engine adds Ray to this, so the result is a lower bound of Flower's time.
"""

from __future__ import annotations

import logging
import time
from itertools import islice
from typing import Any

import torch
from flwr.common import Code, FitIns, FitRes, Status, ndarrays_to_parameters, parameters_to_ndarrays
from flwr.server import Server, SimpleClientManager
from flwr.server.strategy import FedAvg
from torch import nn

from benchmarks.simulations.federated import TESTED, Task, new_module, samples_of, selected
from benchmarks.simulations.federated_loop import loss_of, train


def _arrays(module: nn.Module) -> list[Any]:
    return [value.numpy() for value in module.state_dict().values()]


def _load(module: nn.Module, arrays: list[Any]) -> None:
    module.load_state_dict(dict(zip(module.state_dict(), map(torch.from_numpy, arrays), strict=True)))


class Client:
    """The part of a `ClientProxy` that these rounds use."""

    def __init__(self, module: nn.Module, number: int, samples: int) -> None:
        self.cid, self._module, self._data = str(number), module, samples_of(number, samples)

    def fit(self, ins: FitIns, **_: Any) -> FitRes:
        _load(self._module, parameters_to_ndarrays(ins.parameters))
        train(self._module, *self._data)
        update = ndarrays_to_parameters(_arrays(self._module))
        return FitRes(Status(Code.OK, ""), update, len(self._data[1]), {})


class Clients(SimpleClientManager):
    """A manager that selects the clients that RoleML selects."""

    def __init__(self, module: nn.Module, task: Task) -> None:
        super().__init__()
        self._module, self._task, self._numbers = module, task, selected(task)

    def sample(self, *_: Any, **__: Any) -> list[Client]:
        numbers = islice(self._numbers, self._task.per_round)
        return [Client(self._module, number, self._task.samples) for number in numbers]


def simulate(task: Task) -> tuple[float, float]:
    """Return the seconds of the rounds, and the loss of the final model."""
    logging.getLogger("flwr").setLevel(logging.ERROR)
    torch.manual_seed(0)
    module = new_module(task.model)

    def test(_: int, arrays: list[Any], __: Any) -> tuple[float, dict[str, Any]]:
        _load(module, arrays)
        return loss_of(module, *samples_of(0, TESTED)), {}

    first = ndarrays_to_parameters(_arrays(module))
    strategy = FedAvg(fraction_evaluate=0.0, evaluate_fn=test, initial_parameters=first)
    server = Server(client_manager=Clients(module, task), strategy=strategy)
    server.set_max_workers(1)  # the clients share the module
    begin_s = time.perf_counter()
    history, _ = server.fit(task.rounds, timeout=None)
    return time.perf_counter() - begin_s, history.losses_centralized[-1][1]
