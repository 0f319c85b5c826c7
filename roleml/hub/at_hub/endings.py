"""The decisions when a run ends, or goes on without absent sites. No I/O, no clock, and no lock."""

from __future__ import annotations

from collections.abc import Set

from roleml.hub.at_hub.dispatcher import RETURN_S
from roleml.hub.at_hub.machines import sort_naturally
from roleml.hub.at_hub.rosters import Rosters
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.messages import HUB
from roleml.shared.units import ago, counted


class Endings:
    """The limits of the current runs: their time, their users' attention, and their wait for sites."""

    def __init__(self, rosters: Rosters, now: float) -> None:
        self._rosters = rosters
        self._machines = rosters.machines
        #: the last time at which each user has asked for news, and the time since which users can ask
        self.attended: dict[str, float] = {}
        self.attendable_since = now
        #: the sites whose next check-in would prove that others are away, and not the broker
        self.witnesses: set[str] = set()

    def final_state(self, ticket: Ticket, now: float) -> tuple[str, str] | None:
        """Return the final state of a run with its reason, if the run has to end."""
        wish = ticket.fleet
        failure = "failed" if ticket.hosts else "refused"
        roster = self._rosters.of(ticket)
        if self._machines.activity(HUB, ticket).state == "finished":
            return "finished", ticket.reason
        if wish.max_seconds and ticket.began is not None and now - ticket.began > wish.max_seconds:
            return "stopped", f"it has reached its limit of {ago(wish.max_seconds)}"
        is_waiting = ticket.began is None and ticket.submitted is not None
        if wish.start_within_s and is_waiting and now - (ticket.submitted or 0) > wish.start_within_s:
            cause = f", since {ticket.reason}" if ticket.reason else ""
            return "stopped", f"it has not started within {ago(wish.start_within_s)}{cause}"
        attended = max(self.attended.get(ticket.owner, self.attendable_since), self.attendable_since)
        if wish.unattended_s and now - attended > wish.unattended_s:
            return "stopped", f"{ticket.owner} has not looked at it for {ago(wish.unattended_s)}"
        awaits_verdicts = not ticket.hosts and len(roster.undecided) > len(roster.unapproved)
        if awaits_verdicts and not (wish.open and HUB in ticket.refusals):  # a large fleet always lacks one
            return None
        if HUB in ticket.refusals:
            return failure, "its server has failed" if ticket.hosts else "the hub does not run its server"
        left = len(roster.asked) - len(roster.asked.intersection(ticket.refusals))
        if left < ticket.needed <= len(roster.asked):
            return failure, f"it needs {counted(ticket.needed, 'site')}, and {left} can take part"
        return None

    def stop_waiting_for_absent(self, ticket: Ticket, now: float) -> None:
        """Stop waiting for absent sites, if one has failed or is away for too long, and enough are left."""
        roster = self._rosters.of(ticket)
        if not ticket.needed <= len(roster.able) < len(roster.asked):
            return
        gone = self.long_absent(ticket, roster.able, now)
        if gone:
            ticket.waits = False
            ticket.reason = f"it went on without {', '.join(sort_naturally(gone))}"
            self._rosters.has_news = True

    def long_absent(self, ticket: Ticket, present: Set[str], now: float) -> list[str]:
        """Return the sites of a run that have failed, or are away for `wait_s` as a `present` one proves."""
        roster = self._rosters.of(ticket)
        if not present or len(roster.able) == len(roster.asked):
            return []
        witness = max(present, key=lambda name: self._machines.members[name].seen)
        heard = min(now, self._machines.members[witness].seen)  # after that, the broker may be away
        wait_s = ticket.fleet.wait_s
        server = self._machines.activity(HUB, ticket)
        if server.state == "starting" and server.skips_lost_sites:  # its rounds would not wait either
            wait_s = min(wait_s, RETURN_S)
        gone = []
        for name in roster.asked - roster.able:
            if name in ticket.refusals or heard - self._machines.members[name].available > wait_s:
                gone.append(name)
            elif now - self._machines.members[name].available > wait_s:
                self.witnesses.add(witness)
        return gone
