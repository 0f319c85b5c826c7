"""The fork server of a sweep: `python -m roleml.cli.sweep.fork_server DOOR MODULES CLOCK`.

`DOOR` is the descriptor of its socket, and `MODULES` is a file descriptor for the names to import. With the
`CLOCK` "virtual", it starts a second server, for the runs' processes with that clock.
"""

from __future__ import annotations

import logging
import runpy
import socket
import sys
from collections.abc import Collection, Iterator

from roleml.shared.fork_server import server


def main(door: str, modules: str, clock: str) -> None:
    """Serve until the sweep ends. Each fork continues here as `python -m roleml simulate`."""
    preloaded: set[str] = set()
    quick_exit = server.QuickExit(unless=lambda: _needs_cleanup(preloaded))
    with open(int(modules), encoding="utf-8") as file:
        names = file.read().split()
    _python, _flag, module, *sys.argv[1:] = _fork_runs(socket.socket(fileno=int(door)), names, clock)
    preloaded.update(sys.modules)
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


def _needs_cleanup(preloaded: Collection[str]) -> bool:
    """Return True if Python's cleanup could have lasting effects, by closing a file or calling `__del__`.

    The destructors of the `preloaded` modules need no call, unless a file is open.
    """
    from roleml.simulation.forking import has_files_open_for_writing

    logging.shutdown()
    has_destructors = any("__del__" in vars(each) and each.__module__ not in preloaded for each in _classes())
    return has_destructors or has_files_open_for_writing()


def _classes() -> Iterator[type]:
    """Yield all classes, some more than once. That is far quicker than a search of all objects."""
    waiting: list[type] = [object]
    while waiting:
        each = waiting.pop()
        yield each
        waiting += type.__subclasses__(each)


if __name__ == "__main__":
    main(*sys.argv[1:])
