"""The runs and devices of a schedule, as a user sees them."""

from __future__ import annotations

from collections.abc import Collection

from roleml.hub.at_hub.schedule import Schedule, Ticket, sort_naturally
from roleml.hub.common.checksums import changed_data_warning
from roleml.hub.common.messages import HUB, OPEN, Activity, DeviceView, RunView
from roleml.monitoring.problems import Running
from roleml.shared.units import ago

#: A handler seems to hang if it has neither computed nor waited for a call for this long.
HANGING_S = 60.0


def run_view(schedule: Schedule, ticket: Ticket, now: float) -> RunView:
    """Describe a run, with the state of each device that it waits for."""
    is_open = ticket.state in OPEN
    awaited = _awaited_machines(schedule, ticket)
    server = schedule.activity(HUB, ticket) if is_open else ticket.last
    return RunView(
        ticket.number,
        ticket.owner,
        ticket.name,
        ticket.state,
        ticket.reason,
        server.position,
        server.metrics,
        0.0 if ticket.began is None else (ticket.ended or now) - ticket.began,
        ticket.hosts,
        len(schedule.present(ticket)) if is_open else ticket.present,
        {
            name: _describe_absence(schedule, name, ticket, now) or _describe_work(each)
            for name, each in awaited.items()
        },
        [
            name
            for name, each in awaited.items()
            if _seems_to_hang(each) and not _describe_absence(schedule, name, ticket, now)
        ],
        ticket.refusals,
        schedule.undecided(ticket) if ticket.state == "queued" else [],
        [changed_data_warning(ticket.changed_data)] if ticket.changed_data else [],
    )


def device_views(schedule: Schedule, visible: Collection[int], now: float) -> list[DeviceView]:
    """Describe the devices. Only the ``visible`` runs are named."""
    views = []
    running = {each.number: set(each.hosts.values()) for each in schedule.open if each.hosts}
    for name in sort_naturally([name for name in schedule.members if name != HUB]):
        member = schedule.members[name]
        runs = [number for number, devices in running.items() if name in devices]
        state = "busy" if runs else "free"
        detail = ", ".join(f"run {n}" for n in runs if n in visible)
        if not member.online:
            state = "offline"
            detail = f"for {ago(now - member.seen)}"
        elif member.told.paused:
            state = "paused"
            detail = member.told.paused
        told = member.told
        views.append(DeviceView(name, state, detail, told.labels, told.version, told.min_count))
    return views


def _awaited_machines(schedule: Schedule, ticket: Ticket) -> dict[str, Activity]:
    """Return the activity of each machine that a run waits for, or on which it is still stopping."""
    if ticket.state != "running":
        known = [name for name in (HUB, *ticket.hosts.values()) if name in schedule.members]
        return {
            name: Activity("stopping") for name in known if ticket.token in schedule.members[name].told.parts
        }
    server = schedule.activity(HUB, ticket)
    hub = schedule.members.get(HUB)
    if hub is None or not hub.works or _seems_to_hang(server):
        return {HUB: server}
    present = set(schedule.present(ticket))
    found = {}
    for actor, name in ticket.hosts.items():
        activity = schedule.activity(name, ticket)
        missing = ticket.waits and (name not in present or activity.state == "starting")
        if missing or actor in server.waits_for or _seems_to_hang(activity):
            found[name] = activity
    return found


def _describe_absence(schedule: Schedule, name: str, ticket: Ticket, now: float) -> str:
    """Return why a machine does not work for a run, such as "offline for 2 min", or an empty text."""
    member = schedule.members.get(name)
    if member is None:
        return "offline"
    if not member.online:
        return f"offline for {ago(now - member.seen)}"
    if ticket.token in member.told.unapproved:
        return "its owner has not approved the run yet"
    return member.told.paused and f"paused: {member.told.paused}"


def _seems_to_hang(activity: Activity) -> bool:
    """Return True if a process has been idle for a minute, and for twice its handler's usual time."""
    return activity.idle_s >= max(HANGING_S, 2 * (activity.usual_s or 0))


def _describe_work(activity: Activity) -> str:
    """Return words for the state of a run's process, such as "working for 40 s, usually 5 s"."""
    if _seems_to_hang(activity):
        return f"seems to hang: {activity.handler or 'its process'} has been idle for {ago(activity.idle_s)}"
    if not activity.handler:
        if activity.state == "running":
            return "working"
        return activity.state
    slow = Running("", "", "", activity.for_s, activity.usual_s).is_slow
    return f"working for {ago(activity.for_s)}" + (f", usually {ago(activity.usual_s or 0)}" if slow else "")
