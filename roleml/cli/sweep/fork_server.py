"""The fork server of a sweep: `python -m roleml.cli.sweep.fork_server DOOR MODULES CLOCK`.

`DOOR` is the descriptor of its socket, and `MODULES` that of a file with the names to import. With the
`CLOCK` "virtual", it starts a second server, for the runs' processes with that clock.
"""

from __future__ import annotations

import ctypes
import gc
import io
import logging
import runpy
import socket
import sys
import threading
from contextlib import suppress

from roleml.shared.fork_server import server
from roleml.shared.reimporting import user_sources


def main(door: str, modules: str, clock: str) -> None:
    """Serve until the sweep ends. Each fork continues here as `python -m roleml simulate`."""
    quick_exit = server.QuickExit(_finalize_objects_of_run)
    with open(int(modules), encoding="utf-8") as file:
        names = file.read().split()
    _python, _flag, module, *sys.argv[1:] = _fork_runs(socket.socket(fileno=int(door)), names, clock)
    try:
        with quick_exit:
            runpy.run_module(module, run_name="__main__", alter_sys=True)
    finally:
        if quick_exit.code is None:
            gc.unfreeze()  # Python's own cleanup follows, after which some libraries report what is left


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


def _finalize_objects_of_run() -> None:
    """Do the part of Python's cleanup that has lasting effects, such as completing files left open."""
    from roleml.simulation.forking import has_files_open_for_writing

    logging.shutdown()
    if has_files_open_for_writing():  # with torch, these searches take longer than a small run
        _flush_open_files()
        gc.collect()
    sys.stdout.flush()
    sys.stderr.flush()
    sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__  # a replacement may need the user's variables
    threading.excepthook = lambda _: None  # so may the user's daemon threads
    for module in reversed(user_sources().values()):
        variables = vars(module)
        for name in reversed(list(variables)):  # the last one first, since its destructor may need the others
            if not name.startswith("__"):
                variables.pop(name, None)
    ctypes.CDLL(None).fflush(None)  # the output of compiled code


def _flush_open_files() -> None:
    """Flush all files. There are far fewer types than objects, and the check of a type is slow."""
    objects = gc.get_objects()
    kinds = {kind for kind in set(map(type, objects)) if issubclass(kind, io.IOBase)}
    for file in [each for each in objects if type(each) in kinds]:
        with suppress(OSError, ValueError):  # it is closed
            file.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
