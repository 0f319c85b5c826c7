"""The plain loop with three properties of RoleML's clients and server, and without its runtime.

Each client has its own model, each update is checked, and the sum does not depend on the order of the
clients. There are no roles, messages, copies, threads, seeds or metrics. So this is a lower bound of the time
of RoleML, as long as it has these properties.
"""

from __future__ import annotations

import time
from collections import defaultdict

import torch
from federated import BATCH, LEARNING_RATE, TESTED, Task, new_module, samples_of, selected
from federated_loop import loss_of
from torch import nn

from roleml.library.mergers.numpy import ArrayDictAverager
from roleml.library.models.parameters import fitted


class Client:
    """A model with its optimiser."""

    def __init__(self, kind: str) -> None:
        self.module = new_module(kind)
        self.parameters = list(self.module.parameters())
        self.optimizer = torch.optim.SGD(self.parameters, lr=LEARNING_RATE)

    def train(self, x: torch.Tensor, y: torch.Tensor) -> None:
        """Train for one epoch."""
        for batch, labels in zip(x.split(BATCH), y.split(BATCH), strict=True):
            torch.autograd.backward(nn.functional.cross_entropy(self.module(batch), labels))
            self.optimizer.step()
            for parameter in self.parameters:  # quicker than `zero_grad`
                parameter.grad = None


def simulate(task: Task) -> tuple[float, float]:
    """Return the seconds of the rounds, and the loss of the final model."""
    torch.manual_seed(0)
    module, clients, loss = new_module(task.model), selected(task), 0.0
    made: dict[int, Client] = defaultdict(lambda: Client(task.model))
    begin_s = time.perf_counter()
    for _ in range(task.rounds):
        model, mean = module.state_dict(), ArrayDictAverager()
        for _ in range(task.per_round):
            own = made[client := next(clients)]
            own.module.load_state_dict(model)
            own.train(*samples_of(client, task.samples))
            mean.push(fitted(own.module.state_dict(), model))
        module.load_state_dict(mean.merge())
        loss = loss_of(module, *samples_of(0, TESTED))
    return time.perf_counter() - begin_s, loss
