"""`WorkerPool` and `LatestValue` on RabbitMQ."""

from __future__ import annotations

import pytest

from tests.actors import Actors
from tests.core.actor.senders_contract import LatestValueContract, PoolContract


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
