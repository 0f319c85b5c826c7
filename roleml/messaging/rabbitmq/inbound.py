"""The received messages of an actor: they are validated, deduplicated, and sorted by kind.

Tasks go to `tasks`, and the others straight to `handover`. Everything here runs in the consuming thread.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.mailbox import EXPLAIN
from roleml.messaging.progress import TransferProgress
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.call_order import EarlyRequests
from roleml.messaging.rabbitmq.chunks import Chunks, TransferError
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.errors import OWN_ERROR
from roleml.messaging.rabbitmq.handover import Handover
from roleml.messaging.rabbitmq.headers import FOLLOWS, MalformedError
from roleml.messaging.rabbitmq.inquiries import MOST_IDS, OVERDUE, OVERDUE_KIND
from roleml.messaging.rabbitmq.large_bodies import (
    has_transfer,
    is_kept,
)
from roleml.messaging.rabbitmq.lost_requests import LostRequests
from roleml.messaging.rabbitmq.operations import Operations
from roleml.messaging.rabbitmq.orphans import Orphans
from roleml.messaging.rabbitmq.outbound import Outbound
from roleml.messaging.rabbitmq.presence import MOST_QUESTIONS
from roleml.messaging.rabbitmq.redeliveries import Acks, Ledger, Line
from roleml.messaging.rabbitmq.tasks import ArrivingTasks
from roleml.messaging.rabbitmq.trials import Trials
from roleml.messaging.rabbitmq.validation import Delivery, Incoming, Reason, Validator
from roleml.messaging.transport import Receiver

logger = logging.getLogger("roleml.messaging.rabbitmq")


class Inbound:
    """The path from the queues of an actor to its receiver."""

    def __init__(
        self,
        name: str,
        validator: Validator,
        ledger: Ledger,
        outbound: Outbound,
        receiver: Receiver,
        connection: Connection,
        operations: Operations,
        process_chunks: Chunks,
        line: Line,
        trials: Trials,
        *,
        callers_repeat_tasks: bool = False,
    ) -> None:
        """``process_chunks`` has the bodies of service requests to all actors of the process."""
        self._validator = validator
        self._ledger = ledger
        self._line = line
        self._outbound = outbound
        #: consumer tag -> chunks, since each queue delivers its own copy
        self._chunks: defaultdict[str, Chunks] = defaultdict(Chunks)
        self.handover = Handover(name, validator, ledger, outbound, receiver, connection, process_chunks)
        self.tasks = ArrivingTasks(
            name,
            ledger,
            outbound,
            self.handover,
            connection,
            operations,
            self._chunks,
            line,
            trials,
            callers_repeat_tasks=callers_repeat_tasks,
        )
        self.early_requests = EarlyRequests(
            ledger, connection, self.handover.deliver, outbound.fail, self.tasks.holds_up
        )
        self.tasks.on_started = self.early_requests.advance
        self.lost_requests = LostRequests(ledger, outbound, connection, self.early_requests)
        self.orphans = Orphans(self._chunks, process_chunks, ledger, outbound, connection)
        self.redelivered = 0

    def reconnected(self) -> None:
        """Prepare for a new channel, on which the broker redelivers all unacknowledged messages."""
        for chunks in self._chunks.values():
            chunks.reconnected()

    def arriving(self) -> list[TransferProgress]:
        """Return the payloads that have arrived in part. Thread-safe."""
        return [arriving for chunks in list(self._chunks.values()) for arriving in chunks.arriving()]

    def take(self, acks: Acks, _: Any, method: Any, properties: Any, body: bytes) -> None:
        """Handle a message from one of the actor's queues."""
        headers, tag = properties.headers or {}, method.delivery_tag
        if headers.get("kind") == "ping":  # it only had to reach the queue
            acks.done(tag)
            self.tasks.count(method.consumer_tag)
            return
        self.redelivered += method.redelivered
        delivery = Delivery(method.exchange, method.routing_key, properties.user_id, headers, len(body))
        envelope = None
        try:
            envelope = self._validator.check(delivery)
            if envelope is None:
                self._take_chunk(acks, method, headers, body)
            elif envelope.kind is Kind.TASK:
                self.tasks.take(Incoming(envelope, headers, body), acks, method)
            elif envelope.kind is Kind.CANCEL:
                self.tasks.cancel(Incoming(envelope, headers, body), acks, method)
            else:
                acks.done(tag)
                message_id = properties.message_id
                if message_id is None or self._ledger.add_if_new((envelope.source[0], message_id)):
                    self._take_other(Incoming(envelope, headers, body), acks, method)
        except (MalformedError, DecodeError) as e:
            self.handover.reject(properties.user_id, e)
            acks.hold(tag)
            acks.release([tag, *getattr(e, "tags", ())])
            if headers.get("kind") == Kind.RESULT.value and getattr(e, "reason", None) is Reason.MALFORMED:
                self._fail_call(headers, e)
        except Exception as e:  # pika would drop the connection, and the next one would get the message again
            logger.exception("%s while handling a message from %s", OWN_ERROR, headers.get("from"))
            if envelope is None:  # otherwise, it is held or acknowledged already
                acks.hold(tag)
            else:
                self.handover.fail(envelope, DecodeError(f"{OWN_ERROR} at the receiver: {e!r}"))
            acks.release([tag])
        self.tasks.count(method.consumer_tag)
        if self.early_requests.waiting:
            self.early_requests.record_arrival(method.consumer_tag)

    def _fail_call(self, result: Mapping[str, Any], error: Exception) -> None:
        """End the call whose callee has sent a malformed result. The validator has checked the sender."""
        call = self._outbound.inquiries.pending.get(str(result.get("id")))
        request = None if call is None else call.envelope
        if request is not None and request.target[0] == str(result.get("from")).partition("/")[0]:
            reply = Envelope(Kind.RESULT, request.id, request.target, request.source, request.channel)
            self._outbound.settle(reply)
            self.handover.deliver_unreadable(reply, error)

    def _take_chunk(self, acks: Acks, method: Any, headers: Mapping[str, Any], body: bytes) -> None:
        chunks, source = self._chunks[method.consumer_tag], headers["from"].partition("/")[0]
        self._outbound.record_sign_of_life(source)
        self.orphans.watch(method.consumer_tag, acks)
        self._line.record_chunk(len(body))
        if topology.is_task_key(method.routing_key):
            acks.hold(method.delivery_tag)
            self.tasks.settle_chunks(chunks.add(source, headers, body, method.delivery_tag), acks)
        else:
            chunks.add(source, headers, body)
            acks.done(method.delivery_tag)

    def _take_other(self, message: Incoming, acks: Acks, method: Any) -> None:
        """Handle any message except a task. It is acknowledged already, so a request runs at most once."""
        envelope, headers, _ = message
        if "question" in headers:
            self._answer_question(envelope, message.to_frame())
            if overdue := _overdue_requests(message):
                self.lost_requests.search(overdue)
        elif envelope.kind is Kind.SERVICE:
            self._ledger.begin(message.request)
            if method.redelivered and acks.first:
                # An earlier process received it, and may have begun to handle it.
                text = f"the process with the call of {envelope.where} was lost; it may have run"
                self._outbound.fail(envelope, text)
            elif FOLLOWS in headers or self.early_requests.waiting:
                self.early_requests.deliver(message)
            else:
                self.handover.deliver(message)
        else:
            self._outbound.record_sign_of_life(envelope.source[0])
            if envelope.kind is Kind.CONTROL or envelope.incarnation:
                self._outbound.record_speaker(envelope.source[0], envelope.incarnation)
            if envelope.kind is Kind.CONTROL:
                self._ledger.begin(message.request)
                if envelope.channel == EXPLAIN:  # the broker has returned a request to this actor
                    self.lost_requests.queues.bind_again()
            elif envelope.kind is Kind.RESULT and not self._outbound.settle(envelope):
                return
            if has_transfer(headers) and not is_kept(headers):
                self._deliver_large(message, self._chunks[method.consumer_tag])
            else:
                self.handover.deliver(message)

    def _deliver_large(self, message: Incoming, chunks: Chunks) -> None:
        try:
            transfer = chunks.take_complete(message.envelope.source[0], message.headers)
            complete = self.handover.attach_body(message, transfer)
        except TransferError as e:
            self.handover.fail(message.envelope, e)
        else:
            self.handover.deliver_now(complete)

    def _answer_question(self, envelope: Envelope, body: bytes) -> None:
        """Send a caller the outcomes of its requests."""
        for line in body.decode("ascii", "replace").splitlines()[:MOST_QUESTIONS]:
            request_id, _, endpoint = line.partition(" ")
            self._outbound.tell_outcome(
                envelope._replace(id=request_id, source=(envelope.source[0], endpoint))
            )


def _overdue_requests(question: Incoming) -> list[Envelope]:
    """Return the requests that a question names in its headers, if it is an inquiry."""
    ids, kind = question.headers.get(OVERDUE), question.headers.get(OVERDUE_KIND)
    if not isinstance(ids, str) or kind not in (Kind.SERVICE.value, Kind.TASK.value, Kind.CONTROL.value):
        return []
    return [question.envelope._replace(kind=Kind(kind), id=each) for each in ids.split()[:MOST_IDS]]
