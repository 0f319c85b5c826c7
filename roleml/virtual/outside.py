"""The refusal of sockets and processes. They need real time, which a virtual clock would not wait for."""

from __future__ import annotations

import sys
import traceback
from multiprocessing.process import BaseProcess
from typing import Any, NoReturn

from roleml.virtual.callers import is_application, package_of
from roleml.virtual.errors import VirtualClockError

_PROCESS = "start a process"
_EVENTS = {
    "socket.__new__": "open a socket, as for a download or for asyncio",
    "socket.getaddrinfo": "use the network",
    **dict.fromkeys(("subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"), _PROCESS),
}
#: These modules run short programs to learn about the machine, and wait for them.
_ASKING = {"ctypes", "platform", "joblib", "threadpoolctl"}


def refuse_outside() -> None:
    """From now on, raise `VirtualClockError` for a new socket or process, except during an import."""
    sys.addaudithook(_audit)
    BaseProcess.start = lambda self: refuse(f"{_PROCESS}, as for the workers of a DataLoader")  # type: ignore[method-assign]  # it has no event


def _audit(event: str, _: tuple[Any, ...]) -> None:
    if event not in _EVENTS:
        return
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe(1))]
    if any(frame.f_code.co_name == "<module>" and is_application(frame) for frame in frames[:-1]):
        return
    if next((name for name in map(package_of, frames) if name != "subprocess"), "") not in _ASKING:
        refuse(_EVENTS[event])


def refuse(what: str) -> NoReturn:
    raise VirtualClockError(
        f"a run with the virtual clock cannot {what}; do that before the run, or use 'clock: real'"
    )
