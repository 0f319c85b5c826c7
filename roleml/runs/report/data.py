"""The data of a recorded run: curves, work over time, participants, and the bytes between actors."""

from __future__ import annotations

import json
import threading
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from roleml.library.recorder.entries import RECORD, Entry, RecordReader, read_record
from roleml.library.recorder.logs import LOGS, LogLine, LogReader
from roleml.library.recorder.record import ACTORS, gaps_of
from roleml.runs.compat import LossUnit
from roleml.runs.folder import CONFIG, OUTCOME, RUN
from roleml.runs.report.curves import Curve, in_order
from roleml.runs.report.digest import Digest, Digester, Share, Span
from roleml.runs.run import Run as Description
from roleml.runs.statistics.result import Statistics
from roleml.shared.units import duration
from roleml.shared.usage import CommandError
from roleml.shared.waiting import VIRTUAL_EPOCH_S

__all__ = ["OUTCOME", "Curve", "Link", "Reader", "Run", "Share", "Span", "in_order"]

_KEPT_LINES = 20_000


class Link(NamedTuple):
    """The number of bytes that one actor sent to another, without events."""

    source: str
    target: str
    nbytes: int


@dataclass(frozen=True)
class Run:
    """All data of a recorded run."""

    folder: Path
    #: empty if a `Reader` has made the digest instead
    entries: Sequence[Entry]
    #: the last report of each actor, by name
    actors: Mapping[str, Mapping[str, Any]]
    #: in seconds since 1970, by the clock of the run
    began: float
    ended: float
    #: the configuration, if it was saved next to the record
    configuration: str | None
    #: the last lines of the actors' logs, sorted by time
    logs: Sequence[LogLine] = ()
    #: False if the recording is still running, or was interrupted
    complete: bool = True
    #: the warnings in the result of a simulation
    warnings: Sequence[str] = ()
    #: the parts that are missing in the record
    gaps: Sequence[str] = ()
    description: Description | None = None
    digested: Digest | None = field(default=None, repr=False)
    #: parts of the page that only depend on `actors`; a `Reader` keeps them until those change
    drawn: dict[str, str] = field(default_factory=dict, repr=False, compare=False)
    #: the number of actors in the outcome of a simulation; some of them may have no report
    actor_count: int = 0
    #: the figures, if the run is a study
    statistics: Statistics | None = None
    #: the real duration of a complete run with the virtual clock, or of its last continuation
    real_seconds: float | None = None

    @staticmethod
    def read(folder: Path) -> Run:
        """Read a folder with all of its entries. Raises the errors of `Reader.read`."""
        run = Reader(folder).read()
        return replace(run, entries=read_record(folder / RECORD) if run.digest.times else [])

    @property
    def seconds(self) -> float:
        return self.ended - self.began

    @property
    def is_virtual(self) -> bool:
        """True if `began`, `ended`, and the times of entries, logs and reports are simulated."""
        return self.description is not None and self.description.is_virtual

    @property
    def simulated(self) -> str:
        """The time of a virtual clock. If the record has no end, that of its last line is a lower bound."""
        return ("" if self.complete else "at least ") + duration(self.seconds)

    @property
    def state(self) -> str:
        """One of `finished`, `not finished`, `interrupted` and `failed`."""
        told = self.description.state if self.description else "complete" if self.complete else "running"
        return {"complete": "finished", "running": "not finished"}.get(told, told)

    @cached_property
    def digest(self) -> Digest:
        return self.digested or Digester().add(self.entries)

    def curves(self) -> list[Curve]:
        """Return a curve for each role name and each number that such roles logged more than once."""
        return list(self.digest.curves)

    def spans(self) -> list[Span]:
        """Return the last work that was logged with its duration. Times count from the start of the run."""
        return [Span(source, begin - self.began, seconds) for source, begin, seconds in self.digest.spans]

    def shares(self) -> list[Share]:
        """Return the work of each role instance that logged a duration or was selected, the slowest first."""
        return list(self.digest.shares)

    def links(self) -> list[Link]:
        """Return the number of bytes between actors, the largest first."""
        links = [
            Link(source, target, nbytes)
            for source, report in self.actors.items()
            for target, nbytes in report.get("links", {}).items()
            if target in self.actors and nbytes
        ]
        return sorted(links, key=lambda link: -link.nbytes)


class Reader:
    """A reader of the folder of a run that may still grow. It reads each line once. Thread-safe."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()
        self._begin(None)

    def read(self) -> Run:
        """Return the current data of the run.

        Raises:
            OSError: the folder has no record, or it cannot be read.
            ValueError: a file in it is damaged.
        """
        with self._lock:
            folder, record = self._folder, self._folder / RECORD
            description = self._describe()  # first: the files of a run that has ended are complete
            which = description and description.id
            if (
                which != self._which
                or (record.stat().st_size if record.exists() else 0) < self._record.position
            ):
                self._begin(which)  # another run has the folder
            told = self._read_actors()
            logged = record.exists() or not (told or description)  # the first entry creates the file
            entries: Iterable[Entry] = self._record.new() if logged else ()
            if description is not None:
                unit = LossUnit(description)
                description, entries = unit.converted(description), map(unit.converted_entry, entries)
            digest = self._digester.add(entries)
            self._lines.extend(self._logs.new())
            times = [*digest.times, *(told[key] for key in ("began", "ended") if key in told)]
            if description and description.is_virtual:  # a run that has failed may have only its log
                times += [VIRTUAL_EPOCH_S, *(line.time for line in self._lines)]
            times = times or [description.time if description else 0.0]
            outcome = json.loads(_text(folder / OUTCOME) or "{}")
            return Run(
                folder,
                (),
                told.get("actors", {}),
                min(times),
                max(times),
                _text(folder / CONFIG),
                list(self._lines),
                "ended" in told or not told,
                outcome.get("warnings", ()),
                gaps_of(folder),
                description,
                digest,
                self._drawn,
                outcome.get("actors", 0),
                # run.json leaves a long result out
                Statistics.of(outcome.get("result") or (description and description.result), folder),
                outcome.get("real_seconds"),
            )

    def _begin(self, which: object) -> None:
        self._which = which
        self._record, self._digester = RecordReader(self._folder / RECORD), Digester()
        self._logs, self._lines = LogReader(self._folder / LOGS), deque[LogLine](maxlen=_KEPT_LINES)
        self._told: dict[str, Any] = {}
        self._told_stamp: object = None
        self._drawn: dict[str, str] = {}

    def _describe(self) -> Description | None:
        """Return the description. Without these files, a running run cannot be told from a dead one."""
        if not any((self._folder / name).exists() for name in (RUN, OUTCOME)):
            return None
        try:
            return Description.read(self._folder)
        except CommandError as error:
            raise ValueError(str(error)) from error

    def _read_actors(self) -> dict[str, Any]:
        file = self._folder / ACTORS
        status = file.stat() if file.exists() else None
        stamp = status and (status.st_ino, status.st_mtime_ns, status.st_size)
        if stamp != self._told_stamp:
            self._told, self._told_stamp, self._drawn = json.loads(_text(file) or "{}"), stamp, {}
        return self._told


def _text(file: Path) -> str | None:
    return file.read_text(encoding="utf-8") if file.exists() else None
