"""Descriptions of the waiting threads in a run with a virtual clock, with the lines of the application."""

from __future__ import annotations

import gc
import math
import sys
import time
import traceback
from collections.abc import Iterator
from types import FrameType
from typing import Any, NamedTuple, TypeVar

from greenlet import greenlet

from roleml.core.role.base import Role
from roleml.messaging.requests import Pending
from roleml.messaging.server import Request
from roleml.shared.tracebacks import own_frames_of
from roleml.shared.units import some_of
from roleml.simulation.main_process.all_hosts import Hosts
from roleml.virtual.locks import HeldLock

T = TypeVar("T")

#: The number of different waits that an error lists.
MOST_WAITS = 12
#: Words for the objects that a thread waits for, by a part of their class name. The first match counts.
_KINDS = {"Queue": "a queue", "Event": "an event", "Semaphore": "a semaphore", "Condition": "a condition"}


class _Stack(NamedTuple):
    #: the innermost one is last
    frames: list[FrameType]

    @staticmethod
    def of(frame: FrameType | None) -> _Stack:
        return _Stack([] if frame is None else [each for each, _ in traceback.walk_stack(frame)][::-1])

    def held(self, kind: type[T], name: str = "self") -> Iterator[tuple[T, FrameType]]:
        """Yield the values of a variable that have a type, from the outermost frame on."""
        for frame in self.frames:
            value: Any = frame.f_locals.get(name)
            if issubclass(type(value), kind):
                yield value, frame

    @property
    def role(self) -> Role | None:
        return next((role for role, _ in self.held(Role)), None)

    @property
    def who(self) -> str:
        """The handler or method of a role that has begun this stack, or an empty string."""
        for request, _ in self.held(Request, "request"):
            return f"{'/'.join(request.target)}.{request.channel}"
        for role, frame in self.held(Role):
            return f"{role.id}.{frame.f_code.co_name}()"
        return ""


def describe_turn(frame: FrameType | None) -> list[str]:
    """Return who runs in a frame, or here, followed by its lines of the application."""
    stack = _Stack.of(frame or sys._getframe())
    return [stack.who or "a thread", *own_frames_of(stack.frames)]


def describe_waits(hosts: Hosts | None) -> list[str]:
    """Return lines about each thread that waits within a role or the application. Equal waits are joined."""
    gc.unfreeze()
    stacks = [_Stack.of(each.gr_frame) for each in gc.get_objects() if _is_thread(each)]
    waits: dict[tuple[str, ...], list[str]] = {}
    for stack in stacks:
        lines = [f"  {line}" for line in own_frames_of(stack.frames)]
        if lines or stack.who:
            waits.setdefault((_awaited(stack, hosts), *lines), []).append(stack.who or "a thread")
    found = sorted((not lines, sorted(who), what, lines) for (what, *lines), who in waits.items())
    described = [
        line
        for _, who, what, lines in found[:MOST_WAITS]
        for line in (f"{some_of(who)} {'wait' if who[1:] else 'waits'} for {what}", *lines)
    ]
    if len(found) > MOST_WAITS:
        described.append(f"and {len(found) - MOST_WAITS} other waits")
    return [*described, *_absent(hosts)]


def _is_thread(value: object) -> bool:
    return issubclass(type(value), greenlet)  # `isinstance` would run the code of proxies


def _awaited(stack: _Stack, hosts: Hosts | None) -> str:
    for lock, _ in stack.held(HeldLock):
        holder = _Stack.of((lock.holder and lock.holder.gr_frame) or None)
        if holder.frames == stack.frames:
            return "a lock that it holds itself"
        return f"a lock that {holder.who} holds" if holder.who else "a lock that was not released"
    if pending := [each for each, _ in stack.held(Pending)]:
        return str(pending[-1])
    if any(frame.f_code.co_name == "sleep" for frame in stack.frames[-3:]):
        return "the end of a sleep"
    if calls := _open_calls(stack.role, hosts):
        return some_of(calls)
    waiters = [type(each).__name__ for each, frame in stack.held(object) if frame in stack.frames[-6:]]
    return next((text for name in waiters for kind, text in _KINDS.items() if kind in name), "news")


def _open_calls(role: Role | None, hosts: Hosts | None) -> list[str]:
    if role is None or hosts is None or (process := hosts.here.processes.get(role.id.actor_name)) is None:
        return []
    pending = process.report().get("waiting_for", ())
    return sorted(each["target"] for each in pending if each["role"] == role.name)


def _absent(hosts: Hosts | None) -> Iterator[str]:
    devices = {} if hosts is None else {name: each.device for name, each in hosts.here.processes.items()}
    for state, times in (("offline", "online"), ("crashed", "running")):
        gone = [
            name
            for name, each in devices.items()
            if getattr(each, times).next_online(time.monotonic()) == math.inf
        ]
        if gone:
            yield f"{some_of(gone)} {'stay' if gone[1:] else 'stays'} {state} for ever"
