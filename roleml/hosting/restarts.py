"""The policy for restarts of processes that have ended by themselves."""

from __future__ import annotations

import argparse
from dataclasses import dataclass

#: The pause before a process is restarted. It doubles each time, up to the longest one.
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.1, 60.0
#: After a process has run for this long, the next pause is the first one again.
STEADY_S = 10.0

NO, ON_FAILURE, ALWAYS = "no", "on-failure", "always"


@dataclass(frozen=True)
class RestartPolicy:
    """The conditions for a restart, as in Docker: `no`, `on-failure`, `on-failure:N` or `always`."""

    when: str = NO
    most: int | None = None
    """The maximum number of restarts of an actor, however long its processes run; None means no limit."""

    @staticmethod
    def of(text: str) -> RestartPolicy:
        """Parse a policy that is given as an option."""
        when, colon, most = text.partition(":")
        if not colon and when in (NO, ON_FAILURE, ALWAYS):
            return RestartPolicy(when)
        if when == ON_FAILURE and most.isdecimal() and int(most) > 0:
            return RestartPolicy(when, int(most))
        raise argparse.ArgumentTypeError(f"expected no, on-failure, on-failure:3 or always, not {text!r}")


@dataclass
class Restarts:
    """The restarts of one actor."""

    policy: RestartPolicy
    in_a_row: int = 0
    total: int = 0

    def pause_s(self, exit_code: int, ran_s: float) -> float | None:
        """Return the pause before the actor's next process starts, or None if it is not restarted."""
        if ran_s >= STEADY_S:
            self.in_a_row = 0
        wanted = self.policy.when == ALWAYS or (self.policy.when == ON_FAILURE and exit_code != 0)
        if not wanted or self.total == self.policy.most:
            return None
        self.total += 1
        self.in_a_row += 1
        return min(LONGEST_PAUSE_S, FIRST_PAUSE_S * 2.0 ** min(self.in_a_row - 1, 20))
