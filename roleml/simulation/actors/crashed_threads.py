"""The threads of a simulated actor, which end at its crash if the clock is virtual."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import partial
from types import FrameType

from greenlet import greenlet

from roleml.core.actor.actor import Actor
from roleml.core.context import ambient_context
from roleml.core.role.base import Role
from roleml.virtual.callers import is_application
from roleml.virtual.unwinding import unwinder


def prepare_for_crashes() -> None:
    """Let `end_threads` work. Call this before the actor's threads start."""
    unwinder()


def end_threads(actor: Actor) -> None:
    """Unwind the threads of an actor that crashes at this moment."""
    unwinder().end_threads(partial(_works_for, actor, list(actor.roles.values())))


def _works_for(actor: Actor, roles: Collection[Role], thread: greenlet, frames: Iterator[FrameType]) -> bool:
    """Return True if a thread is in a role of a killed actor, or in other application code for it.

    A thread that a role has started has no context. It counts while it is in a method of that role.
    """
    context = (thread.gr_context or {}).get(ambient_context)
    if context is not None and context.relationships is not actor.ctx.relationships:
        return False
    for frame in frames:
        if context is not None and is_application(frame):
            return True
        owner = frame.f_locals.get("self")
        if any(owner is role for role in roles):
            return True
    return False
