"""One model that the hub offers to sites: its folder, and the receipts of the sites."""

from __future__ import annotations

import json
import shutil
import textwrap
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from roleml.hub.at_hub.member import Member
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.delivery import (
    FAILED,
    FETCHING,
    REFUSED,
    STORED,
    SUBMISSION,
    UNAPPROVED,
    WEIGHT_FILES,
    Offer,
    OfferedFile,
    Receipt,
    description_for_sites,
)
from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import HUB, CheckIn, from_mapping
from roleml.hub.common.submission import Packed, Submission
from roleml.hub.common.untrusted_files import open_regular_file
from roleml.library.conductor.helpers import match_actors
from roleml.runs.folder import PREDICTOR
from roleml.shared.replacing import replace_text, replacing
from roleml.shared.units import counted

#: The file that makes a folder complete, and that with the last receipt of each site.
_OFFER = "offer.json"
_RECEIPTS = "receipts.json"
#: The hub's own entry for a site whose version knows no deliveries.
_UNABLE = Receipt("unable", "needs RoleML 1.1.0 or later")
_UNSEEN = Receipt(FETCHING)
_LABELS = {FETCHING: "pending", UNAPPROVED: "not approved yet", REFUSED: "refused", FAILED: "failed"}
#: The most causes that a summary names, and the characters of each.
_MOST_CAUSES = 5
_LONGEST_REASON = 200


@dataclass(frozen=True)
class _StoredOffer:
    offer: Offer
    #: the keys of the run's section `fleet` that choose its sites
    devices: str
    labels: list[str]


@dataclass
class Delivery:
    """An offer with the sites for which it is meant."""

    folder: Path
    offer: Offer
    devices: str
    labels: list[str]
    receipts: dict[str, Receipt] = field(default_factory=dict)

    @staticmethod
    def create(folder: Path, ticket: Ticket, packed: Packed, results: Path) -> Delivery:
        """Copy the model in the folder `results` of a finished run into `folder`.

        Raises:
            OSError, ValueError: the run has no complete model, or it cannot be copied.
        """
        weights = next((name for name in WEIGHT_FILES if (results / name).is_file()), None)
        description = None
        if (results / PREDICTOR).is_file():
            with open_regular_file(results, PREDICTOR) as file:
                description = json.load(file)
        if weights is None or not isinstance(description, dict):
            raise ValueError("the run has stored no model that can predict")
        if description.get("partial"):
            raise ValueError("the run's model lacks the layers that stay at each site")
        folder.mkdir(parents=True, exist_ok=True)
        with replacing(folder / SUBMISSION) as draft:
            draft.write_bytes(Submission.unpack(packed).without_weights().pack())
        with (
            open_regular_file(results, weights) as file,
            replacing(folder / weights) as draft,
            draft.open("wb") as copy,
        ):
            shutil.copyfileobj(file, copy)
        replace_text(folder / PREDICTOR, json.dumps(description_for_sites(description), indent=1) + "\n")
        files = {name: OfferedFile.of(folder / name) for name in (SUBMISSION, PREDICTOR, weights)}
        fleet = ticket.fleet
        offer = Offer(
            ticket.number, ticket.owner, str(fleet.deliver_as), ticket.digest, ticket.submitted or 0.0, files
        )
        stored = _StoredOffer(offer, fleet.devices, fleet.labels)
        replace_text(folder / _OFFER, json.dumps({"format": FORMAT, **asdict(stored)}))
        return Delivery(folder, offer, fleet.devices, fleet.labels)

    @staticmethod
    def read(folder: Path) -> Delivery:
        """Return the delivery in a folder.

        Raises:
            OSError, ValueError, TypeError: the folder is incomplete or damaged.
            CommandError: it has a later format.
        """
        file = folder / _OFFER
        stored = from_mapping(_StoredOffer, checked_content(json.loads(file.read_bytes()), file))
        delivery = Delivery(folder, stored.offer, stored.devices, stored.labels)
        with suppress(OSError, ValueError, TypeError):  # each site repeats its receipt when it checks in
            receipts = json.loads((folder / _RECEIPTS).read_bytes())
            delivery.receipts = from_mapping(dict[str, Receipt], receipts)
        return delivery

    def write_receipts(self) -> None:
        receipts = {name: asdict(receipt) for name, receipt in dict(self.receipts).items()}
        replace_text(self.folder / _RECEIPTS, json.dumps(receipts))

    def read_piece(self, name: str, offset: int, nbytes: int) -> bytes:
        """Return a piece of one of the offer's files. Raises OSError."""
        with (self.folder / name).open("rb") as file:
            file.seek(offset)
            return file.read(nbytes)

    def is_for(self, name: str, told: CheckIn) -> bool:
        """Return True if a site fits the run, and works for its submitter."""
        if name == HUB or (told.works_for is not None and self.offer.owner not in told.works_for):
            return False
        return set(self.labels) <= set(told.labels) and bool(match_actors([name], self.devices))

    def is_replaced_by(self, other: Delivery) -> bool:
        """Return True if `other` is a newer model with the same name, for the same sites."""
        has_same_sites = (self.devices, set(self.labels)) == (other.devices, set(other.labels))
        has_same_name = (self.offer.owner, self.offer.name) == (other.offer.owner, other.offer.name)
        return has_same_sites and has_same_name and other.offer.age_order > self.offer.age_order

    def record_receipt(self, name: str, told: CheckIn) -> bool:
        """Keep the receipt in a site's check-in. Return True if the site counts differently now."""
        if not self.is_for(name, told):
            return self.receipts.pop(name, None) is not None
        receipt = _UNABLE if told.receipts is None else told.receipts.get(self.offer.key)
        if receipt is None or receipt == self.receipts.get(name):
            return False
        self.receipts[name] = receipt
        return True

    def describe(self, members: Mapping[str, Member]) -> str:
        """Return a text such as "the model wear is stored on 7 of 9 sites; 2 pending"."""
        sites = [name for name, member in members.items() if self.is_for(name, member.told)]
        counts = Counter(self.receipts.get(name, _UNSEEN) for name in sites)
        stored = counts.pop(Receipt(STORED), 0)
        texts = [f"the model {self.offer.name} is stored on {stored} of {counted(len(sites), 'site')}"]
        causes = counts.most_common()
        for receipt, count in causes[:_MOST_CAUSES]:
            shortened = textwrap.shorten(receipt.reason, _LONGEST_REASON, placeholder=" ...")
            reason = f" ({shortened})" if shortened else ""
            texts.append(f"{count} {_LABELS.get(receipt.state, _UNABLE.state)}{reason}")
        if causes[_MOST_CAUSES:]:
            texts.append(f"{sum(count for _, count in causes[_MOST_CAUSES:])} with other reasons")
        return "; ".join(texts)
