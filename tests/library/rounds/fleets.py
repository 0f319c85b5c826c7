"""A fleet whose sites are actors of the test. Each one exists only while the rotation wants it."""

from __future__ import annotations

from collections import Counter

import numpy as np

from roleml.core.role.elements import ElementImplementation
from roleml.library.architectures.asynchronous import BufferedServer
from roleml.library.data.generic.templates import SimpleDataset
from roleml.library.federated.aggregator import WeightedCollectiveAggregator
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.federated.selector import ClientSelector
from roleml.library.mergers.numpy import WeightedArrayDictAverager
from roleml.library.rounds.clients.rotation import RotationSizes
from roleml.library.trainers.epoch import EpochTrainer
from tests.actors import DEADLINE_S, Actors, Probe, at, in_thread


def site(number):
    return f"site{number:04d}"


def number_of(name):
    return int(name.removeprefix("site"))


class Point:
    """A model of one number. Training moves it halfway to the number of its site, which is also its loss."""

    def __init__(self, fleet=None, name=None):
        self.w = np.zeros(1)
        self._fleet = fleet
        self._name = name

    def get_params(self):
        return {"w": self.w.copy()}

    def set_params(self, params):
        self.w = np.array(params["w"])

    def train(self, data, **options):
        self._fleet.trainings[self._name] += 1
        self._fleet.on_training(self._name)
        self.w = (self.w + number_of(self._name)) / 2
        return {}

    def test(self, data):
        self._fleet.tests.append((self._name, list(data)))
        self._fleet.on_test(self._name)
        return {"loss": float(number_of(self._name))}


class TestFleet:
    """The `Fleet` of a rotation, and the server that draws from it."""

    __test__ = False

    def __init__(self, size, online=None):
        self.actors = Actors()
        self.names = [site(number) for number in range(size)]
        self.online = self.names[:online]
        #: the sites whose processes never start
        self.stuck = set()
        self.running = {}
        self.starts = Counter()
        self.trainings = Counter()
        self.tests = []
        self.asked_before_rest = []
        self.most_active = 0
        self.undecided = False
        self.rounds = []
        self.on_training = self.on_test = lambda name: None
        self.on_look = lambda: None
        self.on_round = lambda number: None

    # the protocol

    def available(self):
        self.on_look()
        return self.online

    def size(self):
        return len(self.names)

    def has_undecided(self):
        return self.undecided

    def set_active(self, sites):
        self.most_active = max(self.most_active, len(sites))
        in_thread(lambda: self._start_and_stop(set(sites))).result(DEADLINE_S)

    def before_rest(self, sites):
        self.asked_before_rest += self.running.keys() & sites

    # the sites

    def _start_and_stop(self, sites):
        for name in self.running.keys() - sites:
            self.running.pop(name).stop(0)
        for name in sorted(sites - self.running.keys() - self.stuck):
            self.starts[name] += 1
            self.running[name] = self.make_site(name)
            self.running[name].start()

    def make_site(self, name):
        elements = {
            "model": Point(self, name),
            "dataset": SimpleDataset(["train"]),
            "dataset_validation": SimpleDataset(["validation"]),
            "dataset_test": SimpleDataset(["test"]),
        }
        return with_elements(self.actors.make(name, {"trainer": EpochTrainer()}), "trainer", elements)

    def switch_off(self, *names):
        self.online = [name for name in self.online if name not in names]
        for actor in [self.running.pop(name) for name in self.running.keys() & names]:
            in_thread(actor.kill).result(DEADLINE_S)

    def tested_on(self, split):
        return [name for name, data in self.tests if data == [split]]

    # the server

    def serve(
        self, coordinator, cohort, *, roles=None, seed=0, at_least=None, sample=100, wait_s=300, **actor
    ):
        self.probe = Probe()
        roles = {**(roles or {}), "coordinator": coordinator, "probe": self.probe}
        self.server = self.actors.make("server", roles, seed=seed, **actor)
        self.coordinator = coordinator
        self.rotation = coordinator.draw_clients_from(
            self, RotationSizes(cohort, at_least or cohort, sample, wait_s)
        )
        return self.server

    def with_rounds(self, per_round, rounds, *, sizes=None, **options):
        """Start the architecture `server`."""
        roles = {
            "client-selector": ClientSelector(),
            "configurator": ClientConfigurator(),
            "aggregator": WeightedCollectiveAggregator(),
        }
        coordinator = FLCoordinator(rounds, per_round, **options)
        server = self.serve(coordinator, per_round, roles=roles, **(sizes or {}))
        server.implement_element("aggregator", "merger", ElementImplementation(cls=WeightedArrayDictAverager))
        return self._start_training()

    def with_turns(self, per_round, rounds, *, sizes=None, **options):
        """Start the architecture `async`."""
        self.serve(BufferedServer(rounds=rounds, per_round=per_round, **options), per_round, **(sizes or {}))
        return self._start_training()

    def _start_training(self):
        self.model = Point()
        with_elements(self.server, "coordinator", {"model": self.model})
        self.server.when_emitted(self._record)
        self.server.start()
        return self

    def _record(self, role, channel, message):
        if channel == "round-completed":
            self.rounds.append(dict(message.args))
            self.on_round(len(self.rounds))

    def begin(self):
        return self.probe.call_task(at("server/coordinator"), "run")

    def run(self):
        return self.begin().result(DEADLINE_S)

    @property
    def cohorts(self):
        """The sites whose updates each round has merged."""
        return [[client.actor_name for client in each["answered"]] for each in self.rounds]


def with_elements(actor, role, elements):
    for name, element in elements.items():
        actor.implement_element(role, name, ElementImplementation(impl=element))
    return actor
