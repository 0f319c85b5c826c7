"""A console shared by several processes. It shows complete lines, each with the name of its process."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import TextIO

from roleml.shared.output import drop, is_closed_pipe, underneath
from roleml.shared.posix import has_posix
from roleml.shared.printable import encodable

WIDEST_NAME = 20
LONGEST_LINE_BYTES = 64 * 1024
COLORS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)


class Console:
    """A console that combines the output of several processes. Use it in one thread only.

    `stream` defaults to the value of `sys.stdout` at the time of writing. Names are coloured on a terminal,
    unless the environment variable NO_COLOR is set.
    """

    def __init__(self, names: Sequence[str], stream: TextIO | None = None) -> None:
        self._stream = stream
        self._width = min(WIDEST_NAME, max(map(len, names), default=0))
        self._colors = {name: COLORS[index % len(COLORS)] for index, name in enumerate(names)}
        self._begun: dict[str, bytes] = {}
        self.closed = False
        """True if the stream was closed by its reader. Later output is dropped."""

    def feed(self, name: str, data: bytes) -> None:
        """Add output of a process, and write the lines that are now complete."""
        *lines, rest = (self._begun.pop(name, b"") + data).split(b"\n")
        if len(rest) > LONGEST_LINE_BYTES:
            lines.append(rest)
            rest = b""
        if rest:
            self._begun[name] = rest
        self._write(name, lines)

    def end(self, name: str) -> None:
        """End the output of a process, and write its last line even if it is incomplete."""
        rest = self._begun.pop(name, b"")
        if rest:
            self._write(name, [rest])

    def _write(self, name: str, lines: Sequence[bytes]) -> None:
        if not lines or self.closed:
            return
        stream = underneath(self._stream or sys.stdout)
        prefix = self._prefix(name, stream)
        try:
            stream.write(encodable("".join(f"{prefix}{shown(line)}\n" for line in lines), stream))
            stream.flush()
        except OSError as error:
            if not is_closed_pipe(error):
                raise
            self.closed = True
            drop(stream)

    def _prefix(self, name: str, stream: TextIO) -> str:
        text = f"{name:<{self._width}} | "
        # The classic console of Windows would show the escapes. Windows Terminal sets WT_SESSION.
        has_colors = has_posix() or "WT_SESSION" in os.environ
        if not (stream.isatty() and has_colors) or "NO_COLOR" in os.environ:
            return text
        return f"\x1b[{self._colors.get(name, 0)}m{text}\x1b[0m"


def shown(line: bytes) -> str:
    """Return a line as a terminal finally shows it, after carriage returns, which progress bars use."""
    return line.rstrip(b"\r").rpartition(b"\r")[2].decode("utf-8", "replace")
