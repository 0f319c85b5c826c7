"""The key `callers` of a role: the actors and roles that may call its services and tasks."""

from __future__ import annotations

import re
from collections.abc import Iterable

from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.exceptions import CallerError


class Callers:
    """A set of role instances: those that match at least one pattern.

    A pattern is a regular expression for the whole name of an actor: ``client.*``. It may end with the name
    of a role: ``server/coordinator``.

    Raises:
        ValueError: a pattern is not a regular expression, or has more than one slash.
    """

    def __init__(self, patterns: str | Iterable[str]) -> None:
        self._patterns = [_parsed(each) for each in ([patterns] if isinstance(patterns, str) else patterns)]

    def __contains__(self, caller: RoleInstanceID) -> bool:
        return any(
            actor.fullmatch(caller.actor_name) and role in ("", caller.instance_name)
            for actor, role in self._patterns
        )


def require_allowed(
    ctx: Context, callers: Callers, caller: RoleInstanceID, target: RoleInstanceID, channel: str
) -> None:
    """Raise CallerError unless the caller is one of `callers`, a role of the same actor, or its manager."""
    me, name = target
    if caller in callers or caller.actor_name == me:
        return
    if not ctx.relationships.instance_belongs_to_relationship(caller, "manager"):
        raise CallerError(
            f"{caller} may not call {target}.{channel}: if it should, add {caller.actor_name!r} to the "
            f"key 'callers' of role {name!r} in the configuration of actor {me}"
        )


def _parsed(pattern: str) -> tuple[re.Pattern[str], str]:
    actor, slash, role = pattern.partition("/")
    if not actor or (slash and not role) or "/" in role:
        raise ValueError(
            f"{pattern!r} does not say who may call: write a pattern of actor names, such as 'client.*', "
            "or 'actor/role'"
        )
    try:
        return re.compile(actor), role
    except re.error as e:
        raise ValueError(f"{actor!r} is not a regular expression: {e}") from e
