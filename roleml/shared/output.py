"""The console: whether it can be drawn on, and what happens when its reader stops reading, as `head` does."""

from __future__ import annotations

import errno
import io
import logging
import os
import re
import shutil
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Any, TextIO, cast

from roleml.shared.posix import has_posix
from roleml.shared.printable import encodable, printable
from roleml.shared.systemd_journal import with_priority

NOBODY_READS = 141
"""The exit code that shells report for a program ended by SIGPIPE."""

_COMMAND = re.compile(r"""(\w+=\S+ |\$env:\w+=".*"; )?roleml """)
_SHELL_WORD = re.compile(r"""(?:'[^']*'|"[^"]*"|\S)+""")

_owner_stream: TextIO | None = None


def reserve_owner_stream(stream: TextIO) -> None:
    """Keep RoleML's log and notes apart from what this process prints, which may leave the machine."""
    global _owner_stream  # like `sys.stdout`, it belongs to the process
    _owner_stream = stream


def owner_stream(default: TextIO) -> TextIO:
    """Return the stream of `reserve_owner_stream`, or else the default."""
    return _owner_stream or default


def tell_owner(text: str) -> None:
    """Write a line that only the owner of this machine reads. A logger would send it to others."""
    owner_stream(sys.stderr).write(f"{text}\n")


def can_draw(stream: TextIO) -> bool:
    """Tell whether rich is installed, and the stream is a terminal with a movable cursor."""
    terminal = os.environ.get("TERM", "")
    is_unknown = not terminal and has_posix()  # the consoles of Windows do not set the variable
    if not stream.isatty() or is_unknown or terminal == "dumb":
        return False
    return find_spec("rich") is not None


def streams_are_merged() -> bool:
    """Tell whether standard output and standard error appear together: on a terminal, or as with `2>&1`."""
    if sys.stdout.isatty() and sys.stderr.isatty():
        return True
    try:
        out, err = (os.fstat(stream.fileno()) for stream in (sys.stdout, sys.stderr))
    except OSError, ValueError:  # a stream without a file
        return False
    return bool(out.st_ino) and os.path.samestat(out, err)  # the pipes of Windows have no identity


def print_path(label: str, path: os.PathLike[str]) -> None:
    """Print a result's path to standard error. Scripts read it there, so only a terminal gets the label."""
    sys.stderr.write(f"{label}: {path}\n" if sys.stderr.isatty() else f"{path}\n")


def fitted(text: str, stream: TextIO) -> str:
    """Return a text whose lines break between words, if the stream is a terminal that is too narrow.

    The row of a table continues in its second column. A command continues after a backslash, or stays whole
    on Windows. Control characters are escaped, as are characters that the stream cannot encode.
    """
    text = encodable(printable(text, indent=""), stream)
    if not stream.isatty():
        return text
    width = shutil.get_terminal_size().columns
    return "\n".join(line if len(line) <= width else _broken(line, width) for line in text.split("\n"))


def _broken(line: str, width: int) -> str:
    label = re.match(r" *\S+( \S+)?  +| *", line)  # a label has one or two words
    assert label is not None
    start, rest = label[0], line[label.end() :]
    is_row = bool(start.strip())
    is_command = is_row and _COMMAND.match(rest) is not None
    if is_command and not has_posix():  # PowerShell and cmd.exe continue a line in different ways
        return line
    indent = " " * (len(start) if is_row and len(start) <= width // 3 else len(line) - len(line.lstrip()) + 2)
    end = " \\" if is_command else ""
    first, *words = (_SHELL_WORD.findall(rest) if is_command else rest.split()) or [""]
    lines = [start + first]
    for word in words:
        if len(lines[-1]) + 1 + len(word) + len(end) <= width:
            lines[-1] += f" {word}"
        else:
            lines.append(indent + word)
    return f"{end}\n".join(lines)


class PrintedLines(logging.Handler):
    """A handler that prints messages to standard error, with their control characters escaped."""

    def emit(self, record: logging.LogRecord) -> None:
        text = printable(self.format(record), indent="")
        sys.stderr.write(f"{with_priority(text, record.levelno, sys.stderr)}\n")


def print_error(text: str) -> None:
    """Print the message with which a program ends to standard error."""
    lines = with_priority(fitted(text, sys.stderr), logging.ERROR, sys.stderr)
    sys.stderr.write(f"{lines}\n")


@contextmanager
def showing_progress(shown: bool = True) -> Iterator[None]:
    """Print the progress of reading large tables to standard error, instead of logging it."""
    logger, handler = logging.getLogger("roleml.data.progress"), PrintedLines()
    if not shown or logger.handlers:
        yield
        return
    level, propagate = logger.level, logger.propagate
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    logger.propagate = False
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)
        logger.propagate = propagate


def use_utf8_streams() -> None:
    """Give redirected standard streams the encoding UTF-8 on Windows, unless the user has chosen one.

    With Python's default, which is the code page, a table of predictions could not have Polish classes.
    """
    if has_posix() or os.environ.get("PYTHONIOENCODING"):
        return
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=stream.errors)


def is_closed_pipe(error: OSError) -> bool:
    """Return True if a write has failed because the reader has gone. Windows reports that as EINVAL."""
    return isinstance(error, BrokenPipeError) or (error.errno == errno.EINVAL and not has_posix())


def drop(stream: TextIO) -> None:
    """Discard all further output to the stream, including its buffer."""
    # otherwise, the interpreter would report an error when it flushes the stream at exit
    null = os.open(os.devnull, os.O_WRONLY)
    os.dup2(null, stream.fileno())
    os.close(null)


class _Lasting:
    """A stream that can still be written to after its reader has gone."""

    def __init__(self, stream: TextIO) -> None:
        self.stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)

    def write(self, text: str) -> int:
        try:
            return self.stream.write(text)
        except OSError as error:
            if not is_closed_pipe(error):
                raise
            self._leave()
            return len(text)

    def flush(self) -> None:
        try:
            self.stream.flush()
        except OSError as error:
            if not is_closed_pipe(error):
                raise
            self._leave()

    def _leave(self) -> None:
        drop(self.stream)
        if threading.current_thread() is threading.main_thread():
            sys.exit(NOBODY_READS)


def underneath(stream: TextIO) -> TextIO:
    """Return the original stream, which raises an error if its reader has gone."""
    return stream.stream if isinstance(stream, _Lasting) else stream


@contextmanager
def surviving_its_reader() -> Iterator[None]:
    """Allow standard output and standard error to lose their readers within this context.

    Output of the main thread then ends the program, because a command that only writes has nothing left to
    do. Output of other threads, such as handlers and logs, is dropped, so that no role fails because of it.

    Raises:
        SystemExit: with NOBODY_READS.
    """
    before = sys.stdout, sys.stderr
    sys.stdout, sys.stderr = (cast(TextIO, _Lasting(stream)) for stream in before)
    try:
        yield
        sys.stdout.flush()
    finally:
        sys.stdout, sys.stderr = before
