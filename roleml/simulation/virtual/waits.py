"""Descriptions of the waiting threads in a run with a virtual clock, with the lines of the application."""

from __future__ import annotations

import gc
import math
import sys
import time
import traceback
from collections.abc import Iterator
from types import FrameType
from typing import Any, NamedTuple

from greenlet import greenlet

from roleml.core.role.base import Role
from roleml.messaging.requests import Pending
from roleml.messaging.server import Request
from roleml.shared.tracebacks import own_frames_of
from roleml.shared.units import some_of
from roleml.simulation.main_process.all_hosts import Hosts
from roleml.virtual.locks import HeldLock
from roleml.virtual.unwinding import MOST_REPEATS, frozen_threads

#: The number of different waits that an error lists.
MOST_WAITS = 12
#: Words for the objects that a thread waits for, by a part of their class name. The first match counts.
_KINDS = {"Queue": "a queue", "Event": "an event", "Semaphore": "a semaphore", "Condition": "a condition"}


class _Stack(NamedTuple):
    """The call stack of a thread."""

    #: the innermost one is last
    frames: list[FrameType]

    @staticmethod
    def of(frame: FrameType | None) -> _Stack:
        """Return the stack that ends in `frame`. For None, it is empty."""
        if frame is None:
            return _Stack([])
        return _Stack([each for each, _ in traceback.walk_stack(frame)][::-1])

    def locals_of_type[T](self, kind: type[T], name: str = "self") -> Iterator[tuple[T, FrameType]]:
        """Yield `(value, frame)` for each frame whose variable `name` is a `kind`, outermost first."""
        for frame in self.frames:
            value: Any = frame.f_locals.get(name)
            if issubclass(type(value), kind):
                yield value, frame

    @property
    def role(self) -> Role | None:
        """The outermost role that has a method on this stack, or None."""
        return next((role for role, _ in self.locals_of_type(Role)), None)

    @property
    def who(self) -> str:
        """The handler or method of a role that has begun this stack, or an empty string."""
        for request, _ in self.locals_of_type(Request, "request"):
            return f"{'/'.join(request.target)}.{request.channel}"
        for role, frame in self.locals_of_type(Role):
            return f"{role.id}.{frame.f_code.co_name}()"
        return ""


def describe_turn(frame: FrameType | None) -> list[str]:
    """Return the name of the handler that runs in `frame` or here, and the user's lines in its stack."""
    stack = _Stack.of(frame or sys._getframe())
    return [stack.who or "a thread", *own_frames_of(stack.frames)]


def describe_waits(hosts: Hosts | None) -> list[str]:
    """Return lines about each thread that waits within a role or the application. Equal waits are joined."""
    gc.unfreeze()
    stacks = [_Stack.of(each.gr_frame) for each in gc.get_objects() if _is_waiting_thread(each)]
    waits: dict[tuple[str, ...], list[str]] = {}
    for stack in stacks:
        lines = [f"  {line}" for line in own_frames_of(stack.frames)]
        if lines or stack.who:
            waits.setdefault((_describe_awaited(stack, hosts), *lines), []).append(stack.who or "a thread")
    found = sorted((not lines, sorted(who), what, lines) for (what, *lines), who in waits.items())
    described = []
    for _, waiters, awaited, lines in found[:MOST_WAITS]:
        verb = "wait" if len(waiters) > 1 else "waits"
        described += [f"{some_of(waiters)} {verb} for {awaited}", *lines]
    if len(found) > MOST_WAITS:
        described.append(f"and {len(found) - MOST_WAITS} other waits")
    return [*described, *_describe_frozen_threads(), *_describe_absent_actors(hosts)]


def _is_waiting_thread(value: object) -> bool:
    """Return True for a greenlet, which takes the place of a thread here, unless it is frozen."""
    is_thread = issubclass(type(value), greenlet)  # `isinstance` would run the code of proxies
    return is_thread and value not in frozen_threads


def _describe_frozen_threads() -> Iterator[str]:
    """Yield lines about the threads that a simulated crash could not end. Equal ones are listed once."""
    stacks = [_Stack.of(each.gr_frame) for each in frozen_threads]
    found = {(stack.who or "a thread", *own_frames_of(stack.frames)) for stack in stacks}
    for who, *lines in sorted(found)[:MOST_WAITS]:
        yield (
            f"{who} is frozen and keeps its locks, since it has caught its actor's crash {MOST_REPEATS} "
            "times; catch only 'Exception'"
        )
        yield from (f"  {line}" for line in lines)


def _describe_awaited(stack: _Stack, hosts: Hosts | None) -> str:
    """Return a phrase for the thing that a thread waits for, such as "a queue" or a pending call."""
    for lock, _ in stack.locals_of_type(HeldLock):
        holder = _Stack.of((lock.holder and lock.holder.gr_frame) or None)
        if holder.frames == stack.frames:
            return "a lock that it holds itself"
        if holder.who:
            return f"a lock that {holder.who} holds"
        return "a lock that was not released"
    pending = [each for each, _ in stack.locals_of_type(Pending)]
    if pending:
        return str(pending[-1])
    if any(frame.f_code.co_name == "sleep" for frame in stack.frames[-3:]):
        return "the end of a sleep"
    calls = _pending_call_targets(stack.role, hosts)
    if calls:
        return some_of(calls)
    waiters = [
        type(each).__name__ for each, frame in stack.locals_of_type(object) if frame in stack.frames[-6:]
    ]
    return next((text for name in waiters for kind, text in _KINDS.items() if kind in name), "news")


def _pending_call_targets(role: Role | None, hosts: Hosts | None) -> list[str]:
    """Return the targets of a role's calls that have no reply yet, or else the reasons of its stalls."""
    if role is None or hosts is None:
        return []
    process = hosts.here.processes.get(role.id.actor_name)
    if process is None:
        return []
    report = process.report()
    targets = sorted(each["target"] for each in report.get("waiting_for", ()) if each["role"] == role.name)
    stalls = [each for each in report.get("waits", ()) if each["role"] == role.name and each["lacks_quorum"]]
    return targets or [f"its members: {each['reason']}" for each in stalls]


def _describe_absent_actors(hosts: Hosts | None) -> Iterator[str]:
    """Yield a line about the actors that stay offline forever, and one about those that never restart."""
    if hosts is None:
        return
    devices = {name: each.device for name, each in hosts.here.processes.items()}
    for state, times in (("offline", "online"), ("crashed", "running")):
        gone = [
            name
            for name, each in devices.items()
            if getattr(each, times).next_online(time.monotonic()) == math.inf
        ]
        if gone:
            them = "them" if gone[1:] else "it"
            remedy = f"to continue without {them}, give the call a timeout, or the rounds a 'deadline_s'"
            yield f"{some_of(gone)} {'stay' if gone[1:] else 'stays'} {state} for ever; {remedy}"
