"""``LatestValue(..., changes=True)`` on RabbitMQ."""

from __future__ import annotations

import gc
import tracemalloc
from contextlib import ExitStack, suppress
from urllib.parse import urlsplit

import pytest

from roleml.shared import spool
from tests.actors import DEADLINE_S, Actors, wait_until
from tests.core.actor.changes_contract import (
    ChangesContract,
    WithChanges,
    random_weights,
    start_adopter,
    start_learner,
)
from tests.core.actor.senders_contract import LatestValueContract, admitted
from tests.faults import measures
from tests.faults.proxy import Proxy

MB = 1_000_000


@pytest.fixture
def actors(broker_url):
    actors = Actors()
    actors.broker = broker_url
    yield actors
    actors.stop()


class TestChanges(ChangesContract):
    pass


class TestLatestValue(WithChanges, LatestValueContract):
    pass


@pytest.fixture
def new_link(actors):
    """Return a function that returns a new proxy, and the broker's URL through it."""
    broker = urlsplit(actors.broker)
    login = broker.netloc.rpartition("@")[0]
    with ExitStack() as stack:

        def new_link():
            proxy = stack.enter_context(Proxy(broker.port, small_buffers=True))
            stack.callback(actors.stop)
            stack.callback(proxy.mend)
            return proxy, broker._replace(netloc=f"{login}@127.0.0.1:{proxy.port}").geturl()

        yield new_link


def test_publish_returns_while_nothing_can_be_uploaded(actors, new_link):
    link, url = new_link()
    worker, learner = start_adopter(actors, "a"), start_learner(actors, "a", broker=url)
    learner.deliver(random_weights(1000))
    weights = random_weights(60 * MB)
    link.freeze()
    learner.publish({"weights": weights})
    weights[:] = 0
    assert link.up.nbytes < MB
    link.mend()
    assert learner.policy.flush(DEADLINE_S)
    assert learner.is_exact_at(worker)


def test_a_download_outlasts_a_cut_and_the_next_version_is_a_change(actors, new_link):
    link, url = new_link()
    worker, learner = start_adopter(actors, "a", broker=url), start_learner(actors, "a")
    weights = random_weights(8 * MB)
    link.down.reset_after_bytes = 5 * MB
    learner.deliver(weights)
    wait_until(lambda: worker.adopted)
    assert link.resets
    link.down.reset_after_bytes = None
    link.reset()
    before = link.down.nbytes
    learner.deliver(weights)
    wait_until(lambda: learner.is_exact_at(worker))
    assert link.down.nbytes - before < MB


def test_a_download_outlasts_the_clean_stop_of_its_publisher(actors, new_link):
    link, url = new_link()
    worker, learner = start_adopter(actors, "a", broker=url), start_learner(actors, "a")
    learner.deliver(random_weights(1000))
    link.freeze()
    learner.publish({"weights": random_weights(20 * MB)})
    assert learner.base.stop()
    link.mend()
    wait_until(lambda: learner.is_exact_at(worker))


@pytest.mark.long
@pytest.mark.parametrize("names", ["a", "ab"])
def test_a_restarted_member_downloads_only_the_latest_value(actors, new_link, names):
    """With two members, one stays lost. So the publisher still has the value that they have shared."""
    link, url = new_link()
    workers = [start_adopter(actors, name, broker=url) for name in names]
    learner = start_learner(actors, *names)
    learner.deliver(random_weights(1000))
    link.down.bytes_per_s = MB
    learner.publish({"weights": random_weights(20 * MB)})
    wait_until(lambda: link.down.nbytes > MB and not learner.policy._sender._uploading)
    link.cut()
    for worker in workers:
        worker.base.kill()
    wait_until(lambda: not admitted(learner))
    learner.publish({"weights": random_weights(20 * MB, seed=2)})
    link, url = new_link()
    link.down.bytes_per_s = 10 * MB
    returned = start_adopter(actors, "a", broker=url)
    wait_until(lambda: 2 in returned.versions)
    learner.publish({})
    assert learner.policy.flush(DEADLINE_S)
    assert returned.versions == [2, 3]
    assert link.down.nbytes < 30 * MB


def test_a_successor_gets_the_whole_value_although_its_predecessor_has_begun_with_the_change(actors, caplog):
    first, learner = start_adopter(actors, "a"), start_learner(actors, "a")
    weights = random_weights(MB)
    learner.deliver(weights)
    first.is_free.clear()
    weights[0] = 1
    learner.publish({"weights": weights})
    wait_until(lambda: any(task.accepted for task in learner.base._mailbox.unanswered))
    first.base.kill()
    first.is_free.set()
    second = start_adopter(actors, "a")
    assert learner.policy.flush(DEADLINE_S)
    wait_until(lambda: second.adopted)
    assert learner.is_exact_at(second)
    assert "has not taken a value" not in caplog.text


@pytest.mark.long
def test_neither_memory_nor_disk_grows_over_200_versions(breakable_node, breakable_url):
    """The publisher and its workers share this process, so its sums show the growth of any of them."""
    actors, vhost = Actors(), urlsplit(breakable_url).path[1:]
    actors.broker = breakable_url
    weights = random_weights(9 * MB)

    def spooled_bytes():
        gc.collect()
        return sum(spool._sizes.copy().values())

    def broker_is_empty():
        counts = measures.broker(breakable_node, vhost)
        return counts["messages ready"] == counts["messages unacknowledged"] == 0

    def measure_after(versions):
        for version in range(versions):
            if version % 10 == 5:
                weights.view("u2")[:] += 1
            learner.deliver(weights)
        wait_until(broker_is_empty)
        wait_until(lambda: not learner.policy._sender.is_busy)
        wait_until(lambda: spooled_bytes() - spooled_before < 2.01 * weights.nbytes)  # one for each worker
        return tracemalloc.get_traced_memory()[0], measures.broker(breakable_node, vhost)["memory MiB"]

    with ExitStack() as stack:
        stack.callback(actors.stop)
        workers = [start_adopter(actors, name) for name in "ab"]
        learner, spooled_before = start_learner(actors, "a", "b"), spooled_bytes()
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        memory_bytes, broker_mib = measure_after(20)
        disk_bytes = size_of(breakable_node.folder)
        later_bytes, later_mib = measure_after(200)
        assert later_bytes - memory_bytes < MB
        assert later_mib - broker_mib < 20
        wait_until(lambda: size_of(breakable_node.folder) - disk_bytes < 40 * MB)  # a file of each store
        assert learner.is_exact_at(*workers)


def size_of(folder):
    total = 0
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):  # the broker has just deleted it
            total += path.stat().st_size
    return total
