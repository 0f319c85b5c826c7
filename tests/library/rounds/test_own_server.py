"""Roles of one's own that are built from the parts of a round, as the manual shows them."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import pytest

from roleml.core.role.exceptions import TaskCancelledError
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.results.evaluation import Evaluation
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.trainers.local_training import LocalTrainer
from roleml.library.updates.step import Cohort
from roleml.messaging.cancellation import Cancellation
from tests.actors import DEADLINE_S, Gate, wait_until
from tests.library.federated.test_rounds import Client, Endless, Vector, client, fail, plus, waiting_for

PAGE = (Path(__file__).parents[3] / "docs/write-roles/round-parts.md").read_text(encoding="utf-8")
SERVER, GROUP = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)


def defined(code, name):
    exec(code, names := {})
    return names[name]


@pytest.fixture
def start(host):
    """Return a function that starts clients and the server of the manual."""

    def started(*trainers):
        actors = [host(f"client{n}", {"trainer": each}) for n, each in enumerate(trainers)]
        server = defined(SERVER, "Server")()
        members = {"client": [client(n) for n in range(len(trainers))]}
        host("server", {"server": (server, {"model": Vector(), "dataset": [1]})}, relationships=members)
        server.pool.wait_for(len(trainers))
        return server, actors

    return started


def test_the_server_of_the_manual_has_thirty_lines():
    assert len(SERVER.splitlines()[1:]) <= 30


def test_the_server_of_the_manual_survives_lost_and_broken_clients(start, host):
    gate = Gate()
    server, actors = start(
        Client(waiting_for(gate, 9.0)), Client(plus(1.0, 3)), Client(plus(5.0)), Client(fail)
    )
    task = server.call_task("server", "train", {"rounds": 2})
    gate.entered()
    actors[0].stop(timeout_s=0.1)
    assert task.result(DEADLINE_S) == {"accuracy": 2 * (3 * 1 + 5) / 4}
    gate.open()
    wait_until(lambda: client(0) in server.pool.away())
    host("client0", {"trainer": Client(plus(7.0))})
    server.pool.wait_for(4)
    assert server.call_task("server", "train", {"rounds": 1}).result(DEADLINE_S) == {"accuracy": 4 + 15 / 5}


def test_a_wait_for_clients_ends_with_its_task(start):
    server, _ = start(Client(plus(1.0)))
    task = Cancellation(("a", "caller"), ("server", "server"), "train", "")
    task.cancel()
    with task.here(), pytest.raises(TaskCancelledError):
        server.pool.wait_for(2)


def test_a_quorum_counts_no_failures_and_cancels_the_other_clients(start):
    endless, failed = Endless(), Gate()
    server, _ = start(Client(endless), Client(fail), Client(waiting_for(failed, 1.0)))
    requests, arrived = server.aggregation.begin(server.model()).requests(server.pool.online()), []
    for answer in server.pool.ask("train2", requests, quorum=1):
        arrived.append(answer.client)
        endless.begun.pass_through()
        failed.open()
    assert arrived == [client(1), client(2)]
    endless.cancelled.pass_through()


class Walking(Vector):
    """A model that moves by the mean of its data in each epoch."""

    def train(self, data, lr=1.0):
        self.w = self.w + lr * np.mean(data) * np.array([0.1, 0.7])
        return {"loss": float(np.mean(data))}


DATA = [[1.0], [2.0, 5.0], [], [3.0, 3.0, 7.0]]


def trainers():
    return [(EpochTrainer(), {"model": Walking(), "dataset": data, "dataset_test": data}) for data in DATA]


@pytest.mark.parametrize("updates", [[], ["delta", {"random-k": {"share": 0.5}}, "int8"]])
def test_a_group_with_one_model_gives_the_bits_of_separate_trainers(start, updates):
    server, _ = start(*trainers())
    server.aggregation = Aggregation(server, server.pool, updates=updates)
    server.call_task("server", "train", {"rounds": 3}).result(DEADLINE_S)

    aggregation, params, shared = Aggregation(server, updates=updates), {"w": np.zeros(2)}, Walking()
    datasets = {client(n): data for n, data in enumerate(DATA)}
    group = {each: LocalTrainer(server, client=each) for each in datasets}
    for _ in range(3):
        defined(GROUP, "train_group")(server, total := aggregation.begin(params), shared, group, datasets)
        params = total.next_model()
    assert params["w"].any()
    assert params["w"].tobytes() == server.model().w.tobytes()
    assert [each.epoch for each in group.values()] == [2, 2, -1, 2]


@pytest.mark.extra
def test_a_server_of_ones_own_can_use_secure_sums(start):
    server, _ = start(*trainers())
    aggregation = Aggregation(server, server.pool, updates=["delta", "secure-sum"])
    total = aggregation.begin(server.model(), cohort=Cohort(server, 4, 4, 2, 1))
    for answer in server.pool.ask("train2", total.requests(server.pool.online(), lr=2.0)):
        total.add(answer)
    assert (total.complete(), total.complete()) == (True, True)
    with pytest.raises(RuntimeError, match="is complete"):
        total.add(answer)
    server.model().set_params(total.next_model())
    right = 2 * np.mean(np.concatenate(DATA)) * 0.1
    assert (total.count, server.model().w[0]) == (3, pytest.approx(right, abs=1e-5))
    assert Evaluation(aggregation).at_clients(server.model())["clients.accuracy"] == pytest.approx(
        right, abs=1e-5
    )
