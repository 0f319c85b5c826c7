"""The role of a standing device: it asks the hub for orders, and follows those that it accepts."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from dataclasses import asdict

import roleml
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import EventHandler, MemberChange, MemberHandler
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.types import Args, Payloads
from roleml.hub.keys import Keyring
from roleml.hub.messages import HUB_ROLE, Assignment, CheckIn, Orders, parsed
from roleml.hub.policy import refusal
from roleml.hub.settings import DeviceSettings
from roleml.hub.submission import Submission
from roleml.hub.supervisor import Supervisor
from roleml.shared.interfaces import Runnable

__all__ = ["Device"]

logger = logging.getLogger("roleml.hub")

#: The interval of check-ins with and without a run. The hub's event `changed` shortens the wait.
BUSY_S, IDLE_S = 1.0, 10.0


class Device(Role, Runnable):
    """A role that passes the hub's orders to the `Supervisor` of its machine."""

    def __init__(
        self, settings: Callable[[], DeviceSettings], parts: Supervisor, *, keys: Keyring | None = None
    ) -> None:
        super().__init__()
        self._keys = keys or Keyring()
        self._settings, self._parts = settings, parts
        self._submissions: dict[str, bytes] = {}
        self._verdicts: dict[str, str] = {}
        #: the settings and the assignment on which each verdict is based
        self._judged: dict[str, tuple[DeviceSettings, Assignment]] = {}
        self._due, self._ended = threading.Event(), False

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
                logger.info("%s", said := news)
            self._due.wait(BUSY_S if self._verdicts or self._parts.activities() else IDLE_S)

    def stop(self) -> None:
        self._ended = True
        self._due.set()

    def _check_in(self) -> Orders:
        settings, parts = self._settings(), self._parts
        told = CheckIn(
            roleml.__version__,
            settings.labels,
            settings.max_runs,
            parts.paused(),
            self._verdicts,
            parts.activities(),
            **self._keys.told(settings),
        )
        orders = parsed(Orders, self.call(HUB_ROLE, "check-in", {"told": asdict(told)}))
        if not orders.refusal and self._keys.update(settings, orders.keys):
            self._judged = {}
        found = {each.token: self._submission(each.token) for each in orders.runs}
        self._submissions = {token: packed for token, packed in found.items() if packed}
        runs = [each for each in orders.runs if each.token in self._submissions]
        self._verdicts = {each.token: self._verdict(settings, each) for each in runs}
        self._judged = {each.token: (settings, each) for each in runs}
        accepted = [each for each in runs if each.hosts and not self._verdicts[each.token]]
        parts.want([(each, self._submissions[each.token]) for each in accepted])
        if self._verdicts != told.verdicts:
            self._due.set()
        return orders

    def _submission(self, token: str) -> bytes | None:
        packed: bytes | None = self._submissions.get(token) or self.call(
            HUB_ROLE, "get-submission", {"token": token}
        )
        return packed

    def _verdict(self, settings: DeviceSettings, run: Assignment) -> str:
        if self._judged.get(run.token) == (settings, run):
            return self._verdicts[run.token]
        try:
            reason = refusal(settings, run, Submission.unpack(self._submissions[run.token]))
            reason = reason or self._keys.refusal(run.hosts.values())
        except Exception as error:  # noqa: BLE001  # no submission may end the thread of a device
            reason = f"RoleML {roleml.__version__} cannot read the run: {error}"
        if reason:
            logger.warning("refused run %d of %s: %s", run.number, run.owner, reason)
        return reason
