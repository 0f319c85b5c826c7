"""The runs of a sweep in a hub's queue: finding them, filling free places, and downloading ended ones."""

from __future__ import annotations

import hashlib
import shutil
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import asdict, replace
from datetime import datetime
from functools import partial
from itertools import count
from pathlib import Path

from roleml.hub.at_user.client import POLL_S, HubClient
from roleml.hub.at_user.downloads import fetch
from roleml.hub.at_user.own_transfers import showing_upload
from roleml.hub.at_user.sweep_ledger import Entry, SweepLedger, checksums_of
from roleml.hub.at_user.watching import Say
from roleml.hub.common.messages import OPEN, RunView
from roleml.hub.common.status_text import explain_state, state_and_refusals
from roleml.hub.common.submission import Study, Submission
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.compare.differences import canonical_json
from roleml.runs.folder import LOG, RUN, holds_run
from roleml.runs.reading.reader import Run as StoredRun
from roleml.runs.report.page import write_page
from roleml.runs.run import Run
from roleml.runs.settings import replaced, settings
from roleml.shared.files_in_use import move
from roleml.shared.interruptions import StopSignals
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text
from roleml.shared.units import counted
from roleml.shared.usage import CommandError

#: The longest time between two looks at all runs. The end of the oldest one is noticed immediately.
LOOK_S = 5.0
#: The state of a run that an admin has deleted. The hub itself has no view of such a run.
DELETED = "deleted"
_ENDS = ("finished", "failed", "stopped", "refused", DELETED)


class SweepQueue:
    """The hub's side of the runs in a ledger. Its methods wait for a hub that is offline."""

    def __init__(self, client: HubClient, ledger: SweepLedger, say: Say, signals: StopSignals) -> None:
        self._client = client
        self._ledger = ledger
        self._say = say
        self._signals = signals
        self._free_places = 0
        # The keys of the next four are digests.
        #: the user's runs in the hub's queue, at the last look
        self._listed: dict[str, RunView] = {}
        #: the runs that have left that queue, because they are old or deleted
        self._unlisted: dict[str, RunView] = {}
        #: the submissions that the hub has never had
        self._unknown: set[str] = set()
        #: the numbers of the runs that were sent since the last look
        self._sent: dict[str, int] = {}
        #: the numbers of this command's studies and surveys, by the keys of `Contents.first_runs`
        self._first_numbers: dict[str, int] = {}
        self._shown_delay: object = None

    def find(self, digests: Collection[str]) -> dict[str, RunView]:
        """Return the state of each of these submissions that the hub has, or has deleted."""
        self._patiently(partial(self._look, digests))
        views = self._unlisted | self._listed
        return {digest: views[digest] for digest in digests if digest in views}

    def _look(self, digests: Collection[str]) -> None:
        hub = self._client.overview()
        self._free_places = max(hub.free_places, 0)
        self._listed = {view.digest: view for view in hub.runs if view.owner == hub.user}
        self._unknown -= {*self._listed, *self._sent}
        self._sent = {}
        missing = set(digests).difference(self._listed, self._unlisted, self._unknown)
        if missing:
            self._unlisted |= self._find_in_record(missing)
            self._unknown |= missing - self._unlisted.keys()

    def _find_in_record(self, digests: Collection[str]) -> dict[str, RunView]:
        """Return the states of archived and deleted runs. The hub would take their submissions as new."""
        lines, _ = self._client.get_record()
        lines = [line for line in lines if line.digest in digests and line.event in _ENDS]
        lines.sort(key=lambda line: line.event == DELETED)  # a quick deletion may be recorded before the end
        ends = {line.digest: line for line in lines}
        views = {}
        for digest, line in ends.items():
            if line.event == DELETED:
                view = RunView(line.number, line.owner, line.name, DELETED, f"by {line.by}", digest=digest)
            else:
                view = self._client.view(line.number)
            if view.digest == digest:  # a restored hub may have given the number to another run
                views[digest] = view
        return views

    def open_numbers(self, digests: Collection[str]) -> list[int]:
        """Return the numbers of those runs that are queued or running, without asking the hub."""
        numbers = {digest: view.number for digest, view in self._listed.items() if view.state in OPEN}
        return sorted(number for digest, number in (numbers | self._sent).items() if digest in digests)

    def stop(self, digests: Collection[str]) -> list[int]:
        """Stop each of these runs that has not ended, and return their numbers."""
        self.find(digests)
        numbers = self.open_numbers(digests)
        for number in reversed(numbers):  # else each stop would start the next run
            self._client.stop_run(number)
        return numbers

    def queue_first_run(self, _: HubClient, submission: Submission) -> int:
        """Queue a study or survey, and return its number.

        All runs that need an equal one share it. Only a later command repeats one that has failed: a training
        may do without its study, and then is not comparable with one that has had it.
        """
        key = _checksum_of_question(submission.study)
        if key not in self._first_numbers:
            self._first_numbers[key] = self._find_or_send_first_run(key, submission)
        return self._first_numbers[key]

    def _find_or_send_first_run(self, key: str, submission: Submission) -> int:
        first_runs = self._ledger.contents.first_runs
        digest = first_runs.get(key, "")
        earlier = self.find([digest]).get(digest) if digest else None
        if earlier is not None and earlier.state in (*OPEN, "finished"):
            return earlier.number
        if earlier is not None or not digest:
            digest = first_runs[key] = submission.digest
            self._ledger.store(submission)
            self._ledger.save()
        return self._patiently(partial(self._send, Entry(digest, origin=submission.origin)))

    def collect(self, entries: Mapping[str, Entry]) -> Iterator[tuple[str, RunView]]:
        """Queue the runs that the hub lacks. Yield the name and state of each run once it is downloaded."""
        pending = dict(entries)
        has_reported = False
        while pending:
            views = self.find([entry.digest for entry in pending.values()])
            unsent = [entry for entry in pending.values() if entry.digest not in views]
            left = len(unsent) - self._fill_free_places(unsent)
            if not has_reported or (unsent and not left):
                self._report_queue(pending.values(), left)
                has_reported = True
            ended = {
                name: views[entry.digest]
                for name, entry in pending.items()
                if entry.digest in views and views[entry.digest].state not in OPEN
            }
            for name, view in ended.items():
                if latest := self._unless_gone(view, partial(self._download, name, view)):
                    entry = pending.pop(name)
                    entry.is_collected = True
                    entry.lacks_output = bool(latest.sending_later)
                    self._ledger.save()
                    yield name, latest
            if not ended and not self._sent:
                self._await_next_end(views.values())

    def collect_late_output(self, entries: Mapping[str, Entry]) -> Iterator[tuple[str, RunView]]:
        """Update the folders of collected runs that the hub still has. Yield the name and state of each."""
        views = self.find([entry.digest for entry in entries.values()])
        for name, entry in entries.items():
            view = views.get(entry.digest)
            latest = view and self._unless_gone(view, partial(self._fetch, view, self._ledger.folder / name))
            entry.lacks_output = bool(latest and latest.sending_later)
            self._ledger.save()
            if latest:
                yield name, latest

    def _fill_free_places(self, unsent: list[Entry]) -> int:
        """Send as many of the runs as the hub takes, and return their number."""
        sent = 0
        for entry in unsent[: self._free_places]:
            try:
                self._patiently(partial(self._send, entry))
            except CommandError:
                if self._patiently(self._client.overview).free_places > 0:
                    raise
                break  # another command of the user has taken the place
            sent += 1
        return sent

    def _send(self, entry: Entry) -> int:
        """Submit a stored run, and return its number. Sending it again does no harm."""
        submission = replace(self._ledger.load(entry.digest), origin=entry.origin)
        number = None
        while number is None:
            # After Ctrl-C, the user needs the number to stop the run.
            with self._signals.postponed(), showing_upload(self._client, self._say):
                number = self._client.submit(submission, entry.values)
                if number is not None:
                    self._sent[entry.digest] = number
            if number is None:
                self._patiently(self._client.overview)
        self._send_notes(entry, number)
        return number

    def _send_notes(self, entry: Entry, number: int) -> None:
        if entry.notes:
            self._client.ask("set-notes", number=number, notes=entry.notes)

    def _report_queue(self, entries: Collection[Entry], unsent: int) -> None:
        """Say whether the hub has all runs, so that the user knows when this machine may go offline."""
        queued = len(self.open_numbers({entry.digest for entry in entries}))
        if unsent:
            self._say(
                f"the hub has {counted(queued, 'unfinished run')} of this sweep, and takes no more for now; "
                f"this command queues the other {unsent} as places become free"
            )
        elif queued:
            self._say(
                f"the hub has {counted(queued, 'unfinished run')} of this sweep, and goes on without this "
                "machine; the same command collects the results later"
            )

    def _await_next_end(self, own: Collection[RunView]) -> None:
        """Wait a moment for the oldest open run, and explain a delay that outlasts that moment."""
        others = [view for view in self._listed.values() if view.state in OPEN]  # they have taken all places
        oldest = min(own or others, key=lambda view: view.number, default=None)
        if oldest is None:
            time.sleep(POLL_S)
            return

        def wait() -> None:
            view = self._client.wait(oldest.number, lambda view: view.state not in OPEN, LOOK_S)
            delay = _delay_of(view)
            if delay is not None and delay == _delay_of(oldest) and delay != self._shown_delay:
                self._shown_delay = delay
                self._say(f"waiting for run {view.number}, {view.title}", *explain_state(view))

        self._unless_gone(oldest, wait)

    def _download(self, name: str, view: RunView) -> RunView:
        """Replace the folder of a run that has ended, and return its state. Readers never see half of it."""
        folder = self._ledger.folder / name
        draft = self._ledger.empty_download_folder()
        if self._has_files(view):
            if not view.notes:  # the command that has sent the run may have been killed
                self._send_notes(self._ledger.contents.runs[name], view.number)
            view, _ = fetch(self._client, view.number, draft, say=self._say)
        state, *causes = state_and_refusals(view)
        if not exists(draft / LOG):
            replace_text(draft / LOG, "\n".join([f"run {view.number} {state}", *causes, ""]))
        _make_room(folder, Run.read(draft).id if holds_run(draft) else "")
        move(draft, folder)
        if holds_run(folder):
            write_page(StoredRun.read(folder))  # it names the folder
        return view

    def _fetch(self, view: RunView, folder: Path) -> RunView | None:
        """Download a run into its existing folder. Return its state, or None if the hub has no files."""
        return fetch(self._client, view.number, folder, say=self._say)[0] if self._has_files(view) else None

    def _has_files(self, view: RunView) -> bool:
        if view.state == DELETED:
            return False
        return self._client.ask("read-file", number=view.number, name=RUN, offset=0) is not None

    def _unless_gone[T](self, view: RunView, action: Callable[[], T]) -> T | None:
        """Return the result of an action on a run, or None if it fails because the run has left the hub."""
        try:
            return self._patiently(action)
        except CommandError:
            self._unlisted.pop(view.digest, None)
            now = self.find([view.digest]).get(view.digest)
            if view.state == DELETED or (now is not None and now.state != DELETED):
                raise
            return None

    def _patiently[T](self, action: Callable[[], T]) -> T:
        """Repeat an action until the hub is online."""
        has_warned = False
        while True:
            try:
                return action()
            except MsgConnectionError:
                if self._client.has_given_up:
                    raise
            if not has_warned:
                self._say("the hub is offline; the sweep continues when it is back")
                has_warned = True
            time.sleep(POLL_S)


def _checksum_of_question(study: Study) -> str:
    """Return a checksum that is equal for studies which ask the same, whatever their random values are."""
    content = {**asdict(replace(study, nonce="")), "files": checksums_of(study.files)}
    for each in settings(content):
        if each.path[-2:] == ("fleet", "draw_seed"):
            content = replaced(content, each.path, None)
    return hashlib.sha256(canonical_json(content).encode()).hexdigest()


def _delay_of(view: RunView) -> object:
    """Return the facts that hold up an open run, or None if it just works."""
    is_delayed = view.reason or view.hanging or (view.fleet is None and view.present < len(view.hosts))
    if view.state not in OPEN or not is_delayed:
        return None
    return (view.number, view.reason, view.hanging, view.present)


def _make_room(folder: Path, run_id: str) -> None:
    """Move an earlier run beside its folder. Delete a copy of the run `run_id`, or a mere log."""
    if not exists(folder):
        return
    earlier = Run.read(folder) if holds_run(folder) else None
    if (earlier and earlier.id == run_id) or {path.name for path in folder.iterdir()} <= {LOG}:
        shutil.rmtree(folder)
        return
    began = datetime.fromtimestamp(earlier.time if earlier else folder.stat().st_mtime)
    name = f"{folder.name}.{began:%Y%m%d-%H%M%S}"
    names = (name if number == 1 else f"{name}-{number}" for number in count(1))
    move(folder, next(path for path in map(folder.with_name, names) if not exists(path)))
