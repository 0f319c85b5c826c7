"""Ports for the nodes of tests, from a separate range for each test process.

So no `Node` takes the port of another that is starting or down. `roleml broker up` and its tests do not use
these ranges: they draw from all ports, with the package's `free_ports`.
"""

from __future__ import annotations

import itertools
import os
import secrets
from collections.abc import Iterator, Mapping

from roleml.messaging.rabbitmq.private.node import PORTS, is_free


def ports_of_worker(environment: Mapping[str, str]) -> range:
    """Return the ports that belong to one process of pytest-xdist. Without xdist, these are all ports."""
    count = int(environment.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    number = int(environment.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % count
    size = len(PORTS) // count
    return PORTS[number * size : (number + 1) * size]


def _ports_in_turn() -> Iterator[int]:
    """Return this worker's ports in an endless circle. It begins anywhere, since several runs may overlap."""
    ports = ports_of_worker(os.environ)
    return itertools.islice(itertools.cycle(ports), secrets.randbelow(len(ports)), None)


_candidates = _ports_in_turn()


def ports_of_this_process(count: int) -> list[int]:
    """Return the next unused ports of this process's range."""
    return list(itertools.islice(filter(is_free, _candidates), count))
