"""The runs of a site according to its record, and its owner's decisions about them.

The site and the owner's commands share only this file, so the owner needs neither the hub nor the broker.
"""

from __future__ import annotations

import hashlib
import itertools
import logging
import pprint
import re
import shutil
import time
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from roleml.hub.common.delivery import WEIGHT_FILES, Offer
from roleml.hub.common.messages import Assignment
from roleml.hub.common.record import Line, Record, login_name
from roleml.hub.common.site_use import Use
from roleml.hub.common.submission import Submission
from roleml.hub.common.untrusted_files import read_beginning, replace_entry
from roleml.hub.site_rules.budget import LEDGER, Ledger
from roleml.hub.site_rules.run_files import has_run_files, results_folder, submitted_folder
from roleml.hub.site_rules.tracebacks import ERROR_LOG
from roleml.runs.folder import SITE_RECORD
from roleml.shared.file_locks import lock_file
from roleml.shared.files_in_use import delete_file
from roleml.shared.forks import close_in_forks
from roleml.shared.paths import exists
from roleml.shared.shell import quote_path
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import YAMLError, save_yaml

logger = logging.getLogger("roleml.hub")

#: The events after which a run is open. A site that restarts tries a failed run again.
_OPEN = ("asked", "approved", "accepted", "began", "failed")
#: the owner's final decisions, as the submitter reads them
_DENIALS = {
    "declined": "its rule 'approve': its owner has said no",
    "stopped": "its owner has stopped the run",
}
#: The state after an event, if it does not have the name of the event.
_STATES = {"asked": "waiting", "began": "running"}
#: The text about a transfer changes within this time, unless the site was killed.
_TRANSFER_VALID_S = 90.0
_LOCKOUT = "lockout.txt"
_SANDBOX_FAULT = "sandbox-fault.txt"
#: the file that the site's process keeps locked
_PROCESS_LOCK = "process.lock"
_UNCOUNTED = "the site has restarted, so the total may lack bytes"
_MOST_TRANSFER_BYTES = 4096
_RUN_ID = re.compile("[0-9]+[.](?P<count>[0-9]+)")


@dataclass(frozen=True)
class SiteRun:
    """The state of one run at a site."""

    #: its number at the hub. If the hub has used that number before, the id is `3.2` and so on
    id: str
    number: int
    owner: str
    name: str
    digest: str
    #: waiting, approved, accepted, running, failed, ended, refused, withdrawn, declined or stopped;
    #: or delivered, if the site has stored the run's model without taking part
    state: str = ""
    reason: str = ""
    use: Use | None = None
    approved_by: str = ""
    #: the times of the first line, of the start, and of the end
    asked: str = ""
    began: str = ""
    ended: str = ""
    nbytes: int = 0
    #: None unless the site has charged its budget
    epsilon: float | None = None
    part: str = ""
    #: the digest of the code that the owner has trusted for this run alone, and her login name
    trusted_digest: str = ""
    trusted_by: str = ""
    #: the time at which the site has stored the run's final model
    delivered: str = ""
    #: True if the site has restarted during the run. A killed site has not recorded its last bytes
    may_lack_bytes: bool = False

    @property
    def needs_trust(self) -> bool:
        """True if the run's code may not run until the owner trusts its digest."""
        return self.use is not None and self.use.code_digest not in ("", self.trusted_digest)

    @property
    def is_sandboxed(self) -> bool:
        """True if the owner has read that the run's code stays in a sandbox."""
        return self.use is not None and self.use.is_sandboxed

    @property
    def is_open(self) -> bool:
        return not self.ended

    def after(self, line: Line) -> SiteRun:
        """Return the state after an event. The owner and the site may have written at the same time."""
        run = self
        if line.nbytes is not None:
            run = replace(run, nbytes=line.nbytes, epsilon=line.epsilon or run.epsilon)
        if line.event == "sent" and line.reason:
            run = replace(run, may_lack_bytes=True)
        is_late = line.event == "approved" and run.state != "waiting"
        if line.event == "sent" or run.state in _DENIALS or is_late:
            return run
        if line.event == "trusted":
            return replace(run, trusted_digest=line.code_digest, trusted_by=line.by)
        if line.event == "delivered":
            run = replace(run, delivered=line.time)
            if run.began:
                return run
            return replace(run, state="delivered", reason="", ended=line.time)
        if line.event == "sites":
            return replace(run, use=line.use)
        if (line.event, run.state) == ("ended", "failed"):
            return replace(run, ended=line.time)
        if (line.event, run.state) == ("failed", "ended"):  # its process ends after the run
            return replace(run, state="failed", reason=line.reason)
        if line.event == "approved":
            run = replace(run, approved_by=line.by)
        if run.is_sandboxed and line.use is not None and line.use.signed and not line.use.is_sandboxed:
            run = replace(run, trusted_digest="", trusted_by="")  # her trust was only for the sandbox
        if line.event == "began" and not run.began:
            run = replace(run, began=line.time)
        return replace(
            run,
            state=_STATES.get(line.event, line.event),
            reason=line.reason,
            use=line.use or run.use,
            ended="" if line.event in _OPEN else line.time,
            part=line.part or run.part,
        )


class SiteRecord(Record):
    """The record in the folder of a site."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder / SITE_RECORD)
        self.folder = folder

    def runs(self) -> list[SiteRun]:
        """Return all runs, the oldest first, each with the epsilon that it has spent until now."""
        spent = self._epsilon_by_digest()
        with self._up_to_date():
            return [
                replace(each, epsilon=spent.get(each.digest, each.epsilon)) for each in self._runs.values()
            ]

    def faults(self) -> list[str]:
        """Return the faults of the record, the ledger of the budget, the site's login and its sandbox."""
        faults = list(super().faults())
        try:
            Ledger(self.folder).charges()
        except ValueError as error:
            faults.append(f"the site's spent epsilon is not known, since {error}")
        for name in (_LOCKOUT, _SANDBOX_FAULT):
            with suppress(OSError):
                faults.append((self.folder / name).read_text(encoding="utf-8", errors="replace"))
        return faults

    def lost_files(self) -> list[str]:
        """Return a warning for the audit log and for the ledger, if other files show that one was lost."""
        warnings = []
        if not self.lines() and any((self.folder / "submitted").glob("*")):
            warnings.append(f"{self.file} lacks this site's earlier runs; restore it from a backup")
        if not exists(self.folder / LEDGER) and any(run.epsilon for run in self.runs()):
            warnings.append(
                f"{self.folder / LEDGER} is missing, so the privacy budget forgets what earlier runs have "
                "spent; restore it from a backup"
            )
        return warnings

    @contextmanager
    def standing_by(self) -> Iterator[None]:
        """Tell the owner's commands that the site is up, until this context or its process ends.

        The site also works if that fails, as on a full disk.
        """
        with ExitStack() as stack:
            with suppress(OSError, CommandError):
                was_down = self.is_down()
                file = stack.enter_context((self.folder / _PROCESS_LOCK).open("a+b"))
                close_in_forks(file)
                lock_file(file.fileno(), shared=True)
                for run in self.runs():
                    if was_down and run.state == "running" and not run.may_lack_bytes:
                        self._add_event("sent", run, reason=_UNCOUNTED)
            yield

    def is_down(self) -> bool:
        """Return True if it is certain that the site's process is not running."""
        try:
            with (self.folder / _PROCESS_LOCK).open("rb") as file:
                lock_file(file.fileno(), wait=False)
        except OSError:  # it is locked, or the site has never locked it
            return False
        return True

    def show_lockout(self, text: str) -> None:
        """Tell the owner's commands why the broker refuses the site's login. An empty text ends that."""
        _write_or_remove(self.folder / _LOCKOUT, text)

    def show_sandbox_fault(self, text: str) -> None:
        """Tell the owner's commands why the site's sandbox cannot start. An empty text ends that."""
        _write_or_remove(self.folder / _SANDBOX_FAULT, text)

    def files_of(self, run: SiteRun) -> Path:
        """Return the folder with a copy of the run's configuration, and of its signed code."""
        return submitted_folder(self.folder, run.id)

    def show_transfer(self, run_id: str, text: str) -> None:
        """Tell the owner's commands the progress of a run's transfer. An empty text ends it."""
        _write_or_remove(self._transfer_file(run_id), text)

    def transfer_of(self, run: SiteRun) -> str:
        """Return the progress of a run's current transfer, or an empty text."""
        file = self._transfer_file(run.id)
        with suppress(OSError):
            if run.is_open and time.time() - file.stat().st_mtime < _TRANSFER_VALID_S:
                return read_beginning(file, _MOST_TRANSFER_BYTES)
        return ""

    def _transfer_file(self, run_id: str) -> Path:
        return results_folder(self.folder, run_id) / "transfer.txt"

    def error_log_of(self, run: SiteRun) -> Path:
        """Return the path of the file with a run's complete tracebacks. It only exists after an error."""
        return results_folder(self.folder, run.id) / ERROR_LOG

    # for the owner

    def find(self, id: str) -> SiteRun:
        """Return a run. Raises CommandError if no run has this id."""
        for run in self.runs():
            if run.id == id:
                return run
        raise CommandError(
            f"the audit log in {self.folder} has no run {id}; 'roleml runs {quote_path(self.folder)}' lists "
            "its runs"
        )

    def approve(self, id: str) -> SiteRun:
        """Let a waiting run begin. Raises CommandError for any other run, unless it is approved already."""
        run = self.find(id)
        if run.state == "waiting":
            self.require_trust(run)
            self._add_event("approved", run, by=login_name())
        elif not (run.is_open and run.approved_by):
            raise CommandError(f"run {id} is not waiting for approval; its state is: {run.state}")
        return self.find(id)

    def require_trust(self, run: SiteRun) -> None:
        """Raise CommandError if a run has code that the owner has yet to trust."""
        if run.use is not None and run.needs_trust:
            raise CommandError(
                f"run {run.id} has code that you have not trusted, and that would get {run.use.rights}. "
                f"Read it in {self.files_of(run)}. "
                f"To trust it: roleml runs {quote_path(self.folder)} --trust "
                f"{run.use.code_digest}"
            )

    def trust(self, digest: str, id: str | None = None) -> SiteRun:
        """Let the code with this digest run in a waiting run, by default the first. It still needs approval.

        Raises CommandError if no waiting run has asked for that.
        """
        waiting = [run for run in self.runs() if run.state == "waiting" and id in (None, run.id)]
        for run in sorted(waiting, key=lambda each: not each.needs_trust):
            if digest and run.use is not None and run.use.code_digest == digest:
                if run.needs_trust:
                    self._add_event("trusted", run, by=login_name(), code_digest=digest)
                return self.find(run.id)
        raise CommandError(
            f"no waiting run has code with the digest {digest}; copy the whole digest from 'roleml runs "
            f"{self.folder}'. A run only waits for your trust if the site's file has 'ask_to_trust: true'"
        )

    def stop(self, number: int, reason: str = "") -> SiteRun:
        """End the site's part in all open runs with this number, and return the last. Raises as `find`."""
        runs = [each for each in self.runs() if each.number == number] or [self.find(str(number))]
        stopped = [each for each in runs if each.is_open]
        for run in stopped:
            self._add_event(
                "declined" if run.state == "waiting" else "stopped", run, by=login_name(), reason=reason
            )
        return self.find((stopped or runs)[-1].id)

    # for the site

    def verdict(
        self, run: Assignment, submission: Submission | None, judged: Use | str, *, asks: bool
    ) -> str | None:
        """Record a run that the hub offers. Return the reason for a refusal, or None until it is approved.

        Args:
            submission: None if the site cannot read it.
            judged: the run's use of the site, or the reason why the site refuses it.
            asks: true if the run needs the owner's approval. One approval lets a run begin once,
                and only with the use that the owner has read.
        """
        name = digest = ""
        if submission is not None:
            name = submission.study.name
            digest = submission.digest
        with self._up_to_date():
            known = self._runs.get((run.number, run.owner, digest))
        known = known or SiteRun("", run.number, run.owner, name, digest)
        if known.state in _DENIALS:
            return ": ".join(filter(None, [_DENIALS[known.state], known.reason]))
        if isinstance(judged, str):
            if (known.state, known.reason) != ("refused", judged):
                self._add_event("refused", known, reason=judged)
            return judged
        assert submission is not None
        is_trusted = judged.code_digest in ("", known.trusted_digest)
        is_known = is_trusted and known.use is not None and known.use.covers(judged)
        if (
            is_known
            and known.is_open
            and known.state in ("running", "failed")
            and known.part == _start_id(run)
        ):
            return ""
        if (asks or judged.code_digest) and not (is_known and known.state == "approved"):
            self._ask_owner(known, submission, judged)
            return None
        if run.hosts and not run.rests:
            self._add_event_with_files("began", known, submission, judged, _start_id(run))
        elif known.state not in ("approved", "accepted"):
            self._add_event_with_files("accepted", known, submission, judged)
        return ""

    def delivery_verdict(
        self, run: Assignment, submission: Submission | None, judged: Use | str, *, asks: bool
    ) -> str | None:
        """Record a finished run whose model the hub offers, with the arguments and result of `verdict`.

        An approval of this very run covers its model. Otherwise, the owner is only asked about the model, and
        that approval lets no run begin.
        """
        if isinstance(judged, str) or submission is None:
            return self.verdict(run, submission, judged, asks=asks)
        asks = asks or bool(judged.code_digest)
        with self._up_to_date():
            known = self._runs.get((run.number, run.owner, submission.digest))
        if known is not None and known.use is not None and known.use.delivers == judged.delivers:
            is_approved = known.approved_by or not asks
            if is_approved and known.state not in (*_DENIALS, "waiting"):
                return ""
        use = Use(model=judged.model, purpose=judged.purpose, delivers=judged.delivers)
        return self.verdict(run, submission, use, asks=asks)

    def trusts_code(self, run: Assignment, submission: Submission, use: Use) -> bool:
        """Return True if the site trusts the signer of a run, or its owner has trusted this run's code."""
        with self._up_to_date():
            known = self._runs.get((run.number, run.owner, submission.digest))
        return use.signed and use.code_digest in ("", known.trusted_digest if known else "")

    def record_delivery(self, offer: Offer, *, is_new: bool = False) -> bool:
        """Record that the site has stored an offered model. Return False if the record has that already.

        With `is_new`, the site has just judged the model, as after a rollback, which deserves another line.
        """
        with self._up_to_date():
            known = self._runs.get((offer.number, offer.owner, offer.digest))
        if known is not None and ((known.delivered and not is_new) or known.state in _DENIALS):
            return False
        checksums = [f"{name} {each.sha256}" for name, each in offer.files.items() if name in WEIGHT_FILES]
        reason = f"as {offer.name}, with the SHA-256 of {', '.join(checksums)}"
        run = known or SiteRun("", offer.number, offer.owner, "", offer.digest)
        self._add_event("delivered", run, reason=reason)
        return True

    def _ask_owner(self, run: SiteRun, submission: Submission, use: Use) -> None:
        """Record that a run waits for the owner. If it waits already, only update the list of other sites."""
        has_finished = use.only_delivers and run.use is not None and not run.use.only_delivers
        if (
            run.state != "waiting"
            or run.use is None
            or run.use.code_digest != use.code_digest
            or run.use.is_sandboxed != use.is_sandboxed
            or run.use.can_reveal_rows != use.can_reveal_rows
            or has_finished
        ):
            run_id = self._add_event_with_files("asked", run, submission, use)
            text = "run %s of %s waits for your approval; to review it, run: roleml runs %s"
            logger.warning(text, run_id, run.owner, quote_path(self.folder))
        elif use.other_sites not in (None, run.use.other_sites):
            self._add_event("sites", run, use=replace(run.use, other_sites=use.other_sites))

    def trusted_digest(self, run: Assignment) -> str:
        """Return the digest that the owner has trusted for a run that has begun, or an empty text."""
        known = self._find_started(run)
        return known.trusted_digest if known else ""

    def id_of(self, run: Assignment) -> str:
        """Return the id of a run that has begun. If the record has just lost it, return an unused id."""
        known = self._find_started(run)
        return known.id if known else self._unused_id(run.number)

    def end_others(
        self, numbers: Collection[int], digests: Collection[str], offered: Collection[int] = ()
    ) -> None:
        """Record the end of all open runs, except for those with one of these numbers or digests.

        The hub offers the models of the runs in `offered`, so the decision about these stays open.
        """
        with self._up_to_date():
            ended = [r for r in self._runs.values() if r.is_open and r.number not in numbers]
        for run in (each for each in ended if each.digest not in digests):
            if run.number not in offered or run.state in ("running", "failed"):
                self._add_event("ended" if run.began else "withdrawn", run)

    def is_stopped(self, run: Assignment) -> bool:
        """Tell whether the owner has stopped a run that has begun."""
        known = self._find_started(run)
        return known is not None and known.state in _DENIALS

    def may_leave_sandbox(self, run: Assignment) -> bool:
        """Tell whether a run that has begun may get a process without a sandbox.

        After the owner has removed that rule, this is False until a new `verdict` has accepted the run.
        """
        known = self._find_started(run)
        return known is None or not (known.is_sandboxed or known.state == "waiting")

    def count(self, run: Assignment, nbytes: int, error: str = "") -> None:
        """Add bytes that the site has sent for a run, with the epsilon so far. Also record its failure."""
        known = self._find_started(run)
        if known is None:
            return
        epsilon = self._epsilon_by_digest().get(known.digest, known.epsilon)
        if nbytes or error or epsilon != known.epsilon:
            total = known.nbytes + nbytes
            self._add_event("failed" if error else "sent", known, nbytes=total, epsilon=epsilon, reason=error)

    def _find_started(self, run: Assignment) -> SiteRun | None:
        """Return the run that has begun under the token of this assignment, or None."""
        with self._up_to_date():
            key = self._parts.get(_start_id(run))
            return self._runs[key] if key else None

    def _add_event_with_files(
        self, event: str, run: SiteRun, submission: Submission, use: Use, part: str = ""
    ) -> str:
        """Keep a copy of a run's files, add an event with its use, and return the run's id.

        The copy comes first, so that the owner is never asked to trust code of which she sees only a part.
        """
        is_new = not run.id
        run = replace(run, id=run.id or self._unused_id(run.number))
        try:
            self._copy_files(run, submission, use)
            self._add_event(event, run, use=use, part=part)
        except OSError, CommandError:
            if is_new:  # else each further attempt would take another id
                shutil.rmtree(self.files_of(run), ignore_errors=True)
            raise
        return run.id

    def _copy_files(self, run: SiteRun, submission: Submission, use: Use) -> None:
        folder = self.files_of(run)
        study = submission.study
        folder.mkdir(parents=True, exist_ok=True)
        shutil.rmtree(folder / "code", ignore_errors=True)
        try:
            save_yaml(folder / "config.yaml", study.config)
        except YAMLError:  # such as an array in the configuration
            (folder / "config.txt").write_text(
                pprint.pformat(study.config, sort_dicts=False), encoding="utf-8"
            )
        if use.signed:
            for name, content in study.files.items():
                (folder / "code" / name).parent.mkdir(parents=True, exist_ok=True)
                (folder / "code" / name).write_bytes(content)

    def _next_id(self, number: int, skipped: int = 0) -> str:
        """Return the id of the next new run with this number at the hub: `3`, then `3.2`, and so on."""
        return f"{number}.{self._uses[number] + skipped + 1}".removesuffix(".1")

    def _unused_id(self, number: int) -> str:
        """Return the next id without files. A record that was lost or restored lacks runs that have some."""
        with self._up_to_date():
            run_ids = (self._next_id(number, skipped) for skipped in itertools.count())
            return next(run_id for run_id in run_ids if not has_run_files(self.folder, run_id))

    def _add_event(self, event: str, run: SiteRun, **fields: Any) -> None:
        with self._up_to_date():
            if (run.number, run.owner, run.digest) not in self._runs:
                run_id = run.id or self._unused_id(run.number)
                if run_id != self._next_id(run.number):
                    fields["run_id"] = run_id
        self.add(Line(event, run.number, run.owner, run.name, run.digest, **fields))

    def _epsilon_by_digest(self) -> dict[str, float]:
        try:
            return {digest: each.epsilon for digest, each in Ledger(self.folder).charges().items()}
        except ValueError:  # see `faults`
            return {}

    def _apply_line(self, line: Line) -> None:
        super()._apply_line(line)
        key = line.number, line.owner, line.digest
        if key not in self._runs:
            stored = _RUN_ID.fullmatch(line.run_id)
            use_count = int(stored["count"]) if stored else 0
            skipped = max(0, use_count - self._uses[line.number] - 1)
            run_id = self._next_id(line.number, skipped)
            self._uses[line.number] += skipped + 1
            self._runs[key] = SiteRun(
                run_id, line.number, line.owner, line.name, line.digest, asked=line.time
            )
        self._runs[key] = self._runs[key].after(line)
        if line.part:
            self._parts[line.part] = key

    def _reset(self) -> None:
        super()._reset()
        self._runs: dict[tuple[int, str, str], SiteRun] = {}
        self._parts: dict[str, tuple[int, str, str]] = {}
        #: the number of ids that are taken, for each number of a run
        self._uses = Counter[int]()


def _write_or_remove(file: Path, text: str) -> None:
    """Write a text for the owner's commands, or remove its file if it is empty. No run depends on it."""
    with suppress(OSError):
        if text:
            file.parent.mkdir(parents=True, exist_ok=True)
            replace_entry(file, text)
        else:
            delete_file(file)


def _start_id(run: Assignment) -> str:
    """Return a name for one start of a run. The token itself is a secret."""
    return hashlib.sha256(run.token.encode()).hexdigest()[:16]
