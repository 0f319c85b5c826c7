"""`WorkerPool` and `LatestValue` on RabbitMQ."""

from __future__ import annotations

from urllib.parse import urlsplit

import numpy as np
import pytest

import roleml.essentials as rml
from tests.actors import DEADLINE_S, Actors, wait_until
from tests.core.actor.member_states_contract import MemberStatesContract, await_confirmed
from tests.core.actor.senders_contract import (
    LatestValueContract,
    PoolContract,
    Worker,
    await_online,
    boss,
    result,
)
from tests.faults.proxy import Proxy


@pytest.fixture
def actors(broker_url):
    actors = Actors()
    actors.broker = broker_url
    yield actors
    actors.stop()


class TestPool(PoolContract):
    pass


class TestLatestValue(LatestValueContract):
    pass


class TestMemberStates(MemberStatesContract):
    pass


@pytest.fixture
def link(broker_url):
    with Proxy(urlsplit(broker_url).port, small_buffers=True) as proxy:
        yield proxy


@pytest.fixture
def remote(link, actors):
    """Return a worker on the actor `a`, which reaches the broker through `link`."""
    broker, worker = urlsplit(actors.broker), Worker()
    login = broker.netloc.rpartition("@")[0]
    actors.start(
        "a", {"worker": worker}, broker=broker._replace(netloc=f"{login}@127.0.0.1:{link.port}").geturl()
    )
    yield worker
    worker.released.set()
    link.mend()
    worker.base.stop()


def cut_until_noticed(link, role):
    link.cut()
    await_online(role, 0)
    link.mend()
    await_online(role, 1)


def test_a_job_runs_once_through_more_cuts_than_it_has_attempts(actors, link, remote):
    role = boss(actors, "a", attempts=2)
    future = role.workers.submit("hold", {"n": 0})
    remote.next_start()
    for _ in range(3):
        cut_until_noticed(link, role)
    remote.released.set()
    assert result(future) == ("a", 0)
    assert remote.began.empty()
    assert remote.cancelled.empty()


@pytest.mark.long
def test_a_download_outlasts_cuts_and_is_not_repeated_after_a_later_one(actors, link, remote):
    class Loader(rml.Role):
        @rml.Task(expand=True, concurrency=1)
        def adopt(self, _, weights):
            self.total = weights.sum()

    remote.base.stop_role("worker")
    loader, weights = Loader(), np.random.default_rng(0).random(1_000_000)
    remote.base.add_role("worker", loader)
    remote.base.start_role("worker")
    role = boss(actors, "a")
    await_confirmed(role, "a/worker")
    link.down.bytes_per_s = weights.nbytes / 3
    before = role.base.sent.nbytes
    role.policy.publish({}, {"weights": weights})
    for _ in range(2):
        wait_until(lambda: link.down.bytes_since_reset > weights.nbytes / 4)
        cut_until_noticed(link, role)
    assert role.policy.flush(DEADLINE_S)
    assert loader.total == weights.sum()
    cut_until_noticed(link, role)
    assert role.policy.flush(DEADLINE_S)
    assert role.base.sent.nbytes - before < 1.1 * weights.nbytes


def test_a_pool_works_with_a_broker_user_for_each_actor(place, actors):
    class Boss(rml.Role):
        workers = rml.WorkerPool("worker")
        policy = rml.LatestValue("worker", "adopt")

    def start(name, role):
        members = {"worker": ["bob/worker"]} if name == "alice" else {}
        actors.start(
            name, {"worker" if name == "bob" else "boss": role}, relationships=members, broker=place.url(name)
        )
        return role

    worker, first = start("bob", Worker()), start("alice", Boss())
    first.workers.submit("hold", {"n": "orphan"})
    worker.next_start()
    first.base.kill()
    second = start("alice", Boss())
    assert worker.cancelled.get(timeout=DEADLINE_S) == "orphan"
    future = second.workers.submit("hold", {"n": 0})
    worker.next_start()
    second.policy.publish({"version": 1})
    worker.next_start()
    worker.base.kill()
    successor = start("bob", Worker(holds=False))
    assert result(future) == ("bob", 0)
    assert [successor.next_start()[1] for _ in range(2)] == [1, 0]
