"""The reader of a run's folder. It converts the formats of earlier releases, so no display knows them."""

from __future__ import annotations

import json
import threading
from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from roleml.core.context import RoleInstanceID
from roleml.library.caveats import Caveat
from roleml.library.recorder.accounts import PERIODS, TOTALS
from roleml.library.recorder.entries import RECORD, Entry, RecordReader
from roleml.library.recorder.logs import LOGS, LogLine, LogReader
from roleml.library.recorder.record import ACTORS, OUTDATED, gaps_of
from roleml.runs.account.advice import speed_advice
from roleml.runs.account.stored import StoredAccount
from roleml.runs.account.stragglers import has_notable_straggler, slowest_line
from roleml.runs.compat import LossUnit
from roleml.runs.folder import CONFIG, OUTCOME, RUN
from roleml.runs.natural_order import in_order, natural
from roleml.runs.notes import RunNotes
from roleml.runs.options import OPTIONS
from roleml.runs.pages.charts import Curve
from roleml.runs.place import AT_HUB, FLEET_COUNTS, HUB_ROLES, SITE_ABSENCES
from roleml.runs.reading.digest import Digest, Digester, Share, Span
from roleml.runs.reading.interpretation import Interpretation
from roleml.runs.reading.result import RunResult
from roleml.runs.run import Run as RunMetadata
from roleml.runs.run import may_have_old_losses
from roleml.runs.score_cache import stamp_of
from roleml.runs.statistics.result import Statistics
from roleml.shared.collections.nested import mapping_at
from roleml.shared.paths import exists
from roleml.shared.units import duration
from roleml.shared.usage import CommandError
from roleml.shared.waiting import VIRTUAL_EPOCH_S

__all__ = ["OUTCOME", "Curve", "Link", "Reader", "Run", "Share", "Span", "in_order"]

_KEPT_LINES = 20_000


class Link(NamedTuple):
    """The number of bytes that one actor sent to another."""

    source: str
    target: str
    nbytes: int


@dataclass(frozen=True)
class Run:
    """All data of a recorded run."""

    folder: Path
    #: empty unless the `Reader` keeps them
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
    description: RunMetadata | None = None
    digested: Digest | None = field(default=None, repr=False)
    #: parts of the page that only depend on `actors` and `account`; a `Reader` caches them
    drawn: dict[str, str] = field(default_factory=dict, repr=False, compare=False)
    #: the number of actors in the outcome of a simulation; some of them may have no report
    actor_count: int = 0
    #: the result, if the run has computed federated statistics
    statistics: Statistics | None = None
    #: the real duration of a complete run with the virtual clock, or of its last continuation
    real_seconds: float | None = None
    notes: RunNotes = field(default_factory=RunNotes)
    account: StoredAccount = field(default_factory=StoredAccount, repr=False)
    #: the reason why the account cannot be read
    account_error: str = ""
    #: the content of `outcome.json`; empty until the run has finished
    outcome: Mapping[str, Any] = field(default_factory=dict, repr=False)
    #: the stamp of the run's files before they were read; empty unless the `Reader` `keeps_steps`
    stamp: str = field(default="", repr=False, compare=False)
    #: the actors that gave no report at the run's end; None if the recording has not listed them
    outdated: Collection[str] | None = None

    @staticmethod
    def read(folder: Path) -> Run:
        """Read a run's folder, keeping all logged entries in memory. Raises OSError or ValueError."""
        return Reader(folder, keeps_entries=True, keeps_steps=True).read()

    @property
    def seconds(self) -> float:
        """The duration of the run, in simulated seconds if it has a virtual clock."""
        return self.ended - self.began

    @property
    def is_virtual(self) -> bool:
        """True if `began`, `ended`, and the times of entries, logs and reports are simulated."""
        return self.description is not None and self.description.is_virtual

    @property
    def simulated(self) -> str:
        """The simulated duration as text. It begins with "at least" if the recording has not ended."""
        if self.complete:
            return duration(self.seconds)
        return f"at least {duration(self.seconds)}"

    @property
    def state(self) -> str:
        """The state of the run: "finished", "not finished", "interrupted" or "failed"."""
        if self.description:
            state = self.description.state
        else:
            state = "complete" if self.complete else "running"
        return {"complete": "finished", "running": "not finished"}.get(state, state)

    @property
    def sites(self) -> Mapping[str, str]:
        """The site of each actor that has not run at the hub. It is empty for a local or an open run."""
        details = self.description.details if self.description else {}
        return mapping_at(details, AT_HUB, "devices")

    @cached_property
    def own_reports(self) -> Mapping[str, Mapping[str, Any]]:
        """The reports in `actors`, without the roles and the actor that a hub has added to the run."""
        if not self.sites:
            return self.actors
        return {
            name: {**report, "roles": {k: v for k, v in report["roles"].items() if k not in HUB_ROLES}}
            for name, report in self.actors.items()
            if name in self.sites or HUB_ROLES.isdisjoint(report["roles"])
        }

    @property
    def actor_names(self) -> Collection[str]:
        """The names of the run's actors that have a report or a site, or else of those with metrics."""
        return {*self.own_reports, *self.sites} or self.digest.actors

    def has_final_report(self, actor: str) -> bool:
        """Return True if an actor's report is from the end of the run."""
        if self.outdated is None:
            return self.complete and actor in self.actors
        return actor in self.actors and actor not in self.outdated

    @cached_property
    def digest(self) -> Digest:
        """The curves, timeline and participation counts that summarise the run's logged entries."""
        return self.digested or Digester().add(self.entries)

    @cached_property
    def result(self) -> RunResult:
        """The chosen round, the scores, the contributions, the cost and the caveats."""
        description = self.description or RunMetadata(self.folder, "")
        slowest = advice = ""
        if self.account_error:
            slowest = f"unknown: {self.account_error}"
        elif self.outcome:
            if has_notable_straggler(self.account, self.drawn_without_update):
                slowest = slowest_line(self.account, self.notes.name_of, self.drawn_without_update)
            options = description.details.get(OPTIONS) or {}
            advice = speed_advice(self.account, options, self.notes.name_of, description)
        return Interpretation(description, self.outcome, self.digest, self.notes, slowest, advice).result()

    @property
    def drawn_without_update(self) -> set[str]:
        """The sites that an open run has asked to train, and that have never contributed an update."""
        if self.description is None or FLEET_COUNTS not in self.description.details:
            return set()
        asked = {share.source.actor_name for share in self.digest.shares if share.asked}
        return asked - self.digest.contributions.keys()

    @property
    def caveats(self) -> Sequence[Caveat]:
        return self.result.caveats

    @property
    def returned(self) -> Any:
        """The value of the run's last command, with its stored keys. A stopped run has its best scores."""
        return self.outcome.get("result", self.description and self.description.result)

    def name_of_role(self, role: RoleInstanceID) -> str:
        """Label a role instance with the user's name for its client, as in "north/trainer"."""
        return f"{self.notes.name_of(role.actor_name)}/{role.instance_name}"

    def curves(self) -> list[Curve]:
        """Return a curve for each role name and each metric that such a role has logged more than once."""
        return list(self.digest.curves)

    def spans(self) -> list[Span]:
        """Return the latest periods in which roles were working, with times from the start of the run."""
        return [Span(source, begin - self.began, seconds) for source, begin, seconds in self.digest.spans]

    def shares(self) -> list[Share]:
        """Return the working time and the rounds of each participating role instance, the slowest first."""
        return list(self.digest.shares)

    @property
    def has_learning_bytes(self) -> bool:
        """True if `links` are the bytes for the learning. Otherwise, they are whole requests and replies."""
        return bool(self.account.links or self.account.rounds)

    def links(self) -> list[Link]:
        """Return the bytes that each actor has sent to each other one, the largest number first."""
        if self.has_learning_bytes:
            pairs = sorted(
                self.account.links.items(), key=lambda item: (-item[1], natural(" ".join(item[0])))
            )
            return [
                Link(source or "others", target or "others", nbytes) for (source, target), nbytes in pairs
            ]
        links = [
            Link(source, target, nbytes)
            for source, report in self.own_reports.items()
            for target, nbytes in report.get("links", {}).items()
            if target in self.own_reports and nbytes
        ]
        return sorted(links, key=lambda link: -link.nbytes)


class Reader:
    """A reader of the folder of a run that may still grow. It reads each line once. Thread-safe."""

    def __init__(
        self,
        folder: Path,
        *,
        keeps_entries: bool = False,
        keeps_steps: bool = False,
        for_comparison: bool = False,
    ) -> None:
        """Prepare to read the run in `folder`. Nothing is read until `read` is called.

        Args:
            keeps_entries: keep all entries of the record in memory, and not only their digest.
            keeps_steps: also keep each step of the curves, so that the report can cache the run's scores.
            for_comparison: keep each step, and skip the charts, the logs, the account and the timeline.
        """
        self._keeps_entries = keeps_entries
        self._keeps_steps = keeps_steps
        self._for_comparison = for_comparison
        self._folder = folder
        self._lock = threading.Lock()
        self._reset(None)

    def read(self) -> Run:
        """Read what was added to the run's folder since the last call, and return all data so far.

        Raises:
            OSError: the folder has no record, or it cannot be read.
            ValueError: a file in it is damaged.
        """
        with self._lock:
            folder = self._folder
            record = self._folder / RECORD
            description = self._read_metadata()  # first: the files of a run that has ended are complete
            run_id = description and description.id
            stamp = stamp_of(description) if self._keeps_steps and description else ""
            if exists(record):
                record_bytes = record.stat().st_size
            else:
                record_bytes = 0
            if run_id != self._run_id or record_bytes < self._record.position:
                self._reset(run_id)  # another run has the folder
            needs_times = not self._for_comparison or bool(description and description.is_virtual)
            actors_file = self._read_actors() if needs_times else {}
            notes, notes_error = self._read_notes()
            account, account_error = self._read_account()
            if description is not None and FLEET_COUNTS in description.details:
                account = account.without_rests(description.details.get(SITE_ABSENCES, ()))
            gaps = gaps_of(folder)
            if notes_error and not self._for_comparison:
                gaps.append(f"the notes, and the names of classes and clients, are missing: {notes_error}")
            if account_error:
                gaps.append(f"the calls of the actors are missing: {account_error}")
            outcome = json.loads(_read_if_exists(folder / OUTCOME) or "{}")
            logged = exists(record) or not (actors_file or description)  # the first entry creates the file
            entries: Iterable[Entry] = self._record.new() if logged else ()
            if description is not None and may_have_old_losses(description):
                unit = LossUnit(description)
                description = unit.converted(description)
                entries = map(unit.converted_entry, entries)
                if "result" in outcome:
                    outcome["result"] = unit.converted_result(outcome["result"])
            if self._keeps_entries:
                entries = list(entries)
                self._entries.extend(entries)
            digest = self._digester.add(entries)
            if needs_times:
                self._lines.extend(self._logs.new())
            times = [actors_file[key] for key in ("began", "failed", "ended") if key in actors_file]
            times += digest.times
            if description and description.is_virtual:  # a run that has failed may have only its log
                times += [VIRTUAL_EPOCH_S, *(line.time for line in self._lines)]
            times = times or [description.time if description else 0.0]
            return Run(
                folder,
                sorted(self._entries, key=lambda entry: entry.time),
                actors_file.get("actors", {}),
                min(times),
                max(times),
                _read_if_exists(folder / CONFIG),
                list(self._lines),
                "ended" in actors_file or not actors_file,
                outcome.get("warnings", ()),
                gaps,
                description,
                digest,
                self._drawn,
                outcome.get("actors", 0),
                # run.json leaves a long result out
                Statistics.of(outcome.get("result") or (description and description.result), folder),
                outcome.get("real_seconds"),
                notes,
                account,
                account_error,
                outcome,
                stamp,
                actors_file.get(OUTDATED),
            )

    def _reset(self, run_id: object) -> None:
        """Forget all that was read, and start again at the beginning of the files of the run `run_id`."""
        self._run_id = run_id
        self._record = RecordReader(self._folder / RECORD)
        self._entries: list[Entry] = []
        self._digester = Digester(keeps_steps=self._keeps_steps, for_comparison=self._for_comparison)
        self._logs = LogReader(self._folder / LOGS)
        self._lines = deque[LogLine](maxlen=_KEPT_LINES)
        self._actors_file: dict[str, Any] = {}
        self._actors_stamp: object = None
        self._account = StoredAccount()
        self._account_stamp: object = None
        self._drawn: dict[str, str] = {}

    def _read_metadata(self) -> RunMetadata | None:
        """Return the run's id, state and settings, or None if it has neither `run.json` nor an outcome.

        Without these files, a running run cannot be told from a dead one, which only a comparison
        may ignore. Damaged files raise ValueError.
        """
        if not self._for_comparison and not any(exists(self._folder / name) for name in (RUN, OUTCOME)):
            return None
        try:
            return RunMetadata.read(self._folder)
        except CommandError as error:
            raise ValueError(str(error)) from error

    def _read_actors(self) -> dict[str, Any]:
        """Return the content of the file with the actors' status reports, cached until it changes."""
        file = self._folder / ACTORS
        stamp = _stamp_of(file)
        if stamp != self._actors_stamp:
            self._actors_file = json.loads(_read_if_exists(file) or "{}")
            self._actors_stamp = stamp
            self._drawn = {}
        return self._actors_file

    def _read_notes(self) -> tuple[RunNotes, str]:
        """Return the notes and "", or empty notes and the reason why they are unreadable.

        The scores are still worth a report. In the folder of an earlier release, the user may even have
        written a file with this name.
        """
        try:
            return RunNotes.read(self._folder), ""
        except ValueError as error:
            return RunNotes(), str(error)

    def _read_account(self) -> tuple[StoredAccount, str]:
        """Return the run's account, cached until its files change, and an error as `_read_notes` does."""
        stamp = (_stamp_of(self._folder / TOTALS), _stamp_of(self._folder / PERIODS))
        if stamp != self._account_stamp and not self._for_comparison:
            try:
                self._account = StoredAccount.read(self._folder)
            except (OSError, ValueError) as error:
                return StoredAccount(), str(error)
            self._account_stamp = stamp
            self._drawn = {}
        return self._account, ""


def _stamp_of(file: Path) -> object:
    """Return a value that changes with a file, or None if it does not exist."""
    if not exists(file):
        return None
    status = file.stat()
    return status.st_ino, status.st_mtime_ns, status.st_size


def _read_if_exists(file: Path) -> str | None:
    """Return the text of a file, or None if it does not exist."""
    if not exists(file):
        return None
    return file.read_text(encoding="utf-8")
