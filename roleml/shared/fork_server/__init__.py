"""A fork server, with which Python programs start without the seconds of their imports. It needs Linux.

- `server.py` has the steps of a process that imports libraries once, and then forks for each program.
- `stand_in.py` is the process that the program's parent starts, signals and waits for.

A stand-in reaches the server through a Unix socket, the *door*. The server forks a *watcher*, which forks the
program, passes the stand-in's signals on to it, and returns its exit code::

    parent ─┬─ server ── watcher ── program
            └─ stand-in ····┘

Both modules import only the standard library. So a stand-in starts quickly, and the tests can use a server
for programs that import another version of RoleML.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path


def stand_in_command(door: int, command: Sequence[str]) -> list[str]:
    """Return a command that lets a server run a Python command. It must inherit the descriptor `door`.

    If the server has ended, the command runs in a new interpreter.
    """
    return [sys.executable, "-I", "-S", str(Path(__file__).with_name("stand_in.py")), str(door), *command]
