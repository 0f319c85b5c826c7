"""A program for 8cd27e4 whose subclasses of peers, observers and aggregators use names and hooks freely."""

from __future__ import annotations

import json
from collections import Counter

import numpy as np
from four_methods import Linear

import roleml.essentials as rml
from roleml import federated
from roleml.library.architectures.gossip import Gossip, GossipObserver, Peer
from roleml.library.architectures.hierarchy import EdgeAggregator, Hierarchy


class Model(Linear):
    """A model that needs only NumPy, since each run on the virtual clock imports its packages again."""

    def get_params(self):
        return {"weight": self.weight.copy()}


class AgedPeer(Peer):
    """Gives a neighbour less weight each time, and adds noise."""

    def __init__(self, **options):
        self.age = Counter()
        self.random = np.random.default_rng(0)
        super().__init__(**options)
        self.details = []

    @property
    def degree(self):
        return len(self.neighbours())

    def merge(self, weights):
        self.turn = getattr(self, "turn", 0) + 1
        self.age.update(list(weights))
        return {peer: weight / self.age[peer] + self.random.random(1)[0] for peer, weight in weights.items()}

    def _merge(self, number, updates, weights, own_weight):
        super()._merge(number, updates, self.merge(weights), own_weight * self.degree * self.turn)

    @rml.Service(expand=True)
    def receive(self, caller, update):
        self.details.append(caller)
        Peer.receive(self, caller, update)


class TimedObserver(GossipObserver):
    def __init__(self, **options):
        super().__init__(**options)
        self._start = self._started = 0.0
        self._reports = []

    def _record_answer(self, answer, this):
        self._reports.append(answer.client)
        super()._record_answer(answer, this)

    def train_round(self, this):
        super().train_round(this)
        assert self._reports
        assert self.in_rounds or self.turns.taken.total() == 3 * this.shown


class Timed(Gossip):
    def build(self, setup):
        layout = super().build(setup)
        layout["roles"]["observer"]["coordinator"]["class"] = setup.role(TimedObserver)["class"]
        return layout


class Aged(Timed):
    def build(self, setup):
        return with_class(super().build(setup), "peer", setup.role(AgedPeer))


def half_step(params, merged, *_):
    for name in params:
        params[name] += (merged[name] - params[name]) / 2  # in place
    return params


class DampedAggregator(EdgeAggregator):
    def __init__(self, **options):
        super().__init__(**options)
        self.aggregation.algorithm.next_model = half_step


class Damped(Hierarchy):
    def build(self, setup):
        return with_class(super().build(setup), "aggregator", setup.role(DampedAggregator))


def with_class(layout, name, role):
    for roles in layout["roles"].values():
        if name in roles:
            roles[name]["class"] = role["class"]
    return layout


if __name__ == "__main__":
    data = [(np.random.default_rng(n).normal(size=(20, 4)), np.arange(20) % 3) for n in range(3)]
    devices = {f"client{n + 1}": {"seconds": {"train2": seconds}} for n, seconds in enumerate([10, 13, 17])}
    options = {"rounds": 3, "updates": "half", "clock": "virtual", "devices": devices, "quiet": True}
    losses = []
    for architecture in (Damped(), Aged(), Aged(mode="push"), Timed(), Timed(mode="push")):
        run = federated.train(Model, data, architecture=architecture, **options)
        losses.append(run.metrics[-1]["val_loss"])
    print(json.dumps(losses))  # noqa: T201
