"""A sweep at a hub: deciding which runs to submit, packing them all, and collecting their results."""

from __future__ import annotations

import argparse
import logging
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

from roleml.cli.hub.submit import prepare_draft
from roleml.cli.hub.user import command_with_login
from roleml.cli.observer import stop_signals
from roleml.cli.sweep.hub_plan import HubPlan
from roleml.experiments.short_form.choices.options import FEDERATED
from roleml.hub.at_user.client import HubClient, connect
from roleml.hub.at_user.sent_code import describe_sent
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.sweep_ledger import Entry, SweepLedger, checksums_of
from roleml.hub.at_user.sweep_queue import SweepQueue
from roleml.hub.common.login import user_login
from roleml.hub.common.messages import OPEN, RunView
from roleml.hub.common.status_text import state_and_refusals
from roleml.hub.common.submission import Submission
from roleml.runs.compare.differences import canonical_json, differences, relevant_settings
from roleml.runs.finding import runs_in
from roleml.runs.folder import HUB_SWEEP, LOG
from roleml.runs.json_values import plain
from roleml.runs.lock import locked
from roleml.runs.place import AT_HUB
from roleml.runs.user_code import present_modules
from roleml.shared.collections.nested import value_at
from roleml.shared.interruptions import Interruption, StopSignals
from roleml.shared.paths import exists
from roleml.shared.printable import printable, shortened
from roleml.shared.units import counted, some_of
from roleml.shared.usage import CommandError

_ADVICE = "add --again to repeat the runs, or -o with another folder"


def carry_out_at_hub(
    plans: Sequence[HubPlan], folder: Path, arguments: argparse.Namespace, show: Callable[[str], object]
) -> int | None:
    """Bring each run's folder up to date. Return an exit code if the sweep has ended before that."""

    def say(*lines: str) -> None:
        show("\n  ".join(printable(shortened(line)) for line in lines))

    user, url = user_login(arguments.broker, arguments.name)
    address = urlsplit(url)
    login = f"{user}@{address.netloc.rpartition('@')[2]}{address.path}"
    with (
        _opened_ledger(folder) as ledger,
        stop_signals() as signals,
        connect(arguments.broker, arguments.name) as client,
    ):
        sweep = _Sweep(plans, ledger, client, arguments, say, signals)
        try:
            return sweep.carry_out(login)
        except Interruption as interruption:
            say("interrupted; the same command continues", *sweep.advice_on_stopping())
            return interruption.exit_code


@contextmanager
def _opened_ledger(folder: Path) -> Iterator[SweepLedger]:
    """Lock the folder of a sweep, and yield its ledger. Raises CommandError if it has simulated runs."""
    is_new = not exists(folder)
    try:
        with locked(folder):
            if _has_simulated_runs(folder):
                raise CommandError(
                    f"{folder} has simulated runs, and real ones do not go with them; name another folder "
                    "with -o. 'roleml compare' takes both folders"
                )
            ledger = SweepLedger(folder)
            yield ledger
            ledger.delete_unused_files()
    finally:
        if is_new and not exists(folder / HUB_SWEEP):  # nothing was submitted
            with suppress(OSError):
                folder.rmdir()


def _has_simulated_runs(folder: Path) -> bool:
    """Return True if a run in a sweep's folder was not made at a hub."""
    runs = [run for run in runs_in(folder) if run.folder.parent == folder and AT_HUB not in run.details]
    if exists(folder / HUB_SWEEP):  # a hub's run lacks that mark if it fails right at its start
        return any(run.state == "complete" for run in runs)
    return bool(runs)


class _Sweep:
    """One call of the command. A run is *pending* from its packing until its folder is downloaded."""

    def __init__(
        self,
        plans: Sequence[HubPlan],
        ledger: SweepLedger,
        client: HubClient,
        arguments: argparse.Namespace,
        say: Callable[..., None],
        signals: StopSignals,
    ) -> None:
        self._plans = {plan.name: plan for plan in plans}
        self._ledger = ledger
        self._entries = ledger.contents.runs
        self._client = client
        self._arguments = arguments
        self._say = say
        self._queue = SweepQueue(client, ledger, say, signals)

    def carry_out(self, login: str) -> int | None:
        """Submit the runs that are due, and collect all. Return 1 if a study that they need has failed."""
        self._check_login(login)
        repeats_all = self._arguments.again and not self._continues_repetition()
        due = list(self._plans.values()) if repeats_all else self._due_runs()
        if due and not self._pack(due, repeats_all=repeats_all):
            return 1
        self._collect()
        return None

    def advice_on_stopping(self) -> list[str]:
        """Return the line with the command that stops the sweep's runs at the hub, if it has any."""
        numbers = self._queue.open_numbers(self._digests())
        if not numbers:
            return []
        command = command_with_login(self._arguments, "stop", *numbers)
        return [f"the queued runs go on at the hub; to stop them: {command}"]

    def _digests(self) -> set[str]:
        """Return the digests of all submissions from this folder."""
        return {
            *(entry.digest for entry in self._entries.values()),
            *self._ledger.contents.first_runs.values(),
        }

    def _pending(self) -> dict[str, Entry]:
        known = {name: self._entries[name] for name in self._plans if name in self._entries}
        return {name: entry for name, entry in known.items() if not entry.is_collected}

    def _check_login(self, login: str) -> None:
        """Raise CommandError if another user or hub has the folder's runs. A hub may have a new address."""
        contents = self._ledger.contents
        found = self._queue.find(self._digests())
        if refusal := self._client.release_refusal():
            raise CommandError(refusal)
        is_own = any(view.owner == login.partition("@")[0] for view in found.values())
        if contents.login not in ("", login) and not is_own:
            raise CommandError(
                f"{self._ledger.folder} has the sweep of {contents.login}, but you are {login}; use that "
                "invitation, or -o with another folder"
            )
        contents.login = login

    def _continues_repetition(self) -> bool:
        """Return True if an interrupted command with `--again` has left these very runs at the hub."""
        pending = self._pending()
        if not pending or not self._ledger.contents.is_repetition:
            return False
        if any(self._changed_settings(name) or self._edited_files(name) for name in pending):
            return False
        views = self._queue.find([entry.digest for entry in pending.values()])
        return all(view.state != "stopped" for view in views.values())

    def _due_runs(self) -> list[HubPlan]:
        """Return the runs to submit: new ones, and unsuccessful ones once no run is pending.

        Raises:
            CommandError: the table would mix configurations, or versions of the code.
        """
        pending = self._pending()
        complete = [name for name, plan in self._plans.items() if name not in pending and plan.run.done]
        kept = [*pending, *complete]
        for name in kept:
            if changed := self._changed_settings(name):
                raise self._other_results_error(name, changed)
        due = [
            plan
            for name, plan in self._plans.items()
            if name not in kept and not (pending and name in self._entries)
        ]
        versions = {str(self._entries[name].code): name for name in kept}.values()
        for name in versions:
            if edited := self._edited_files(name):
                if due or not pending:
                    raise self._other_results_error(name, [f"{path} has been edited" for path in edited])
                self._say(
                    f"warning: {some_of(edited)} changed after the sweep began; all its runs keep the "
                    "earlier code, and --again repeats them with the new one"
                )
                break
        if complete:
            self._say(
                f"{len(complete)} of {len(self._plans)} runs are complete already; --again repeats them"
            )
        return due

    def _other_results_error(self, name: str, changes: Sequence[str]) -> CommandError:
        folder = self._plans[name].run.folder
        state = "was submitted with" if name in self._pending() else "has results of"
        return CommandError(f"{folder} {state} another configuration ({', '.join(changes[:5])}); {_ADVICE}")

    def _changed_settings(self, name: str) -> list[str]:
        """Return a text like "lr was 0.1" for each difference between a run's submission and its plan."""
        entry = self._entries.get(name)
        if entry is None:
            return ["this sweep has not submitted it"]
        plan = self._plans[name]
        configs = [relevant_settings(plain(each)) for each in (entry.config, plan.run.config)]
        changed = [f"{setting} was {old}" for setting, (old, _) in differences(configs).items()]
        if plan.draft.is_strict and not entry.is_strict:
            changed.append("it had --no-strict")
        return changed

    def _edited_files(self, name: str) -> list[str]:
        """Return the files that differ from those that were sent with a run."""
        sent = self._entries[name].code
        run = self._plans[name].run
        present = checksums_of(present_modules(sent, run.sources, run.config))
        return sorted(path for path in present if present[path] != sent[path])

    def _pack(self, due: Sequence[HubPlan], *, repeats_all: bool) -> bool:
        """Store the submissions of all due runs before any is sent. Return False if a study fails."""
        contents = self._ledger.contents
        if repeats_all and not contents.is_preparing_repetition:  # the sites' data may have changed
            self._forget_ended_first_runs()
        packed = {}
        with _each_message_once(self._say) as say:
            checked = deque(self._check(plan, say) for plan in due)  # all mistakes show before a study begins
            while checked:
                plan, notes, complete = checked.popleft()
                submission = complete(self._client)
                if submission is None:
                    return False
                study = submission.study
                for line in describe_sent(study):
                    say(line)
                self._ledger.store(submission)
                packed[plan.name] = Entry(
                    submission.digest,
                    plan.values,
                    plain(plan.run.config),
                    checksums_of({path: study.files[sent] for path, sent in study.used.items()}),
                    plan.draft.is_strict,
                    notes.for_hub(),
                    sorted(submission.weights),
                    submission.origin,
                )
        pending = self._pending()
        kept = [
            self._entries[name]
            for name, plan in self._plans.items()
            if name not in packed and (name in pending or plan.run.done)
        ]
        _require_one_version([*kept, *packed.values()])
        _require_one_start([*kept, *packed.values()])
        replaced = [entry.digest for name, entry in pending.items() if name in packed]
        if replaced and (stopped := self._queue.stop(replaced)):
            self._say(f"--again has stopped {counted(len(stopped), 'unfinished run')} of this sweep")
        self._entries.update(packed)
        contents.is_repetition = self._arguments.again
        contents.is_preparing_repetition = False
        self._ledger.save()
        return True

    def _check(
        self, plan: HubPlan, say: Callable[..., None]
    ) -> tuple[HubPlan, ShownNotes, Callable[[HubClient], Submission | None]]:
        """Check a run. Return it with its notes, and the function that completes its submission."""
        notes = ShownNotes(say)
        draft = plan.draft.with_fleet({})  # this draws a `draw_seed` of -1
        return plan, notes, prepare_draft(draft, notes, self._arguments.study, self._queue.queue_first_run)

    def _forget_ended_first_runs(self) -> None:
        """Let a repetition have new studies. If it is interrupted, the same command keeps those."""
        self._ledger.contents.is_preparing_repetition = True
        first_runs = self._ledger.contents.first_runs
        views = self._queue.find(list(first_runs.values()))
        open_digests = {digest for digest, view in views.items() if view.state in OPEN}
        for key in [key for key, digest in first_runs.items() if digest not in open_digests]:
            del first_runs[key]
        if first_runs:  # otherwise, the next study saves the ledger
            self._ledger.save()

    def _collect(self) -> None:
        """Queue and download the pending runs, and print a line for each."""
        self._collect_late_output()
        pending = self._pending()
        for position, (name, view) in enumerate(self._queue.collect(pending), 1):
            run = self._plans[name].run
            head = f"{position}/{len(pending)} {name} (run {view.number})"
            if run.done:
                self._say(head, *_output_warnings(view))
            elif view.state == "finished":
                self._say(f"{head} has finished, but the hub no longer has its files")
            else:
                state, *causes = state_and_refusals(view)
                self._say(f"{head} {state}; see {run.folder / LOG}", *causes)
        for plan in self._plans.values():
            if plan.run.done:
                plan.run.save_options()  # this sweep may have another order

    def _collect_late_output(self) -> None:
        """Download again the complete runs whose sites had not sent all their prints and files."""
        complete = {name: self._entries[name] for name, plan in self._plans.items() if plan.run.done}
        late = {name: entry for name, entry in complete.items() if entry.lacks_output}
        if late:
            for name, view in self._queue.collect_late_output(late):
                self._say(f"{name} (run {view.number}) is downloaded again", *_output_warnings(view))


def _output_warnings(view: RunView) -> list[str]:
    """Return the lines that say what the folder of a finished run lacks."""
    lines = [f"warning: {each}" for each in view.output_warnings]
    if view.sending_later:
        lines.append(
            f"to get the remaining output of {some_of(view.sending_later)}, repeat this command later"
        )
    return lines


def _require_one_version(entries: Sequence[Entry]) -> None:
    """Raise CommandError if a file was edited between the packing of two runs."""
    seen: dict[str, str] = {}
    for entry in entries:
        for path, checksum in entry.code.items():
            if seen.setdefault(path, checksum) != checksum:
                raise CommandError(f"{path} was edited while the runs were packed; repeat the command")


def _require_one_start(entries: Sequence[Entry]) -> None:
    """Raise CommandError if runs with the same `start_from` have got different weights."""
    seen: dict[str, list[str]] = {}
    for entry in entries:
        start = value_at(entry.config, FEDERATED, "start_from")
        if start and entry.weights and seen.setdefault(canonical_json(start), entry.weights) != entry.weights:
            raise CommandError(f"the model in 'start_from' has changed since the sweep began; {_ADVICE}")


@contextmanager
def _each_message_once(show: Callable[..., None]) -> Iterator[Callable[..., None]]:
    """Yield a function like `show` that omits repetitions. Repeated warnings of the log are omitted too."""
    seen: set[object] = set()

    def add_if_new(message: object) -> bool:
        is_new = message not in seen
        seen.add(message)
        return is_new

    def say(*lines: str) -> None:
        if add_if_new(lines):
            show(*lines)

    def is_new_record(record: logging.LogRecord) -> bool:
        return add_if_new(record.getMessage())

    logger = logging.getLogger("roleml.hub")
    logger.addFilter(is_new_record)
    try:
        yield say
    finally:
        logger.removeFilter(is_new_record)
