"""The record of a device or of the hub: a file with one event in each line, to which lines are only added.

Each line has the SHA-256 of the line before it. So a changed or deleted line is noticed, unless all later
lines are rewritten too.
"""

from __future__ import annotations

import datetime
import fcntl
import hashlib
import json
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import IO

from roleml.hub.common.formats import checked_content
from roleml.hub.common.messages import from_mapping
from roleml.hub.site_rules.proposal import Use


@dataclass(frozen=True)
class Line:
    """One event of a run. The file omits the fields that have their default."""

    event: str
    #: the run: its number at the hub, its submitter, its name, and the digest of its submission
    number: int
    owner: str = ""
    name: str = ""
    digest: str = ""
    #: the person who has caused the event
    by: str = ""
    reason: str = ""
    use: Use | None = None
    #: a hash of the token under which the run has begun
    part: str = ""
    #: the bytes that the device has sent for the run so far, and the epsilon that the run has spent
    nbytes: int | None = None
    epsilon: float | None = None
    #: set by `Record.add`: the local time in ISO 8601, and the hash of the line before
    time: str = ""
    previous: str = ""


class Record:
    """The lines of a record. Several threads and processes may use it.

    Its methods raise OSError, or CommandError if a line has a later format. Such a line may be a decision
    of the owner, so it is not skipped as a damaged one is, and nothing is added after it.
    """

    #: the bytes and the number of the lines that were read, and the last of them
    _offset: int
    _count: int
    _last: bytes

    def __init__(self, file: Path) -> None:
        self.file, self._lock = file, threading.RLock()
        self._forget()

    def lines(self) -> list[Line]:
        with self._current():
            return list(self._lines)

    def faults(self) -> list[str]:
        """Return a sentence for each place at which the file is not as it was written."""
        with self._current():
            return list(self._faults)

    def add(self, line: Line) -> None:
        """Append a line, and return when it is on the disk."""
        with self._lock, self.file.open("a+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            if self._read(file):  # a crash or a full disk has cut off the last line
                file.write(b"\n")
                self._read(file)
            now = datetime.datetime.now().astimezone().isoformat(timespec="seconds")
            fields, defaults = asdict(replace(line, time=now, previous=self._hash)), vars(Line("", -1))
            written = {"time": now} | {key: each for key, each in fields.items() if each != defaults[key]}
            file.write(json.dumps(written).encode() + b"\n")
            file.flush()
            os.fsync(file.fileno())

    @contextmanager
    def _current(self) -> Iterator[None]:
        """Hold the lock, with all lines that anybody has added."""
        with self._lock:
            try:
                with self.file.open("rb") as file:
                    self._read(file)
            except FileNotFoundError:
                self._forget()
            yield

    def _read(self, file: IO[bytes]) -> bool:
        """Take the new lines. Return true if an incomplete one follows."""
        file.seek(self._offset - len(self._last))
        if file.read(len(self._last)) != self._last:  # the file was replaced
            self._forget()
            file.seek(0)
        for text in file:
            if not text.endswith(b"\n"):
                return True
            place = f"line {self._count + 1} of {self.file}"
            try:
                line = from_mapping(Line, checked_content(json.loads(text), place))
            except (ValueError, TypeError):
                self._faults.append(f"{place} is damaged")
            else:
                if line.previous != self._hash:
                    self._faults.append(f"a line before {place} was changed or deleted")
                self._take(line)
            self._count += 1
            self._offset, self._last = self._offset + len(text), text
        return False

    @property
    def _hash(self) -> str:
        return hashlib.sha256(self._last).hexdigest() if self._last else ""

    def _take(self, line: Line) -> None:
        self._lines.append(line)

    def _forget(self) -> None:
        self._lines: list[Line] = []
        self._faults: list[str] = []
        self._offset, self._count, self._last = 0, 0, b""
