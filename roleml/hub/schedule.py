"""The hub's decisions: which run gets which devices, and when it ends. No I/O, no clock, and no lock."""

from __future__ import annotations

import re
import secrets
from dataclasses import dataclass, field

from roleml.hub.messages import HUB, OPEN, Activity, Assignment, CheckIn, Orders
from roleml.library.conductor.fleet import FleetOptions
from roleml.library.conductor.helpers import match_actors
from roleml.shared.units import ago, counted

__all__ = ["Member", "Schedule", "Ticket", "in_order"]

#: A device without a check-in for this long is offline, even if it is connected.
SILENT_S = 45.0
#: A run does not start without a device that has left less than this long ago: it may just be restarting.
RETURN_S = 15.0
#: The number of ended runs that are listed. The folders of older ones remain.
KEPT_RUNS = 1000


def _new_token() -> str:
    return secrets.token_hex(16)


@dataclass
class Ticket:
    """The lasting state of a submitted run. Times are in seconds since 1970."""

    number: int
    owner: str
    name: str
    #: the digest of the submission, which tells a redelivery from a new run
    digest: str
    fleet: FleetOptions
    #: the actors that need a device; empty if each device is a client under its own name
    actors: list[str]
    token: str = field(default_factory=_new_token)
    state: str = "queued"
    reason: str = ""
    began: float | None = None
    ended: float | None = None
    hosts: dict[str, str] = field(default_factory=dict)
    waits: bool = True
    refusals: dict[str, str] = field(default_factory=dict)
    #: the server's last activity, and the number of devices at work, once the run has ended
    last: Activity = field(default_factory=Activity)
    present: int = 0

    @property
    def needed(self) -> int:
        return self.fleet.at_least or len(self.actors) or 1

    def begin_again(self) -> None:
        """Queue the run under a new token, so that devices discard their parts of it."""
        self.state, self.token, self.hosts, self.waits = "queued", _new_token(), {}, True


@dataclass
class Member:
    """The last known state of a device."""

    told: CheckIn
    seen: float
    #: the last time at which the device could work
    available: float
    online: bool = True

    @property
    def works(self) -> bool:
        return self.online and not self.told.paused


class Schedule:
    """The runs and the devices of a hub, whose own machine is the member `HUB`.

    Runs start in the order of their numbers. A later run overtakes only on other devices, or if the earlier
    one lacks devices anyway. The choice of devices does not depend on other runs, so neither do the results.
    """

    def __init__(self, now: float) -> None:
        self.tickets: dict[int, Ticket] = {}
        self.members: dict[str, Member] = {}
        self._since = now
        #: the last time at which each user has asked for news
        self.attended: dict[str, float] = {}

    @property
    def open(self) -> list[Ticket]:
        return [each for each in self.tickets.values() if each.state in OPEN]

    def check_in(self, name: str, told: CheckIn, now: float) -> None:
        before = self.members.get(name)
        self.members[name] = Member(told, now, before.available if before and told.paused else now)

    def lose(self, name: str, now: float) -> None:
        member = self.members.get(name)
        if member is not None:
            member.available, member.online = now if member.works else member.available, False

    def orders(self, name: str) -> Orders:
        """Return the runs that a device has to judge, or to work for."""
        return Orders(
            [
                Assignment(each.number, each.owner, each.token, each.hosts, each.waits or name != HUB)
                for each in self.open
                if name == HUB or (name in each.hosts.values() if each.hosts else self._fits(name, each))
            ]
        )

    def activity(self, name: str, ticket: Ticket) -> Activity:
        member = self.members.get(name)
        return member.told.parts.get(ticket.token, Activity()) if member else Activity()

    def present(self, ticket: Ticket) -> list[str]:
        """Return the devices of a run that can work for it now."""
        return [name for name in ticket.hosts.values() if self._works(name) and name not in ticket.refusals]

    def undecided(self, ticket: Ticket) -> list[str]:
        """Return the connected machines that have not judged a queued run yet."""
        asked = {name: self.members.get(name) for name in (HUB, *self._candidates(ticket))}
        return [
            name
            for name, member in asked.items()
            if member is None or (member.online and ticket.token not in member.told.verdicts)
        ]

    def end(self, ticket: Ticket, state: str, reason: str, now: float) -> None:
        ticket.last, ticket.present = self.activity(HUB, ticket), len(self.present(ticket))
        ticket.state, ticket.reason, ticket.ended = state, reason, now
        for number in [number for number, each in self.tickets.items() if each.state not in OPEN][
            :-KEPT_RUNS
        ]:
            del self.tickets[number]

    def advance(self, now: float) -> None:
        """End and start the runs that are due."""
        for name, member in self.members.items():
            if member.online and now - member.seen > SILENT_S:
                self.lose(name, member.seen)
        for ticket in self.open:
            ticket.refusals = self._refusals(ticket)
            if (ending := self._ending(ticket, now)) is not None:
                self.end(ticket, *ending, now)
            elif ticket.state == "running" and ticket.waits:
                self._leave_behind(ticket, now)
        reserved: set[str] = set()
        for ticket in self.open:
            if ticket.state == "queued":
                ticket.reason = self._start(ticket, reserved, now)

    def _works(self, name: str) -> bool:
        return name in self.members and self.members[name].works

    def _fits(self, name: str, ticket: Ticket) -> bool:
        member, wish = self.members.get(name), ticket.fleet
        if member is None or name == HUB:
            return False
        return set(wish.labels) <= set(member.told.labels) and bool(match_actors([name], wish.devices))

    def _candidates(self, ticket: Ticket) -> list[str]:
        return in_order([name for name in self.members if self._fits(name, ticket)])

    def _refusals(self, ticket: Ticket) -> dict[str, str]:
        found = dict(ticket.refusals) if ticket.hosts else {}
        for name in (HUB, *(ticket.hosts.values() or self._candidates(ticket))):
            if name in self.members:
                verdict = self.members[name].told.verdicts.get(ticket.token, "")
                found[name] = verdict or self.activity(name, ticket).error
            elif name != HUB:
                found[name] = "it was removed from the hub"
        return {name: reason for name, reason in found.items() if reason}

    def _ending(self, ticket: Ticket, now: float) -> tuple[str, str] | None:
        """Return the final state of a run with its reason, if the run has to end."""
        wish, failure = ticket.fleet, "failed" if ticket.hosts else "refused"
        if self.activity(HUB, ticket).state == "finished":
            return "finished", ticket.reason
        if wish.max_seconds and ticket.began is not None and now - ticket.began > wish.max_seconds:
            return "stopped", f"it has reached its limit of {ago(wish.max_seconds)}"
        if wish.unattended_s and now - self.attended.get(ticket.owner, self._since) > wish.unattended_s:
            return "stopped", f"{ticket.owner} has not looked at it for {ago(wish.unattended_s)}"
        if not ticket.hosts and self.undecided(ticket):
            return None
        if HUB in ticket.refusals:
            return failure, "its server has failed" if ticket.hosts else "the hub does not run its server"
        asked = set(ticket.hosts.values() or self._candidates(ticket))
        left = len(asked - ticket.refusals.keys())
        if left < ticket.needed <= len(asked):
            return failure, f"it needs {counted(ticket.needed, 'device')}, and {left} can take part"
        return None

    def _leave_behind(self, ticket: Ticket, now: float) -> None:
        """Stop waiting for absent devices, if one has failed or is away for too long, and enough are left."""
        present = self.present(ticket)
        gone = [
            name
            for name in set(ticket.hosts.values()).difference(present)
            if name in ticket.refusals or now - self.members[name].available > ticket.fleet.wait_s
        ]
        if gone and len(present) >= ticket.needed:
            ticket.waits, ticket.reason = False, f"it went on without {', '.join(in_order(gone))}"

    def _start(self, ticket: Ticket, reserved: set[str], now: float) -> str:
        """Start a run, or return why it waits. If it only waits for other runs, it reserves its devices."""
        willing = [name for name in self._candidates(ticket) if name not in ticket.refusals]
        hosts = _placed(ticket.actors, [name for name in willing if self._works(name)])
        if len(hosts) < ticket.needed:
            return f"it needs {counted(ticket.needed, 'device')}, and has {len(hosts)}{self._unfit(ticket)}"
        ahead = not reserved.isdisjoint(hosts.values())
        reserved.update(hosts.values())
        if self.undecided(ticket):
            return "the devices are being asked"
        if not self._works(HUB):
            return f"the hub is paused: {self.members[HUB].told.paused}"
        offline = [name for name in willing if not self.members[name].online]
        returning = [name for name in offline if now - self.members[name].available < RETURN_S]
        if returning and len(hosts) != len(ticket.actors):
            return f"{returning[0]} has just left, and may return"
        if ahead or not all(self._has_room(name, ticket) for name in (HUB, *hosts.values())):
            return "other runs come first"
        reserved.difference_update(hosts.values())
        ticket.state, ticket.hosts, ticket.began = "running", hosts, now
        ticket.token = _new_token()  # all devices that were asked know the old one
        return ""

    def _unfit(self, ticket: Ticket) -> str:
        """Name the run's wishes, if they exclude devices."""
        if all(name == HUB or self._fits(name, ticket) for name in self.members):
            return ""
        wish = ticket.fleet
        names = [] if wish.devices == FleetOptions.devices else [f"a name that matches '{wish.devices}'"]
        return " with " + " and ".join([*names, *(f"the label {each}" for each in wish.labels)])

    def _has_room(self, name: str, ticket: Ticket) -> bool:
        others = [each for each in self.open if each.hosts and name in (HUB, *each.hosts.values())]
        shared = name == HUB or all(ticket.fleet.share and each.fleet.share for each in others)
        return shared and len(others) < self.members[name].told.max_runs


def _placed(actors: list[str], devices: list[str]) -> dict[str, str]:
    """Give each actor the device of its name, or else the next one."""
    named = {name: name for name in devices if name in actors or not actors}
    rest = ([name for name in names if name not in named] for names in (actors, devices))
    return named | dict(zip(*rest, strict=False))


def in_order(names: list[str]) -> list[str]:
    """Sort names so that lab2 comes before lab10."""
    return sorted(names, key=lambda name: re.sub(r"\d+", lambda number: number[0].zfill(20), name))
