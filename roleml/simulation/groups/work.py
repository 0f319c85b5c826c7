"""The work of a group trainer for one call: a job for each client, and their outcomes until they are sent."""

from __future__ import annotations

import contextvars
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from roleml.core.actor.error_translation import describe
from roleml.core.context import RoleInstanceID
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import Message
from roleml.messaging.cancellation import Cancellation, current_cancellation
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.accounting.scopes import Scope, current_scope
from roleml.shared.executors import shared_pool, waiting
from roleml.simulation.groups.client import Call, Client

if TYPE_CHECKING:
    from roleml.simulation.groups.stacked import Stacks


#: For each client: its actor and role, the result of its task, and the parts of its `Failure` or None. Then,
#: for the account: the result's bytes, the seconds before the task and in it, and whether it trained.
Reply = list[tuple[str, str, Any, Any, int, float, float, bool]]

#: Outcomes of this size are sent before the others are done. No job begins until they have left.
REPLY_BYTES = 4_000_000
#: The most jobs of one call that are in the pool of threads at a time.
MOST_JOBS = 32
#: From this size of a model on, clients compute in waves, and none while the caller merges their outcomes.
LARGE_BYTES = 32_000_000


class Work:
    """One task at several clients. The pool of threads decides how many of them compute at a time."""

    def __init__(
        self,
        client: Callable[[str], Client],
        caller: RoleInstanceID,
        channel: str,
        key: str,
        messages: Mapping[RoleInstanceID, Message],
        stacks: Stacks | None = None,
    ) -> None:
        different = {id(each.payloads): each.payloads for each in messages.values()}
        sizes = {identity: payload_bytes(payloads) for identity, payloads in different.items()}
        self._waiting = deque(
            Call(caller, target, channel, key, each, sizes[id(each.payloads)])
            for target, each in messages.items()
        )
        self._serve: Callable[[Call], tuple[Any, int]] = lambda call: client(call.target[0]).serve(call)
        if stacks is not None and channel == "train2":
            self._serve = stacks.serving(list(self._waiting))
        #: the largest request or answer so far
        self._nbytes = max(sizes.values(), default=0)
        #: lasts through all replies, unlike that of a single task
        self._cancellation = Cancellation(caller, ("", ""), channel, key)
        self._context = contextvars.copy_context()
        self._context.run(current_cancellation.set, self._cancellation)
        self._changed = threading.Condition()
        self._cancellation.when_cancelled(partial(_wake, self._changed))  # there may be no job to tell it
        self._running = 0
        self._began_s = time.monotonic()
        self._ready: Reply = []
        self._ready_bytes = 0
        self._is_asked = False
        #: gets each result with its size, and returns those to send
        self.served: Callable[[Call, Any, int], tuple[Any, int]] = lambda _, value, nbytes: (value, nbytes)

    @property
    def is_over(self) -> bool:
        """True if no further reply will come."""
        with self._changed:
            return not (self._running or self._waiting or self._ready)

    def next_reply(self) -> Reply:
        """Wait until all clients are done or a reply is full, and return the outcomes so far."""
        if (task := current_cancellation.get()) is not None:
            task.when_cancelled(lambda: self._cancellation.cancel(str(task)))
        self._is_asked = True
        self._begin_jobs()
        with waiting(), self._changed:
            self._changed.wait_for(self._has_reply)
            reply, self._ready, self._ready_bytes = self._ready, [], 0
            self._is_asked = False
        self._begin_jobs()
        check_cancelled()
        return reply

    def end(self, timeout_s: float) -> None:
        """Cancel the jobs, and wait for those that run."""
        self._cancellation.cancel("the simulation has ended")
        with self._changed:
            self._changed.wait_for(lambda: not self._running, timeout_s)

    def _has_reply(self) -> bool:
        if self._cancellation.cancelled:
            self._waiting.clear()
            return not self._running
        if self._running and self._nbytes >= LARGE_BYTES:
            return False
        return self._ready_bytes >= REPLY_BYTES or not (self._running or self._waiting)

    def _begin_jobs(self) -> None:
        # with one job in its queue, the pool notices if the others only wait
        least = (shared_pool().limit or 1) + 1
        with self._changed:
            most = max(least, min(MOST_JOBS, REPLY_BYTES // max(self._nbytes, 1)))
            if self._nbytes >= LARGE_BYTES:
                most = (shared_pool().limit or 1) if self._is_asked else 0
            is_open = self._ready_bytes < REPLY_BYTES and not self._cancellation.cancelled
            number = min(len(self._waiting), max(0, most - self._running)) if is_open else 0
            calls = [self._waiting.popleft() for _ in range(number)]
            self._running += len(calls)
        for call in calls:
            shared_pool().compute(partial(self._context.copy().run, self._run, call))

    def _run(self, call: Call) -> None:
        value, failure, nbytes = None, None, 0
        result_bytes = 0
        scope = Scope(call.target[0], call.channel, "", False, time.monotonic())
        current_scope.set(scope)  # in this job's copy of the context
        try:
            result, result_bytes = self._serve(call)
            value, nbytes = self.served(call, result, result_bytes)
            del result
        except BaseException as error:  # noqa: BLE001  # the caller gets it, as from a client that is an actor
            failure = describe(error).parts()
        cost = (
            result_bytes,
            scope.began_s - self._began_s,
            time.monotonic() - scope.began_s,
            scope.has_trained,
        )
        with self._changed:
            self._ready.append((*call.target, value, failure, *cost))
            self._running -= 1
            self._ready_bytes += nbytes
            self._nbytes = max(self._nbytes, nbytes)
            if self._has_reply():
                self._changed.notify_all()
        del value
        if self._waiting:
            self._begin_jobs()


def _wake(changed: threading.Condition) -> None:
    with changed:
        changed.notify_all()
