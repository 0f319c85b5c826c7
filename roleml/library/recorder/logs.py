"""The logs of actors, recorded next to their metrics."""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Iterable
from operator import methodcaller
from pathlib import Path
from typing import IO, NamedTuple

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import EventHandler
from roleml.core.role.elements import Element
from roleml.core.role.types import Args, Payloads
from roleml.library.recorder.entries import checked_time
from roleml.library.recorder.writers import open_to_append
from roleml.shared.paths import exists

LOGS = "logs.jsonl"
#: The file with the lines that a submitted run has printed, in the same format, and their `logger`.
PRINTS = "prints.jsonl"
PRINT_LOGGER = "print"
#: An actor's event channel with its log, which its native role emits.
CHANNEL = "log"
LAST_BYTES = 4_000_000


class LogLine(NamedTuple):
    """A record of an actor's log."""

    #: seconds since 1970, by the clock of the actor's machine
    time: float
    actor: str
    level: str
    logger: str
    text: str

    @property
    def is_warning(self) -> bool:
        """True for warnings and errors."""
        return self.level in ("WARNING", "ERROR", "CRITICAL")

    def to_json(self) -> str:
        return json.dumps(self._asdict())

    @staticmethod
    def of_event(source: RoleInstanceID, args: Args) -> list[LogLine]:
        """Parse an event with records. Raises ValueError, KeyError or TypeError if it is invalid."""
        lines = [
            LogLine(
                checked_time(each["time"]),
                source.actor_name,
                str(each["level"]),
                str(each["logger"]),
                str(each["text"]),
            )
            for each in args["records"]
        ]
        if dropped := args.get("dropped"):
            text = f"{dropped} lines are missing here: the actor logs faster than it may send"
            lines.append(
                LogLine(lines[-1].time if lines else time.time(), source.actor_name, "INFO", "roleml", text)
            )
        return lines


class LogFile:
    """The file of a log recorder, opened with the first line."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._file: IO[str] | None = None

    def write(self, folder: Path, lines: Iterable[LogLine]) -> None:
        text = "".join(f"{line.to_json()}\n" for line in lines)
        with self._lock:
            if self._file is None:
                folder.mkdir(parents=True, exist_ok=True)
                self._file = open_to_append(folder / LOGS)
            self._file.write(text)

    def close(self) -> None:
        if self._file is not None:
            self._file.close()


class LogRecorder(Role):
    """A role that writes the log of all members of its relationship `logged` to `logs.jsonl` in a folder."""

    file: Element[LogFile] = Element(
        LogFile, default_constructor=LogFile, default_destructor=methodcaller("close")
    )

    def __init__(self, folder: str) -> None:
        super().__init__()
        self.folder = Path(folder)

    @EventHandler("logged", CHANNEL)
    def on_log(self, source: RoleInstanceID, args: Args, _: Payloads) -> None:
        self.file().write(self.folder, LogLine.of_event(source, args))


class LogReader:
    """A reader of a `logs.jsonl` that may still grow."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._position = 0

    def new(self, last_bytes: int = LAST_BYTES) -> list[LogLine]:
        """Return the last of the lines that were written since the last call: see `read_logs`."""
        if not exists(self._path):
            return []
        with self._path.open("rb") as file:
            if file.seek(max(self._position, file.seek(0, os.SEEK_END) - last_bytes)) > self._position:
                file.readline()  # the rest of a line
            *complete, rest = file.read().split(b"\n")
            try:
                lines = sorted(LogLine(**json.loads(line)) for line in complete)
            except (TypeError, ValueError) as error:
                raise ValueError(f"{self._path} is damaged: {error}") from error
            self._position = file.tell() - len(rest)
        return lines


def read_logs(path: Path, last_bytes: int = LAST_BYTES) -> list[LogLine]:
    """Return the last lines of a `logs.jsonl`, sorted by time. If there is no such file, there are none.

    An incomplete last line is ignored.

    Raises:
        OSError: the file cannot be read.
        ValueError: a line is invalid.
    """
    return LogReader(path).new(last_bytes)
