"""The fork server of a sweep: `python -m roleml.cli.sweep.fork_server DOOR MODULES CLOCK`.

`DOOR` is the descriptor of its socket, and `MODULES` is a file descriptor for the names to import. With the
`CLOCK` "virtual", it starts a second server, for the runs' processes with that clock.
"""

from __future__ import annotations

import gc
import inspect
import logging
import runpy
import socket
import sys

from roleml.shared.fork_server import server


def main(door: str, modules: str, clock: str) -> None:
    """Serve until the sweep ends. Each fork continues here as `python -m roleml simulate`."""
    quick_exit = server.QuickExit(unless=_needs_cleanup)
    with open(int(modules), encoding="utf-8") as file:
        names = file.read().split()
    _python, _flag, module, *sys.argv[1:] = _fork_runs(socket.socket(fileno=int(door)), names, clock)
    with quick_exit:
        runpy.run_module(module, run_name="__main__", alter_sys=True)


def _fork_runs(door: socket.socket, modules: list[str], clock: str) -> list[str]:
    """Return the command of each run, in its process. If forking is unsafe, exit, so that runs start anew."""
    server.import_modules(["roleml.cli.main"])  # first, for the same order of exit functions as in a command
    from roleml.runs.origin import versions
    from roleml.simulation.forking import prepare_for_fork
    from roleml.simulation.virtual.caller import start_fork_server

    door.set_inheritable(False)
    doors = [door.fileno()]
    if clock == "virtual":
        doors.append(start_fork_server(modules))
    server.import_modules(modules)
    if clock == "real":
        server.import_optimizers()
    versions()  # it reads all of RoleML's modules, and keeps the result
    if obstacle := prepare_for_fork(keep=doors):
        sys.exit(f"cannot fork, since {obstacle}")
    server.freeze_objects()
    return server.fork_programs(door)


def _needs_cleanup() -> bool:
    """Return True if Python's cleanup could have lasting effects, by closing a file or calling `__del__`."""
    from roleml.simulation.forking import has_files_open_for_writing

    logging.shutdown()
    kinds = set(map(type, gc.get_objects()))  # the server's objects are frozen, and so not among them
    has_destructors = any(inspect.isfunction(vars(base).get("__del__")) for kind in kinds for base in kind.__mro__)
    return has_destructors or has_files_open_for_writing()


if __name__ == "__main__":
    main(*sys.argv[1:])
