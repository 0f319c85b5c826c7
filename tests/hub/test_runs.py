"""Submitted runs on real processes, over RabbitMQ with a user for each machine and person."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.broker.fixtures import vhost_on
from tests.broker.node import Node
from tests.faults.proxy import Proxy
from tests.hub.scenario import CUT, DEVICES, five_runs
from tests.hub.world import world_on

pytestmark = [
    pytest.mark.long,
    pytest.mark.cold_starts,
    pytest.mark.one_try("reconnection"),
    pytest.mark.extra,  # signatures
]


@pytest.mark.timeout(900)  # thirty processes start, on a machine that other tests share
def test_five_runs_on_ten_devices_end_as_they_do_alone_whoever_vanishes(
    breakable_node: Node, tmp_path: Path
) -> None:
    node = breakable_node  # which is on this machine, as the proxy needs
    with vhost_on(node) as vhost, Proxy(node.port) as line, world_on(node, vhost, tmp_path, DEVICES) as world:
        for name in CUT:
            world.urls[name] = world.urls[name].replace(f":{node.port}/", f":{line.port}/")
        steps = list(five_runs(world, line, lambda: [each["name"] for each in node.list_queues(vhost)]))
    assert steps[-1].startswith("runs 2, 3 and 5 have the same weights as alone")
