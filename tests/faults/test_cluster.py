"""A run on a cluster of three nodes goes on without any one of them."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from roleml.messaging.rabbitmq.private.server import Server
from tests.actors import wait_until
from tests.broker.cluster import cluster, running_nodes
from tests.broker.node import Node
from tests.faults.soaking import Mischief, SoakWorld

pytestmark = [pytest.mark.long, pytest.mark.cold_starts, pytest.mark.one_try("reconnection")]


def kill_each_in_turn(world: SoakWorld) -> float:
    """Kill one node after the other. New calls must be answered before the dead node is back."""
    struck_s, nodes = time.monotonic(), (world.node, *world.node.others)
    for node in nodes:
        node.kill()
        world.took_effect(lambda node=node: not node.running)
        world.wait_for_answers(2, time.monotonic())
        if node is not nodes[-1]:
            node.start()
            wait_until(lambda: all(is_whole(each) for each in nodes))
    return struck_s


def is_whole(node: Node) -> bool:
    return running_nodes(node) == 3


@pytest.mark.broker
@pytest.mark.slow
def test_calls_and_events_go_on_while_any_one_of_three_nodes_is_dead(
    broker_server: Server, tmp_path: Path
) -> None:
    killed = Mischief(
        "each node is killed in turn", kill_each_in_turn, services_may_fail=True, disconnects=True
    )
    with cluster(broker_server) as first:
        first.add_vhost("run")
        with SoakWorld(first, "run", tmp_path) as world:
            result = world.round(killed, load_s=0.0)
    # Event handlers start in order, but may overtake each other when many events arrive at once.
    assert [problem for problem in result.problems if " came after " not in problem] == []
    assert world.injected == 3
    assert result.outcome.tasks > 5
    assert result.outcome.services > 5
