"""The hub's lasting memory of each site: when it left, its models, its last training and its last failure.

No step looks at all sites, except for `resume`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.site_table import SiteTable
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.messages import HUB, OPEN, CheckIn, SiteFailure, SiteTraining
from roleml.hub.common.status_text import preliminary_purpose
from roleml.hub.common.untrusted_files import open_regular_file
from roleml.library.recorder.entries import RECORD, Entry
from roleml.runs.reading.contributions import updates_in

#: The interval at which the record of a running run is read.
READ_S = 5.0
#: the characters that the hub keeps of a failure
LONGEST_FAILURE = 1000


@dataclass(frozen=True)
class SiteHistory:
    """The past of one site. Times are in seconds since 1970."""

    #: the time at which it went offline; None while it is online
    left: float | None = None
    #: True if it left at some time before that, while the hub was not running
    left_earlier: bool = False
    #: the `Offer.key` of each model that it uses, by `USER/NAME`
    models: dict[str, str] = field(default_factory=dict)
    #: by the submitter of the run
    trained: dict[str, SiteTraining] = field(default_factory=dict)
    failures: dict[str, SiteFailure] = field(default_factory=dict)


_NO_HISTORY = SiteHistory()


class SiteHistories:
    """The histories of all sites.

    One thread at a time calls `load`, `read_records` and `write`, which use the disk. All other methods need
    the lock of the schedule.
    """

    def __init__(self, file: Path, runs: Path, schedule: Schedule) -> None:
        self._table = SiteTable(file, SiteHistory)
        self._runs = runs
        self._schedule = schedule
        #: for each running run, the bytes of its record that were read, and the time of that
        self._progress: dict[int, tuple[int, float]] = {}

    def of(self, name: str) -> SiteHistory:
        return self._table.get(name, _NO_HISTORY)

    def load(self) -> None:
        """Read the stored histories. Raises CommandError if they have a later format."""
        self._table.load()

    def write(self) -> None:
        with suppress(OSError):  # no run depends on the histories
            self._table.write()

    def resume(self, now: float) -> None:
        """Tell the schedule since when its restored sites are offline."""
        self._schedule.take_lost()
        for name, member in self._schedule.members.items():
            history = self.of(name)
            if history.left is None:
                history = replace(history, left=now, left_earlier=True)
                self._table.put(name, history)
            member.seen = min(history.left or now, now)
            member.left_earlier = history.left_earlier

    def forget(self, name: str) -> None:
        self._table.put(name, None)

    def record_losses(self) -> None:
        """Keep the time for each site that has gone offline since the last call."""
        for name in self._schedule.take_lost():
            member = self._schedule.members.get(name)
            if member is not None and not member.online:
                left = replace(self.of(name), left=member.seen, left_earlier=member.left_earlier)
                self._table.put(name, left)

    def record_check_in(self, name: str, told: CheckIn, models: Mapping[str, str], now: float) -> None:
        """Keep the failures and refusals in a check-in, and the `models` that its receipts have named."""
        history = self.of(name)
        failures = dict(history.failures)
        for ticket in self._runs_named_in(told) if name != HUB else ():
            before = failures.get(ticket.owner)
            failure = _failure_in(told, ticket, now)
            if failure is not None:
                is_new = before is None or (before.run, before.reason) != (failure.run, failure.reason)
                if is_new and (before is None or before.run <= failure.run):
                    failures[ticket.owner] = failure
            elif (
                before and before.is_refusal and before.run <= ticket.number and ticket.token in told.verdicts
            ):
                failures[ticket.owner] = replace(before, is_resolved=True)
        used = {model: key for model, key in {**history.models, **models}.items() if key}
        self._table.put(name, SiteHistory(models=used, trained=history.trained, failures=failures))

    def _runs_named_in(self, told: CheckIn) -> list[Ticket]:
        """Return the runs that a site has judged or works for, without those of users that it excludes."""
        tokens = told.verdicts.keys() | told.parts.keys()
        if not tokens:
            return []
        tickets = (each for each in self._schedule.tickets.values() if each.token in tokens)
        return [each for each in tickets if told.works_for is None or each.owner in told.works_for]

    def read_records(self, tickets: Iterable[Ticket], now: float) -> list[tuple[Ticket, dict[str, float]]]:
        """Return for these runs the time of each site's last update among the new rounds in their records."""
        found = []
        for ticket in tickets:
            offset, read_at = self._progress.pop(ticket.number, (0, 0.0))
            times: dict[str, float] = {}
            if ticket.hosts and (ticket.state not in OPEN or abs(now - read_at) >= READ_S):
                read_at = now
                with suppress(OSError):  # the first entry creates the file
                    offset = _read_updates(self._runs / str(ticket.number), offset, times)
            if ticket.state in OPEN:
                self._progress[ticket.number] = offset, read_at
            found.append((ticket, times))
        return found

    def record_training(self, ticket: Ticket, times: Mapping[str, float]) -> None:
        """Keep a result of `read_records`. An update after a failure resolves it."""
        for actor, time in times.items():
            name = actor if ticket.fleet.open else ticket.hosts.get(actor, "")
            if name not in self._schedule.members:
                continue
            history = self.of(name)
            failures = dict(history.failures)
            failure = failures.get(ticket.owner)
            if failure is not None and (failure.run, failure.time) < (ticket.number, time):
                failures[ticket.owner] = replace(failure, is_resolved=True)
            trained = {**history.trained, ticket.owner: SiteTraining(ticket.number, time)}
            self._table.put(name, replace(history, trained=trained, failures=failures))

    def record_success(self, ticket: Ticket) -> None:
        """Resolve the earlier failures of the sites that have worked for a finished run until its end.

        A preliminary run proves nothing, since it may work at a site whose training fails.
        """
        if (
            ticket.state != "finished"
            or ticket.fleet.open
            or preliminary_purpose(ticket.name, ticket.last.metrics)
        ):
            return
        unproven = {*ticket.failures, *ticket.refusals, *ticket.ended_without, *ticket.last.without_update}
        for name in set(ticket.hosts.values()) - unproven:
            history = self.of(name)
            failure = history.failures.get(ticket.owner)
            if failure is not None and failure.run < ticket.number:
                failures = {**history.failures, ticket.owner: replace(failure, is_resolved=True)}
                self._table.put(name, replace(history, failures=failures))


def _failure_in(told: CheckIn, ticket: Ticket, now: float) -> SiteFailure | None:
    """Return a site's error in a run, or its refusal. The site has already redacted both."""
    activity = told.parts.get(ticket.token)
    error = (activity.error or activity.failure) if activity else ""
    reason = error or told.verdicts.get(ticket.token)
    if not reason:
        return None
    return SiteFailure(ticket.number, now, reason[:LONGEST_FAILURE], is_refusal=not error)


def _read_updates(folder: Path, offset: int, times: dict[str, float]) -> int:
    """Put the time of each actor's last update after `offset` into `times`, and return the next offset."""
    with open_regular_file(folder, RECORD) as file:
        file.seek(offset)
        for line in file:
            if not line.endswith(b"\n"):
                break
            offset += len(line)
            with suppress(ValueError, RecursionError):  # a killed server may have left half a line
                entry = Entry.of_json(line.decode())
                for client, count in updates_in(entry.values).items():
                    if count:
                        times[client.partition("/")[0]] = entry.time
    return offset
