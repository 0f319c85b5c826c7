"""FedBuff: asynchronous federated learning. The server takes a step whenever its buffer of updates is full.

Nguyen, Malik, Zhan, Yousefpour, Rabbat, Malek, Huba, "Federated Learning with Buffered Asynchronous
Aggregation", AISTATS 2022 (arXiv:2106.06639), algorithms 1 and 2, with the weight 1/sqrt(1 + staleness) for
updates.
"""

from __future__ import annotations

import queue
import random
from collections.abc import Sequence
from typing import Any

import numpy as np

import roleml.essentials as rml
from roleml.library.conductor import Conductor
from roleml.library.data.bases import IterableDataset
from roleml.library.models.bases import TestableModel
from roleml.library.models.entries import Entries
from roleml.library.updates.pipeline import Pipeline

__all__ = ["BufferedServer", "FedBuffConductor", "staleness_weight"]


def staleness_weight(staleness: int) -> float:
    """Return the weight of an update whose model is this many steps old."""
    return float(1 / np.sqrt(1 + staleness))


class BufferedServer(rml.Role):
    """A server that always keeps some clients busy, and never waits for a particular one."""

    model: rml.Element[Any] = rml.Element(TestableModel)
    dataset: rml.Element[Any] = rml.Element(IterableDataset)
    step_completed = rml.Event()

    def __init__(
        self,
        buffer_size: int = 3,
        concurrency: int = 5,
        server_lr: float = 1.0,
        updates: Sequence[Any] = (),
    ) -> None:
        super().__init__()
        self.updates = Pipeline(updates, merges=False)  # refuses steps that need rounds, such as noise
        self.buffer_size, self.concurrency, self.server_lr = buffer_size, concurrency, server_lr
        self.version = 0
        self.untrained: dict[str, Any] = {}  # such as the statistics of batch normalisation
        self.stalenesses: list[int] = []
        self.arrivals: queue.SimpleQueue[tuple[rml.RoleInstanceID, int, Any, Any]] = queue.SimpleQueue()

    @rml.Task(expand=True)
    def run(self, _: rml.RoleInstanceID, num_steps: int) -> dict[str, Any]:
        self.untrained = Entries.of(self.model(), tied=False).untrained(self.model().get_params())
        idle = sorted(self.ctx.relationships.get_relationship_view("client"))
        random.shuffle(idle)
        for client in [idle.pop() for _ in range(self.concurrency)]:
            self.begin(client)
        result: dict[str, Any] = {}
        while self.version < num_steps:
            self.apply(self.fill_buffer(idle))
            result = self.model().test(self.dataset())
            self.logger.info("step %d test result is: %s", self.version, result)
            self.step_completed.emit(args={"step": self.version, "result": result})
        return {"rounds": num_steps, **result, "max_staleness": max(self.stalenesses)}

    def fill_buffer(self, idle: list[rml.RoleInstanceID]) -> list[tuple[float, Any]]:
        """Wait for the next updates, and return them with their weights. Replace each client that returns."""
        buffer: list[tuple[float, Any]] = []
        while len(buffer) < self.buffer_size:
            client, version, sent, task = self.arrivals.get()
            idle.insert(random.randrange(len(idle) + 1), client)
            self.begin(idle.pop())
            if failure := task.exception():
                self.logger.warning("%s is left out: %s", client, failure)
                continue
            self.stalenesses.append(self.version - version)
            trained = self.updates.unpack(task.result(), sent, self, client)
            if self.untrained:  # they become a mean, since an old change can make a variance negative
                now = self.model().get_params()
                sent = {**sent, **{name: now[name] for name in self.untrained}}
            update = {name: sent[name] - trained[name] for name in sent}
            buffer.append((staleness_weight(self.stalenesses[-1]), update))
        return buffer

    def begin(self, client: rml.RoleInstanceID) -> None:
        version, sent = self.version, self.model().get_params()
        task = self.call_task(
            client, "train", {"updates": self.updates.request(self.untrained)}, {"update": sent}
        )
        task.add_done_callback(lambda done: self.arrivals.put((client, version, sent, done)))

    def apply(self, buffer: list[tuple[float, Any]]) -> None:
        model = self.model().get_params()
        for weight, update in buffer:
            for name in model:
                lr = 1.0 if name in self.untrained else self.server_lr
                model[name] = model[name] - lr * weight * update[name] / len(buffer)
        self.model().set_params(model)
        self.version += 1


class FedBuffConductor(Conductor):
    def __init__(self) -> None:
        super().__init__("FedBuff")
        self.cli.add_command("start", self.start, expand_arguments=True)

    def start(self, num_steps: int = 40) -> Any:
        """Train, and wait for the result."""
        return self.call_task("server", "run", {"num_steps": num_steps}).result()
