"""The sites of a live run while it lasts. No I/O, no clock, and no lock."""

from __future__ import annotations

from collections.abc import Set

from roleml.hub.at_hub.dispatcher import Dispatcher
from roleml.hub.at_hub.endings import Endings
from roleml.hub.at_hub.machines import sort_naturally
from roleml.hub.at_hub.rosters import Rosters
from roleml.hub.at_hub.ticket import Ticket


class LivePlaces:
    """The decisions to give up a site of a live run, and to give an actor of an elastic run another one."""

    def __init__(self, rosters: Rosters, dispatcher: Dispatcher, endings: Endings) -> None:
        self._rosters = rosters
        self._dispatcher = dispatcher
        self._endings = endings

    def update(self, ticket: Ticket, now: float) -> None:
        """Replace or give up the sites of a running run that have failed, or are away for too long."""
        roster = self._rosters.of(ticket)
        gone = set(ticket.given_up) - roster.able
        gone.update(self._endings.long_absent(ticket, roster.able | roster.spares, now))
        if roster.spares:
            self._place_spares(ticket, gone)
        self._give_up(ticket, gone)

    def _place_spares(self, ticket: Ticket, gone: Set[str]) -> None:
        """Give free sites the actors of those that are `gone`, and then the actors that have no site."""
        roster = self._rosters.of(ticket)
        stranded = [actor for actor, site in ticket.hosts.items() if site in gone]
        vacant = stranded + [actor for actor in ticket.actors if actor not in ticket.hosts]
        placed = self._dispatcher.assign_spares(ticket, vacant)
        if not placed:
            return
        # The stored copy of the ticket shares these dictionaries, so they are replaced instead of changed.
        replaced = {actor: ticket.hosts[actor] for actor in stranded if actor in placed}
        ticket.moves = ticket.moves | {actor: ticket.moves.get(actor, 0) + 1 for actor in replaced}
        ticket.dismissed = ticket.dismissed | {
            site: roster.refusals[site] for site in replaced.values() if site in roster.refusals
        }
        ticket.hosts = ticket.hosts | placed
        self._rosters.remove(ticket)

    def _give_up(self, ticket: Ticket, gone: Set[str]) -> None:
        """Go on without the sites that are `gone`, if enough others are left, until they return."""
        roster = self._rosters.of(ticket)
        if len(roster.able) < ticket.needed:
            gone = gone & set(ticket.given_up)
        given_up = sort_naturally(list(gone & roster.asked))
        if given_up != ticket.given_up:
            ticket.given_up = given_up
            ticket.reason = f"it went on without {', '.join(given_up)}" if given_up else ""
            self._rosters.has_news = True
