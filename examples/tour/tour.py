"""The roles that docs/deploy/broker.md follows through RabbitMQ. They run until you stop them."""

from __future__ import annotations

import threading
import time

import roleml.essentials as rml

#: the time that a trainer pretends to compute
TRAINING_S = 0.2


class Trainer(rml.Role):
    """A role with each kind of channel. Its model is one number, which it moves towards its target."""

    trained = rml.Event()

    def __init__(self, target: float) -> None:
        super().__init__()
        self.target = target

    @rml.Service(expand=True)
    def get_target(self, caller: rml.RoleInstanceID) -> float:
        return self.target

    @rml.Task(expand=True)
    def train(self, caller: rml.RoleInstanceID, number: int, weight: float) -> float:
        time.sleep(TRAINING_S)
        self.trained.emit({"number": number, "milestone": number % 50 == 0})
        return (weight + self.target) / 2


class Server(rml.Role, rml.Runnable):
    """A server that waits for all trainers in each round, so one missing trainer stalls the run."""

    needs_no_checkpoint = True

    def __init__(self) -> None:
        super().__init__()
        self.stopping = threading.Event()
        self.heard: dict[rml.RoleInstanceID, int] = {}

    def run(self) -> None:
        weight, number = 0.0, 0
        while not self.stopping.is_set():
            number += 1
            trainers = self.ctx.members("trainer")
            tasks = self.call_task_group(trainers, "train", {"number": number, "weight": weight})
            weight = sum(task.result() for task in tasks.values()) / len(tasks)

    def stop(self) -> None:
        self.stopping.set()

    @rml.EventHandler("trainer", "trained", expand=True)
    def on_trained(self, trainer: rml.RoleInstanceID, number: int) -> None:
        self.heard[trainer] = number


class Monitor(rml.Role):
    """A subscriber with a condition, which gets only every fiftieth event of a trainer."""

    @rml.EventHandler("trainer", "trained", conditions={"milestone": True}, expand=True)
    def on_milestone(self, trainer: rml.RoleInstanceID, number: int) -> None:
        print(f"{trainer} has finished round {number}", flush=True)
