"""The state that a hub's handlers and its own thread share, and the runs of it that a user may see."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from roleml.core.role.exceptions import CallerError
from roleml.hosting.foreground import describe
from roleml.hub.at_hub.archive import Archive
from roleml.hub.at_hub.deliveries import Deliveries
from roleml.hub.at_hub.key_directory import KeyDirectory
from roleml.hub.at_hub.open_submissions import OpenSubmissions
from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.site_history import SiteHistories
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.at_hub.unused_passwords import UnusedPasswords
from roleml.hub.common.messages import Orders
from roleml.hub.common.record import Line, Record
from roleml.hub.site_rules.settings import HubSettings
from roleml.runs.folder import HUB_RECORD
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")


def require(condition: bool, message: str) -> None:
    """Reject a caller's request with this message, unless the condition holds."""
    if not condition:
        raise CallerError(message)


class HubState:
    """The schedule and the stores of a hub, with their locks.

    Args:
        settings: returns the current settings.
        runs: the parent of the folders that the servers write. The hub's other files are beside it.
        now: returns the time in seconds since 1970.
    """

    def __init__(self, settings: Callable[[], HubSettings], runs: Path, now: Callable[[], float]) -> None:
        self.settings = settings
        self.runs = runs
        self.returned = runs.with_name("returned")
        self.now = now
        #: `lock` guards the values in memory, and `saving` the files. Who needs both takes `saving` first
        self.lock = threading.Lock()
        self.saving = threading.Lock()
        #: guards the folder `returned`, and is taken before the other two
        self.returning = threading.Lock()
        self.schedule = Schedule(now())
        self.submissions = OpenSubmissions()
        self.deliveries = Deliveries(runs.with_name("deliveries"), self.schedule)
        self.histories = SiteHistories(runs.with_name("sites.jsonl"), runs, self.schedule)
        self.keys = KeyDirectory(runs.with_name("keys.json"))
        self.unused_passwords = UnusedPasswords(runs.parent)
        self.record = Record(runs.with_name(HUB_RECORD))
        self.archive = Archive(runs.with_name("archive"), self.record)
        #: the highest number of any deleted run
        self.last_deleted = 0
        #: the settings that admit all sites and owners in the schedule; None if they have to be checked
        self.applied_settings: HubSettings | None = None

    def folder_of(self, number: int) -> Path:
        """Return the folder that the server of a run writes."""
        return self.runs / str(int(number))

    def returned_folder_of(self, number: int) -> Path:
        """Return the folder with the prints, versions and files that machines have returned from a run."""
        return self.returned / str(int(number))

    def drafts_folder_of(self, number: int) -> Path:
        """Return the folder with the returned files of a run that have arrived only in part."""
        return self.returned_folder_of(number).with_suffix(".drafts")

    def orders_of(self, name: str) -> Orders:
        """Return the runs and the offered models of a site. The caller holds the lock."""
        return replace(self.schedule.orders(name), offers=self.deliveries.offers_for(name))

    def record_event(self, event: str, ticket: Ticket, by: str = "", reason: str = "") -> None:
        """Add a line to the record. With a full disk, users must still be able to fetch and delete runs."""
        try:
            self.record.add(Line(event, ticket.number, ticket.owner, ticket.name, ticket.digest, by, reason))
        except (OSError, CommandError) as error:
            logger.warning("the record lacks that run %d was %s: %s", ticket.number, event, describe(error))

    @contextmanager
    def as_user(
        self, user: str, number: int | None = None, *, attends: bool = True
    ) -> Iterator[dict[int, Ticket]]:
        """Hold the lock, and yield the runs that a user may see. A run of others is like a missing one.

        With `attends`, the request restarts the clock of `unattended_s` for the user's runs.
        """
        settings = self.settings()
        schedule = self.schedule
        require(settings.is_user(user), f"{user} is not among the 'users' of the hub")
        with self.lock:
            if attends:
                schedule.record_attendance(user, self.now())
            visible = {
                n: each for n, each in schedule.tickets.items() if user in (each.owner, *settings.admins)
            }
            if number is not None and number not in visible:
                ticket = schedule.tickets.get(number) or self.archived_ticket(number)
                if ticket is None or user not in (ticket.owner, *settings.admins):
                    raise CallerError(self._why_missing(user, number))
                visible[number] = ticket
            yield visible

    def archived_ticket(self, number: int) -> Ticket | None:
        """Return the ticket of a run that has left the queue. Raises CallerError if it cannot be read."""
        try:
            return self.archive.find(number)
        except (OSError, CommandError) as error:
            raise CallerError(f"the hub cannot look up run {number}: {describe(error)}") from error

    def _why_missing(self, user: str, number: int) -> str:
        """Return the error message for a run that was deleted, does not exist, or belongs to another user."""
        with suppress(OSError, CommandError):
            for line in self.record.lines():
                is_visible = user in (line.owner, *self.settings().admins)
                if (line.event, line.number) == ("deleted", number) and is_visible:
                    return f"{line.by} has deleted run {number} from the hub"
        return f"{user} has no run {number}"
