"""FedBuff: asynchronous federated learning. The server takes a step whenever its buffer of updates is full.

Nguyen, Malik, Zhan, Yousefpour, Rabbat, Malek, Huba, "Federated Learning with Buffered Asynchronous
Aggregation", AISTATS 2022 (arXiv:2106.06639), algorithms 1 and 2, with the weight 1/sqrt(1 + staleness) for
updates.
"""

from __future__ import annotations

import math
import random
from collections.abc import Sequence
from typing import Any

import roleml.essentials as rml
from roleml.library.conductor import Conductor
from roleml.library.data import IterableDataset
from roleml.library.mergers import FedAvgM
from roleml.library.models import TestableModel
from roleml.library.rounds import Aggregation, Answers, ClientPool, PartialSum
from roleml.library.updates import Pipeline

__all__ = ["BufferedServer", "FedBuffConductor", "staleness_weight"]


def staleness_weight(staleness: int) -> float:
    """Return the weight of an update whose model is this many steps old."""
    return 1 / math.sqrt(1 + staleness)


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
        self.buffer_size, self.concurrency = buffer_size, concurrency
        self.pool = ClientPool(self, "client")
        self.aggregation = Aggregation(
            self,
            self.pool,
            updates=Pipeline(updates, merges=False),  # refuses steps that need rounds, such as noise
            optimizer=FedAvgM(lr=server_lr, momentum=0),
            weighted=False,
            late_answers=True,
        )
        self.version = 0
        self.given: dict[rml.RoleInstanceID, int] = {}  # the version that each client trains
        self.stalenesses: list[int] = []

    @rml.MemberHandler("client")
    def on_client(self, client: rml.RoleInstanceID, change: rml.MemberChange) -> None:
        self.pool.record(client, change)

    @rml.Task(expand=True)
    def run(self, _: rml.RoleInstanceID, num_steps: int) -> dict[str, Any]:
        result: dict[str, Any] = {}
        with self.pool.calls("train2") as calls:
            while self.version < num_steps:
                buffer = self.aggregation.begin(self.model(), self.version)
                self.fill(buffer, calls)
                self.model().set_params(buffer.next_model())
                self.version += 1
                result = self.model().test(self.dataset())
                self.logger.info("step %d test result is: %s", self.version, result)
                self.step_completed.emit(args={"step": self.version, "result": result})
        return {"rounds": num_steps, **result, "max_staleness": max(self.stalenesses)}

    def fill(self, buffer: PartialSum, calls: Answers) -> None:
        """Add the next updates to the buffer. The older the model of an update is, the less it counts."""
        while buffer.count < self.buffer_size:
            self.keep_busy(buffer, calls)
            if answer := next(calls.until(rml.Deadline()), None):
                staleness = self.version - self.given[answer.client]
                if buffer.add(answer, late_weight=staleness_weight(staleness)):
                    self.stalenesses.append(staleness)
            else:
                self.pool.wait(self.pool.arrivals)  # for a client that is offline

    def keep_busy(self, buffer: PartialSum, calls: Answers) -> None:
        """Give the newest model to idle clients, until `concurrency` clients train."""
        useless, busy = {*buffer.round.failed, *buffer.round.empty}, calls.missing
        if useless >= self.pool.all():
            raise RuntimeError("no client can train: each one has failed, or has no samples")
        idle = [client for client in self.pool.online() if client not in useless and client not in busy]
        chosen = random.sample(idle, min(len(idle), self.concurrency - len(busy)))
        self.given |= dict.fromkeys(chosen, self.version)
        calls.cancel_absent()  # a client that was lost begins again
        calls.ask(buffer.requests(chosen))


class FedBuffConductor(Conductor):
    def __init__(self) -> None:
        super().__init__("FedBuff")
        self.cli.add_command("start", self.start, expand_arguments=True)

    def start(self, num_steps: int = 40) -> Any:
        """Train, and wait for the result."""
        return self.call_task("server", "run", {"num_steps": num_steps}).result()
