"""The models that the hub offers to sites, also long after their runs have ended.

A model is offered until a newer one with its name replaces it, or its run or its submitter is removed.
The hub keeps the submission of each finished run with `deliver_as`, since sites need it to judge the model
after `roleml deliver`.
"""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from roleml.hosting.foreground import describe
from roleml.hub.at_hub.delivery import IN_USE, Delivery, describe_state
from roleml.hub.at_hub.download_turns import DownloadTurns
from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.delivery import FETCHING, SUBMISSION, UNDELIVERABLE, Offer, number_in_key
from roleml.hub.common.messages import HUB, CheckIn, SiteModel
from roleml.hub.common.submission import Packed, Submission
from roleml.library.conductor.helpers import match_actors
from roleml.runs.newest_model import MODEL_FOLDER
from roleml.shared.paths import exists
from roleml.shared.replacing import replacing

logger = logging.getLogger("roleml.hub")

#: The most models of one user that the hub offers. Beyond that, it withdraws the oldest.
MOST_DELIVERIES = 20
#: The least difference between the times of two offers.
_STEP_S = 0.001


class Deliveries:
    """The offers of a hub, with a folder for each.

    One thread at a time calls `load`, `add`, `add_again`, `delete_submission` and `write`, which use the
    disk. All other methods need the lock of the schedule.
    """

    def __init__(self, folder: Path, schedule: Schedule) -> None:
        self._folder = folder
        self._kept_submissions = folder.with_name("deliverable")
        self._schedule = schedule
        #: the latest `Offer.submitted` that the hub has given to any run
        self.latest_time = 0.0
        self._turns = DownloadTurns()
        #: the offered models, the oldest first
        self._offered: list[Delivery] = []
        #: the results of `add`, by the number of the run, until `advance` takes them; a text is an error
        self._added: dict[int, Delivery | str] = {}
        #: the deliveries whose files `write` has to delete
        self._withdrawn: list[Delivery] = []
        #: the numbers of the runs whose counts have changed since the last `advance`
        self._recounted: set[int] = set()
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
                if not exists(self._submission_file(delivery.offer.number)):  # 1.1.0 has not kept it
                    with suppress(OSError):
                        self._keep_submission(delivery.offer.number, (folder / SUBMISSION).read_bytes())
        self._offered.sort(key=lambda each: each.offer.age_order)

    def resume(self, latest_time: float) -> None:
        """Continue after the stored `latest_time`, once the schedule has its stored runs and sites."""
        tickets = [each for each in self._schedule.tickets.values() if each.fleet.deliver_as]
        times = [*(each.time_of_offer for each in tickets), *(each.offer.submitted for each in self._offered)]
        self.latest_time = max([latest_time, *times])
        for delivery in self._offered:
            self._mark_as_offered(delivery)

    def next_time(self, now: float) -> float:
        """Return a time for a new offer that is later than all before, even if the clock was ahead."""
        self.latest_time = max(now, self.latest_time + _STEP_S)
        return self.latest_time

    def add(self, ticket: Ticket, packed: Packed, results: Path) -> None:
        """Copy the model of a finished run from its folder `results`. The next `advance` offers it.

        For a run that is held back, only keep the submission.
        """
        try:
            submission = Submission.unpack(packed).without_weights().pack()
            self._keep_submission(ticket.number, submission)
            if not ticket.held_back:
                self._copy_model(ticket, submission, results, ticket.time_of_offer)
        except (OSError, ValueError, RecursionError) as error:
            logger.warning("the model of run %d cannot be delivered: %s", ticket.number, _reason(error))
            self._added[ticket.number] = f"{UNDELIVERABLE}: {_reason(error)}"

    def add_again(self, ticket: Ticket, results: Path, time: float) -> None:
        """Copy a model that was held back or replaced, with a new `time`. The next `advance` offers it.

        Raises:
            ValueError: the hub lacks the model or the submission, or cannot copy them.
        """
        file = self._submission_file(ticket.number)
        if not exists(file):
            raise ValueError(
                "the hub no longer has its submission, which sites need to judge the model; submit the run "
                "again"
            )
        try:
            self._copy_model(ticket, file.read_bytes(), results, time)
        except (OSError, RecursionError) as error:
            raise ValueError(_reason(error)) from error

    def _copy_model(self, ticket: Ticket, submission: bytes, results: Path, time: float) -> None:
        folder = self._folder / f"run-{ticket.number}-{ticket.digest}"
        is_offered = exists(folder)
        try:
            self._added[ticket.number] = Delivery.create(folder, ticket, submission, results, time)
        except OSError, ValueError, RecursionError:
            if not is_offered:
                shutil.rmtree(folder, ignore_errors=True)
            raise

    def _submission_file(self, number: int) -> Path:
        return self._kept_submissions / f"{int(number)}.submission"

    def _keep_submission(self, number: int, submission: bytes) -> None:
        self._kept_submissions.mkdir(parents=True, exist_ok=True)
        with replacing(self._submission_file(number)) as draft:
            draft.write_bytes(submission)

    def delete_submission(self, number: int) -> None:
        """Delete the kept submission of a run. Raises OSError."""
        self._submission_file(number).unlink(missing_ok=True)

    def advance(self, is_user: Callable[[str], bool], *, has_new_settings: bool) -> bool:
        """Offer the added models, withdraw outdated ones, and update `Ticket.delivery`.

        New settings may have removed users or sites. Return True if the queue has to be stored. New counts
        alone do not need that, since the receipts have their own files.
        """
        has_changed = bool(self._added)
        self._has_new_offers |= has_changed
        added = self._added
        self._added = {}
        for number, delivery in added.items():
            if isinstance(delivery, str):
                self._set_text(number, delivery)
            else:
                others = [each for each in self._offered if each.folder != delivery.folder]
                self._offered = sorted([*others, delivery], key=lambda each: each.offer.age_order)
                self._mark_as_offered(delivery)
        for delivery in list(self._offered):
            number = delivery.offer.number
            if has_new_settings or number in added:
                delivery.count_sites(self._schedule.members)
            elif not (added or number in self._recounted):
                continue
            text = delivery.describe()
            if self._is_outdated(delivery) or not is_user(delivery.offer.owner):
                self.withdraw(number)
                text += "; the hub no longer offers it"
                has_changed = True
            self._set_text(number, text)
        self._recounted = set()
        return has_changed

    def _mark_as_offered(self, delivery: Delivery) -> None:
        """Record in a run's ticket that its model is offered."""
        ticket = self._schedule.tickets.get(delivery.offer.number)
        if ticket is not None and (ticket.digest, ticket.state) == (delivery.offer.digest, "finished"):
            ticket.hold_back([])
            ticket.model_checksum = delivery.offer.checksum

    def model_in_use(self, owner: str, name: str, devices: str, labels: list[str]) -> Offer | None:
        """Return the model that a user's sites should use under a name, or None if the hub offers none.

        `devices` and `labels` choose the sites, as in the section `fleet`. The result is the latest offer
        that is meant for all of them, so it follows `roleml deliver`.
        """
        sites = self.chosen_sites(owner, devices, labels)
        for each in reversed(self._offered):
            if (each.offer.owner, each.offer.name) != (owner, name):
                continue
            is_chosen_alike = each.devices == devices and set(each.labels) <= set(labels)
            if is_chosen_alike or (sites and all(map(each.is_for, sites, sites.values(), strict=True))):
                return each.offer
        return None

    def chosen_sites(self, owner: str, devices: str, labels: list[str]) -> dict[str, CheckIn]:
        """Return the last check-in of each site that fits these keys of `fleet`, and works for the user."""
        members = self._schedule.members
        return {
            site: members[site].told
            for site in match_actors([each for each in members if each != HUB], devices)
            if set(labels) <= set(members[site].told.labels)
            and owner in (members[site].told.works_for or [owner])
        }

    def find(self, owner: str, number: int) -> Delivery | None:
        """Return the offered model of a user's run, or None if the hub does not offer it."""
        own = (each for each in self._offered if each.offer.owner == owner)
        return next((each for each in own if each.offer.number == number), None)

    def _is_outdated(self, delivery: Delivery) -> bool:
        """Return True if a newer model replaces this one, or if its submitter has too many newer ones."""
        own = [each for each in self._offered if each.offer.owner == delivery.offer.owner]
        current = [each for each in own if not any(map(each.is_replaced_by, own))]
        return delivery not in current[-MOST_DELIVERIES:]

    def _set_text(self, number: int, text: str) -> None:
        """Set `Ticket.delivery`, unless the run has left the queue."""
        ticket = self._schedule.tickets.get(number)
        if ticket is not None:
            ticket.delivery = text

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
            with suppress(OSError):  # each site repeats its receipt when it checks in
                delivery.receipts.write()

    def record_receipts(self, name: str, told: CheckIn) -> dict[str, str]:
        """Take the receipts in a site's check-in, and end its turn unless it still downloads.

        The result is like `SiteHistory.models`. It has only the models that the receipts tell about, and an
        empty text for one that the site lacks.
        """
        used = {}
        for delivery in self._offered:
            model = _model_path(delivery.offer)
            if delivery.record_receipt(name, told):
                self._recounted.add(delivery.offer.number)
            receipt = delivery.receipts.get(name)
            if (
                receipt is not None
                and receipt.in_use is not None
                and delivery.offer.key in (told.receipts or ())
            ):
                used[model] = receipt.in_use if MODEL_FOLDER.fullmatch(receipt.in_use) else ""
        if not any(receipt.state == FETCHING for receipt in (told.receipts or {}).values()):
            self._turns.release(name)
        return used

    def keys_meant_for(self, name: str) -> dict[str, str]:
        """Return the models that a site should use, in the form of `SiteHistory.models`."""
        return {_model_path(each.offer): each.offer.key for each in self._offered if name in each.states}

    def models_at(self, name: str, last_used: Mapping[str, str]) -> list[SiteModel]:
        """Describe the models that a site uses or should use, given its `SiteHistory.models`."""
        meant = {_model_path(each.offer): each for each in self._offered if name in each.states}
        models = []
        for model in sorted(meant.keys() | last_used.keys()):
            owner, _, model_name = model.partition("/")
            key = last_used.get(model)
            offered = None
            problem = ""
            if model in meant:
                offer = meant[model].offer
                state = meant[model].states[name]
                offered = offer.number
                if key is None and state.state == IN_USE:  # a 1.1.0 hub has stored only the receipt
                    key = offer.key
                if key != offer.key:
                    problem = describe_state(state)
            number = number_in_key(key) if key else None
            models.append(SiteModel(owner, model_name, number, offered, problem))
        return models

    def runs_in_use(self) -> list[int]:
        """Return the runs whose models are offered, unless later models have taken all of their sites."""
        numbers = []
        taken: dict[str, set[str]] = {}
        for delivery in reversed(self._offered):
            sites = taken.get(_model_path(delivery.offer))
            if sites is None or not delivery.states.keys() <= sites:
                numbers.append(delivery.offer.number)
            taken.setdefault(_model_path(delivery.offer), set()).update(delivery.states)
        return sorted(numbers)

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


def why_undeliverable(ticket: Ticket, is_user: Callable[[str], bool]) -> str:
    """Return why nobody may put the model of a run into use, or an empty text."""
    if ticket.state != "finished":
        return f"only a finished run has a final model, and its state is: {ticket.state}"
    if not ticket.fleet.deliver_as:
        return "its section 'fleet' has no 'deliver_as', so no site has agreed to store its model"
    if not is_user(ticket.owner):
        return f"its submitter {ticket.owner} was removed from the hub"
    return ""


def _model_path(offer: Offer) -> str:
    return f"{offer.owner}/{offer.name}"


def _reason(error: Exception) -> str:
    return describe(error) if isinstance(error, OSError) else str(error)
