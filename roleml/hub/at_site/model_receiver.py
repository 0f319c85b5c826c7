"""A site's side of a delivery: it judges the run of each offered model, and then downloads that model."""

from __future__ import annotations

import json
import logging
import shutil
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from roleml.core.role.base import Role
from roleml.core.role.exceptions import CallerError, HandlerError
from roleml.hub.at_site.calibrating import Calibrating
from roleml.hub.at_site.delivered_models import DeliveredModels, check_offer
from roleml.hub.at_site.model_columns import require_columns
from roleml.hub.at_site.submissions import FIRST_PIECE_BYTES, PIECE_S
from roleml.hub.common.delivery import (
    FAILED,
    FETCHING,
    REFUSED,
    STORED,
    SUBMISSION,
    UNAPPROVED,
    Offer,
    Receipt,
    names_same_code,
)
from roleml.hub.common.messages import CHUNK_BYTES, HUB_ROLE, Assignment
from roleml.hub.common.site_use import Use
from roleml.hub.common.submission import MOST_BYTES, Submission
from roleml.hub.site_rules.data_problems import log_ended_alarms
from roleml.hub.site_rules.policy import judge_run, proposal_of
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.runs.folder import CALIBRATION, PREDICTOR
from roleml.shared.build import version_with_commit
from roleml.shared.collections.nested import value_at
from roleml.shared.paths import exists
from roleml.shared.printable import printable
from roleml.shared.system_errors import explain
from roleml.shared.units import size
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

#: The time after which a site tries again to store a model, as after a full disk or a damaged download.
RETRY_S = 600.0


@dataclass
class _Incoming:
    """The progress of one offer."""

    offer: Offer
    receipt: Receipt
    #: the missing and changed files of the site's copy; None until it has looked for a copy
    damaged: list[str] | None = None
    #: see `Receipt.in_use`
    in_use: str = ""
    #: True once the run's submission is downloaded and verified
    has_submission: bool = False
    #: the settings with which the run was judged, and the result
    settings: DeviceSettings | None = None
    submission: Submission | None = None
    judged: Use | str = ""
    #: the monotonic time before which nothing is tried
    retry_at_s: float = 0.0
    #: the measurement for a model that flags anomalies, once it has begun
    calibrating: Calibrating | None = None

    @property
    def run(self) -> Assignment:
        """The run as a site would be asked about it in the queue."""
        return Assignment(self.offer.number, self.offer.owner, "none")


class ModelReceiver:
    """The offers in a site's orders. For one thread."""

    def __init__(self, role: Role, record: SiteRecord, login_files: Sequence[str] = ()) -> None:
        """`role` calls the hub. A sandbox hides the `login_files`."""
        self._login_files = login_files
        self._role = role
        self._record = record
        self._models = DeliveredModels(record.folder)
        self._incoming: dict[str, _Incoming] = {}
        self._offers: Sequence[Offer] | None = None
        self._piece_bytes = FIRST_PIECE_BYTES
        #: True if `download` has got a piece, and should be called again immediately
        self.is_downloading = False

    @property
    def receipts(self) -> dict[str, Receipt]:
        """The value of `CheckIn.receipts`."""
        return {key: replace(each.receipt, in_use=each.in_use) for key, each in self._incoming.items()}

    @property
    def unfinished_runs(self) -> list[int]:
        """The numbers of the runs whose models this site may still store."""
        return [
            each.offer.number
            for each in self._incoming.values()
            if each.receipt.state not in (STORED, REFUSED)
        ]

    def check_models(self) -> None:
        """Warn about each damaged model in use. The site calls this when it starts."""
        self._models.warn_about_damage()

    def set_offers(self, offers: Sequence[Offer]) -> None:
        """Take the offers of the hub's orders, and forget all others."""
        if offers == self._offers:
            return
        self._offers = offers
        before = self._incoming
        self._incoming = {}
        for offer in offers:
            known = before.get(offer.key)
            if known is None or known.offer != offer:
                known = _new_incoming(offer)
                if known.receipt.state != REFUSED:  # its names are safe as paths
                    self._update_model_in_use(known)
            self._incoming[offer.key] = known
        self._models.remove_drafts_except(self._incoming.keys())

    def _update_model_in_use(self, incoming: _Incoming) -> None:
        """Find the model that predicts under an offer's name. A damaged copy of the offer does not count."""
        key = self._models.key_in_use(incoming.offer)
        incoming.in_use = "" if incoming.damaged and key == incoming.offer.key else key

    def follow_decisions(self, settings: DeviceSettings) -> None:
        """Update the receipts after a change of the rules or a decision of the owner, without the hub."""
        self._advance_all(settings, may_download=False)

    def download(self, settings: DeviceSettings) -> None:
        """Get a further piece of each missing file. Raises RoleInteractionError if the hub is offline."""
        self._advance_all(settings, may_download=True)

    def _advance_all(self, settings: DeviceSettings, *, may_download: bool) -> None:
        self.is_downloading = False
        for incoming in self._incoming.values():
            if incoming.receipt.state == STORED or time.monotonic() < incoming.retry_at_s:
                continue
            try:
                receipt = self._advance(incoming, settings, may_download=may_download)
            except (OSError, ValueError, CommandError, CallerError, HandlerError) as error:
                receipt = Receipt(FAILED, explain(error) if isinstance(error, OSError) else str(error))
                incoming.retry_at_s = time.monotonic() + RETRY_S
                incoming.has_submission = False
                incoming.calibrating = None
            if receipt.reason and receipt != incoming.receipt:
                _warn(incoming.offer, receipt.reason)
            incoming.receipt = receipt
            self._update_model_in_use(incoming)

    def _advance(self, incoming: _Incoming, settings: DeviceSettings, *, may_download: bool) -> Receipt:
        """Take the next steps of one offer, as far as they are possible now."""
        offer = incoming.offer
        has_copy = exists(self._models.folder_of(offer))
        if incoming.damaged is None:
            incoming.damaged = self._models.damaged_files(offer) if has_copy else []
        is_new = not self._models.is_stored(offer) or bool(incoming.damaged)
        if is_new:
            if not incoming.has_submission:
                if not (may_download and self._download_files(offer, [SUBMISSION], settings)):
                    return Receipt(FETCHING)
                if has_copy:
                    self._models.reuse_stored_files(offer)
                incoming.has_submission = True
            refusal = self._verdict(incoming, settings)
            if refusal is None:
                return Receipt(UNAPPROVED)
            if refusal:
                return Receipt(REFUSED, refusal)
            names = [name for name in offer.files if name != SUBMISSION]
            has_files = incoming.calibrating is not None  # so its end need not wait for a check-in
            if not (has_files or (may_download and self._download_files(offer, names, settings))):
                return Receipt(FETCHING)
            if not self._complete(incoming, settings):
                return Receipt(FETCHING)
            incoming.damaged = []
        if self._record.record_delivery(offer, is_new=is_new):
            folder = self._models.folder_of(offer)
            logger.info("the model of run %d of %s is in %s", offer.number, offer.owner, folder)
        self._models.update_newest(offer)
        if is_new:
            log_ended_alarms(self._record.folder)
        return Receipt(STORED)

    def _complete(self, incoming: _Incoming, settings: DeviceSettings) -> bool:
        """Store a downloaded model, with the modules of its run if this site would run them.

        Return False as long as the site measures its scales and its threshold for that model.

        Raises:
            ValueError: the hub describes another model than the one that this site has judged, or the
                site's table lacks a column of the model.
        """
        assert incoming.submission is not None
        assert isinstance(incoming.judged, Use)
        study = incoming.submission.study
        description = json.loads(self._models.draft_of(incoming.offer, PREDICTOR).read_bytes())
        submitted = {**(study.predictor or {}), "short_form": study.short}
        if not (isinstance(description, dict) and names_same_code(description, submitted)):
            raise ValueError(f"{PREDICTOR} describes a different model from the run's")
        if incoming.calibrating is None:
            self._require_columns(incoming.offer, incoming.submission, incoming.run, settings)
        is_trusted = self._record.trusts_code(incoming.run, incoming.submission, incoming.judged)
        trusted_code = study.files if is_trusted else None
        flags_anomalies = value_at(description, "schema", "reconstructs")
        if flags_anomalies and not self._calibrate(incoming, settings, trusted_code):
            return False
        self._models.complete(incoming.offer, trusted_code or {})
        return True

    def _calibrate(
        self, incoming: _Incoming, settings: DeviceSettings, trusted_code: Mapping[str, bytes] | None
    ) -> bool:
        """Start or finish the measurement for a model that flags anomalies. Return True once it has ended."""
        draft = self._models.draft_of(incoming.offer, PREDICTOR).parent
        if incoming.calibrating is None:
            in_use = self._models.predecessor(incoming.offer)
            if in_use is not None and not exists(in_use / CALIBRATION):  # it has no alarms to compare
                in_use = None
            if in_use is None and exists(draft / CALIBRATION):
                return True
            incoming.calibrating = Calibrating(self._record.folder, self._login_files, in_use)
            incoming.calibrating.start(draft, incoming.run, settings, trusted_code)
        if not incoming.calibrating.result.done():
            return False
        incoming.calibrating.store(
            draft, f"the model of run {incoming.offer.number} of {incoming.offer.owner}"
        )
        return True

    def _require_columns(
        self, offer: Offer, submission: Submission, run: Assignment, settings: DeviceSettings
    ) -> None:
        """Raise ValueError if the site can predict with its model in use, but not with a downloaded one."""
        in_use = self._models.predecessor(offer)
        if in_use is not None:
            draft = self._models.draft_of(offer, PREDICTOR).parent
            proposal = proposal_of(settings, run, submission.without_comparison())
            require_columns(draft, in_use, proposal, settings)

    def _verdict(self, incoming: _Incoming, settings: DeviceSettings) -> str | None:
        """Return the reason for a refusal, an empty text for an accepted model, or None until approval."""
        if incoming.settings != settings:
            packed = self._models.draft_of(incoming.offer, SUBMISSION).read_bytes()
            incoming.submission, incoming.judged = _judge(incoming, packed, settings)
            incoming.settings = settings
        return self._record.delivery_verdict(
            incoming.run, incoming.submission, incoming.judged, asks=settings.approve
        )

    def _download_files(self, offer: Offer, names: Sequence[str], settings: DeviceSettings) -> bool:
        """Download a piece of each file, up to the first incomplete one. Return True if all are verified.

        Raises:
            ValueError: the disk is too full, or a file does not match its digest.
        """
        missing = {
            name: offer.files[name].nbytes - self._models.received_bytes(offer, name) for name in names
        }
        needed = sum(missing.values())
        if needed and shutil.disk_usage(self._record.folder).free - needed < settings.min_free_mb * 1e6:
            raise ValueError(f"its disk has no room for {size(needed)}")
        for name, nbytes in missing.items():
            if nbytes > 0 and self._download_piece(offer, name, nbytes) < nbytes:
                return False
        for name in names:
            self._models.verify(offer, name)
        return True

    def _download_piece(self, offer: Offer, name: str, missing: int) -> int:
        """Append the next piece to a file's draft, and return its size. It is 0 until this site's turn."""
        nbytes = min(missing, self._piece_bytes)
        request = {"key": offer.key, "name": name, "offset": offer.files[name].nbytes - missing}
        began_s = time.monotonic()
        self._piece_bytes = FIRST_PIECE_BYTES  # in case the call fails
        piece = self._role.call(HUB_ROLE, "read-delivery", {**request, "nbytes": nbytes})
        if piece is None:
            return 0
        if not isinstance(piece, bytes) or len(piece) != nbytes:
            raise ValueError(f"the hub's copy of {name} is damaged")
        bytes_per_s = nbytes / max(time.monotonic() - began_s, 0.001)
        self._piece_bytes = min(max(FIRST_PIECE_BYTES, int(PIECE_S * bytes_per_s)), CHUNK_BYTES)
        self._models.append(offer, name, piece)
        self.is_downloading |= nbytes < missing
        return nbytes


def _new_incoming(offer: Offer) -> _Incoming:
    """Return the first state of an offer. A malformed one is refused for good."""
    try:
        check_offer(offer)
        if any(offer.files[name].nbytes > 2 * MOST_BYTES for name in (SUBMISSION, PREDICTOR)):
            raise ValueError("the run's settings are too large")
    except ValueError as error:
        _warn(offer, str(error))
        return _Incoming(offer, Receipt(REFUSED, str(error)), retry_at_s=float("inf"))
    return _Incoming(offer, Receipt(FETCHING))


def _judge(
    incoming: _Incoming, packed: bytes, settings: DeviceSettings
) -> tuple[Submission | None, Use | str]:
    """Return the submission of an offer if it can be read, and its use of the site or a refusal."""
    offer = incoming.offer
    try:
        submission = Submission.unpack(packed, has_weights=False)
        if (submission.digest, submission.study.fleet.deliver_as) != (offer.digest, offer.name):
            return None, "the run has not asked to deliver this model"
        return submission, judge_run(
            settings, incoming.run, submission.without_comparison(), only_delivers=True
        )
    except Exception as error:  # noqa: BLE001  # no submission may end the thread of a site
        return None, f"RoleML {version_with_commit()} cannot read the run: {error}"


def _warn(offer: Offer, reason: str) -> None:
    logger.warning(
        "%s", printable(f"the model of run {offer.number} of {offer.owner} is not stored: {reason}")
    )
