"""Local copies of the folders of submitted runs."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Collection, Iterable, Iterator
from contextlib import nullcontext, suppress
from pathlib import Path

from roleml.hub.at_user.client import HubClient
from roleml.hub.at_user.own_transfers import SayLine, showing_download
from roleml.hub.at_user.shown_notes import caveats_in_notes
from roleml.hub.common.messages import CHUNK_BYTES, HUB, OPEN, RunView
from roleml.hub.common.reasons import display_reason
from roleml.hub.common.returned import SENDS_PRINTS, SITE_FILES, VERSIONS
from roleml.hub.common.status_text import abbreviate_names, plain_error, split_failure, state_and_refusals
from roleml.hub.execution.supervisor import SERVER_STOP_S
from roleml.library.caveats import Caveat, read_caveats
from roleml.library.recorder.logs import LAST_BYTES, LOGS, PRINTS, LogLine, LogReader
from roleml.library.recorder.record import GAPS
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.folder import RUN, RUNS
from roleml.runs.notes import Line, RunNotes, add_notes
from roleml.runs.place import FAILED_SITES, HELD_BACK, MACHINE_VERSIONS
from roleml.runs.reading.reader import Run as StoredRun
from roleml.runs.report.page import write_page
from roleml.runs.run import Run, State
from roleml.shared.files_in_use import delete_file
from roleml.shared.overlapping import for_each_overlapping
from roleml.shared.paths import exists
from roleml.shared.replacing import replacing
from roleml.shared.usage import CommandError

_STATES: dict[str, State] = {"stopped": "interrupted", "failed": "failed"}

#: the suffixes and names of the files that a report is made of
REPORTED = (".json", ".jsonl", ".yaml", GAPS)
#: the different warnings in the logs that `RunWarnings` returns
_MOST_LOGGED = 20
_MORE = "further warnings are only in the run's log: use 'roleml fetch', then 'roleml logs'"
#: the longest wait for the last prints of an ended run, and the wait for its files that needs no explanation
LAST_PRINTS_S = 15.0
_SILENT_WAIT_S = 3.0


class RunCopy:
    """The copy of a run's folder, or `only` of some suffixes and names. For one thread at a time."""

    def __init__(self, client: HubClient, number: int, folder: Path, only: Collection[str] = ()) -> None:
        self._client = client
        self._number = number
        self._only = only
        self.folder = folder.resolve()
        self._copied: dict[str, tuple[int, int]] = {}
        #: the bytes that are here of each file of the current update
        self._stored_bytes: dict[str, int] = {}

    def update(self, view: RunView, say: SayLine | None = None) -> bool:
        """Download the files that have changed at the hub. Return False if the run has no folder yet.

        `say` shows the progress of a slow download.
        """
        files = self._client.ask("list-files", number=self._number)
        changed = []
        for name, state in files.items():
            file = (self.folder / name).resolve()
            if not file.is_relative_to(self.folder):
                raise CommandError(f"the hub names a file outside of the run's folder: {name!r}")
            is_output = name == PRINTS or name.startswith(f"{SITE_FILES}/")
            is_wanted = not self._only or name in self._only or (file.suffix in self._only and not is_output)
            if is_wanted and state != self._copied.get(name):
                changed.append(name)
        stored = self._stored_bytes = dict.fromkeys(changed, 0)
        total = sum(files[name][0] for name in changed)
        with (
            showing_download(self._client, say, total, lambda: sum(stored.values())) if say else nullcontext()
        ):
            for_each_overlapping(lambda name: self._download(name, files[name]), changed)
        if RUN in self._copied and VERSIONS in self._copied:
            _record_versions(self.folder)
        if RUN in self._copied and view.state in _STATES:  # only the hub knows why
            run = Run.read(self.folder)
            run.state = _STATES[view.state]
            run.reason = "\n".join([*state_and_refusals(view), *view.warnings])
            run.save()
        names_failures = view.fleet is None and (view.failures or view.refusals)  # an open run counts them
        if RUN in self._copied and view.state == "finished" and names_failures:
            run = Run.read(self.folder)
            run.details[FAILED_SITES] = _describe_failures(view)
            run.save()
        if RUN in self._copied and view.state == "finished" and view.deliver_as:
            _record_held_back(self.folder, view)
        if RUN in self._copied and (view.notes or view.warnings or view.caveats):
            add_notes(
                self.folder, _notes_in(view), [*read_caveats(view.caveats), *caveats_in_notes(view.notes)]
            )
        return RUN in files

    def _download(self, name: str, state: tuple[int, int]) -> None:
        """Download a file with this size and time, or only its new end. Delete it if the hub has done so."""
        file = (self.folder / name).resolve()
        grows = name in self._copied and file.suffix == ".jsonl" and state[0] >= file.stat().st_size
        file.parent.mkdir(parents=True, exist_ok=True)
        with (
            nullcontext(file) if grows else replacing(file) as draft,
            draft.open("ab" if grows else "wb") as stream,
        ):
            while chunk := self._client.ask(
                "read-file", number=self._number, name=name, offset=stream.tell()
            ):
                stream.write(chunk)
                self._stored_bytes[name] = stream.tell()
                if len(chunk) < CHUNK_BYTES:
                    break
        if chunk is None:
            delete_file(file)
        else:
            self._copied[name] = state


def _record_versions(folder: Path) -> None:
    """Store in a downloaded run the versions that its machines have returned."""
    run = Run.read(folder)
    entries = map(json.loads, (folder / VERSIONS).read_bytes().split(b"\n")[:-1])
    run.details[MACHINE_VERSIONS] = {entry["machine"]: entry["versions"] for entry in entries}
    run.save()


def _record_held_back(folder: Path, view: RunView) -> None:
    """Store in a downloaded run why its model is held back, or remove that after `roleml deliver`."""
    run = Run.read(folder)
    reason = display_reason(view.delivery) if view.held_back else None
    if run.details.pop(HELD_BACK, None) != reason:
        run.details |= {} if reason is None else {HELD_BACK: reason}
        run.save()


def _notes_in(view: RunView) -> list[Line]:
    """Return the submitter's notes and the hub's warnings, which are in the queue and not in the folder."""
    caveats = set(map(str, read_caveats(view.caveats)))
    lines = [("warning", text) for text in view.warnings if text not in caveats]
    for note in view.notes:
        label, _, text = note.partition(": ")
        lines.append((label, text))
    return lines


def _describe_failures(view: RunView) -> dict[str, str]:
    """Return words such as "failed in every round: ..." for each site that has failed in a run, or left."""
    texts = {}
    for outcome, errors in (("left the run", view.refusals), ("failed in every round", view.failures)):
        for site, error in errors.items():
            texts[site] = f"{outcome}: {split_failure(error)[2]}"
    return texts


class RunLog:
    """A reader of a log of a run at a hub, such as `PRINTS`. It keeps a copy in a folder."""

    def __init__(self, client: HubClient, number: int, folder: Path, name: str) -> None:
        self._copy = RunCopy(client, number, folder, [name])
        self._reader = LogReader(folder / name)

    def read_new(self, view: RunView, last_bytes: int = LAST_BYTES) -> list[LogLine]:
        """Download the log, and return the last of the lines that have appeared since the last call."""
        self._copy.update(view)
        return self._reader.new(last_bytes)


class RunWarnings:
    """The warnings of a run that goes on, from its logs and from the hub, each once."""

    def __init__(self, client: HubClient, number: int, folder: Path) -> None:
        self._log = RunLog(client, number, folder, LOGS)
        self._logged: set[str] = set()
        self._of_hub: list[str] = []

    def read_new(self, view: RunView) -> list[str]:
        """Download the run's log, and return the warnings that have appeared since the last call."""
        lines = []
        for text in (_format_warning(line) for line in self._log.read_new(view) if line.is_warning):
            if without_round(text) not in self._logged and len(self._logged) <= _MOST_LOGGED:
                self._logged.add(without_round(text))
                lines.append(text if len(self._logged) <= _MOST_LOGGED else _MORE)
        lines += [f"warning: {each}" for each in view.warnings if each not in self._of_hub]
        self._of_hub = view.warnings
        return lines


def without_round(warning: str) -> str:
    """Remove the number of the round from a warning, so that its repetitions in later rounds are equal."""
    return re.sub(r"\bround \d+", "round", warning)


def _format_warning(line: LogLine) -> str:
    """Return the first line of a logged warning, after the name of its actor."""
    first, _, _ = plain_error(line.text).partition("\n")  # a traceback may follow
    return f"warning from {line.actor}: {first}"


def follow_with_last_prints(client: HubClient, number: int) -> Iterator[RunView | None]:
    """Work like `HubClient.follow`, but yield the end only after the last prints and causes of death."""

    def has_all(view: RunView) -> bool:
        may_tell_cause = view.state == "failed" and "stopping" in view.waiting.values()
        return view.state in OPEN or not (may_tell_cause or SENDS_PRINTS in view.sending.values())

    for view in client.follow(number):
        latest = view
        if view is not None and not has_all(view):
            with suppress(MsgConnectionError):  # the end is known
                latest = client.wait(number, has_all, LAST_PRINTS_S)
        yield latest


def wait_for_files(client: HubClient, number: int, say: SayLine | None = None) -> RunView:
    """Return the state of a run. If it has ended, first wait until the hub has all that it will get now.

    `say` names the sites that take long, and those that are away with unsent output.
    """
    view = client.wait(number, lambda view: view.state in OPEN or HUB not in view.waiting, SERVER_STOP_S)
    if view.sending:
        view = client.wait(number, lambda view: not view.sending, _SILENT_WAIT_S)
    if view.sending:
        if say:
            say(f"waiting for the files of {abbreviate_names(list(view.sending))}")
        view = client.wait(number, lambda view: not view.sending, math.inf)
    if view.sending_later and say:
        sites = abbreviate_names(view.sending_later)
        say(f"warning: prints or files of {sites} may be missing; fetch again when it is back at work")
    return view


def sites_without_output(view: RunView, folder: Path) -> list[str]:
    """Return the sites that have sent nothing, if a downloaded run of a user's roles has other output."""
    senders = Run.read(folder).details.get(MACHINE_VERSIONS)
    if not senders or not view.names_actors or view.state in OPEN:
        return []
    return sorted(set(view.hosts.values()) - {*senders, *view.sending_later})


def fetch(
    client: HubClient,
    number: int,
    folder: Path | None = None,
    notes: Iterable[Line] = (),
    caveats: Iterable[Caveat] = (),
    say: SayLine | None = None,
) -> tuple[RunView, StoredRun]:
    """Download a run, by default to `runs/hub-NUMBER-NAME`, read it, and write its report.

    The run may be there already. `say` shows the progress of a slow download.
    `notes` and `caveats` are the submitter's, which the hub lacks if it was offline at the submission.

    Raises:
        CommandError: the run has no files, or the folder has something else.
    """
    view = wait_for_files(client, number, say)
    described = client.ask("read-file", number=number, name=RUN, offset=0)
    if described is None:
        raise CommandError(
            f"the hub has no files of run {number}; its state is: {'; '.join(state_and_refusals(view))}"
        )
    run_id = str(json.loads(described).get("id"))
    if folder is None:
        folder = RUNS / f"hub-{number}-{Path(view.name).name}"
        if exists(folder / RUN) and Run.read(folder).id != run_id:  # the run of another hub
            folder = folder.with_name(f"{folder.name}-{Path(run_id).name}")
    is_same = exists(folder / RUN) and Run.read(folder).id == run_id
    if not is_same and any(folder.glob("*")):
        raise CommandError(f"{folder} is not empty; name another folder with --output")
    earlier = RunNotes.read(folder)
    RunCopy(client, number, folder).update(view, say)
    unsent = () if view.notes else caveats
    add_notes(folder, [*earlier.lines, *notes], [*earlier.caveats, *unsent])
    stored = StoredRun.read(folder)
    write_page(stored)
    return view, stored
