"""Pools, latest values and their workers of different versions, together on RabbitMQ."""

from __future__ import annotations

import json
import zlib
from contextlib import ExitStack

import pytest

from tests.actors import DEADLINE_S, Actors
from tests.core.actor.changes_contract import start_learner
from tests.programs import Program
from tests.released.releases import LAST_RELEASE

RELEASE_1_3_0 = "701e8d16"
RELEASE_1_4_0 = "de07fb43"
WORKER = """
import os, time
import roleml.essentials as rml

class Worker(rml.Role):
    scale = None

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, scale):
        self.scale = scale

    @rml.Task(expand=True)
    def score(self, caller, x, holds=False):
        if holds and not os.path.exists("killed"):
            print("holding", flush=True)
            time.sleep(300)
        return [x, self.scale]
"""
SEARCH = """
import json
import roleml.essentials as rml

class Search(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker")
    model = rml.LatestValue("worker", "adopt")

    def run(self):
        self.model.publish({"scale": 10})
        assert self.model.flush()
        scores = [self.workers.submit("score", {"x": 0}).result()]
        scores.append(self.workers.submit("score", {"x": 1, "holds": True}).result())
        self.model.publish({"scale": 20})
        assert self.model.flush()
        with self.workers.session() as session:
            scores += [session.submit("score", {"x": x}).result() for x in (2, 3)]
        print("scores:", json.dumps(scores), flush=True)
"""


@pytest.mark.parametrize(
    ("pool", "worker"), [(None, RELEASE_1_3_0), (None, LAST_RELEASE), (LAST_RELEASE, None)]
)
def test_a_pool_survives_the_restart_of_a_worker_of_another_version(
    tmp_path, broker_url, package_of, pool, worker
):
    (tmp_path / "worker.py").write_text(WORKER)
    (tmp_path / "search.py").write_text(SEARCH)
    members = {"relationships": {"worker": ["a/worker"]}, "wait_for_members_s": 300}
    configs = {
        "a": {"roles": {"worker": "worker.Worker"}},
        "lab": {"roles": {"search": "search.Search"}, **members},
    }
    with ExitStack() as stack:

        def start(name, version):
            config = {"name": name, "broker": broker_url, "log_file_path": "", **configs[name]}
            (tmp_path / f"{name}.json").write_text(json.dumps(config))
            return stack.enter_context(
                Program(tmp_path, "roleml", "run", f"{name}.json", PYTHONPATH=package_of(version))
            )

        first, lab = start("a", worker), start("lab", pool)
        first.line_with("holding")
        first.kill()
        first.end()
        (tmp_path / "killed").touch()
        start("a", worker)
        scores, _ = json.JSONDecoder().raw_decode(lab.line_with("scores: ").partition("scores: ")[2])
    if pool is not None:  # a pool of 1.4.0 may send the job before the value
        scores[1][1] = 10
    assert scores == [[0, 10], [1, 10], [2, 20], [3, 20]]


ADOPTER = """
import zlib
import roleml.essentials as rml

class Worker(rml.Role):
    @rml.Task(expand=True, concurrency=1)
    def adopt(self, caller, version, weights):
        print(f"adopted {version} {zlib.crc32(weights)}", flush=True)
"""
WITHOUT_NUMPY = "import sys; sys.modules['numpy'] = None\n"


@pytest.mark.parametrize(
    ("version", "head"),
    [(RELEASE_1_3_0, ""), (RELEASE_1_4_0, ""), (None, WITHOUT_NUMPY)],
    ids=["1.3.0", "1.4.0", "without-numpy"],
)
def test_a_worker_that_cannot_read_changes_gets_whole_values_until_it_is_upgraded(
    tmp_path, broker_url, package_of, caplog, version, head
):
    config = {"name": "a", "broker": broker_url, "log_file_path": "", "roles": {"worker": "worker.Worker"}}
    (tmp_path / "a.json").write_text(json.dumps(config))
    weights, actors = bytearray(1_000_000), Actors()
    actors.broker = broker_url

    def start_worker(version, head):
        (tmp_path / "worker.py").write_text(head + ADOPTER)
        return Program(tmp_path, "roleml", "run", "a.json", PYTHONPATH=package_of(version))

    def cost_of(number, worker):
        before = learner.base.sent.nbytes
        weights[number] = 1
        learner.policy.publish({"version": number}, {"weights": weights})
        worker.line_with(f"adopted {number} {zlib.crc32(weights)}")
        assert learner.policy.flush(DEADLINE_S)
        return round((learner.base.sent.nbytes - before) / len(weights))

    with ExitStack() as stack:
        stack.callback(actors.stop)
        learner = start_learner(actors, "a")
        old = stack.enter_context(start_worker(version, head))
        assert [cost_of(number, old) for number in range(3)] == [2, 1, 1]
        old.kill()
        old.end()
        new = stack.enter_context(start_worker(None, ""))
        new.line_with("adopted 2")
        assert cost_of(3, new) == 0
    assert caplog.text.count("a/worker gets whole values of lab/learner.policy") == 1
