"""A callee's search for the requests that a caller misses: see `inquiries`.

The broker has confirmed each of these requests. So one is gone if it is neither in this process, nor in its
queue, nor on the line between the two. The search takes nothing from the queue, and adds nothing to it.

The queues of a role outlive its process, and the next one may lack that role. Its tasks then wait, since it
may yet be deployed, and their caller is told why. Its service requests fail.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from roleml.messaging.codec import Codec
from roleml.messaging.envelope import NO_ROLE, Answer, Envelope, Kind
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.call_order import EarlyRequests
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.inquiries import GONE, NOT_SERVED
from roleml.messaging.rabbitmq.outbound import Outbound
from roleml.messaging.rabbitmq.redeliveries import REMEMBERED, Key, Ledger, Outcome

#: The pause between two looks at the queue. A stopping process, or an operator, may still requeue a task.
SECOND_LOOK_S = 10.0


class Queues(Protocol):
    """The queues of an actor. For the consuming connection's thread."""

    def serves(self, request: Envelope) -> bool:
        """Return true if a role of the actor has the channel of a request."""

    def lacks_role(self, request: Envelope) -> bool:
        """Return true if the actor has started, and does not host the role of a request."""

    def delete_services(self, request: Envelope, take_answer: Callable[[bool], None]) -> None:
        """Delete the queue of a service request whose role is missing. The answer is false in doubt."""

    def check_drained(self, request: Envelope, take_answer: Callable[[bool], None]) -> None:
        """Find out whether all messages from the queue of a request have arrived. In doubt, they have not."""

    def bind_again(self) -> None:
        """Restore the actor's bindings, in case one was removed."""


class LostRequests:
    """The searches of one actor. For the consuming connection's thread."""

    def __init__(
        self, ledger: Ledger, outbound: Outbound, connection: Connection, early_requests: EarlyRequests
    ) -> None:
        self._early_requests = early_requests
        self._ledger = ledger
        self._outbound = outbound
        self._connection = connection
        #: must be set before the first message arrives
        self.queues: Queues

    def search(self, requests: list[Envelope]) -> None:
        """Fail those requests to one channel that are gone, and repeat the kept replies to the others."""
        self._search_earlier_tasks(requests)
        missing = []
        for request in requests:
            key = _key_of(request)
            if request.kind is not Kind.TASK and self._ledger.outcome(key) is not Outcome.UNKNOWN:
                self._outbound.tell_outcome(request, GONE)
            elif not self._ledger.has_task(key) and key not in self._ledger.missing:
                missing.append(request)
        if missing and len(self._ledger.missing) < REMEMBERED:
            self._ledger.missing.update(dict.fromkeys(map(_key_of, missing), True))
            if missing[0].kind is Kind.SERVICE and self.queues.lacks_role(missing[0]):
                self.queues.delete_services(missing[0], partial(self._conclude, missing))
            else:
                self.queues.check_drained(missing[0], partial(self._look_again, missing))

    def _search_earlier_tasks(self, requests: list[Envelope]) -> None:
        """Deliver the overdue service requests that wait for a task which is no longer in its queue."""
        waiting = self._early_requests.waiting.get((requests[0].source, requests[0].target), ())
        ids = {request.id for request in requests}
        overdue = [each for each in waiting if each.envelope.id in ids]

        def release(is_drained: bool) -> None:
            if is_drained and not self._ledger.requeuing:
                for request in overdue:
                    self._early_requests.release(request)

        if overdue:
            self.queues.check_drained(requests[0]._replace(kind=Kind.TASK), release)

    def _look_again(self, requests: list[Envelope], is_drained: bool) -> None:
        if is_drained:
            look = partial(self.queues.check_drained, requests[0], partial(self._conclude, requests))
            self._connection.after(SECOND_LOOK_S, look)
        else:
            self._conclude(requests, is_drained)
            if requests[0].kind is Kind.TASK and self.queues.lacks_role(requests[0]):
                self._report_missing_role(requests[0])

    def _report_missing_role(self, task: Envelope) -> None:
        notice = Envelope(
            Kind.ACCEPTED, task.id, task.target, task.source, task.channel, answer=Answer.STORED, key=NO_ROLE
        )
        self._outbound.send([notice], Codec().encode(None))

    def _conclude(self, requests: list[Envelope], is_drained: bool) -> None:
        for request in requests:
            if self._ledger.missing.pop(_key_of(request), False) and is_drained:
                self._fail(request)

    def _fail(self, request: Envelope) -> None:
        key = _key_of(request)
        if self._ledger.has_arrived(key):  # if its result is still on the way, this failure is behind it
            inbox = topology.inbox_queue(request.source[0])
            text = f"{request.where} has run, but its result was lost: {_likely_causes(inbox)}"
            self._outbound.fail(request, text, GONE)
            return
        if request.kind is not Kind.TASK and self._ledger.outcome(key) is not Outcome.UNKNOWN:
            return
        queue = topology.queue_of(request)
        text = f"the {request.kind.value} {request.where} was lost: {_likely_causes(queue)}"
        if request.kind is Kind.TASK:
            text += ". A queue also expires after seven days without its actor. The task is not sent again"
        else:
            text += ". A restart of the broker also drops such calls"
        self._outbound.fail(request, text, GONE if self.queues.serves(request) else NOT_SERVED)
        self.queues.bind_again()


def _likely_causes(queue: str) -> str:
    return (
        f"the queue {queue} was probably purged, deleted or not bound, or a policy of the broker has dropped "
        "the message (expires, message-ttl or max-length; 'roleml doctor' lists them)"
    )


def _key_of(request: Envelope) -> Key:
    return request.source[0], request.id
