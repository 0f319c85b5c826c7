"""The order between the tasks and the service requests that one role sends to another.

They use different queues, and tasks can be held up: in the broker, in a `Backlog`, or behind a trial. So each
service request names its caller's last task without a result. The receiver keeps the request until that task
has arrived, and no task of the caller is held up. This also holds for a new process, which gets the tasks
again.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from roleml.messaging.envelope import NOT_STARTED, Address, Envelope
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.headers import FOLLOWS
from roleml.messaging.rabbitmq.publisher import Outgoing
from roleml.messaging.rabbitmq.redeliveries import Ledger
from roleml.messaging.rabbitmq.validation import Incoming

#: If the queue of tasks is silent for this time, the task must have been deleted. No chunk takes longer.
SILENCE_S = 30.0
#: The interval of checks on the waiting requests. A role that does not receive its tasks yet gets this time.
CHECK_S = 1.0

#: (calling role, called role)
Roles = tuple[Address, Address]


@dataclass(slots=True)
class _Sent:
    """The tasks from one role to another."""

    #: by id, in the order sent
    unfinished: dict[str, Outgoing]
    last: Outgoing


class SentTasks:
    """The tasks of an actor that have no result yet. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: read only
        self.by_roles: dict[Roles, _Sent] = {}

    def add(self, roles: Roles, task: Outgoing) -> None:
        with self._lock:
            sent = self.by_roles.get(roles)
            if sent is None:
                sent = self.by_roles[roles] = _Sent({}, task)
            sent.unfinished[task.headers["id"]] = sent.last = task

    def remove(self, roles: Roles, task_id: str) -> None:
        """Forget a task that has ended. Other ids are ignored."""
        with self._lock:
            sent = self.by_roles.get(roles)
            if sent is not None:
                sent.unfinished.pop(task_id, None)
                if not sent.unfinished:
                    del self.by_roles[roles]

    def record_upload(self, roles: Roles, task_id: str) -> None:
        """Put a task behind those that other threads have published during its upload."""
        with self._lock:
            sent = self.by_roles.get(roles)
            if sent is not None and task_id in sent.unfinished:
                sent.unfinished[task_id] = sent.unfinished.pop(task_id)

    def name_last_task(self, roles: Roles, request: Outgoing) -> None:
        """Let a service request follow the last task, apart from those that other threads still upload."""
        with self._lock:
            sent = self.by_roles.get(roles)
            for task_id, task in reversed(sent.unfinished.items()) if sent else ():
                if task.published:
                    request.headers[FOLLOWS] = task_id
                    return

    def may_resend(self, roles: Roles, task_id: str) -> bool:
        """Return false for a returned task that has ended, or that a later one has overtaken."""
        with self._lock:
            sent = self.by_roles.get(roles)
            return sent is not None and task_id in sent.unfinished and sent.last.returned


class EarlyRequests:
    """The service requests that have overtaken a task on the way to an actor. For the consuming thread."""

    def __init__(
        self,
        ledger: Ledger,
        connection: Connection,
        deliver: Callable[[Incoming], None],
        fail: Callable[[Envelope, str, str], None],
        has_held_up_task: Callable[[Roles], bool],
    ) -> None:
        self._ledger = ledger
        self._connection = connection
        self._deliver = deliver
        self._fail = fail
        self._has_held_up_task = has_held_up_task
        self.waiting: dict[Roles, deque[Incoming]] = {}
        #: role with tasks -> the consumer tag of their queue, or None before it receives them
        self._consumer_tags: dict[str, str | None] = {}
        self._silent_since_s: dict[Roles, float] = {}
        self._has_timer = False

    def declare(self, role: str) -> None:
        """Record that a role has tasks. It comes into service a moment before it is opened for them."""
        self._consumer_tags.setdefault(role, None)

    def open(self, role: str, consumer_tag: str) -> None:
        """Record that a role receives its tasks."""
        self._consumer_tags[role] = consumer_tag

    def close(self, role: str) -> None:
        """Record that a role receives no further tasks, and deliver its requests."""
        self._consumer_tags.pop(role, None)
        self.advance()

    def advance(self) -> None:
        """Deliver the requests whose tasks have started."""
        for roles in list(self.waiting):
            self._advance(roles)

    def deliver(self, request: Incoming) -> None:
        """Deliver a request after the earlier tasks and requests of its caller."""
        roles = request.envelope.source, request.envelope.target
        self.waiting.setdefault(roles, deque()).append(request)
        self._silent_since_s.setdefault(roles, time.monotonic())
        self._advance(roles)
        self._set_timer()

    def record_arrival(self, consumer_tag: str) -> None:
        """Continue after a message of any kind has arrived from a queue."""
        for caller, callee in list(self.waiting):
            if self._consumer_tags.get(callee[1]) == consumer_tag:
                self._silent_since_s[caller, callee] = time.monotonic()
                self._advance((caller, callee))

    def release(self, request: Incoming) -> None:
        """Deliver the first waiting request of two roles, since the task that it follows is gone."""
        roles = request.envelope.source, request.envelope.target
        if roles in self.waiting and self.waiting[roles][0] is request and not self._has_held_up_task(roles):
            self._deliver(self.waiting[roles].popleft())
            self._advance(roles)

    def _advance(self, roles: Roles) -> None:
        requests = self.waiting[roles]
        while requests and not self._is_early(requests[0], roles):
            request = requests.popleft()
            if self._lacks_task(request) and self._consumer_tags[request.envelope.target[1]] is None:
                # Once delivered, it would run ahead of the task if the role has just started.
                text = f"{'/'.join(request.envelope.target)} is not open: it has not started yet"
                self._fail(request.envelope, text, NOT_STARTED)
            else:
                self._deliver(request)
        if not requests:
            del self.waiting[roles], self._silent_since_s[roles]

    def _is_early(self, request: Incoming, roles: Roles) -> bool:
        if self._lacks_task(request):
            _, (_, role) = roles
            limit_s = CHECK_S if self._consumer_tags[role] is None else SILENCE_S
            if time.monotonic() - self._silent_since_s[roles] < limit_s:
                return True
        return isinstance(request.headers.get(FOLLOWS), str) and self._has_held_up_task(roles)

    def _lacks_task(self, request: Incoming) -> bool:
        """Return True if a request follows a task that its role has yet to receive."""
        (caller, _), (_, role) = request.envelope.source, request.envelope.target
        task_id = request.headers.get(FOLLOWS)
        if not isinstance(task_id, str) or role not in self._consumer_tags:
            return False
        return not self._ledger.has_arrived((caller, task_id))

    def _set_timer(self) -> None:
        if self.waiting and not self._has_timer:
            self._has_timer = True
            self._connection.after(CHECK_S, self._check_silence)

    def _check_silence(self) -> None:
        self._has_timer = False
        for roles in list(self.waiting):
            if not self._connection.is_open:
                self._silent_since_s[roles] = time.monotonic()
            self._advance(roles)
        self._set_timer()
