"""The waits of rounds for absent clients: a warning if they are long, and their end at `max_seconds`."""

from __future__ import annotations

import math
import time

from roleml.core.role.base import Role
from roleml.library.rounds.clients.participation import UnreachableQuorumError
from roleml.library.rounds.clients.presence import LOOK_EVERY_S, Clients
from roleml.shared.waiting import poll_s

#: A round that waits longer than this for absent clients causes a warning.
LONG_WAIT_S = 600.0


class Absences:
    """A role's waits for absent clients. Each `shown_round` is the waiting round's number, counted from 1."""

    def __init__(self, role: Role, clients: Clients) -> None:
        self._role = role
        self._clients = clients
        self._end_s = math.inf
        self._has_warned = False

    def limit(self, seconds: float) -> None:
        """Set the time from now after which the run no longer waits for absent clients."""
        self._end_s = time.monotonic() + seconds

    def is_out_of_time(self) -> bool:
        """Return True if the time of `limit` has passed."""
        return time.monotonic() >= self._end_s

    def require_time_left(self, shown_round: int) -> None:
        """Raise UnreachableQuorumError if the time of `limit` has passed."""
        if self.is_out_of_time():
            raise UnreachableQuorumError(
                f"round {shown_round} found too few clients within 'max_seconds'; see 'at_least'"
            )

    def wait(self, shown_round: int, arrivals: int, waited_s: float) -> None:
        """Wait until the pool has more than so many `arrivals`, a warning is due, or the time is over.

        `waited_s` is the round's wait so far. This may also return earlier, so call it in a loop.
        """
        self.warn_if_long(shown_round, waited_s)
        timeout_s = min(poll_s(LOOK_EVERY_S), self._end_s - time.monotonic())
        if not self._has_warned:
            timeout_s = min(timeout_s, LONG_WAIT_S - waited_s)
        self._clients.wait(arrivals, max(timeout_s, LOOK_EVERY_S))

    def warn_if_long(self, shown_round: int, waited_s: float) -> None:
        """Log once which options would help, if a round has waited long for absent clients."""
        if self._has_warned or waited_s < LONG_WAIT_S:
            return
        self._has_warned = True
        self._role.logger.warning(
            "round %d has waited %.0f minutes for clients that are offline or very slow (%s). To continue "
            "without them, set 'deadline_s' or 'enough', and remove 'wait_for_lost'. If most clients are "
            "offline, lower 'per_round' or 'at_least', and check how many clients a robust merger needs",
            shown_round,
            waited_s / 60,
            self._clients.describe_presence(),
        )
