"""The check that a machine can open new connections to the broker, as the process of each run must.

An open connection outlasts a change of its password and the end of a certificate, so it proves nothing.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from concurrent.futures import Future

from roleml.hub.common.messages import LOCKED_OUT
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin.sync_connection import connect
from roleml.messaging.rabbitmq.errors import login_refused, may_pass, reached_limit
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared.overlapping import in_background

logger = logging.getLogger("roleml.hub")

#: The interval of trial logins while the machine has no run.
CHECK_S = 600.0
#: The pauses between trial logins after a refusal. The broker's administrator may remove its cause.
FIRST_PAUSE_S = 2.0
LONGEST_PAUSE_S = 60.0
#: The processes of runs outlast refusals for this time, since a restored broker lacks its users for a while.
RESTORING_S = 600.0


class LoginWatch:
    """Trial logins of one machine, in the background. One thread calls `tend` regularly.

    `show` gets the explanation of a refusal for the machine's owner, and an empty text when it has ended.
    """

    def __init__(self, name: str, broker: str, show: Callable[[str], object]) -> None:
        self._name = name
        self._broker = broker
        self._show = show
        #: the reason why the machine is locked out, or an empty text. Others read it, so it quotes nothing
        self.refusal = ""
        #: the state of the machine's own connection, which its program sets before each call of `tend`
        self.is_connected = True
        #: the refusal that the owner sees
        self._shown = ""
        self._first_refusal_s = 0.0
        self._is_for_owner_only = False
        self._trial: Future[None] | None = None
        self._tried_s = time.monotonic()
        self._pause_s = FIRST_PAUSE_S

    @property
    def refusal_while_away(self) -> str:
        """The lasting refusal of a machine without a connection, or an empty text. Its processes then end."""
        is_lasting = time.monotonic() - self._first_refusal_s >= RESTORING_S
        return self._shown if is_lasting and not self.is_connected else ""

    def check(self) -> None:
        """Begin a trial login, unless one is under way."""
        self._is_for_owner_only = False
        if self._trial is None:
            self._trial = in_background(self._log_in)

    def hasten(self) -> None:
        """Shorten the pause after a refusal, since another login has just worked. For any thread."""
        self._pause_s = FIRST_PAUSE_S

    def tend(self, *, is_idle: bool) -> None:
        """Take the outcome of a trial, or begin one that is due. A run that works is not put in doubt.

        Without a connection, a refusal is no `refusal`, which the hub would hear of. The machine is away
        anyway, and its runs must continue as soon as a restored broker has its users again.
        """
        passed_s = time.monotonic() - self._tried_s
        if self._trial is None:
            is_in_doubt = self._shown or not self.is_connected
            if (is_in_doubt and passed_s >= self._pause_s) or (is_idle and passed_s >= CHECK_S):
                self.check()
                self._is_for_owner_only = not self.is_connected
        elif self._trial.done():
            error = self._trial.exception()
            self._trial = None
            self._tried_s = time.monotonic()
            if error is None:
                self._record_success()
            elif isinstance(error, MsgConnectionError) and not may_pass(error):
                self._record_refusal(error)
            elif not self.is_connected:
                self._lengthen_pause()

    def _lengthen_pause(self) -> None:
        self._pause_s = min(2 * self._pause_s, LONGEST_PAUSE_S)

    def _log_in(self) -> None:
        connect(BrokerURL.parse(self._broker, self._name), "trial login").close()

    def _record_success(self) -> None:
        if self._shown:
            logger.info("the broker accepts the login of %s again", self._name)
            self._show("")
        self._shown = ""
        self.refusal = ""
        self._pause_s = FIRST_PAUSE_S

    def _record_refusal(self, error: MsgConnectionError) -> None:
        if login_refused(error):
            refusal = f"{LOCKED_OUT}, which refuses its password"
            advice = "Write the current 'password' into this machine's file, and restart it"
        elif limit := reached_limit(error):
            refusal = f"{LOCKED_OUT}, since {limit.reason}"
            advice = "This machine tries again by itself"
        else:
            refusal = f"{LOCKED_OUT}; its log names the certificate, proxy or permission at fault"
            advice = "If this machine's file has to change, restart it afterwards"
        if not self._is_for_owner_only:
            self.refusal = refusal
        if not self._shown:
            self._first_refusal_s = time.monotonic()
        if refusal == self._shown:
            self._lengthen_pause()
            return
        self._shown = refusal
        explanation = f"{self._name} takes no part in runs, since it {error}. {advice}"
        logger.warning("%s", explanation)
        self._show(explanation)
