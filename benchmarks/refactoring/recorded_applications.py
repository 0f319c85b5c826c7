"""The applications of plain roles that `same_results.py` records, with their configurations."""

from __future__ import annotations

import random
import time
from collections.abc import Iterable
from typing import Any

import numpy as np

import roleml
import roleml.essentials as rml
from roleml.library.mergers import WeightedArrayDictAverager
from roleml.library.models import TestableModel, TrainableModel
from roleml.library.peers import PeerGroup

CLIENTS = 3


class Trainer(rml.Role):
    model = rml.Element(TrainableModel)
    dataset = rml.Element(Iterable)

    @rml.Task(expand=True)
    def train(self, caller: rml.RoleInstanceID, params: Any) -> Any:
        self.model().set_params(params)
        self.model().train(self.dataset())
        return self.model().get_params()


class Averager(rml.Role):
    """A server that averages the models of its trainers."""

    model = rml.Element(TestableModel)
    dataset = rml.Element(Iterable)
    metrics = rml.Metrics()

    @rml.Task(expand=True)
    def begin(self, caller: rml.RoleInstanceID) -> dict[str, Any]:
        clients = sorted(self.ctx.members("client"))
        for step in range(3):
            tasks = self.call_task_group(clients, "train", payloads={"params": self.model().get_params()})
            merger = WeightedArrayDictAverager({client: 1 + rank for rank, client in enumerate(clients)})
            for client in clients:
                merger.push(client, tasks[client].result())
            self.model().set_params(merger.merge())
            self.metrics.log(step, **self.model().test(self.dataset()))
        return {name: float(array.sum()) for name, array in self.model().get_params().items()}


class Echo(rml.Role):
    @rml.Service(expand=True)
    def echo(self, caller: rml.RoleInstanceID, value: Any) -> Any:
        self.require(value is not None, "there is no value")
        return value

    @rml.Service(expand=True)
    def divide(self, caller: rml.RoleInstanceID, value: int) -> float:
        return 1 / value


class Caller(rml.Role):
    """A role that reports the values and the types of errors that its calls give."""

    @rml.Task(expand=True)
    def begin(self, caller: rml.RoleInstanceID) -> list[str]:
        values = [(1, [2.5]), {3: b"x"}, {4}, 2**70, np.float32(0.1), np.eye(2, dtype=np.int8), self.id, None]
        calls = [*(("echo", value) for value in values), ("divide", 0), ("missing", 0)]
        client = min(self.ctx.members("client"))
        answers = []
        for channel, value in calls:
            try:
                answers.append(repr(self.call(client, channel, payloads={"value": value})))
            except (rml.CallerError, rml.HandlerError, rml.ChannelNotFoundError) as error:
                answers.append(type(error).__name__)
        return answers


class Sensor(rml.Role):
    """A role that emits events at random times."""

    measured = rml.Event()

    @rml.Task(expand=True)
    def work(self, caller: rml.RoleInstanceID) -> None:
        generator = random.Random(f"{self.ctx.seed}/{self.id}")
        for _ in range(4):
            time.sleep(generator.uniform(1, 60))
            self.measured.emit({"value": generator.random()})
        time.sleep(1)  # on the virtual clock, the last event is handled meanwhile


class Member(PeerGroup):
    """A peer that adds up the means of the group's random numbers."""

    @rml.Task(expand=True)
    def work(self, caller: rml.RoleInstanceID) -> float:
        generator = random.Random(f"{self.ctx.seed}/{self.id}")
        with self.taking_part({"round": 0, "total": 0.0}):
            while self.state["round"] < 3:
                self.all_reduce({"x": np.full(5, generator.random())}, self.next_state)
        return self.state["total"]

    def next_state(self, mean: Any) -> dict[str, Any]:
        return {"round": self.state["round"] + 1, "total": self.state["total"] + float(mean["x"].sum())}


class Starter(rml.Role):
    """A role that lets all clients work, and returns their results.

    Args:
        package: the file of the recorded package, which the process of the virtual clock must also import.
    """

    def __init__(self, package: str) -> None:
        super().__init__()
        if roleml.__file__ != package:
            raise RuntimeError(f"the virtual clock has imported {roleml.__file__} instead of {package}")

    @rml.Task(expand=True)
    def begin(self, caller: rml.RoleInstanceID) -> dict[str, Any]:
        tasks = self.call_task_group(self.ctx.members("client"), "work")
        return {str(client): task.result() for client, task in tasks.items()}


class Listener(Starter):
    metrics = rml.Metrics()
    received = 0

    @rml.EventHandler("client", "measured", expand=True)
    def on_measured(self, source: rml.RoleInstanceID, value: float) -> None:
        self.received += 1
        self.metrics.log(self.received, value=value)


def configure_role(role: type[rml.Role], **keys: Any) -> dict[str, Any]:
    return {"class": f"{__name__}.{role.__name__}", **keys}


def configure_run(server: dict[str, Any], client: dict[str, Any], clock: str = "real") -> dict[str, Any]:
    """Return the configuration of a server and its clients, whose result is that of the task `begin`."""
    return {
        "profiles": [{"name": "server"}, {"name": "client", "count": CLIENTS}],
        "roles": {"server": {"server": server}, "client.*": {"client": client}},
        "relationship_rules": {
            "server": {"client": "client.*/client"},
            "client.*": {"peer": "client.*/client"},
            "conductor": {"server": "server/server"},
        },
        "experiment": {"commands": ["call server begin"], "seed": 1, "clock": clock},
    }


def list_applications() -> dict[str, dict[str, Any]]:
    """Return the configuration of each application by its name."""

    def with_digits(role: type[rml.Role], **arguments: Any) -> dict[str, Any]:
        dataset = {"constructor": "digits", "constructor_args": arguments}
        return configure_role(role, impl={"model": {"class": "mlp"}, "dataset": dataset})

    trainer = with_digits(Trainer, client=f"$c[0-{CLIENTS - 1}]", clients=CLIENTS)
    starter = configure_role(Starter, options={"package": roleml.__file__})
    listener = configure_role(Listener, options={"package": roleml.__file__})
    member = configure_role(Member, options={"quorum": CLIENTS}, callers=["server", "client.*"])
    return {
        "application/averaging": configure_run(with_digits(Averager, part="test"), trainer),
        "application/services": configure_run(configure_role(Caller), configure_role(Echo)),
        "application/events": configure_run(listener, configure_role(Sensor), "virtual"),
        "application/all-reduce": configure_run(starter, member, "virtual"),
    }
