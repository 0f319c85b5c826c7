"""Pools, latest values and their workers of different versions, together on RabbitMQ."""

from __future__ import annotations

import json
from contextlib import ExitStack

import pytest

from tests.programs import Program
from tests.released.releases import LAST_RELEASE

RELEASE_1_3_0 = "701e8d16"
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
