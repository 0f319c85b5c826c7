"""A `WorkerPool` and a `LatestValue` in a hub's run, whose sites have broker users of their own."""

from __future__ import annotations

import json

import pytest

from tests.broker.fixtures import vhost_on
from tests.hub.world import world_on, write

pytestmark = pytest.mark.extra  # signatures

MODULE = """
import os, time
import roleml.essentials as rml

class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, scale):
        self.scale = scale

    @rml.Task(expand=True)
    def score(self, caller, x, gate):
        if x == 5 and not os.path.exists(gate):
            with open(gate, "w") as file:
                file.write(str(os.getpid()))
            time.sleep(300)
        return self.scale * x

class Search(rml.Role):
    workers = rml.WorkerPool("worker")
    model = rml.LatestValue("worker", "adopt")

    def __init__(self, gate):
        super().__init__()
        self.gate = gate

    @rml.Task(expand=True)
    def search(self, caller):
        self.model.publish({"scale": 10})
        assert self.model.flush()
        return {"total": sum(self.workers.map("score", ({"x": x, "gate": self.gate} for x in range(20))))}
"""


def test_a_pool_in_a_hubs_run_survives_the_crash_of_its_only_worker(broker_node, tmp_path):
    gate = tmp_path / "gate"
    (tmp_path / "pooled.py").write_text(MODULE)
    config = {
        "profiles": [{"name": "server"}, {"name": "client", "count": 1}],
        "roles": {
            "server": {"search": {"class": "pooled.Search", "options": {"gate": str(gate)}}},
            "client.*": {"worker": "pooled.Worker"},
        },
        "relationship_rules": {"server": {"worker": "client.*/worker"}, "conductor": {"search": "server"}},
        "experiment": {"commands": ["call search search"]},
    }
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, ["north"]) as world:
        world.start_all("hub", "north")
        number = world.submit(write(tmp_path / "pooled.yaml", config))
        world.until(lambda: gate.exists() and gate.read_text())
        world.kill("north", int(gate.read_text()))
        run = json.loads((world.result(number) / "run.json").read_text())
    assert run["result"] == {"total": 10 * sum(range(20))}


CHANGING = """
import os, time, zlib
import numpy as np
import roleml.essentials as rml

class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, weights):
        self.crc = zlib.crc32(weights)

    @rml.Task(expand=True)
    def check(self, caller, gate=None):
        if gate and not os.path.exists(gate):
            with open(gate, "w") as file:
                file.write(str(os.getpid()))
            time.sleep(300)
        return self.crc

class Learner(rml.Role):
    workers = rml.WorkerPool("worker")
    policy = rml.LatestValue("worker", "adopt", changes=True)

    def __init__(self, gate):
        super().__init__()
        self.gate = gate

    @rml.Task(expand=True)
    def learn(self, caller):
        weights, costs = np.random.default_rng(0).integers(2**16, size=1_000_000, dtype="u2"), []
        for gate in (None, self.gate, None):
            before = self.base.sent.nbytes
            weights[::100] += 1
            self.policy.publish({}, {"weights": weights})
            assert self.policy.flush()
            assert self.workers.submit("check", {"gate": gate}).result() == zlib.crc32(weights)
            costs.append((self.base.sent.nbytes - before) / weights.nbytes)
        return {"costs": costs}
"""


@pytest.mark.long
def test_a_site_gets_changes_and_the_whole_value_after_a_crash(broker_node, tmp_path):
    gate = tmp_path / "gate"
    (tmp_path / "changing.py").write_text(CHANGING)
    config = {
        "profiles": [{"name": "server"}, {"name": "client", "count": 1}],
        "roles": {
            "server": {"learner": {"class": "changing.Learner", "options": {"gate": str(gate)}}},
            "client.*": {"worker": "changing.Worker"},
        },
        "relationship_rules": {"server": {"worker": "client.*/worker"}, "conductor": {"learner": "server"}},
        "experiment": {"commands": ["call learner learn"]},
    }
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, ["north"]) as world:
        world.start_all("hub", "north")
        number = world.submit(write(tmp_path / "changing.yaml", config))
        world.until(lambda: gate.exists() and gate.read_text())
        world.kill("north", int(gate.read_text()))
        run = json.loads((world.result(number) / "run.json").read_text())
    first, with_crash, last = run["result"]["costs"]
    assert min(first, with_crash) > 1
    assert last < 0.1
