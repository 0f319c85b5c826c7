"""The record of a run while it is written: metrics, logs, reports of actors, and the progress.

A simulation fills it directly. At a broker, a `Recording` does.
"""

from __future__ import annotations

import json
import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.library.recorder.accounts import AccountFiles
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.logs import LogFile, LogLine
from roleml.library.recorder.progress import OnProgress, Tracker
from roleml.library.recorder.writers import DEFAULT_FORMATS, Writers
from roleml.shared.paths import exists, is_file
from roleml.shared.replacing import replace_text
from roleml.shared.stop_limit import stop_limit
from roleml.shared.system_errors import explain, is_disk_full, require_writable

logger = logging.getLogger("roleml.recorder")

ACTORS = "actors.json"
"""The file with the last report of each actor, and the start and end time of the recording."""
#: The key in that file for the actors that gave no report at the run's end. It is written at that end.
OUTDATED = "outdated"
#: The file with a line for each part that is missing in the record. A whole record has no such file.
GAPS = "gaps.txt"
NOT_WHOLE = "the record is not whole: "
#: The shortest interval at which progress is shown, and the largest share of a processor that this may take.
SHOW_S, SHOW_SHARE = 0.25, 0.005
#: The interval between two surveys of all actors: the shortest one, and that for each actor.
SURVEY_S, SURVEY_EACH_S = 1.0, 0.1


def gaps_of(folder: Path) -> list[str]:
    """Return a sentence for each part that is known to be missing in the record of a folder."""
    return (folder / GAPS).read_text(encoding="utf-8").splitlines() if exists(folder / GAPS) else []


def reports_in(folder: Path) -> dict[str, Any]:
    """Return the last report of each actor in the record of a folder."""
    if not is_file(folder / ACTORS):
        return {}
    return dict(json.loads((folder / ACTORS).read_text(encoding="utf-8")).get("actors", {}))


class Record:
    """A context manager that writes the record of a run, and shows its progress. Thread-safe.

    Args:
        folder: the folder for the files; with None, nothing is written.
        on_progress: called with the progress up to four times per second, in a thread of the record. A slow
            function is called less often. :meth:`finish` calls it once more.
        on_entry: called with each entry after it was written, in any thread. It must not raise errors.
        survey_s: the least interval between surveys of the actors, if it is to be longer than a second.

    Raises:
        OSError: on entry, the folder cannot be written.
    """

    def __init__(
        self,
        folder: Path | None,
        formats: Sequence[str] = DEFAULT_FORMATS,
        *,
        on_progress: OnProgress | None = None,
        on_entry: Callable[[Entry], object] | None = None,
        survey_s: float = 0.0,
    ) -> None:
        self._survey_s = survey_s
        self.folder = folder and folder.absolute()  # an actor may change the working directory
        self.tracker = Tracker()
        self.on_progress = on_progress
        self._on_entry = on_entry
        self._formats = formats
        self._writers, self._log = Writers(), LogFile()
        self._began = time.time()
        self._lock = threading.RLock()
        self._closed = False
        self._numbers: Counter[RoleInstanceID] = Counter()
        self._gaps: set[str] = set()
        self._accounts: AccountFiles | None = None
        #: the last report of each actor
        self.reports: dict[str, Any] = {}
        self._ended = threading.Event()
        self._thread: threading.Thread | None = None

    def __enter__(self) -> Record:
        if self.folder is not None:
            require_writable(self.folder)
            try:
                self._accounts = AccountFiles(self.folder)
            except ValueError as error:
                self.add_gap(f"the calls of the actors are not recorded: {error}")
        self._write()
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.stop_watching()
        finally:
            with self._lock, stop_limit.paused(), ExitStack() as files:
                self._closed = True
                files.callback(self._writers.close)
                files.callback(self._log.close)

    @property
    def is_wanted(self) -> bool:
        """True if entries are of any use."""
        return any(each is not None for each in (self.folder, self.on_progress, self._on_entry))

    @property
    def numbers(self) -> Counter[RoleInstanceID]:
        """The number of entries that have arrived from each source."""
        with self._lock:
            return self._numbers.copy()

    def begin(
        self, actors: int, survey: Callable[[], object], look: Callable[[], object] = lambda: None
    ) -> None:
        """Begin to watch a run with this number of actors, in a new thread.

        The thread calls `survey` for new reports, the more rarely the more actors there are. It calls `look`
        each time before it shows the progress.
        """
        self._began = time.time()
        self.tracker.begin()
        self._begin_watching(actors, survey, look)

    def _begin_watching(self, actors: int, survey: Callable[[], object], look: Callable[[], object]) -> None:
        thread = threading.Thread(
            target=self._watch, args=(actors, survey, look), name="roleml-recording", daemon=True
        )
        thread.start()
        self._thread = thread

    def add(self, entry: Entry) -> None:
        """Write an entry. If that fails, the record has a gap, and the run continues."""
        if self.on_progress is not None:
            self.tracker.add(entry)
        try:
            with self._lock:
                if self._closed:
                    return
                self._numbers[entry.source] += 1
                if self.folder is not None:
                    self._writers.write(entry, self.folder, self._formats)
        except (OSError, TypeError, ValueError, ModuleNotFoundError) as error:
            if not self._told_full_disk(error):
                self.add_gap(f"metrics of {entry.source.instance_name} could not be written: {error}")
        if self._on_entry is not None:
            self._on_entry(entry)

    def add_log(self, line: LogLine) -> None:
        """Write a line of an actor's log."""
        if line.is_warning:
            self.tracker.warn(line.text)
        try:
            if self.folder is not None and not self._closed:
                self._log.write(self.folder, [line])
        except OSError as error:
            if not self._told_full_disk(error):
                warn_once(logger, f"the logs of the actors are not recorded: {explain(error)}")

    def add_reports(self, reports: Mapping[str, Any], *, after_failure: bool = False) -> None:
        """Replace the reports of these actors. Those `after_failure` are the last ones of the run."""
        self.reports = {**self.reports, **reports}
        try:
            if after_failure:
                self._write(last_reports=reports, failed=time.time())
            else:
                self._write()
        except OSError as error:  # `finish` raises it, if it lasts
            if not self._told_full_disk(error):
                warn_once(logger, f"the reports of the actors are not recorded: {explain(error)}")

    def add_accounts(
        self, fetch: Callable[[Mapping[str, Mapping[str, int]]], Iterable[Mapping[str, Any]]]
    ) -> None:
        """Write the actors' accounts, if there is a folder. `fetch` gets `AccountFiles.known`."""
        if self._accounts is None:
            return
        exports = list(fetch(self._accounts.known()))
        try:
            self._accounts.add(exports)
        except OSError as error:
            if not self._told_full_disk(error):
                self.add_gap(f"calls of the actors could not be written: {explain(error)}")

    def add_gap(self, text: str) -> None:
        """Say in the log and in the folder that something is missing."""
        text = " ".join(text.split())
        with self._lock:
            if self.folder is None or text in self._gaps:
                return
            self._gaps.add(text)
        logger.warning("%s%s", NOT_WHOLE, text)
        try:
            with (self.folder / GAPS).open("a", encoding="utf-8", errors="backslashreplace") as file:
                file.write(text + "\n")
        except OSError as error:
            if not self._told_full_disk(error):
                warn_once(logger, f"the gaps of the record are not saved: {explain(error)}")

    def _told_full_disk(self, error: Exception) -> bool:
        """Report a full disk once for all files, and return False for any other error."""
        if not (isinstance(error, OSError) and is_disk_full(error)):
            return False
        self.add_gap(explain(OSError(error.errno, error.strerror, str(self.folder))))
        return True

    def stop_watching(self) -> None:
        """End the thread of :meth:`begin`."""
        self._ended.set()
        if self._thread is not None:
            self._thread.join()

    def finish(self, reports: Mapping[str, Any]) -> None:
        """Mark the record as finished, with the last reports. Raises OSError if it cannot be written."""
        self.stop_watching()
        self.reports = {**self.reports, **reports}
        self._write(last_reports=reports, ended=time.time())
        self.show(finished=True)

    def show(self, *, finished: bool = False) -> None:
        """Show the progress. A display that fails is not used again."""
        if self.on_progress is None:
            return
        try:
            self.on_progress(self.tracker.now(finished=finished))
        except Exception:  # the thread would die
            self.on_progress = None
            logger.exception("the progress is no longer shown")

    def _watch(self, actors: int, survey: Callable[[], object], look: Callable[[], object]) -> None:
        surveyed_s, costs_s = time.monotonic(), (0.0, 0.0)
        # The smaller of two costs counts: a single one may include imports or the garbage collector.
        while not self._ended.wait(max(SHOW_S, min(costs_s) / SHOW_SHARE)):
            interval_s = max(SURVEY_S, self._survey_s, SURVEY_EACH_S * max(actors, len(self.reports)))
            if time.monotonic() - surveyed_s >= interval_s:
                survey()
                surveyed_s = time.monotonic()
            if self.on_progress is not None:
                began_s = time.thread_time()
                look()
                self.show()
                costs_s = (costs_s[1], time.thread_time() - began_s)

    def _write(self, *, last_reports: Mapping[str, Any] | None = None, **more: object) -> None:
        """Write the reports. The file is replaced at once, because others may read it during the run."""
        if self.folder is None:
            return
        if last_reports is not None:
            more[OUTDATED] = sorted(self.reports.keys() - last_reports.keys())
        text = json.dumps({"began": self._began, **more, "actors": self.reports})
        with self._lock:
            self.folder.mkdir(parents=True, exist_ok=True)
            replace_text(self.folder / ACTORS, text + "\n", durable=False)  # entries wait for the lock
