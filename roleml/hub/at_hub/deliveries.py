"""The models that the hub offers to sites, also long after their runs have ended.

A model is offered until a newer one with its name replaces it, or its run or its submitter is removed.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from roleml.hosting.foreground import describe
from roleml.hub.at_hub.delivery import Delivery
from roleml.hub.at_hub.download_turns import DownloadTurns
from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.delivery import FETCHING, UNDELIVERABLE, Offer
from roleml.hub.common.messages import CheckIn
from roleml.hub.common.submission import Packed

logger = logging.getLogger("roleml.hub")

#: The most models of one user that the hub offers. Beyond that, it withdraws the oldest.
MOST_DELIVERIES = 20


class Deliveries:
    """The offers of a hub, with a folder for each.

    One thread at a time calls `load`, `add` and `write`, which use the disk. All other methods need the lock
    of the schedule.
    """

    def __init__(self, folder: Path, schedule: Schedule) -> None:
        self._folder = folder
        self._schedule = schedule
        self._turns = DownloadTurns()
        #: the offered models, the oldest first
        self._offered: list[Delivery] = []
        #: the results of `add`, by the number of the run, until `advance` takes them; a text is an error
        self._added: dict[int, Delivery | str] = {}
        #: the work for `write`: withdrawn deliveries, and the runs with new receipts
        self._withdrawn: list[Delivery] = []
        self._unwritten: set[int] = set()
        self._has_receipts = False
        self._has_new_offers = False

    def load(self) -> None:
        """Continue with the stored offers. Raises CommandError if one has a later format."""
        for folder in sorted(self._folder.glob("run-*")):
            try:
                delivery = Delivery.read(folder)
            except (FileNotFoundError, ValueError, TypeError) as error:
                logger.warning("removing the incomplete or damaged delivery %s: %s", folder, describe(error))
                shutil.rmtree(folder, ignore_errors=True)
            else:
                self._offered.append(delivery)
        self._offered.sort(key=lambda each: each.offer.age_order)

    def add(self, ticket: Ticket, packed: Packed, results: Path) -> None:
        """Copy the model of a finished run from its folder `results`. The next `advance` offers it."""
        folder = self._folder / f"run-{ticket.number}-{ticket.digest}"
        try:
            self._added[ticket.number] = Delivery.create(folder, ticket, packed, results)
        except (OSError, ValueError, RecursionError) as error:
            reason = describe(error) if isinstance(error, OSError) else str(error)
            logger.warning("the model of run %d cannot be delivered: %s", ticket.number, reason)
            self._added[ticket.number] = f"{UNDELIVERABLE}: {reason}"
            shutil.rmtree(folder, ignore_errors=True)

    def advance(self, is_user: Callable[[str], bool], *, has_new_settings: bool) -> bool:
        """Offer the added models, withdraw outdated ones, and update `Ticket.delivery`.

        New settings may have removed users or sites. Return True if any offer or ticket has changed.
        """
        if not (has_new_settings or self._added or self._has_receipts):
            return False
        has_changed = bool(self._added)
        self._has_new_offers |= has_changed
        for number, added in self._added.items():
            if isinstance(added, str):
                self._set_text(number, added)
            else:
                others = [each for each in self._offered if each.folder != added.folder]
                self._offered = sorted([*others, added], key=lambda each: each.offer.age_order)
        self._added = {}
        self._has_receipts = False
        for delivery in list(self._offered):
            text = delivery.describe(self._schedule.members)
            if self._is_outdated(delivery) or not is_user(delivery.offer.owner):
                self.withdraw(delivery.offer.number)
                text += "; the hub no longer offers it"
                has_changed = True
            has_changed |= self._set_text(delivery.offer.number, text)
        return has_changed

    def _is_outdated(self, delivery: Delivery) -> bool:
        """Return True if a newer model replaces this one, or if its submitter has too many newer ones."""
        own = [each for each in self._offered if each.offer.owner == delivery.offer.owner]
        current = [each for each in own if not any(map(each.is_replaced_by, own))]
        return delivery not in current[-MOST_DELIVERIES:]

    def _set_text(self, number: int, text: str) -> bool:
        """Set `Ticket.delivery`, unless the run has left the queue. Return True if that has changed it."""
        ticket = self._schedule.tickets.get(number)
        if ticket is None or ticket.delivery == text:
            return False
        ticket.delivery = text
        return True

    def withdraw(self, number: int) -> None:
        """Stop offering the model of a run. Sites keep their copies."""
        self._has_new_offers = True
        self._withdrawn += [each for each in self._offered if each.offer.number == number]
        self._offered = [each for each in self._offered if each.offer.number != number]

    def take_new_offers(self) -> bool:
        """Return True if a model was offered or withdrawn since the last call, so that sites need notices."""
        has_new_offers = self._has_new_offers
        self._has_new_offers = False
        return has_new_offers

    def write(self) -> None:
        """Delete the files of withdrawn offers, and store the new receipts."""
        while self._withdrawn:
            shutil.rmtree(self._withdrawn.pop().folder, ignore_errors=True)
        for delivery in self._offered:
            if delivery.offer.number in self._unwritten:
                self._unwritten.discard(delivery.offer.number)
                with suppress(OSError):  # each site repeats its receipt when it checks in
                    delivery.write_receipts()

    def record_receipts(self, name: str, told: CheckIn) -> None:
        """Take the receipts in a site's check-in, and end its turn unless it still downloads."""
        for delivery in self._offered:
            if delivery.record_receipt(name, told):
                self._unwritten.add(delivery.offer.number)
                self._has_receipts = True
        if not any(receipt.state == FETCHING for receipt in (told.receipts or {}).values()):
            self._turns.release(name)

    def offers_for(self, name: str) -> list[Offer] | None:
        """Return the newest model of each name that is meant for a site, or None if it takes no offers."""
        member = self._schedule.members.get(name)
        if member is None or member.told.receipts is None:
            return None
        offers = (each.offer for each in self._offered if each.is_for(name, member.told))
        return list({(offer.owner, offer.name): offer for offer in offers}.values())

    def admit_download(self, name: str, key: str, file: str, now: float) -> Delivery | None:
        """Return the delivery from which a site may read a piece now, or None if it has to wait."""
        offer = next((each for each in self.offers_for(name) or () if each.key == key), None)
        if offer is None or file not in offer.files or not self._turns.request(name, now):
            return None
        return next(each for each in self._offered if each.offer is offer)

    def call_waiting_sites(self, now: float) -> list[str]:
        """Return the sites whose turn to download has come, and which need a notice."""
        members = self._schedule.members
        return self._turns.advance(lambda name: name in members and members[name].works, now)
