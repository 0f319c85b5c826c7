"""Four applications for tests of the order of starting. Each prints what a plain loop also computes."""

from __future__ import annotations

import queue
import re
import sys
from itertools import permutations
from pathlib import Path
from typing import NamedTuple

import yaml

import roleml.essentials as rml

README = Path(__file__).parent.parent / "README.md"
ROUNDS = 3
VALUES = {"a": 1.0, "b": 10.0, "c": 100.0}


def show(role, value):
    sys.stdout.write(f"{role.profile.name} has the result {value}\n")
    sys.stdout.flush()


class Trainer(rml.Role):
    """The tutorial's client: a service sets its weight, and a task trains that."""

    @rml.Service(expand=True)
    def apply_update(self, caller, weight):
        self.weight = weight

    @rml.Task(expand=True)
    def train(self, caller):
        return (self.weight + VALUES[self.profile.name]) / 2


class Coordinator(rml.Role):
    completed = rml.Event()

    @rml.Task(expand=True)
    def run(self, caller):
        weight = 0.0
        clients = self.ctx.members("client")
        for _ in range(ROUNDS):
            self.call_group(clients, "apply-update", {"weight": weight})
            tasks = self.call_task_group(clients, "train")
            weight = sum(task.result() for task in tasks.values()) / len(tasks)
        self.completed.emit({"weight": weight})


class Starter(rml.Role, rml.Runnable):
    def run(self):
        self.call_task("server", "run").result()

    @rml.EventHandler("server", "completed", expand=True)
    def on_completed(self, server, weight):
        show(self, weight)


class Peer(rml.Role, rml.Runnable):
    @rml.Service(expand=True)
    def scaled(self, caller, factor):
        return factor * VALUES[self.profile.name]

    def run(self):
        show(self, sum(self.call("other", "scaled", {"factor": factor}) for factor in range(ROUNDS)))


class Link(rml.Role, rml.Runnable):
    """A peer in a ring. It knows whom it hears, but not who hears it."""

    changed = rml.Event()

    def __init__(self):
        super().__init__()
        self.heard = queue.SimpleQueue()

    @rml.EventHandler("left", "changed", expand=True, one_at_a_time=True)
    def on_changed(self, left, value):
        self.heard.put(value)

    def run(self):
        value = VALUES[self.profile.name]
        for _ in range(ROUNDS):
            self.changed.emit({"value": value})
            value = (value + self.heard.get()) / 2
        show(self, value)


class Application(NamedTuple):
    config: dict
    #: by actor: the lines that it prints
    lines: dict

    @property
    def orders(self):
        return list(permutations(profile["name"] for profile in self.config["profiles"]))

    def write(self, folder, **changes):
        """Write the file with all actors, and the module of the README. Return the file."""
        (folder / "hello.py").write_text(of_readme("hello.py"))
        file = folder / "actors.yaml"
        config = {key: value for key, value in (self.config | changes).items() if value is not None}
        file.write_text(yaml.safe_dump(config))
        return file


def of_readme(name):
    return re.search(rf"^# {name}\n(.*?)```", README.read_text(), re.DOTALL | re.MULTILINE)[1]


def actor(name, cls, **relationships):
    members = {key: [f"{each}/role" for each in names] for key, names in relationships.items()}
    return {"name": name, "roles": {"role": f"{__name__}.{cls.__name__}"}, "relationships": members}


def application(profiles, results):
    lines = {name: [f"{name} has the result {value}"] for name, value in results.items()}
    return Application({"wait_for_members_s": 600, "profiles": profiles}, lines)


def hello():
    lines = [f"laptop/trainer has the loss {(8 / 2**step) ** 2}" for step in (1, 2, 3)]
    return Application(yaml.safe_load(of_readme("hello.yaml")), {"cloud": lines})


def fedavg():
    weight = 0.0
    for _ in range(ROUNDS):
        weight = sum((weight + VALUES[name]) / 2 for name in "ab") / 2
    clients = [actor(name, Trainer) for name in "ab"]
    server = actor("server", Coordinator, client="ab")
    return application([*clients, server, actor("lab", Starter, server=["server"])], {"lab": weight})


def peers():
    others = {"a": "b", "b": "a"}
    results = {name: sum(range(ROUNDS)) * VALUES[other] for name, other in others.items()}
    return application([actor(name, Peer, other=other) for name, other in others.items()], results)


def ring():
    lefts, values = {"a": "c", "b": "a", "c": "b"}, VALUES
    for _ in range(ROUNDS):
        values = {name: (values[name] + values[left]) / 2 for name, left in lefts.items()}
    return application([actor(name, Link, left=left) for name, left in lefts.items()], values)


APPLICATIONS = {make.__name__: make() for make in (hello, fedavg, peers, ring)}
EVERY_ORDER = [(name, ",".join(order)) for name, each in APPLICATIONS.items() for order in each.orders]
