"""The threads of a simulated actor, which end at its crash if the clock is virtual."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from types import FrameType

from greenlet import greenlet

from roleml.core.actor.actor import Actor
from roleml.core.context import ambient_context
from roleml.core.role.base import Role
from roleml.virtual.callers import is_application
from roleml.virtual.unwinding import unwinder


def prepare_for_crashes() -> None:
    """Let `end_threads_at_kill` work. Call this before the actor's threads start."""
    unwinder()


def end_threads_at_kill(actor: Actor) -> None:
    """Unwind the threads of an actor. Kill it next, without a wait in between."""
    unwinder().end_threads(partial(_works_for, actor, list(actor.roles.values())))


def _works_for(actor: Actor, roles: Collection[Role], thread: greenlet, frames: list[FrameType]) -> bool:
    """Return True if a thread runs the code of a killed actor's roles, and not only that of the runtime.

    A thread that a role has started has no context. It counts while it is in a method of that role.
    """
    context = (thread.gr_context or {}).get(ambient_context)
    if context is not None:
        if context.relationships is not actor.ctx.relationships:
            return False
        if any(map(is_application, frames)):
            return True
    owners = [frame.f_locals.get("self") for frame in frames]
    return any(owner is role for owner in owners for role in roles)
