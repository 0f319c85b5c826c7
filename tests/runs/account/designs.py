"""A model whose size dwarfs all headers, and two architectures of a user that count nothing."""

from __future__ import annotations

from pathlib import Path

import numpy as np

import roleml.essentials as rml
from roleml.library.architectures import Architecture, ClientNames, Coordinator, Observer
from roleml.simulation import run
from tests.faults.resumable import Model
from tests.library.architectures.absent import experiment_with

MODEL_BYTES = 800_000


class Heavy(Model):
    def get_params(self):
        return {**super().get_params(), "padding": np.zeros(MODEL_BYTES // 8 - 8)}


def mbps(seconds_per_model):
    return MODEL_BYTES * 8 / 1e6 / seconds_per_model


def simulate(architecture, broker=None, **options):
    options = {"model": f"{__name__}.Heavy", "clients": 4, **options}
    folder = Path(f"run{len([*Path().glob('run*')])}")
    return run(experiment_with(architecture, **options), broker=broker, record=folder)


class Peer(rml.Role):
    def train(self, params):
        return self.call_task("trainer", "train2", {"num_epochs": 1}, {"update": params}).result()["update"]

    @rml.Task(expand=True)
    def front(self, caller, params):
        trained = self.train(params)
        self.call(caller, "back", payloads={"activations": np.zeros(MODEL_BYTES // 8)})
        return trained

    @rml.Task(expand=True)
    def step(self, _, params, target):
        trained = self.train(params)
        push = self.call_task(target, "receive", payloads={"params": trained, "weight": 0.5}, wait=False)
        push.add_done_callback(lambda task: task.exception())
        return trained

    @rml.Task(expand=True)
    def receive(self, _, params, weight):
        self.received = (params, weight)


def peers_of(coordinator):
    return [rml.RoleInstanceID(client.actor_name, "peer") for client in coordinator.clients()]


class Split(Coordinator):
    @rml.Service(expand=True)
    def back(self, _, activations):
        return -activations

    def train_round(self, this):
        for peer in peers_of(self):
            for answer in self.ask(
                this, "front", {peer: rml.Message({}, {"params": self.model().get_params()})}
            ):
                self.model().set_params(answer.result())
                this.nbytes += 2 * MODEL_BYTES  # as released programs do


class PushSum(Observer):
    def train_round(self, this):
        peers = peers_of(self)
        payloads = {"params": self.first_params}
        messages = {peer: rml.Message({"target": peers[i - 1]}, payloads) for i, peer in enumerate(peers)}
        with rml.measuring(messages_only=True):
            for answer in self.ask(this, "step", messages):
                self.models()[rml.RoleInstanceID(answer.client.actor_name, "trainer")] = answer.result()


class WithPeers(Architecture):
    def __init__(self, role):
        self.role = globals()[role]

    def build(self, setup):
        anybody = {"callers": ["server", ClientNames.ALL]}
        return {
            "profiles": [{"name": "server"}],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("server"), "peer": setup.role(Peer) | anybody},
                "server": {"coordinator": setup.coordinator(self.role) | {"callers": [ClientNames.ALL]}},
            },
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
        }
