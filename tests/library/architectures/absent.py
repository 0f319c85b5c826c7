"""Runs on the virtual clock whose times can be calculated by hand, and architectures of a user."""

from __future__ import annotations

from pathlib import Path

import numpy as np

import roleml.essentials as rml
from roleml.library.architectures import Architecture, ClientNames, Coordinator, Observer
from roleml.simulation import Experiment, run
from tests.faults.resumable import Numbers

DAY_S = 86_400


def experiment_with(architecture, **options):
    numbers = Numbers(0)
    table = np.tile(np.column_stack([numbers.x, numbers.y]), (4, 1))
    table += np.random.default_rng(0).normal(0, 0.01, table.shape)
    np.savetxt("numbers.csv", table, delimiter=",", header="a,b,c,d,e,f,g,h,y", comments="")
    usual = {"model": "tests.faults.resumable.Model", "data": "numbers.csv", "clients": 6, "rounds": 2}
    section = {**usual, "validation": 0, "architecture": architecture, **options}
    return Experiment(Path("study.yaml").absolute(), {"federated": section}).quieter()


def simulate(architecture, seconds=(10, 20, 30, 40, 50, 60), online=None, outages="visible", **options):
    """Run with clients that train for these `seconds`. `online` has the intervals of some, by number."""
    devices = {f"client{i}": {"seconds": {"train2": each}} for i, each in enumerate(seconds, 1)}
    for number, intervals in (online or {}).items():
        devices[f"client{number}"] |= {"online": intervals, "outages": outages}
    options = {"clients": len(seconds), "clock": "virtual", "devices": devices, **options}
    return run(experiment_with(architecture, **options), record=Path(f"run{len([*Path().glob('run*')])}"))


def contributors(row):
    """Return the numbers of the clients in a round's model, once for each update, as in "113"."""
    counts = row.get("contributions", dict.fromkeys(row.get("participants", ()), 1))
    return "".join(sorted(name.removeprefix("client")[0] * count for name, count in counts.items()))


def rounds_of(outcome):
    return [(round(row["seconds"]), contributors(row)) for row in outcome.metrics if "bytes" in row]


def kind(name, **options):
    return {"type": name, "options": options}


class TwoModels(Observer):
    """Odd and even clients train a model each, after a question to all of them."""

    def train_round(self, this):
        questions = dict.fromkeys(self.clients(), rml.Message({}, {"update": self.first_params}))
        present = [answer.client for answer in self.ask(this, "evaluate", questions) if answer.error is None]
        groups = [[each for each in present if int(each.actor_name[-1]) % 2 == odd] for odd in (0, 1)]
        trained = self.train_groups(this, [(self.first_params, group) for group in groups])
        for group, params in zip(groups, trained, strict=True):
            self.models().update(dict.fromkeys(group, params))


class Cyclic(Coordinator):
    """Passes one model from client to client."""

    def train_round(self, this):
        params = self.model().get_params()
        for client in self.clients():
            (params,) = self.train_groups(this, [(params, [client])])
        self.model().set_params(params)


class ByHand(Coordinator):
    """Takes the model of the last client that answers, and so ignores most options."""

    def train_round(self, this):
        message = rml.Message({}, {"update": self.model().get_params()})
        for answer in self.pool.ask("train2", dict.fromkeys(self.pool.online(), message)):
            self.model().set_params(answer.value["update"])


class Star(Architecture):
    supports = Architecture.supports | {"optimizer"}

    def __init__(self, role="Coordinator", without=()):
        self.role = globals()[role]
        self.removed = dict.fromkeys(without)

    def build(self, setup):
        return {
            "profiles": [{"name": "server"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("server")},
                "server": {"coordinator": setup.coordinator(self.role, **self.removed)},
            },
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
        }


OWN = f"{__name__}.Star"
ARCHITECTURES = {
    "server": "server",
    "own": OWN,
    "clusters": kind(OWN, role="TwoModels"),
    "cyclic": kind(OWN, role="Cyclic"),
    "hierarchy": kind("hierarchy", aggregators=2),
    "async": kind("async", buffer=1),
    "gossip": kind("gossip", graph="complete"),
    "ring": "gossip",
    "push": kind("gossip", mode="push", graph="complete"),
    "local": "local",
}
