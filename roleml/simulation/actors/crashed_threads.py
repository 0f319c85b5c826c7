"""The threads of a simulated actor, which end at its crash if the clock is virtual."""

from __future__ import annotations

import inspect
import threading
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
    """Unwind the threads of an actor that crashes at this moment. Its roles' `stop()` counts as a cleanup."""
    unwinder().end_threads(partial(_works_for, actor, list(actor.roles.values())), Actor.kill.__code__)


def _works_for(actor: Actor, roles: Collection[Role], thread: greenlet, frames: Iterator[FrameType]) -> bool:
    """Return True if a thread runs the application's code for a killed actor, or is a timer of its roles.

    RoleML's own handlers notice a crash by themselves. The restart waits for them, so a seed's results depend
    on the time that they take.

    A thread that a role has started has no context. It counts only while it is in a method of that role,
    since it may also be a module's only worker, which all actors need.
    """
    context = (thread.gr_context or {}).get(ambient_context)
    if context is not None:
        return context.relationships is actor.ctx.relationships and any(map(is_application, frames))
    stack = list(frames)
    owners = [
        _owner_of(frame.f_locals["self"].function)
        for frame in stack
        if frame.f_code is threading.Timer.run.__code__
    ]
    if any(map(is_application, stack)):
        owners += [frame.f_locals.get("self") for frame in stack]
    return any(owner is role for owner in owners for role in roles)


def _owner_of(function: object) -> object:
    """Return the `self` of a method, or of a closure within one."""
    if isinstance(function, partial):
        return _owner_of(function.func)
    if inspect.isfunction(function) and "self" in function.__code__.co_freevars:
        assert function.__closure__ is not None
        return function.__closure__[function.__code__.co_freevars.index("self")].cell_contents
    return getattr(function, "__self__", None)
