"""The order between the tasks and the service requests that one role sends to another.

They use different queues, and a `Window` holds tasks back in the broker. So a service request names the task
that it follows, unless that has its result. The receiver keeps the request until this task has arrived.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable

from roleml.messaging.envelope import Address
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.redeliveries import Ledger
from roleml.messaging.rabbitmq.validation import Incoming

#: The header with the id of that task.
FOLLOWS = "follows"
#: If the queue of tasks is silent for this time, the task must have been deleted. No chunk takes longer.
SILENCE_S = 30.0

#: (calling role, called role)
Roles = tuple[Address, Address]


class EarlyRequests:
    """The service requests that have overtaken a task on the way to an actor. For the consuming thread."""

    def __init__(self, ledger: Ledger, connection: Connection, deliver: Callable[[Incoming], None]) -> None:
        self._ledger = ledger
        self._connection = connection
        self._deliver = deliver
        self.waiting: dict[Roles, deque[Incoming]] = {}
        #: role that receives tasks -> the consumer tag of their queue
        self._consumer_tags: dict[str, str] = {}
        self._silent_since_s: dict[Roles, float] = {}
        self._has_timer = False

    def open(self, role: str, consumer_tag: str) -> None:
        """Record that a role receives its tasks. Until then, its services do not wait for them."""
        self._consumer_tags[role] = consumer_tag

    def close(self, role: str) -> None:
        """Record that a role receives no further tasks, and deliver its requests."""
        self._consumer_tags.pop(role, None)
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
        if roles in self.waiting and self.waiting[roles][0] is request:
            self._deliver(self.waiting[roles].popleft())
            self._advance(roles)

    def _advance(self, roles: Roles) -> None:
        requests = self.waiting[roles]
        is_silent = time.monotonic() - self._silent_since_s[roles] >= SILENCE_S
        while requests and (is_silent or not self._is_early(requests[0])):
            self._deliver(requests.popleft())
        if not requests:
            del self.waiting[roles], self._silent_since_s[roles]

    def _is_early(self, request: Incoming) -> bool:
        envelope, task_id = request.envelope, request.headers.get(FOLLOWS)
        if not isinstance(task_id, str) or envelope.target[1] not in self._consumer_tags:
            return False
        return not self._ledger.has_arrived((envelope.source[0], task_id))

    def _set_timer(self) -> None:
        if self.waiting and not self._has_timer:
            self._has_timer = True
            self._connection.after(SILENCE_S / 10, self._check_silence)

    def _check_silence(self) -> None:
        self._has_timer = False
        for roles in list(self.waiting):
            if not self._connection.is_open:
                self._silent_since_s[roles] = time.monotonic()
            self._advance(roles)
        self._set_timer()
