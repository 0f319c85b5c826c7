"""A process with the virtual clock that imports RoleML and torch once, and forks a run for each stand-in.

`server.py` cannot do this, since the clock must replace threads and locks before anything is imported.
"""

from __future__ import annotations

import importlib

from roleml.virtual.world import World
from tests.warm.server import fork_programs, fork_server, import_installed, move_into_huge_pages

#: Most runs import these modules too. The last release must have them.
MODULES = [
    "roleml.simulation.virtual.serving",
    "dp_accounting",
    "roleml.cli.main",
    "roleml.library.architectures.gossip",
    "roleml.library.architectures.hierarchy",
    "roleml.library.federated.aggregator",
    "roleml.library.federated.coordinator",
    "roleml.library.models.sklearn",
    "roleml.library.trainers.epoch",
    "roleml.simulation.groups.trainer",
    "torch",
]


def serve(world: World, door: str) -> None:
    import_installed(MODULES)
    fork_server.freeze_objects()
    move_into_huge_pages()
    _python, _flag, _start, module, function, *arguments = fork_programs(door)
    getattr(importlib.import_module(module), function)(world, *arguments)
