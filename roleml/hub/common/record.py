"""The record of a site or of the hub: a file with one event in each line, to which lines are only added.

Each line has the SHA-256 of the line before it. So a changed or deleted line is noticed, unless all later
lines are rewritten too.
"""

from __future__ import annotations

import datetime
import getpass
import hashlib
import json
import os
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import IO

from roleml.hub.common.formats import checked_content
from roleml.hub.common.messages import from_mapping
from roleml.hub.common.site_use import Use
from roleml.hub.common.status_text import abbreviate_names
from roleml.shared.file_locks import lock_file
from roleml.shared.forks import close_in_forks
from roleml.shared.paths import exists
from roleml.shared.replacing import sync_folder

#: Events at the start of a hub: some events of a run are missing; and nothing can tell whether any are.
GAP = "gap"
UNVERIFIED = "unverified"


@dataclass(frozen=True)
class Line:
    """One event of a run, or of the hub with the `number` 0. The file omits fields with their default."""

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
    #: the bytes that the site has sent for the run so far, and the epsilon that the run has spent
    nbytes: int | None = None
    epsilon: float | None = None
    #: set by `Record.add`: the local time in ISO 8601, and the hash of the line before
    time: str = ""
    previous: str = ""
    #: in the event `trusted`: the SHA-256 of the submission whose code may run
    code_digest: str = ""
    #: in a run's first line at a site: its id, if files that the record does not know have taken the next one
    run_id: str = ""


def login_name() -> str:
    """Return the name under which the system knows the person who runs this command."""
    try:
        return getpass.getuser()
    except KeyError, OSError:  # the user of a container may have no name
        return f"uid {os.getuid()}"


def gap_warnings(lines: Iterable[Line]) -> list[str]:
    """Return one warning about all runs that have a line `GAP`, or none."""
    numbers = [str(line.number) for line in lines if line.event == GAP]
    if not numbers:
        return []
    runs = f"{'runs' if numbers[1:] else 'run'} {abbreviate_names(numbers)}"
    return [f"the audit log lacks events of {runs}: it was restored from a backup, cut off, or not writable"]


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
        self.file = file
        self._lock = threading.RLock()
        self._reset()

    def create(self) -> None:
        """Make the file unless it exists, and return when it is on the disk."""
        if not exists(self.file):
            self.file.touch()
            sync_folder(self.file.parent)

    def lines(self) -> list[Line]:
        with self._up_to_date():
            return list(self._lines)

    def faults(self) -> list[str]:
        """Return a sentence for each place at which the file is not as it was written, or has gaps."""
        with self._up_to_date():
            return [*self._faults, *gap_warnings(self._lines)]

    def add(self, line: Line) -> None:
        """Append a line, and return when it is on the disk."""
        self.create()
        with self._lock, self.file.open("a+b") as file:
            close_in_forks(file)
            lock_file(file.fileno())
            if self._read_new_lines(file):  # a crash or a full disk has cut off the last line
                file.write(b"\n")
                self._read_new_lines(file)
            now = datetime.datetime.now().astimezone().isoformat(timespec="seconds")
            fields = asdict(replace(line, time=now, previous=self._last_hash))
            defaults = vars(Line("", -1))
            written = {"time": now} | {key: each for key, each in fields.items() if each != defaults[key]}
            file.write(json.dumps(written).encode() + b"\n")
            file.flush()
            os.fsync(file.fileno())

    @contextmanager
    def _up_to_date(self) -> Iterator[None]:
        """Hold the lock, after reading the lines that any process has added to the file."""
        with self._lock:
            try:
                with self.file.open("rb") as file:
                    self._read_new_lines(file)
            except FileNotFoundError:
                self._reset()
            yield

    def _read_new_lines(self, file: IO[bytes]) -> bool:
        """Read and verify the lines since the last call. Return True if the last one is incomplete."""
        file.seek(self._offset - len(self._last))
        if file.read(len(self._last)) != self._last:  # the file was replaced
            self._reset()
            file.seek(0)
        for text in file:
            if not text.endswith(b"\n"):
                return True
            place = f"line {self._count + 1} of {self.file}"
            try:
                line = from_mapping(Line, checked_content(json.loads(text), place))
            except ValueError, TypeError:
                self._faults.append(f"{place} is damaged")
            else:
                if line.previous != self._last_hash:
                    self._faults.append(f"a line before {place} was changed or deleted")
                self._apply_line(line)
            self._count += 1
            self._offset = self._offset + len(text)
            self._last = text
        return False

    @property
    def _last_hash(self) -> str:
        if self._last:
            return hashlib.sha256(self._last).hexdigest()
        return ""

    def _apply_line(self, line: Line) -> None:
        """Update the state in memory with a line that was read from the file."""
        self._lines.append(line)

    def _reset(self) -> None:
        """Discard the state in memory, so that the file is read from its beginning."""
        self._lines: list[Line] = []
        self._faults: list[str] = []
        self._offset = 0
        self._count = 0
        self._last = b""
