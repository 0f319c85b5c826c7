"""Standard input on Windows, where `select` takes only sockets, and a blocked read cannot be interrupted."""

from __future__ import annotations

import ctypes
import os
import sys
import threading
from collections.abc import Iterator

if sys.platform == "win32":
    import msvcrt
    from ctypes import wintypes

    _kernel = ctypes.WinDLL("kernel32")
    _POLL_S = 0.05

    def read_until(stopping: threading.Event, descriptor: int, encoding: str) -> Iterator[bytes]:
        """Yield the bytes of standard input as they arrive, until its end or until the event is set.

        On a console, a line that the user has begun to type is read to its end.
        """
        handle = wintypes.HANDLE(msvcrt.get_osfhandle(descriptor))
        is_console = _kernel.GetConsoleMode(handle, ctypes.byref(wintypes.DWORD()))
        while not stopping.is_set():
            would_block = not msvcrt.kbhit() if is_console else _is_empty_pipe(handle)
            if would_block:
                stopping.wait(_POLL_S)
                continue
            if is_console:  # only `sys.stdin` reads it in Unicode
                piece = sys.stdin.readline().encode(encoding, "replace")
            else:
                piece = os.read(descriptor, 65536)
            if not piece:
                return
            yield piece

    def _is_empty_pipe(handle: wintypes.HANDLE) -> bool:
        """Return True for an open pipe without data. The call fails for a closed pipe, and for a file."""
        available = wintypes.DWORD()
        is_open_pipe = _kernel.PeekNamedPipe(handle, None, 0, None, ctypes.byref(available), None)
        return bool(is_open_pipe) and not available.value
