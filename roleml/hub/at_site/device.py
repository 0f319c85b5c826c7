"""The role of a site: it asks the hub for orders, and follows those that it accepts."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, dataclass, replace

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import EventHandler, MemberChange, MemberHandler
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.types import Args, Payloads
from roleml.hub.at_site.submissions import Submissions
from roleml.hub.at_site.trial import WaitingRuns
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
from roleml.hub.common.submission import Packed, Submission
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.censor import public_check_in
from roleml.hub.site_rules.description import describe_site
from roleml.hub.site_rules.keyring import Keyring, fingerprint
from roleml.hub.site_rules.policy import judge_run, refusal_reason
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.shared.build import version_with_commit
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

    #: The hub's event only hastens the next check-in, so a slow site must not hold it up.
    needs_first_events = False
    tolerates_missed_events = True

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
        self._waiting = WaitingRuns(record.folder) if record else None
        self._settings = settings
        self._parts = parts
        self._downloads = Submissions(self, record.folder if record else None)
        self._submissions: dict[str, Packed] = {}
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
            self._store_for_trials(self._unapproved)
            self._due.wait(BUSY_S if self._judged or self._parts.activities() else IDLE_S)
        self._store_for_trials([])  # the settings may change while the site is off

    def _store_for_trials(self, tokens: list[str]) -> None:
        """Let the owner try the runs with these tokens, under the current settings."""
        if self._waiting is None:
            return
        runs = {}
        for token, judged in self._judged.items():
            if token in tokens and judged.submission is not None:
                runs[judged.submission.digest] = (judged.basis[1], self._submissions[token])
        self._waiting.update(self._settings(), runs)

    def stop(self) -> None:
        self._ended = True
        self._due.set()

    def _check_in(self) -> Orders:
        """Report to the hub, judge the runs in its answer, and pass the accepted ones to the supervisor."""
        settings = self._settings()
        parts = self._parts
        told = CheckIn(
            version_with_commit(),
            settings.labels,
            settings.max_runs,
            parts.paused(),
            self._verdicts,
            parts.activities(),
            unapproved=self._unapproved,
            min_count=settings.least_rows,
            site=describe_site(settings),
            works_for=settings.works_for,
            knows_identifiers=True,
            **self._keys.check_in_fields(settings),
        )
        public = told
        if settings.name != HUB:
            public = public_check_in(told, settings.own_folder)
        orders = from_mapping(Orders, self.call(HUB_ROLE, "check-in", {"told": asdict(public)}))
        if not orders.refusal and self._keys.update(settings, orders.keys):
            self._judged = {}
            self._due.set()
        if orders.keys is not None and fingerprint(orders.keys) != told.keys_seen:
            self._due.set()  # runs wait until the hub knows which keys this site accepts
        self._submissions = self._downloads.fetch(orders.runs)
        if self._downloads.is_downloading:
            self._due.set()
        runs = [each for each in orders.runs if each.token in self._submissions]
        self._judged = {each.token: self._judge(settings, each) for each in runs}
        verdicts = {each.token: self._verdict(settings, each) for each in runs}
        self._verdicts = {token: each for token, each in verdicts.items() if each is not None}
        self._unapproved = [token for token, each in verdicts.items() if each is None]
        accepted = [each for each in runs if each.hosts and verdicts[each.token] == ""]
        # After a restart, the supervisor would delete the checkpoints of a run that is still downloading.
        if all(each.token in self._submissions for each in orders.runs if each.hosts):
            parts.want([(each, self._submissions[each.token]) for each in accepted])
        self._record_ends(orders)
        if (self._verdicts, self._unapproved) != (told.verdicts, told.unapproved):
            self._due.set()
        return orders

    def _judge(self, settings: DeviceSettings, run: Assignment) -> _Judged:
        """Check a run against the settings and the accepted keys, or return the cached result."""
        known = self._judged.get(run.token)
        if known is not None and known.basis == (settings, run):
            return known
        submission = None
        result: Use | str
        try:
            packed = self._submissions[run.token]
            submission = Submission.unpack(packed, at_site=settings.name != HUB).without_weights()
            if self._record is None:
                result = refusal_reason(settings, run, submission) or Use()
            else:
                result = judge_run(settings, run, submission)
        except Exception as error:  # noqa: BLE001  # no submission may end the thread of a site
            result = f"RoleML {version_with_commit()} cannot read the run: {error}"
        if isinstance(result, Use):
            result = self._keys.refusal(run.hosts.values()) or result
        if isinstance(result, str):
            logger.warning("refused run %d of %s: %s", run.number, run.owner, result)
        return _Judged((settings, run), result, submission)

    def _verdict(self, settings: DeviceSettings, run: Assignment) -> str | None:
        """Return the reason for a refusal, an empty text for an accepted run, or None until approval."""
        judged = self._judged[run.token]
        if self._record is None:
            return judged.result if isinstance(judged.result, str) else ""
        result = judged.result
        sites = list(run.hosts.values()) or run.candidates
        if isinstance(result, Use) and sites is not None:
            result = replace(result, other_sites=sorted(name for name in sites if name != settings.name))
        try:
            return self._record.verdict(run, judged.submission, result, asks=settings.approve)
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
