"""The fork server of a sweep: `python -m roleml.cli.sweep.fork_server DOOR MODULES CLOCK`.

`DOOR` is the descriptor of its socket, and `MODULES` that of a file with the names to import. With the
`CLOCK` "virtual", it starts a second server, for the runs' processes with that clock.
"""

from __future__ import annotations

import runpy
import socket
import sys

import roleml.cli.main  # noqa: F401  # first, as in a new interpreter, since the order of exit functions matters
from roleml.runs.origin import versions
from roleml.shared.fork_server.server import fork_programs, freeze_objects, import_modules, import_optimizers
from roleml.simulation.forking import prepare_for_fork
from roleml.simulation.virtual.caller import start_fork_server


def main(door_descriptor: str, modules: str, clock: str) -> None:
    """Serve until the sweep ends. If forking is unsafe, end at once, so that each run starts anew."""
    door = socket.socket(fileno=int(door_descriptor))
    door.set_inheritable(False)
    doors = [door.fileno()]
    with open(int(modules), encoding="utf-8") as file:
        names = file.read().split()
    if clock == "virtual":
        doors.append(start_fork_server(names))
    import_modules(names)
    if clock == "real":
        import_optimizers()
    versions()  # it reads all of RoleML's modules, and keeps the result
    if obstacle := prepare_for_fork(keep=doors):
        sys.exit(f"cannot fork, since {obstacle}")
    freeze_objects()
    _python, _flag, module, *sys.argv[1:] = fork_programs(door)
    runpy.run_module(module, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
