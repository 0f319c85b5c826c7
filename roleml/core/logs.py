"""Configuration of the `roleml` loggers."""

from __future__ import annotations

import json
import logging
import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import cache
from logging.handlers import RotatingFileHandler
from pathlib import Path
from typing import Literal
from weakref import WeakSet

from roleml.core.context import Context, Relationships, ambient_context
from roleml.shared.files_in_use import is_in_use
from roleml.shared.output import owner_stream
from roleml.shared.paths import exists
from roleml.shared.printable import encodable, printable, without_surrogates
from roleml.shared.suggestions import did_you_mean
from roleml.shared.systemd_journal import with_priority
from roleml.shared.tracebacks import with_frames

#: The values of an actor's key `log_console_type`.
LogConsoleType = Literal["single", "shared"]

#: Limit for the total size of an actor's log files, in MB.
FILE_LIMIT_MB = 100
#: A single file takes at most the limit divided by this.
PARTS = 4
#: Limit for the number of an actor's log files, if their size is limited.
MOST_FILES = 100

#: The number of different warnings that a process remembers.
MOST_WARNINGS = 100

#: above every level: nothing is logged
DISABLED = logging.CRITICAL + 10

_LEVELS = {
    "DISABLED": DISABLED,
    "INTERNAL": 5,
    "DEBUG": logging.DEBUG,
    "INFO": logging.INFO,
    "WARNING": logging.WARNING,
    "ERROR": logging.ERROR,
    "CRITICAL": logging.CRITICAL,
}

LogFormat = Literal["text", "json"]

_FORMATS: dict[str, str] = {
    "single": "%(asctime)s %(levelname)7s | %(actor_prefix)s[%(name)s] %(message)s",
    "shared": "%(asctime)s %(levelname)7s - %(processName)20s | %(actor_prefix)s[%(name)s] %(message)s",
}
_LEVEL_IN_LINE = re.compile(rf"[0-9-]+ [0-9:,]+ +({'|'.join(_LEVELS)}) [|-] ")


#: an entry for each open block of `naming_actors_on_console`
_naming_blocks: list[None] = []


@contextmanager
def naming_actors_on_console() -> Iterator[None]:
    """Let each line of the console's text format name the actor whose code has logged it, in all threads."""
    _naming_blocks.append(None)
    try:
        yield
    finally:
        _naming_blocks.pop()


class _TextFormatter(logging.Formatter):
    """Text format. Lines after the first are indented, so that logged text cannot forge a record."""

    def __init__(self, line_format: str, *, is_console: bool) -> None:
        super().__init__(line_format)
        self._is_console = is_console

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802  # the name in the standard library
        context = ambient_context.get() if self._is_console and _naming_blocks else None
        record.actor_prefix = "" if context is None else f"{context.profile.name} "
        return super().formatMessage(record)

    def format(self, record: logging.LogRecord) -> str:
        return printable(super().format(record) + frames_of(record), indent="    ")


class _JSONFormatter(logging.Formatter):
    """JSON format, with one object per line.

    Its keys are ``time`` (ISO 8601, UTC), ``level``, ``logger``, ``actor``, ``process`` and ``message``. The
    ``actor`` is the one whose code logged the record. Records with an exception also have ``error``, the
    traceback.
    """

    def format(self, record: logging.LogRecord) -> str:
        time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
        line = {
            "time": time,
            "level": record.levelname,
            "logger": record.name,
            "actor": active_actor(),
            "process": record.process,
            "message": without_surrogates(record.getMessage()),
        }
        if record.exc_info:
            line["error"] = without_surrogates(self.formatException(record.exc_info))
        elif frames := frames_of(record):
            line["error"] = without_surrogates(frames.lstrip("\n"))
        return json.dumps(line, default=str)


def level_of_line(line: str) -> int | None:
    """Return the level of the record that a line of the text format begins, or None for any other line."""
    found = _LEVEL_IN_LINE.match(line)
    return None if found is None else _LEVELS[found[1]]


def frames_of(record: logging.LogRecord) -> str:
    """Return the lines to add to a message with an error as an argument: its frames in the user's code."""
    errors = [each for each in record.args or () if isinstance(each, BaseException)]
    return with_frames("", errors[0]) if errors and not record.exc_info else ""


def active_actor() -> str | None:
    """Return the name of the actor whose code is running here; None while there is no actor."""
    try:
        return Context.active_context().profile.name
    except RuntimeError:
        return None


@cache
def _formatter(console_type: str, log_format: str, *, is_console: bool = False) -> logging.Formatter:
    if log_format == "json":
        return _JSONFormatter()
    return _TextFormatter(_FORMATS[console_type], is_console=is_console)


#: The relationships of the actors that were killed. They stand for their contexts, which are plain tuples.
_killed: WeakSet[Relationships] = WeakSet()


def mark_killed(ctx: Context, is_killed: bool = True) -> None:
    """Keep all that an actor's threads still do out of the log, since a killed process would have none."""
    if is_killed:
        _killed.add(ctx.relationships)
    else:
        _killed.discard(ctx.relationships)


def runs_in_killed_actor() -> bool:
    """Return True if the calling code belongs to an actor of `mark_killed`."""
    context = ambient_context.get()
    return context is not None and context.relationships in _killed


class Sink(logging.Handler):
    """A handler that influences the level of the `roleml` loggers: see `let_pass`."""

    def handle(self, record: logging.LogRecord) -> bool:
        return not runs_in_killed_actor() and super().handle(record)

    @property
    def wanted_level(self) -> int:
        """The lowest level that must be logged for this handler."""
        return self.level


class _Console(Sink):
    """The console: the current `sys.stdout`, which notebooks and test runners replace."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            stream = owner_stream(sys.stdout)
            text = with_priority(self.format(record), record.levelno, stream)
            stream.write(encodable(text, stream) + "\n")
            stream.flush()
        except Exception:  # noqa: BLE001  # as in every handler: logging must not break the logging code
            self.handleError(record)


class _File(RotatingFileHandler, Sink):
    """The log file of one actor. A full file is renamed with a number, and the oldest files are deleted."""

    def __init__(self, path: Path, actor_name: str, limit_bytes: int, fixed_folder: Path) -> None:
        """Open the file. ``limit_bytes`` is for all log files of this actor in the folder; 0 means no limit.

        It includes the files of earlier starts.
        """
        self._is_own = not exists(path)  # otherwise, another start in the same second has made it
        self._fixed_folder = fixed_folder
        super().__init__(path, encoding="utf-8", maxBytes=limit_bytes // PARTS, backupCount=PARTS - 1)
        self.actor_name = actor_name
        self._keep_bytes = limit_bytes - self.maxBytes
        self._delete_oldest()

    def doRollover(self) -> None:  # noqa: N802  # the name in the standard library
        current = Path(self.baseFilename)
        if sys.platform == "win32":
            if self.stream:
                self.stream.close()
                self.stream = None  # type: ignore[assignment]  # the next record opens the file again
            # A rollover that failed halfway would delete a part with each record, so let the file grow.
            if any(map(is_in_use, [current, *(Path(f"{current}.{number}") for number in range(1, PARTS))])):
                return
        super().doRollover()
        self._delete_oldest()

    def replace_last_failure(self) -> None:
        """Make the closed file the log of the last failed start, and remove the folders that only it used."""
        if not self._is_own:
            return
        path = Path(self.baseFilename)
        with suppress(OSError):  # a folder is not empty; and nothing here may hide the error of the start
            path.replace(self._fixed_folder / f"{self.actor_name}-failed-start.log")
            for folder in path.parents:
                if self._fixed_folder in folder.parents:
                    folder.rmdir()

    def _delete_oldest(self) -> None:
        if not self.maxBytes:
            return
        current = Path(self.baseFilename)
        # Match this file's name with any other time. The suffix matters: another actor's name may begin with
        # this one.
        start = re.sub("[0-9]", "[0-9]", re.escape(current.name.removeprefix(self.actor_name)))
        name = re.compile(f"{re.escape(self.actor_name)}{start}([.][0-9]+)?")
        earlier = {file for file in current.parent.iterdir() if name.fullmatch(file.name)} - {current}
        kept = 0
        newest_first = sorted(earlier, key=lambda file: (file.stat().st_mtime_ns, file.name), reverse=True)
        for number, file in enumerate(newest_first, 2):  # the current file is the first
            kept += file.stat().st_size
            if kept > self._keep_bytes or number > MOST_FILES:
                with suppress(PermissionError):  # a program on Windows has it open; the next rollover retries
                    file.unlink(missing_ok=True)


class _Warnings(Sink):
    """The warnings and errors that this process has logged, each of them once.

    They are part of the result of a run, as a reader of its numbers must know them.
    """

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        #: the name of the logger of each text
        self._texts: dict[str, str] = {}

    def emit(self, record: logging.LogRecord) -> None:
        self.add(record.getMessage(), record.name)

    def add(self, text: str, logger_name: str = "roleml") -> bool:
        """Add a warning. Return False if it is known."""
        with self.lock:  # type: ignore[union-attr]  # every handler has one
            new = text not in self._texts
            if len(self._texts) < MOST_WARNINGS:
                self._texts[text] = logger_name
        return new

    def texts(self) -> list[str]:
        with self.lock:  # type: ignore[union-attr]
            return list(self._texts)

    def logger_by_text(self) -> dict[str, str]:
        """Return the name of the logger of each warning."""
        with self.lock:  # type: ignore[union-attr]
            return dict(self._texts)

    def clear(self) -> None:
        """Forget all warnings, at the start of a run."""
        with self.lock:  # type: ignore[union-attr]
            self._texts.clear()


logged_warnings = _Warnings()


def warn_once(logger: logging.Logger, text: str) -> None:
    """Log a warning, unless this process has logged it in the same run."""
    if logged_warnings.add(text, logger.name):
        logger.warning("%s", text)


def parse_level(level: str | int) -> int:
    """Return the number of a level, given by number or by name in any letter case.

    Raises ValueError if the level is unknown.
    """
    if isinstance(level, int):
        return level
    try:
        return _LEVELS[level.upper()]
    except KeyError:
        raise ValueError(f"unknown log level {level!r}{did_you_mean(level, _LEVELS)}") from None


def configure_logging(
    actor_name: str,
    *,
    console_type: str = "single",
    console_level: str | int = "INFO",
    file: Path | None = None,
    file_level: str | int = "INFO",
    file_limit_mb: int = FILE_LIMIT_MB,
    debug: bool = False,
    log_format: str = "text",
    fixed_folder: Path | None = None,
) -> None:
    """Configure logging for an actor of this process.

    All actors of a process share one console handler, with the configuration of the last one. A file gets the
    records of all of them; use one process per actor for separate files. An actor that is built again under
    the same name closes its earlier file.

    An actor has at most `MOST_FILES` log files in one folder, which take at most `file_limit_mb`; the oldest
    are deleted, and 0 lifts both limits. If each start has its own folder, `fixed_folder` is the one above
    them, for `end_failed_start`. `log_format` applies to console and file: `text`, or `json` with one object
    per line. `debug` lowers the levels to DEBUG, except DISABLED ones.

    Raises:
        ValueError: a level, the console type or the format is unknown, or the limit is below 0.
        OSError: the file or its directory cannot be created.
    """
    if console_type not in _FORMATS:
        raise ValueError(f"unknown console type {console_type!r}: expected 'single' or 'shared'")
    if log_format not in ("text", "json"):
        raise ValueError(f"unknown log format {log_format!r}: expected 'text' or 'json'")
    if file_limit_mb < 0:
        raise ValueError(
            f"the limit of log files is {file_limit_mb} MB: expected a positive number, or 0 for no limit"
        )
    root = logging.getLogger("roleml")
    console = next((handler for handler in root.handlers if isinstance(handler, _Console)), None)
    if console is None:
        console = _Console()
        root.addHandler(console)
    if logged_warnings not in root.handlers:
        root.addHandler(logged_warnings)
    console.setLevel(_effective(console_level, debug))
    console.setFormatter(_formatter(console_type, log_format, is_console=True))

    _close_file(actor_name)
    level = _effective(file_level, debug)
    if file is not None and level < DISABLED:
        file.parent.mkdir(parents=True, exist_ok=True)
        handler = _File(
            file, actor_name, file_limit_mb * 1_000_000, Path(os.path.abspath(fixed_folder or file.parent))
        )
        handler.setLevel(level)
        handler.setFormatter(_formatter("single", log_format))
        root.addHandler(handler)

    let_pass()


def end_failed_start(actor_name: str) -> None:
    """Close the log file of an actor that could not start, and rename it to `<actor>-failed-start.log`.

    A service that is restarted again and again then does not displace the logs of its runs.
    """
    if (file := _close_file(actor_name)) is not None:
        file.replace_last_failure()


def _close_file(actor_name: str) -> _File | None:
    root = logging.getLogger("roleml")
    for handler in list(root.handlers):
        if isinstance(handler, _File) and handler.actor_name == actor_name:
            root.removeHandler(handler)
            handler.close()
            return handler
    return None


def let_pass() -> None:
    """Set the level of the `roleml` loggers to the lowest that any sink needs.

    Does nothing before `configure_logging` has created a sink.
    """
    root = logging.getLogger("roleml")
    if any(isinstance(handler, _Console) for handler in root.handlers):
        level = min(handler.wanted_level for handler in root.handlers if isinstance(handler, Sink))
        if level != root.level:  # setting it makes all loggers of the process forget what they know
            root.setLevel(level)


def _effective(level: str | int, debug: bool) -> int:
    number = parse_level(level)
    return min(number, logging.DEBUG) if debug and number < DISABLED else number
