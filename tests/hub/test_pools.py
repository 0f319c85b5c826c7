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
