"""The words for why a queued run still lacks sites."""

from __future__ import annotations

from roleml.hub.at_hub.machines import Machines
from roleml.hub.at_hub.roster import Roster
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.messages import HUB
from roleml.hub.common.shortage import shortage_advice
from roleml.hub.common.status_text import abbreviate_names
from roleml.library.conductor.fleet import FleetOptions
from roleml.library.conductor.helpers import match_actors
from roleml.shared.units import counted


def describe_lack(ticket: Ticket, roster: Roster, machines: Machines, count: int) -> str:
    """Say that `count` sites are too few for a run."""
    wishes = _describe_wishes(ticket, roster, machines)
    return f"it needs {counted(ticket.needed, 'site')}, and has {count}{wishes}"


def _describe_wishes(ticket: Ticket, roster: Roster, machines: Machines) -> str:
    """Return words such as " with the label gpu" if the run's section `fleet` excludes sites."""
    if len(roster.asked) == len(machines.members) - (HUB in machines.members):
        return ""
    wish = ticket.fleet
    names = [] if wish.devices == FleetOptions.devices else [f"a name that matches '{wish.devices}'"]
    return " with " + " and ".join([*names, *(f"the label {each}" for each in wish.labels)])


def describe_downloading(roster: Roster, machines: Machines) -> str:
    """Name the sites whose verdicts wait behind a download of unknown progress."""
    names = machines.sort({name for name in roster.due - {HUB} if machines.members[name].is_downloading})
    return f"; still downloading: {abbreviate_names(names)}" if names else ""


def describe_absent(ticket: Ticket, roster: Roster, machines: Machines) -> str:
    """Name the sites that a queued run could have if they worked."""
    names = machines.sort(roster.asked - roster.able - roster.refusals.keys())
    by_reason: dict[str, list[str]] = {}
    for name in names:
        by_reason.setdefault(machines.why_absent(name, ticket).value, []).append(name)
    return "".join(f"; {reason}: {abbreviate_names(each)}" for reason, each in sorted(by_reason.items()))


def describe_shortage(ticket: Ticket, roster: Roster, machines: Machines) -> str:
    """If too few fitting sites have joined, name the invited ones, and say what else the run needs."""
    asked = roster.asked
    if not machines.invited or len(asked) >= ticket.needed:
        return ""
    awaited = [
        name for name in match_actors(machines.invited, ticket.fleet.devices) if name not in machines.members
    ]
    texts = [f"not joined: {abbreviate_names(awaited)}"] if awaited else []
    fitting = len(asked) + len(awaited)
    texts.append(shortage_advice(ticket.needed, fitting, len(machines.invited), ticket.smaller_run))
    return "".join(f"; {text}" for text in texts if text)
