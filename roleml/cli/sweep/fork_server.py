"""The fork server of a sweep: `python -m roleml.cli.sweep.fork_server DOOR MODULES CLOCK`.

`DOOR` is the descriptor of its socket, and `MODULES` that of a file with the names to import. With the
`CLOCK` "virtual", it starts a second server, for the runs' processes with that clock.
"""

from __future__ import annotations

import atexit
import ctypes
import gc
import io
import runpy
import socket
import sys
import threading
from contextlib import suppress

import roleml.cli.main  # noqa: F401  # first, as in a new interpreter, since the order of exit functions matters
from roleml.hosting.foreground import ending
from roleml.runs.origin import versions
from roleml.shared.fork_server.server import fork_programs, freeze_objects, import_modules, import_optimizers
from roleml.shared.reimporting import user_sources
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
    _run_module(module)


def _run_module(name: str) -> None:
    """Work like `python -m`, but end without freeing the server's libraries, which takes longer than a run."""
    exit_code: int | None = None

    @atexit.register  # before the user's exit functions, so that it runs after them
    def prepare_exit() -> None:
        if ending.exit_code is not None:  # the run was interrupted, and its handlers may still compute
            return
        if exit_code is None:
            gc.unfreeze()  # Python's own cleanup follows, after which some libraries report what is left
        else:
            _finalize_objects_of_run()
            ending.exit_code = exit_code

    try:
        runpy.run_module(name, run_name="__main__", alter_sys=True)
    except SystemExit as wish:
        if isinstance(wish.code, int):
            exit_code = wish.code
        raise


def _finalize_objects_of_run() -> None:
    """Do the part of Python's cleanup that has lasting effects, such as completing files that are left open."""
    threading.excepthook = lambda _: None  # the user's daemon threads lose their variables
    for each in gc.get_objects():  # the server's objects are frozen, and not among these
        if issubclass(type(each), io.IOBase):
            with suppress(OSError, ValueError):  # it is closed
                each.flush()
    gc.collect()
    for module in reversed(user_sources().values()):
        variables = vars(module)
        while variables:
            variables.popitem()  # the last one first, since its destructor may need the others
    gc.collect()
    ctypes.CDLL(None).fflush(None)  # the output of compiled code


if __name__ == "__main__":
    main(*sys.argv[1:])
