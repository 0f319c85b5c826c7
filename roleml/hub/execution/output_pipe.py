"""The pipe with the output of a run's process: its writing end there, and its reading end in the supervisor.

The process wraps each write of Python code in a frame, which names the writer. So the supervisor joins the
lines of each thread, knows their actors, and can tell RoleML's notes for the machine's owner from prints.
Compiled code and other programs write to the same pipe without frames. Nothing waits in a buffer of the
process, so a crash loses nothing.
"""

from __future__ import annotations

import binascii
import faulthandler
import io
import math
import os
import re
import sys
import threading
from collections.abc import Buffer
from typing import NamedTuple, TextIO

from roleml.core.logs import active_actor
from roleml.shared.output import reserve_owner_stream

#: A frame is one line: this mark, the stream, thread and actor, and the bytes in Base64.
_MARK = b"\x1eroleml "
_OWNER = b"owner"
_UNFRAMED = b""
#: A pipe does not mix a write of up to 4096 bytes with others.
_PAYLOAD_BYTES = 2048
_FRAME_BYTES = 4096
#: A longer line is split.
LONGEST_LINE_BYTES = 4000
#: A piece of such a line does not end within a character of UTF-8.
_PIECE = re.compile(rb".{1,%d}(?![\x80-\xbf])|.{1,%d}" % (LONGEST_LINE_BYTES, LONGEST_LINE_BYTES), re.DOTALL)
#: An unfinished line is passed on when nothing was added to it for this long.
UNFINISHED_S = 1.5


class _FrameWriter(io.RawIOBase):
    """The binary stream below `sys.stdout` or `sys.stderr`. Child processes get its `descriptor`."""

    def __init__(self, pipe: int, descriptor: int, name: bytes) -> None:
        self._pipe = pipe
        self._descriptor = descriptor
        self._stream = name
        self.name = f"<{name.decode()}>"

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def write(self, data: Buffer, /) -> int:
        content = bytes(data)
        actor = (active_actor() or "").encode()
        head = b"%b%b %d %b " % (_MARK, self._stream, threading.get_native_id(), actor)
        for start in range(0, len(content), _PAYLOAD_BYTES):
            os.write(self._pipe, head + binascii.b2a_base64(content[start : start + _PAYLOAD_BYTES]))
        return len(content)


def send_output_to_supervisor() -> None:
    """Send all output of this process through the pipe of its standard error, with the stack of a crash."""
    os.dup2(2, 1)
    pipe = os.dup(2)

    def stream(descriptor: int, name: bytes) -> TextIO:
        writer = _FrameWriter(pipe, descriptor, name)
        return io.TextIOWrapper(writer, "utf-8", "backslashreplace", newline="\n", write_through=True)

    sys.stdout = stream(1, b"stdout")
    sys.stderr = stream(2, b"stderr")
    # Without these references, a role that wraps `sys.stdout.buffer` anew would get it closed.
    vars(sys).update(__stdout__=sys.stdout, __stderr__=sys.stderr)
    reserve_owner_stream(stream(2, _OWNER))
    faulthandler.enable(pipe, all_threads=False, c_stack=False)


class OutputLine(NamedTuple):
    """A line of a process's output, without its line break."""

    text: str
    #: empty if it is unknown
    actor: str = ""
    #: True for a line of RoleML's log, or a note that must not leave the machine
    is_for_owner: bool = False


class OutputReader:
    """The conversion of the pipe's bytes to lines. No I/O, no clock, and no lock."""

    def __init__(self) -> None:
        #: the bytes after the last line break, which may be the beginning of a frame
        self._unread = b""
        self._read_s = 0.0
        #: the unfinished line of each writer, with the time of its last addition
        self._unfinished: dict[bytes, tuple[bytes, float]] = {}

    def read(self, data: bytes, now_s: float) -> list[OutputLine]:
        """Take the next bytes, and return the lines that they complete."""
        *rows, unread = (self._unread + data).split(b"\n")
        self._unread = unread[-_FRAME_BYTES:]
        self._read_s = now_s
        lines = []
        for row in rows:
            unframed, mark, frame = row.rpartition(_MARK)
            writer, _, payload = frame.rpartition(b" ")
            try:
                written = binascii.a2b_base64(payload, strict_mode=True) if mark else None
            except binascii.Error:
                written = None
            if written is None:
                lines += self._add(_UNFRAMED, row + b"\n", now_s)
            else:
                lines += self._add(_UNFRAMED, unframed, now_s)
                lines += self._add(writer, written, now_s)
        return lines + self._add(_UNFRAMED, unread[:-_FRAME_BYTES], now_s)

    def take_unfinished(self, now_s: float) -> list[OutputLine]:
        """Return the unfinished lines that have waited for `UNFINISHED_S`. With infinity, return all."""
        lines = []
        if now_s - self._read_s >= UNFINISHED_S:
            unframed, mark, frame = self._unread.partition(_MARK[:1])  # the rest of a frame will follow
            lines += self._add(_UNFRAMED, unframed, self._read_s)
            self._unread = b"" if math.isinf(now_s) else mark + frame
        for writer, (text, added_s) in list(self._unfinished.items()):
            if now_s - added_s >= UNFINISHED_S:
                del self._unfinished[writer]
                lines.append(_line_of(writer, text))
        return lines

    def _add(self, writer: bytes, data: bytes, now_s: float) -> list[OutputLine]:
        """Append bytes to the unfinished line of a writer, and return the lines that are then complete."""
        if not data:
            return []
        before, _ = self._unfinished.pop(writer, (b"", 0.0))
        *texts, rest = map(_last_state, (before + data).split(b"\n"))
        pieces = [piece for text in texts for piece in _split_long_line(text)]
        *full, rest = _split_long_line(rest)
        if rest:
            self._unfinished[writer] = (rest, now_s)
        return [_line_of(writer, text) for text in (*pieces, *full)]


def _last_state(line: bytes) -> bytes:
    """Remove the text that a carriage return has overwritten, as in a progress bar."""
    return line[line.rstrip(b"\r").rfind(b"\r") + 1 :]


def _split_long_line(line: bytes) -> list[bytes]:
    return [line] if len(line) <= LONGEST_LINE_BYTES else _PIECE.findall(line)


def _line_of(writer: bytes, text: bytes) -> OutputLine:
    stream, _, thread_and_actor = writer.partition(b" ")
    actor = thread_and_actor.partition(b" ")[2].decode(errors="replace")
    return OutputLine(text.rstrip(b"\r").decode(errors="backslashreplace"), actor, stream == _OWNER)
