"""The role of a standing device: it asks the hub for orders, and follows those that it accepts."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass

import roleml
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import EventHandler, MemberChange, MemberHandler
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.types import Args, Payloads
from roleml.hub.common.messages import (
    BUSY_S,
    HUB,
    HUB_ROLE,
    IDLE_S,
    Assignment,
    CheckIn,
    Orders,
    from_mapping,
)
from roleml.hub.common.site_use import Use
from roleml.hub.common.submission import Submission
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.censor import public_check_in
from roleml.hub.site_rules.keyring import Keyring
from roleml.hub.site_rules.policy import refusal_reason, use_of
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.shared.interfaces import Runnable
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

_UNRECORDED = "its record cannot be written"
_LATER_RECORD = "its record has a later format; its owner has to restart it with the later version of RoleML"


@dataclass(frozen=True)
class _Judged:
    """The result of judging a run, with the settings and the assignment on which it is based."""

    basis: tuple[DeviceSettings, Assignment]
    #: the run's use of the site, or the reason for a refusal
    result: Use | str
    submission: Submission | None = None


class Device(Role, Runnable):
    """A role that passes the hub's orders to the `Supervisor` of its machine.

    The hub's own machine has no `record`, and no owner who approves runs.
    """

    def __init__(
        self,
        settings: Callable[[], DeviceSettings],
        parts: Supervisor,
        *,
        keys: Keyring | None = None,
        record: SiteRecord | None = None,
    ) -> None:
        super().__init__()
        self._keys = keys or Keyring()
        self._record = record
        self._settings = settings
        self._parts = parts
        self._submissions: dict[str, bytes] = {}
        self._verdicts: dict[str, str] = {}
        self._unapproved: list[str] = []
        self._judged: dict[str, _Judged] = {}
        self._due = threading.Event()
        self._ended = False

    @EventHandler("hub", "changed")
    def on_changed(self, source: RoleInstanceID, args: Args, payloads: Payloads) -> None:
        self._due.set()

    @MemberHandler("hub", "back")
    def on_hub_back(self, hub: RoleInstanceID, _: MemberChange) -> None:
        self._due.set()

    def run(self) -> None:
        said = ""
        while not self._ended:
            self._due.clear()
            try:
                news = self._check_in().refusal or f"{self.profile.name} stands by"
            except RoleInteractionError:
                news = "the hub is offline; waiting for it"
            if news != said and not self._ended:
                said = news
                logger.info("%s", news)
            self._due.wait(BUSY_S if self._judged or self._parts.activities() else IDLE_S)

    def stop(self) -> None:
        self._ended = True
        self._due.set()

    def _check_in(self) -> Orders:
        """Report to the hub, judge the runs in its answer, and pass the accepted ones to the supervisor."""
        settings = self._settings()
        parts = self._parts
        told = CheckIn(
            roleml.__version__,
            settings.labels,
            settings.max_runs,
            parts.paused(),
            self._verdicts,
            parts.activities(),
            unapproved=self._unapproved,
            min_count=settings.least_rows,
            **self._keys.told(settings),
        )
        public = told if settings.name == HUB else public_check_in(told, settings.own_folder)
        orders = from_mapping(Orders, self.call(HUB_ROLE, "check-in", {"told": asdict(public)}))
        if not orders.refusal and self._keys.update(settings, orders.keys):
            self._judged = {}
        found = {each.token: self._fetch_submission(each.token) for each in orders.runs}
        self._submissions = {token: packed for token, packed in found.items() if packed}
        runs = [each for each in orders.runs if each.token in self._submissions]
        self._judged = {each.token: self._judge(settings, each) for each in runs}
        verdicts = {each.token: self._verdict(settings, each) for each in runs}
        self._verdicts = {token: each for token, each in verdicts.items() if each is not None}
        self._unapproved = [token for token, each in verdicts.items() if each is None]
        accepted = [each for each in runs if each.hosts and verdicts[each.token] == ""]
        parts.want([(each, self._submissions[each.token]) for each in accepted])
        self._record_ends(orders)
        if (self._verdicts, self._unapproved) != (told.verdicts, told.unapproved):
            self._due.set()
        return orders

    def _fetch_submission(self, token: str) -> bytes | None:
        """Return a run's packed submission from the cache or the hub, or None if the run has ended."""
        packed: bytes | None = self._submissions.get(token) or self.call(
            HUB_ROLE, "get-submission", {"token": token}
        )
        return packed

    def _judge(self, settings: DeviceSettings, run: Assignment) -> _Judged:
        known = self._judged.get(run.token)
        if known is not None and known.basis == (settings, run):
            return known
        submission = None
        use = Use()
        try:
            submission = Submission.unpack(self._submissions[run.token])
            reason = refusal_reason(settings, run, submission) or self._keys.refusal(run.hosts.values())
            if not reason and self._record is not None:
                use = use_of(settings, run, submission)
        except Exception as error:  # noqa: BLE001  # no submission may end the thread of a device
            reason = f"RoleML {roleml.__version__} cannot read the run: {error}"
        if reason:
            logger.warning("refused run %d of %s: %s", run.number, run.owner, reason)
        return _Judged((settings, run), reason or use, submission)

    def _verdict(self, settings: DeviceSettings, run: Assignment) -> str | None:
        """Return the reason for a refusal, an empty text for an accepted run, or None until approval."""
        judged = self._judged[run.token]
        if self._record is None:
            return judged.result if isinstance(judged.result, str) else ""
        try:
            return self._record.verdict(run, judged.submission, judged.result, asks=settings.approve)
        except (OSError, CommandError) as error:
            reason = _UNRECORDED if isinstance(error, OSError) else _LATER_RECORD
            if self._verdicts.get(run.token) != reason:
                logger.warning("refused run %d of %s: %s", run.number, run.owner, error)
            return reason

    def _record_ends(self, orders: Orders) -> None:
        """Record the end of each open run that the hub no longer offers."""
        unjudged = [each.number for each in orders.runs if each.token not in self._judged]
        digests = [each.submission.digest for each in self._judged.values() if each.submission]
        if self._record is not None:
            with suppress(OSError, CommandError):  # the next check-in tries again
                self._record.end_others(unjudged, digests)
