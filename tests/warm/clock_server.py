"""A process with the virtual clock that imports RoleML and torch once, and forks a run for each stand-in.

`server.py` cannot do this, since the clock must replace threads and locks before anything is imported.
"""

from __future__ import annotations

import gc
import importlib
import socket
import sys

from roleml.simulation.virtual import serving
from roleml.virtual.world import World
from tests.warm.server import accept, fork_program, import_torch, move_into_huge_pages, settle

#: Most runs import these modules too. The last release must have them.
MODULES = [
    "dp_accounting",
    "roleml.cli.main",
    "roleml.library.architectures.gossip",
    "roleml.library.architectures.hierarchy",
    "roleml.library.federated.aggregator",
    "roleml.library.federated.coordinator",
    "roleml.library.models.sklearn",
    "roleml.library.trainers.epoch",
    "roleml.simulation.groups.trainer",
]


def serve(world: World, listener: str) -> None:
    for name in MODULES:
        importlib.import_module(name)
    import_torch()
    gc.freeze()
    move_into_huge_pages()
    request = fork_program(accept(socket.socket(fileno=int(listener))))
    settle(request | {"executable": sys.executable})
    serving.serve(world, request["arguments"][-1])
