"""DiLoCo: workers train alone for many steps, and then take one common step. There is no server.

Douillard et al., "DiLoCo: Distributed Low-Communication Training of Language Models", 2023
(arXiv:2311.08105), algorithm 1. There is also a gossip form, in which workers exchange their models in pairs.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Mapping
from itertools import chain, islice, repeat
from typing import Any

import roleml.essentials as rml
from roleml.library.data import IterableDataset
from roleml.library.models import Entries, TestableModel
from roleml.library.peers import PeerGroup, Peers

__all__ = ["DiLoCoWorker", "GossipWorker", "OuterOptimizer"]

Params = Mapping[str, Any]


class OuterOptimizer:
    """Gradient descent with Nesterov momentum. The caller keeps the velocity."""

    def __init__(self, lr: float = 0.7, momentum: float = 0.9) -> None:
        self.lr, self.momentum = lr, momentum

    def step(self, params: Params, velocity: Params, gradient: Params) -> tuple[Params, Params]:
        """Return the new parameters and the new velocity."""
        velocity = {name: self.momentum * velocity.get(name, 0) + gradient[name] for name in params}
        ahead = {name: gradient[name] + self.momentum * velocity[name] for name in params}
        return {name: params[name] - self.lr * ahead[name] for name in params}, velocity


class Worker(rml.Role, rml.Runnable):
    """The part of a worker that does not involve others."""

    model: rml.Element[Any] = rml.Element(TestableModel)
    dataset: rml.Element[Any] = rml.Element(IterableDataset)
    dataset_test: rml.Element[Any] = rml.Element(IterableDataset)
    outer: rml.Element[OuterOptimizer] = rml.Element(OuterOptimizer, default_constructor=OuterOptimizer)
    metrics = rml.Metrics()
    needs_no_checkpoint = True  # a restarted worker gets its state from its peers

    def __init__(self, rounds: int = 40, local_steps: int = 50, **options: Any) -> None:
        super().__init__(**options)
        self.rounds, self.local_steps = rounds, local_steps

    def batches(self, done: int = 0) -> Iterator[Any]:
        """Return the dataset's batches in an endless loop, without those of the rounds that are `done`.

        Otherwise, a worker would train on its first batches again after each restart, and overfit them.
        """
        return islice(chain.from_iterable(repeat(self.dataset())), done * self.local_steps, None)

    def train(self, params: Params, batches: Iterator[Any]) -> Params:
        """Train from these parameters. Return the outer gradient, which points back to them."""
        self.model().set_params(params)
        self.model().train(islice(batches, self.local_steps))
        trained = self.model().get_params()
        return {name: params[name] - trained[name] for name in params}

    def outer_step(self, params: Params, velocity: Params, gradient: Params) -> tuple[Params, Params]:
        """Optimise the weights. The rest, such as statistics, is as the workers have it on average."""
        weights = Entries.of(self.model(), tied=False).trained(params)
        weights, velocity = self.outer().step(weights, velocity, gradient)
        return {name: weights.get(name, params[name] - gradient[name]) for name in params}, velocity

    def test(self, done: int, params: Params) -> None:
        """Test the parameters, and log the result with the number of finished rounds."""
        self.model().set_params(params)
        result = self.model().test(self.dataset_test())
        self.metrics.log(done, **result)
        self.logger.info("after round %d: %s", done, result)


class DiLoCoWorker(Worker, PeerGroup):
    """A worker that shares the round, the parameters and their velocity with all others."""

    def run(self) -> None:
        with self.taking_part((0, self.model().get_params(), {})):
            batches = self.batches(done=self.state[0])
            while self.state[0] < self.rounds:
                if self.id == self.members[0]:
                    self.test(*self.state[:2])
                self.all_reduce(self.train(self.state[1], batches), self.next_state)
        self.test(*self.state[:2])

    def next_state(self, gradient: Params) -> Any:
        done, params, velocity = self.state
        return (done + 1, *self.outer_step(params, velocity, gradient))


class GossipWorker(Worker, Peers):
    """A worker that takes outer steps alone, and averages its parameters with a random peer after each."""

    state: tuple[int, Params] | None = None

    @rml.Service(expand=True)
    def get_state(self, _: rml.RoleInstanceID) -> tuple[int, Params] | None:
        """Return the round and the parameters, or None before the first round."""
        return self.state

    def state_of_a_peer(self) -> tuple[int, Params] | None:
        """Return the state of a random peer that has started, or None."""
        for peer in random.sample(others := self.others(), len(others)):
            for _, state in self.tell([peer], "get-state"):
                if state is not None:
                    return state
        return None

    def run(self) -> None:
        self.greet_all()
        done, params = self.state_of_a_peer() or (0, self.model().get_params())
        batches, velocity = self.batches(done), {}
        while done < self.rounds and not self.is_stopped():
            if self.id == self.there()[0]:
                self.test(done, params)
            params, velocity = self.outer_step(params, velocity, self.train(params, batches))
            done += 1
            self.state = done, params
            if theirs := self.state_of_a_peer():
                params = {name: (params[name] + theirs[1][name]) / 2 for name in params}
        self.test(done, params)
