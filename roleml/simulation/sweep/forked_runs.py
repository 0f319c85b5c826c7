"""The fork server of a sweep, from the outside. `roleml.cli.sweep.fork_server` is its program."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryFile

from roleml.shared.children import Children
from roleml.shared.module_files import is_installed
from roleml.shared.orphan_guard import OrphanGuard
from roleml.simulation.sweep.plan import PlannedRun

#: The server imports these libraries, if the sweep has. Each run imports the user's modules itself.
LIBRARIES = ("numpy", "scipy", "sklearn", "torch", "torchvision", "dp_accounting")
#: Each run imports these modules, although the sweep does not.
_MODULES_OF_RUNS = ("roleml.essentials", "roleml.cli.simulate_front_end", "roleml.runs.report.page")
#: The time for the server to end by itself. It needs longer only if it is still importing.
_END_S = 1.0


@contextmanager
def fork_server(
    runs: Sequence[PlannedRun], environment: Mapping[str, str], guard: OrphanGuard
) -> Iterator[int]:
    """Start a server for `roleml simulate`, and yield its door. Leave the context after the runs have ended.

    The libraries read the `environment` when the server imports them.
    """
    children = Children()
    door, of_server = socket.socketpair()
    try:
        with of_server, TemporaryFile("w+", encoding="utf-8") as modules:
            print(*_modules_to_import(), file=modules)
            modules.seek(0)
            descriptors = [of_server.fileno(), modules.fileno()]
            clock = "virtual" if all(run.is_virtual for run in runs) else "real"
            command = [sys.executable, "-m", "roleml.cli.sweep.fork_server", *map(str, descriptors), clock]
            server = children.run(
                "the fork server",
                guard.guarded(command),
                output=Path(os.devnull),  # if it fails, each run starts anew, and has the error in its log
                environment=environment,
                pass_fds=[guard.descriptor, *descriptors],
                on_end=lambda _: guard.forget(server.pid),
            )
        yield door.fileno()
    finally:
        door.close()
        try:
            children.wait_for(lambda: not children.running, _END_S)
        finally:
            for child in children.running:
                child.kill_group()
            children.stop()


def _modules_to_import() -> list[str]:
    """Return the modules of RoleML and the `LIBRARIES` that the checks of the runs have imported."""
    names = []
    for name, module in list(sys.modules.items()):
        package = name.partition(".")[0]
        if package != "roleml" and package not in LIBRARIES:
            continue
        spec = getattr(module, "__dict__", {}).get("__spec__")  # a lazy module would import itself on getattr
        has_file = spec is not None and spec.name == name and spec.has_location
        if has_file and (package == "roleml" or is_installed(spec.origin)):
            names.append(name)
    return [*names, *_MODULES_OF_RUNS]
