"""The note on a configuration whose result depends on the order in which its actors start."""

from __future__ import annotations

from collections.abc import Iterator

from roleml.core.actor.starting import WAIT_KEY
from roleml.core.role.base import Role
from roleml.experiments.checks.calls import calls_without_wait
from roleml.experiments.checks.consistency import ActorView, Check, Member
from roleml.experiments.checks.findings import Code
from roleml.library.conductor.deployment import shared_wait_s
from roleml.shared.interfaces import Runnable


def note_start_order(check: Check) -> None:
    """Suggest `wait_for_members_s`, once, if a role acts by itself, and another may not be there yet."""
    if shared_wait_s(check.config) is not None or not any(map(_acts_at_start, _classes_in(check))):
        return
    found = next(_dependencies(check), None)
    if found is not None:
        member, reason = found
        remedy = f"for any order of starting, add '{WAIT_KEY}: 60' at the top of this file"
        check.add_note(member.path, f"{reason}; {remedy}", Code.START_ORDER)


def _dependencies(check: Check) -> Iterator[tuple[Member, str]]:
    """Yield each member that must start before or after the actor that names it, with the reason."""
    calls = {cls: sorted(calls_without_wait(cls)) for cls in _classes_in(check)}
    for actor in check.actors.values():
        for name, role in actor.roles.items():
            if role.cls is None:
                continue
            who = f"{actor.name}/{name}"
            for relationship, channel in () if actor.waits else calls[role.cls]:
                for member in _remote_members(actor, relationship):
                    yield member, f"{who} calls {member.instance}.{channel}, which fails before that starts"
            for handler in role.cls.event_handlers.values():
                for member in _remote_members(actor, handler.relationship):
                    if _may_emit_at_start(check, member):
                        event = f"{member.instance}.{handler.channel_name}"
                        yield member, f"{who} misses the events of {event} before its own start"


def _classes_in(check: Check) -> set[type[Role]]:
    roles = (role for actor in check.actors.values() for role in actor.roles.values())
    return {role.cls for role in roles if role.cls is not None}


def _may_emit_at_start(check: Check, member: Member) -> bool:
    actor = check.actors.get(member.instance.actor_name)
    if actor is None or actor.waits:
        return False
    role = actor.roles.get(member.instance.instance_name)
    return role is not None and _acts_at_start(role.cls)


def _remote_members(actor: ActorView, relationship: str) -> list[Member]:
    return [member for member in actor.members(relationship) if member.instance.actor_name != actor.name]


def _acts_at_start(cls: type[Role] | None) -> bool:
    """Return True for a role with a `run()` of its author. Those of the library wait for their partners."""
    return cls is not None and issubclass(cls, Runnable) and not cls.run.__module__.startswith("roleml.")
