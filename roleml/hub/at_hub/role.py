"""The hub's role: the channels for users and sites, around the `Schedule`."""

from __future__ import annotations

import copy
import logging
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, replace
from functools import cache
from pathlib import Path
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.channels import Event, MemberChange, MemberHandler, Service, Task
from roleml.core.role.exceptions import CallerError
from roleml.hosting.foreground import describe
from roleml.hub.at_hub.archive import Archive
from roleml.hub.at_hub.audience import SiteAudience, UserAudience
from roleml.hub.at_hub.deliveries import Deliveries, why_undeliverable
from roleml.hub.at_hub.holding_back import reason_to_hold_back
from roleml.hub.at_hub.idle_sites import IdleSites
from roleml.hub.at_hub.key_directory import KeyDirectory
from roleml.hub.at_hub.known_sites import KnownSites
from roleml.hub.at_hub.record_gaps import mark_gaps
from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.site_history import SiteHistories
from roleml.hub.at_hub.store import State, Store
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.at_hub.unused_passwords import UnusedPasswords
from roleml.hub.at_hub.views import device_views, hub_pause, run_view, with_history
from roleml.hub.common.gate import Gate
from roleml.hub.common.messages import (
    BUSY_S,
    CHUNK_BYTES,
    HUB,
    LARGEST_PIECE_BYTES,
    LONGEST_NOTE,
    OPEN,
    Assignment,
    CheckIn,
    Orders,
    Overview,
    RunView,
    from_mapping,
)
from roleml.hub.common.notices import LEAVING, listen_for_notices, send_notice
from roleml.hub.common.reasons import display_reason
from roleml.hub.common.record import UNVERIFIED, Line, Record, gap_warnings
from roleml.hub.common.shortage import smaller_run_advice
from roleml.hub.common.submission import RESERVED, Packed, Study, Submission
from roleml.hub.common.untrusted_files import open_regular_file
from roleml.hub.site_rules.policy import refusal_reason
from roleml.hub.site_rules.settings import HubSettings
from roleml.library.conductor.fleet import FleetOptions
from roleml.messaging.observers import owner_of
from roleml.runs.folder import HUB_RECORD
from roleml.shared.build import version_with_commit
from roleml.shared.interfaces import Runnable
from roleml.shared.spool import moved_to_disk
from roleml.shared.system_errors import explain
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

#: The longest time between two decisions. After news, it is the second time for each site, so that a large
#: hub handles the news of many sites together.
TICK_S = 0.5
TICK_PER_SITE_S = 0.001
#: The most queued and running runs of one user.
MOST_OPEN = 100
#: The number of a submitter's notes that the queue keeps for a run, and the characters of each.
MOST_NOTES = 20
#: If the check-ins of all sites are this late, the cause may be the broker, or the hub's own network.
QUIET_S = 2 * BUSY_S
#: The record has one line for all files of a run that a user reads within this time.
FETCH_S = 600.0


class Hub(Role, Runnable):
    """The role that keeps the queue of runs. Sites and users get a notice of news, and then ask for them.

    Args:
        settings: returns the current settings.
        runs: the parent of the folders that the servers write, each named by the number of its run. The hub's
            record is beside it.
        is_connected: tells whether the hub has its broker.
    """

    #: Lets sites of earlier releases ask at once. It has no content, since everybody may subscribe.
    changed = Event()

    def __init__(
        self,
        settings: Callable[[], HubSettings],
        store: Store,
        runs: Path,
        *,
        is_connected: Callable[[], bool] = lambda: True,
    ) -> None:
        super().__init__()
        self._settings = settings
        self._store = store
        self._runs = runs
        self._lock = threading.Lock()
        self._saving = threading.Lock()
        self._schedule = Schedule(time.time())
        self._submissions: dict[str, Packed] = {}
        #: the results of `Submission.for_sites` that lack some weights, by digest
        self._site_copies: dict[str, Packed] = {}
        self._announced: dict[int, tuple[str, bool]] = {}
        self._ended = threading.Event()
        self._due = threading.Event()
        self._sites = SiteAudience()
        self._idle_sites = IdleSites(self._schedule.members)
        self._users = UserAudience()
        self._deliveries = Deliveries(runs.with_name("deliveries"), self._schedule)
        self._histories = SiteHistories(runs.with_name("sites.jsonl"), runs, self._schedule)
        #: the keys at the last search for sites that need a notice
        self._announced_keys: dict[str, str] = {}
        self._keys = KeyDirectory(runs.with_name("keys.json"))
        self._unused_passwords = UnusedPasswords(runs.parent)
        self._is_connected = is_connected
        self._record = Record(runs.with_name(HUB_RECORD))
        self._archive = Archive(runs.with_name("archive"), self._record)
        self._state = State()
        self._known_sites = KnownSites(self._schedule)
        self._last_deleted = 0
        #: the settings that admit all sites and owners in the schedule; None if they have to be checked
        self._applied: HubSettings | None = None
        #: the time of the last check-in of any site, and of each user's last fetch of each run in a state
        self._heard = time.time()
        self._fetched = dict[tuple[str, int, str], float]()

    def restore(self) -> None:
        """Continue with the stored queue. Raises the errors of `Store.load`, also for the other files."""
        self._keys.load()
        self._deliveries.load()
        self._histories.load()
        with suppress(OSError):  # the hub can work without its record, but not with one of a later format
            self._record.lines()
        state, self._submissions = self._store.load()
        mark_gaps(self._record, state, has_second_copy=self._store.has_all_copies)
        for packed in self._submissions.values():
            with suppress(ValueError):  # each machine refuses such a run, and says why
                self._site_copies |= _site_copy_by_digest(Submission.unpack(packed))
        schedule = self._schedule
        now = time.time()
        schedule.tickets = {ticket.number: ticket for ticket in state.tickets}
        self._last_deleted = state.last_deleted
        schedule.locked_out = self._unused_passwords.sites()
        for name, labels in state.devices.items():
            schedule.check_in(name, CheckIn(labels=labels, works_for=state.works_for.get(name)), now)
            schedule.lose(name, now)
        self._deliveries.resume(state.latest_offer_time)
        self._histories.resume(now)
        for ticket in schedule.open:
            if ticket.digest not in self._submissions:
                schedule.end(ticket, "failed", "the hub has lost its settings", now)
            elif ticket.hosts and not (self._runs / str(ticket.number)).exists():
                ticket.begin_again()

    def run(self) -> None:
        listen_for_notices(self, LEAVING, self._forget_session)
        while True:
            pause_s = min(TICK_S, TICK_PER_SITE_S * len(self._schedule.members))
            self._due.wait(TICK_S - pause_s)
            if self._ended.wait(pause_s):
                return
            self._due.clear()
            self._advance()

    def stop(self) -> None:
        self._ended.set()
        self._due.set()

    def _advance(self, *, has_news: bool = False) -> bool:
        """Make the due decisions, store them, and send notices. Return false if they are not stored."""
        with self._saving:
            settings = self._settings()
            schedule = self._schedule
            with self._lock:
                removed = []
                is_reloaded = settings is not self._applied
                if is_reloaded:  # `hub init` also writes the file for a new password
                    schedule.locked_out = self._unused_passwords.sites()
                    removed = self._remove_unadmitted(settings)
                if not self._is_connected():
                    schedule.excuse_users(time.time())
                new_keys = self._keys.publish()
                if new_keys:
                    schedule.record_new_keys(new_keys, self._keys.offer(settings)[1])
                has_news |= self._known_sites.update(time.time())
                has_news |= schedule.advance(time.time())
                has_news |= self._deliveries.advance(settings.is_user, has_new_settings=is_reloaded)
                self._histories.record_losses()
                ended = schedule.take_ended()
                current = schedule.open
                finished = [(t, self._submissions[t.digest]) for t in ended if t.state == "finished"]
                for ticket, _ in finished:
                    if ticket.fleet.deliver_as:
                        ticket.held_back = reason_to_hold_back(ticket, self._runs / str(ticket.number))
                        self._deliveries.hold_back_if_overruled(ticket)
                        self._deliveries.hold_back_if_uncompared(ticket, self._histories)
                if has_news:
                    self._submissions = {
                        each.digest: self._submissions[each.digest] for each in schedule.open
                    }
                    for digest in self._site_copies.keys() - self._submissions.keys():
                        del self._site_copies[digest]
                    tickets = list(map(copy.copy, schedule.tickets.values()))
                    self._state = State(
                        tickets,
                        self._known_sites.labels,
                        last_deleted=self._last_deleted,
                        works_for=self._known_sites.works_for,
                        latest_offer_time=self._deliveries.latest_time,
                    )
                state = self._state
                submissions = dict(self._submissions)
            for ticket, packed in finished:  # before the store deletes the submission
                if ticket.fleet.deliver_as:
                    self._deliveries.add(ticket, packed, self._runs / str(ticket.number))
                    self._due.set()
            self._deliveries.write()
            self._update_histories([*current, *ended])
            for each in ended:
                self._record_event(each.state, each, each.stopped_by, "" if each.stopped_by else each.reason)
                if each.held_back:
                    self._record_event("held back", each, reason=each.held_back)
            if ended:
                self._archive_old_runs()
            stored = self._store.save(state, submissions)
            before = self._announced
            now = self._announced = {t.number: (t.state, t.waits) for t in state.tickets if t.state in OPEN}
        for name in removed:
            send_notice(self, name)
        self._send_notices(settings, has_news=has_news)
        if before == now and not new_keys:
            return stored
        for each in state.tickets:
            if before.get(each.number) != now.get(each.number):
                status = f"{each.state}; {display_reason(each.reason)}".strip("; ")
                logger.info("run %d of %s: %s", each.number, each.owner, status)
        self.changed.emit({})
        return stored

    def _update_histories(self, tickets: list[Ticket]) -> None:
        """Find the sites that have trained in the new rounds of these runs, and store all histories."""
        found = self._histories.read_records(tickets, time.time())
        with self._lock:
            for ticket, times in found:
                self._histories.record_training(ticket, times)
        self._histories.write()

    def _archive_old_runs(self) -> None:
        """Move the oldest ended runs out of the queue. With a full disk, they stay there."""
        with self._lock:
            tickets = self._schedule.surplus_tickets()
        with suppress(OSError):
            for ticket in tickets:
                self._archive.add(ticket)
                with self._lock:
                    self._schedule.forget(ticket.number)

    def _send_notices(self, settings: HubSettings, *, has_news: bool) -> None:
        """Notify the sites and users whose last answers are outdated. `has_news` is that of the schedule."""
        schedule = self._schedule
        now = time.time()

        @cache
        def view_of(number: int) -> RunView | None:
            ticket = schedule.tickets.get(number)
            return None if ticket is None else run_view(schedule, ticket, now)

        with self._lock:
            keys, _ = self._keys.offer(settings)
            names = [name for name in schedule.witnesses if self._sites.take_if_unnotified(name)]
            if has_news or keys is not self._announced_keys:
                among = schedule.take_changed_orders()
                if self._deliveries.take_new_offers() or keys is not self._announced_keys:
                    among = None
                self._announced_keys = keys
                names += self._sites.take_outdated(self._orders_of, keys, among)
            names += self._deliveries.call_waiting_sites(now)
            names += self._idle_sites.unanswered(now)
            names = [name for name in names if schedule.members[name].online]
            self._idle_sites.record_notices(names, now)
            sessions = self._users.take_outdated(view_of, now)
        for name in (*sessions, *names):
            send_notice(self, name)

    def _orders_of(self, name: str) -> Orders:
        """Return the runs and the offered models of a site. The caller holds the lock."""
        return replace(self._schedule.orders(name), offers=self._deliveries.offers_for(name))

    def _forget_session(self, session: str) -> None:
        with self._lock:
            self._users.forget(session)

    def _remove_unadmitted(self, settings: HubSettings) -> list[str]:
        """Remove the sites, and end the runs of the users, that the settings do not admit.

        Return the removed sites that need a notice.
        """
        removed = []
        schedule = self._schedule
        self._applied = settings
        schedule.invite(list(settings.devices or ()))
        for name in [name for name in schedule.members if name != HUB and not settings.is_device(name)]:
            if name in self._sites and schedule.members[name].online:
                removed.append(name)
            self._sites.forget(name)
            self._histories.forget(name)
            schedule.remove(name)
        for ticket in schedule.open:
            if not settings.is_user(ticket.owner):
                schedule.end(ticket, "stopped", f"{ticket.owner} was removed from the hub", time.time())
        return removed

    def _record_event(self, event: str, ticket: Ticket, by: str = "", reason: str = "") -> None:
        """Add a line to the record. With a full disk, users must still be able to fetch and delete runs."""
        try:
            self._record.add(Line(event, ticket.number, ticket.owner, ticket.name, ticket.digest, by, reason))
        except (OSError, CommandError) as error:
            logger.warning("the record lacks that run %d was %s: %s", ticket.number, event, describe(error))

    # for sites

    @Service(expand=True)
    def check_in(self, caller: RoleInstanceID, told: Any) -> dict[str, Any]:
        """Take the `CheckIn` of a site, and return its `Orders`."""
        name = caller.actor_name
        state = from_mapping(CheckIn, told)
        settings = self._settings()
        if name != HUB and (name in RESERVED or not settings.is_device(name)):
            return asdict(
                Orders(refusal=f"{name} is not among the 'devices' in the hub's file; waiting for that")
            )
        if not self.ctx.relationships.instance_belongs_to_relationship(caller, "device"):
            self.ctx.relationships.add_to_relationship("device", caller)
        if state.warning:
            warn_once(logger, f"the site {name}: {state.warning}")
        if self._keys.record(name, state.key):
            self.changed.emit({})
        with self._lock:
            now = time.time()
            if settings is not self._applied:
                self._applied = None
            before = self._schedule.members.get(name)
            if name != HUB:
                # a site that returns checks in at once
                interval_s = before.interval_s if before is not None and before.online else 0.0
                if now > self._heard + interval_s + QUIET_S:
                    self._schedule.excuse_devices(self._heard + QUIET_S, now)
                self._heard = now
            keys, self._schedule.key_fingerprint = self._keys.offer(settings)
            if name in self._schedule.locked_out:
                self._schedule.locked_out.remove(name)
                self._unused_passwords.discard(name)
            self._schedule.check_in(name, state, now)
            models = self._deliveries.record_receipts(name, state, self._histories.of(name).models)
            self._histories.record_check_in(name, state, models, now)
            orders = replace(self._orders_of(name), keys=keys)
            orders = replace(orders, interval_s=self._idle_sites.grant_interval(name, orders))
            answer = self._sites.answer(name, state, orders, self._schedule.key_fingerprint)
        self._due.set()
        return asdict(answer)

    @MemberHandler("device", "lost")
    def on_lost(self, device: RoleInstanceID, _: MemberChange) -> None:
        with self._lock:
            self._schedule.lose(device.actor_name, time.time())

    @MemberHandler("device", "back")
    def on_back(self, device: RoleInstanceID, _: MemberChange) -> None:
        with self._lock:
            self._schedule.record_reconnection(device.actor_name, time.time())
            takes_notices = device.actor_name in self._sites
        if takes_notices:  # its check-in may have overtaken the news of its loss
            send_notice(self, device.actor_name)

    @Service(expand=True)
    def read_submission(
        self, caller: RoleInstanceID, digest: str, offset: int, nbytes: int
    ) -> dict[str, Any] | None:
        """Return a `piece` of a submission and its `total` size, or None if it is not in the caller's orders.

        A site does not get the weights that only the server needs.
        """
        name = caller.actor_name
        self.require(
            offset >= 0 and nbytes > 0, "'offset' must not be negative, and 'nbytes' must be positive"
        )
        with self._lock:
            run = next((each for each in self._schedule.orders(name).runs if each.digest == digest), None)
            if run is None:
                return None
            packed = self._submissions[digest]
            if name != HUB:
                packed = self._site_copies.get(digest, packed)
            piece = memoryview(packed)[offset : offset + min(nbytes, LARGEST_PIECE_BYTES)]
            self._schedule.record_download(name, run.number, offset, len(piece), len(packed))
        return {"piece": bytes(piece), "total": len(packed)}

    @Service(expand=True)
    def read_delivery(
        self, caller: RoleInstanceID, key: str, name: str, offset: int, nbytes: int
    ) -> bytes | None:
        """Return up to `CHUNK_BYTES` of a file of one of the caller's offers.

        Return None if the caller has no such offer, or has to wait for a notice that it is its turn.
        """
        self.require(
            offset >= 0 and nbytes > 0, "'offset' must not be negative, and 'nbytes' must be positive"
        )
        with self._lock:
            delivery = self._deliveries.admit_download(caller.actor_name, key, name, time.time())
        if delivery is None:
            return None
        try:
            return delivery.read_piece(name, offset, min(nbytes, CHUNK_BYTES))
        except OSError as error:
            raise CallerError(f"the hub cannot read its copy of {name}") from error

    @Service(expand=True)
    def get_submission(self, caller: RoleInstanceID, token: str) -> Packed | None:
        """Return a whole submission to a site of an earlier release, or None if it is not in its orders."""
        with self._lock:
            for run in self._schedule.orders(caller.actor_name).runs:
                if run.token == token:
                    packed = self._submissions[run.digest]
                    self._schedule.record_download(caller.actor_name, run.number, 0, len(packed), len(packed))
                    return packed
        return None

    @Service(expand=True)
    def get_admission(self, caller: RoleInstanceID) -> dict[str, Any]:
        """Return the hub's `version`, and as `is_admitted` whether the caller is a site or a user of it.

        `devices` has the caller's own `DeviceView`, if it has joined.
        """
        name = caller.actor_name
        settings = self._settings()
        is_admitted = name == HUB or settings.is_device(name) or settings.is_user(name)
        with self._lock:
            own_runs = [
                run.number for run in self._schedule.open if name in self._schedule.hosts(run).values()
            ]
            views = device_views(self._schedule, own_runs, time.time(), only=name)
        devices = list(map(asdict, views))
        return {"version": version_with_commit(), "is_admitted": is_admitted, "devices": devices}

    # for users; the broker stores their tasks while the hub is offline

    @Task(expand=True, self_contained=True)
    def submit(self, caller: RoleInstanceID, packed: bytes) -> int:
        """Queue a run, and return its number once it is stored."""
        try:
            submission = Submission.unpack(packed)
        except ValueError as error:
            raise CallerError(str(error)) from error
        study = submission.study
        self.require(not study.hub_keys, f"the hub needs a later RoleML for {', '.join(study.hub_keys)}")
        stored = moved_to_disk(packed)
        site_copy = _site_copy_by_digest(submission)
        tickets = self._schedule.tickets
        folders = [int(each.name) for each in self._runs.glob("*") if each.name.isdecimal()]
        with self._as_user(caller) as visible:
            own = [each for each in visible.values() if each.owner == caller.actor_name]
            number = next((each.number for each in own if each.digest == submission.digest), 0)
            is_new = not number
            if is_new:
                self.require(
                    sum(each.state in OPEN for each in own) < MOST_OPEN,
                    f"you have {MOST_OPEN} unfinished runs already",
                )
                self._require_model_in_use(caller.actor_name, study)
                number = max([self._last_deleted, *tickets, *folders]) + 1
                tickets[number] = Ticket(
                    number, caller.actor_name, study.name, submission.digest, study.fleet, study.actors
                )
                tickets[number].submitted = time.time()
                if study.fleet.deliver_as:
                    tickets[number].offer_time = self._deliveries.next_time(time.time())
                tickets[number].in_use = study.in_use
                tickets[number].smaller_run = smaller_run_advice(study)
                tickets[number].submission_bytes = len(packed)
                tickets[number].labelled = {label: [] for label in study.labels}
                self._submissions[submission.digest] = stored
                self._site_copies |= site_copy
                self._applied = None
            ticket = tickets[number]
        if is_new:
            self._record_event("submitted", ticket, caller.actor_name)
        self._store_now()
        return number

    def _require_model_in_use(self, owner: str, study: Study) -> None:
        """Raise CallerError if a run with `not-worse` lacks the model in use. The caller holds the lock."""
        fleet = study.fleet
        if not Gate.of(fleet).not_worse:
            return
        offer = self._deliveries.model_in_use(owner, str(fleet.deliver_as), fleet.devices, fleet.labels)
        self.require(
            offer is None or (study.in_use is not None and study.in_use.checksum == offer.checksum),
            "the run would not be compared with the model that is in use now; submit it again",
        )

    @Task(expand=True, self_contained=True)
    def submit_with_hub_keys(self, caller: RoleInstanceID, packed: bytes) -> int:
        """Queue a run with `HUB_KEYS`. A hub that would ignore these keys lacks this task."""
        return self.submit(caller, packed)

    @Task(expand=True, self_contained=True)
    def stop_run(self, caller: RoleInstanceID, number: int) -> int:
        """End a run, unless it has ended, and return its number."""
        with self._as_user(caller, number) as visible:
            ticket = visible[number]
            if ticket.state in OPEN:
                ticket.stopped_by = caller.actor_name
                self._schedule.end(ticket, "stopped", f"by {caller.actor_name}", time.time())
        self._store_now()
        return number

    @Service(expand=True)
    def get_refusal(self, caller: RoleInstanceID, packed: bytes) -> str:
        """Return why the hub's own machine would refuse a submission, or an empty text. Nothing is queued."""
        user = caller.actor_name
        settings = self._settings()
        self.require(settings.is_user(user), f"{user} is not among the 'users' of the hub")
        try:
            submission = Submission.unpack(packed)
        except ValueError as error:
            return str(error)
        return refusal_reason(settings.of_own_machine(), Assignment(0, user, "none"), submission)

    @Service(expand=True)
    def set_notes(self, caller: RoleInstanceID, number: int, notes: Any) -> None:
        """Keep the notes that a run's submitter has seen, for its report. No site gets them."""
        are_texts = isinstance(notes, list) and all(isinstance(note, str) for note in notes)
        self.require(are_texts, "'notes' is not a list of strings")
        with self._as_user(caller, number) as visible:
            visible[number].notes = [note[:LONGEST_NOTE] for note in notes[:MOST_NOTES]]
        self._advance(has_news=True)

    @Service(expand=True)
    def get_model_in_use(self, caller: RoleInstanceID, name: Any, devices: Any, labels: Any) -> Any:
        """Return the `Offer` of the caller's own model with a name, for the sites of a `fleet`, or None."""
        name = from_mapping(str, name)
        devices = from_mapping(str, devices)
        labels = from_mapping(list[str], labels)
        with self._saving, self._as_user(caller):
            has_changed = self._deliveries.advance(self._settings().is_user, has_new_settings=False)
            offer = self._deliveries.model_in_use(caller.actor_name, name, devices, labels)
        if has_changed:  # a run has only just finished
            self._advance(has_news=True)
        return None if offer is None else asdict(offer)

    @Service(expand=True)
    def read_model_in_use(self, caller: RoleInstanceID, number: int, name: str, offset: int) -> bytes:
        """Return up to `CHUNK_BYTES` of a file of one of the caller's own offered models."""
        self.require(offset >= 0, "'offset' must not be negative")
        with self._as_user(caller):
            delivery = self._deliveries.find(caller.actor_name, number)
        if delivery is None or name not in delivery.offer.files:
            raise CallerError(f"the model of run {number} is no longer in use; submit the run again")
        try:
            return delivery.read_piece(name, offset, CHUNK_BYTES)
        except OSError as error:
            raise CallerError(f"the hub cannot read its copy of {name} of run {number}") from error

    @Service(expand=True)
    def deliver_run(self, caller: RoleInstanceID, number: int) -> None:
        """Put the model of a finished run into use, whether it was held back or has been replaced."""
        self._advance()  # the model of a run that has just finished comes first
        with self._saving:
            with self._as_user(caller, number) as visible:
                ticket = visible[number]
                refusal = why_undeliverable(ticket, self._settings().is_user)
                self.require(not refusal, f"run {number} cannot be delivered: {refusal}")
                offer_time = self._deliveries.next_time(time.time())
            try:
                self._deliveries.add_again(ticket, self._runs / str(ticket.number), offer_time)
            except ValueError as error:
                raise CallerError(f"run {number} cannot be delivered: {error}") from error
            if ticket.held_back and number not in self._schedule.tickets:
                with suppress(OSError):  # only the text about that old run is outdated then
                    self._archive.add(replace(ticket, held_back=""))
        self._record_event("delivered", ticket, caller.actor_name, f"as {ticket.fleet.deliver_as}")
        self._store_now()

    @Service(expand=True)
    def delete_run(self, caller: RoleInstanceID, number: int) -> None:
        """Delete an ended run with its files, even one that is too old to be listed. Its record remains."""
        user = caller.actor_name
        schedule = self._schedule
        folder = self._runs / str(int(number))
        self.require(user in self._settings().admins, f"{user} is not among the 'admins' of the hub")
        with self._as_user(caller, None if folder.exists() else number) as visible:
            unknown = Ticket(number, "", "", "", FleetOptions(), [], state="finished")
            ticket = visible.get(number) or self._archived_ticket(number) or unknown
            self.require(
                ticket.state not in OPEN,
                f"run {number} is {ticket.state}; first stop it: roleml stop {number}",
            )
            is_written = HUB in schedule.members and ticket.token in schedule.members[HUB].told.parts
            self.require(not is_written, f"the server of run {number} is still ending; try again in a moment")
            self._last_deleted = max(self._last_deleted, number)
        try:
            if folder.exists():
                shutil.rmtree(folder)
            with self._saving, self._lock:
                self._deliveries.withdraw(number)
                self._deliveries.delete_submission(number)
                self._archive.delete(number)
                schedule.forget(number)
        except OSError as error:
            raise CallerError(f"run {number} cannot be deleted: {explain(error)}") from error
        self._record_event("deleted", ticket, user)
        self._store_now()

    @Service(expand=True)
    def get_record(self, caller: RoleInstanceID) -> dict[str, Any]:
        """Return the `lines` of the record about the caller's runs, and their `faults`. An admin gets all."""
        user = caller.actor_name
        settings = self._settings()
        self.require(settings.is_user(user), f"{user} is not among the 'users' of the hub")
        is_admin = user in settings.admins
        lines = [
            each
            for each in self._record.lines()
            if is_admin or each.owner == user or each.event == UNVERIFIED
        ]
        faults = self._record.faults() if is_admin else gap_warnings(lines)
        return {"lines": list(map(asdict, lines)), "faults": faults}

    def _store_now(self) -> None:
        """Block until the queue is stored in at least one place, or the hub stops."""
        while not self._advance(has_news=True) and not self._ended.wait(TICK_S):
            pass  # until then, the broker keeps the task

    @Service(expand=True)
    def overview(self, caller: RoleInstanceID, number: int | None = None) -> dict[str, Any]:
        """Return the caller's `Overview`, or only one run of it."""
        schedule = self._schedule
        now = time.time()
        user = caller.actor_name
        admitted = self._settings().devices or ()
        is_admin = user in self._settings().admins

        def may_see(owner: str) -> bool:
            return is_admin or owner == user

        with self._as_user(caller, number) as visible:
            if number is not None:
                return asdict(Overview(user, [run_view(schedule, visible[number], now)]))
            runs = [run_view(schedule, each, now) for each in visible.values()]
            invited = [name for name in admitted if name not in schedule.members]
            devices = [
                with_history(view, self._histories.of(view.name), self._deliveries, may_see)
                for view in device_views(schedule, visible, now, user)
            ]
            return asdict(
                Overview(
                    user,
                    runs,
                    devices,
                    invited,
                    stores_caveats=True,
                    knows_rare_values=True,
                    paused=hub_pause(schedule),
                    compresses_downloads=True,
                    delivers_models=True,
                    knows_rare_targets=True,
                    models_in_use=[each for each in self._deliveries.runs_in_use() if each in visible],
                )
            )

    @Service(expand=True)
    def follow_run(self, caller: RoleInstanceID, number: int, session: str, revision: str) -> dict[str, Any]:
        """Return the `RunChanges` since the answer `revision`. The `session` gets a notice of the next."""
        user = caller.actor_name
        self.require(owner_of(session) == user, f"{session} is not a session of {user}")
        with self._as_user(caller, number) as visible:
            now = time.time()
            view = run_view(self._schedule, visible[number], now)
            changes = self._users.answer(session, revision, view, now)
            limits_s = [run.fleet.unattended_s for run in self._schedule.open if run.owner == user]
        # the questions show that the user attends her runs
        interval_s = min([changes.interval_s, *(limit_s / 4 for limit_s in limits_s if limit_s)])
        return asdict(replace(changes, interval_s=interval_s))

    @Service(expand=True)
    def list_files(self, caller: RoleInstanceID, number: int) -> dict[str, tuple[int, int]]:
        """Return the size and the time of change of each file of a run."""
        folder = self._run_folder(caller, number)
        found = {}
        for file in folder.rglob("*"):
            try:
                if file.is_file() and not file.is_symlink():
                    found[file.relative_to(folder).as_posix()] = file.stat().st_size, file.stat().st_mtime_ns
            except FileNotFoundError:  # a draft that the server has renamed
                continue
        return found

    @Service(expand=True)
    def read_file(self, caller: RoleInstanceID, number: int, name: str, offset: int) -> bytes | None:
        """Return up to `CHUNK_BYTES` of a file of a run, or None if it no longer exists."""
        folder = self._run_folder(caller, number)
        path = (folder / name).resolve()
        self.require(path.is_relative_to(folder), "that is not a file of the run")
        try:
            with open_regular_file(folder, path.relative_to(folder)) as file:
                self._record_fetch(caller, number)
                file.seek(offset)
                return file.read(CHUNK_BYTES)
        except FileNotFoundError:
            return None

    def _record_fetch(self, caller: RoleInstanceID, number: int) -> None:
        """Record that a user has read files of a run, at most once in `FETCH_S` for each state of the run."""
        with self._as_user(caller, number) as visible:
            now = time.time()
            ticket = visible[number]
            self._fetched = {key: at for key, at in self._fetched.items() if now - at < FETCH_S}
            key = (caller.actor_name, number, ticket.state)
            if key in self._fetched:
                return
            self._fetched[key] = now
        self._record_event("fetched", ticket, caller.actor_name)

    def _run_folder(self, caller: RoleInstanceID, number: int) -> Path:
        """Return the folder with a run's results. Raises CallerError if the caller may not see the run."""
        with self._as_user(caller, number) as visible:
            return (self._runs / str(visible[number].number)).resolve()

    @contextmanager
    def _as_user(self, caller: RoleInstanceID, number: int | None = None) -> Iterator[dict[int, Ticket]]:
        """Hold the lock, and yield the runs that a user may see. A run of others is like a missing one."""
        user = caller.actor_name
        settings = self._settings()
        schedule = self._schedule
        self.require(settings.is_user(user), f"{user} is not among the 'users' of the hub")
        with self._lock:
            schedule.attended[user] = time.time()
            visible = {
                n: each for n, each in schedule.tickets.items() if user in (each.owner, *settings.admins)
            }
            if number is not None and number not in visible:
                ticket = schedule.tickets.get(number) or self._archived_ticket(number)
                if ticket is None or user not in (ticket.owner, *settings.admins):
                    raise CallerError(self._why_missing(user, number))
                visible[number] = ticket
            yield visible

    def _archived_ticket(self, number: int) -> Ticket | None:
        """Return the ticket of a run that has left the queue. Raises CallerError if it cannot be read."""
        try:
            return self._archive.find(number)
        except (OSError, CommandError) as error:
            raise CallerError(f"the hub cannot look up run {number}: {describe(error)}") from error

    def _why_missing(self, user: str, number: int) -> str:
        """Return the error message for a run that was deleted, does not exist, or belongs to another user."""
        with suppress(OSError, CommandError):
            for line in self._record.lines():
                is_visible = user in (line.owner, *self._settings().admins)
                if (line.event, line.number) == ("deleted", number) and is_visible:
                    return f"{line.by} has deleted run {number} from the hub"
        return f"{user} has no run {number}"


def _site_copy_by_digest(submission: Submission) -> dict[str, Packed]:
    """Return the packed result of `for_sites` under its digest, or `{}` if sites need all weights."""
    if not submission.study.server_weights:
        return {}
    return {submission.digest: moved_to_disk(submission.for_sites().pack())}
