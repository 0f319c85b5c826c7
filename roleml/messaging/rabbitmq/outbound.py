"""The outgoing messages of an actor. A large body is sent first, in chunks, once for all receivers."""

from __future__ import annotations

import logging
import threading
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, WeakValueDictionary

from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Address, Answer, Envelope, Failure, FailureKind, Kind
from roleml.messaging.filters import Stamps
from roleml.messaging.progress import TransferProgress
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.call_order import SentTasks
from roleml.messaging.rabbitmq.chunks import (
    FAST_FROM_BYTES,
    LARGEST_BYTES,
    WHOLE_BYTES,
    frame_bytes,
    note_to,
    split,
)
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.headers import headers_of, stamp_headers
from roleml.messaging.rabbitmq.inquiries import GONE, NOT_SERVED, PROBE, Inquiries
from roleml.messaging.rabbitmq.large_bodies import (
    Lost,
    Note,
    Reference,
    has_spare,
)
from roleml.messaging.rabbitmq.presence import PresenceMonitor, wants_reply
from roleml.messaging.rabbitmq.publisher import Outgoing, Publisher, Upload
from roleml.messaging.rabbitmq.redeliveries import SMALL_REPLY_BYTES, Ledger, Outcome
from roleml.messaging.rabbitmq.uploads import Kept, Uploads
from roleml.messaging.rabbitmq.validation import Incoming
from roleml.messaging.transport import Absence, Receiver
from roleml.shared.deadline import Deadline, StopDeadline

logger = logging.getLogger("roleml.messaging.rabbitmq")

#: A body for several receivers is sent separately, once for all, if this saves more than `SPARED_BYTES`. It
#: must also have more than `WORTH_SHARING_BYTES`, since it costs one more message.
SPARED_BYTES = 256 << 10
WORTH_SHARING_BYTES = 16 << 10
#: The limit for the list of receivers in a message. All headers must fit into a frame of 128 KiB.
RECEIVERS_BYTES = 96 << 10
#: After this time in milliseconds, the broker drops a waiting service request. Its caller has failed by then.
SERVICE_EXPIRATION = "60000"
#: After an outage, the queues of others may be missing for a moment. A returned task or result is then sent
#: again after each of these pauses.
RESEND_PAUSES_S = (0.5, 1.0, 2.0, 4.0, 8.0)


class _Route(NamedTuple):
    """The route of chunks to some of their receivers."""

    exchange: str
    key: str
    #: the headers by which the broker routes them
    headers: Mapping[str, Any]
    #: see `Chunk.uses`
    uses: Mapping[str, int] | None = None
    #: see `Chunk.event`
    event: Mapping[str, Any] | None = None


@dataclass(eq=False)
class _Upload(Upload):
    """An upload, with the messages for which it is still needed."""

    transfer: str = field(default_factory=lambda: uuid.uuid4().hex)
    #: the actors that get its chunks
    receivers: Collection[str] = ()
    #: the ids of its messages, except for cancelled ones
    needed_by: set[str] = field(default_factory=set)


class Outbound:
    """The sender of an actor's messages. Thread-safe."""

    def __init__(
        self,
        name: str,
        publisher: Publisher,
        monitor: PresenceMonitor,
        ledger: Ledger,
        receiver: Receiver,
        consuming: Connection,
        uploads: Uploads,
        stop: StopDeadline,
    ) -> None:
        self._name = name
        self._publish = partial(publisher.publish, stop=stop)
        self._publisher = publisher
        self._monitor = monitor
        self._ledger = ledger
        self._receiver = receiver
        self._consuming = consuming
        self._uploads = uploads
        #: the size of each upload; only its sender and its messages keep it alive
        self._leaving = WeakKeyDictionary[Upload, int]()
        #: the uploads that a cancellation stops: by the id of a task, and by the request of a result
        self._cancellable = WeakValueDictionary[str | tuple[str, str], _Upload]()
        self._leaving_lock = threading.Lock()
        self._sent_tasks = SentTasks()
        self.inquiries = Inquiries(name, publisher, monitor, consuming, self._return)
        self.record_sign_of_life = monitor.record_sign_of_life
        self.record_speaker = monitor.record_speaker

    def send(self, envelopes: Sequence[Envelope], body: Body) -> None:
        """Send one body to several targets. All envelopes are of one kind."""
        nbytes, first = body.nbytes, envelopes[0]
        ahead = _goes_ahead(nbytes, len(envelopes), on_cluster=self._consuming.on_cluster)
        frame = b"" if ahead else body.to_frame()
        messages = [self._message(envelope, frame, ahead=ahead) for envelope in envelopes]
        expects_reply = wants_reply(first)
        if expects_reply:
            self._monitor.expect_replies(messages)
        if expects_reply or first.kind is Kind.TASK:
            for message in messages:
                self.inquiries.pending[message.headers["id"]] = message
            if not self.inquiries.has_timer:
                self._consuming.post(self.inquiries.set_timer)
        if first.kind is Kind.CANCEL:
            for envelope in envelopes:
                self._cancel_upload(envelope.id, envelope.id)
        if ahead:
            self._send_large(messages, body)
        else:
            self._publish(*messages)
        if first.kind is Kind.CANCEL:
            for envelope in envelopes:
                self._release(envelope.source, envelope.target, envelope.id)
        elif first.kind is Kind.RESULT:
            # After publishing: a repeated reply must not overtake this one.
            for message in messages:
                self._ledger.reply(_request_of(message), None if message.persistent else message)

    def publish(self, envelope: Envelope, body: Body, stamps: Stamps) -> None:
        """Send an event to all subscribers."""
        exchange = topology.event_exchange(envelope.source, envelope.channel)
        headers = headers_of(envelope) | stamp_headers(stamps)
        if body.nbytes <= WHOLE_BYTES:
            self._publish(Outgoing(exchange, "", headers, body.to_frame()))
            return
        upload = _Upload()
        reference = Reference(upload.transfer, frame_bytes(body), kept=True)
        route = _Route(exchange, "", stamp_headers(stamps), event=headers | reference.headers())
        self._uploads.begin(reference.transfer, Kept(self._name, exchange=exchange))
        self._upload(upload, body, reference, [route], [Outgoing(exchange, "", headers)])

    def requeue(self, task: Incoming, released: Any) -> None:
        """Append a copy of a task to its queue. ``released()`` is called when the broker has stored it."""
        key, headers, body = topology.call_key(task.envelope), dict(task.headers), task.to_frame()
        self._publish(Outgoing(topology.CALL, key, headers, body, persistent=True, on_confirm=released))

    def dead_letter(self, envelope: Envelope, frame: bytes, reason: str, released: Any) -> None:
        """Send a task to the dead-letter queue. ``released()`` is called when the broker has stored it."""
        headers, key = headers_of(envelope) | {"reason": reason}, topology.dead_key(self._name)
        self._publish(
            Outgoing(topology.CALL, key, headers, frame[:LARGEST_BYTES], persistent=True, on_confirm=released)
        )

    def fail(self, request: Envelope, text: str, remark: str = "") -> None:
        """Reply to a request with an error."""
        reply = Envelope(
            Kind.RESULT,
            request.id,
            request.target,
            request.source,
            request.channel,
            answer=Answer.FAILURE,
            key=remark,
        )
        self.send([reply], Codec().encode(Failure(FailureKind.FAILED, text, "", "").parts()))

    def tell_outcome(self, request: Envelope, remark: str = "") -> None:
        """Answer a caller that asks for the outcome of a request: with the reply, if it is kept."""
        outcome = self._ledger.outcome((request.source[0], request.id))
        if isinstance(outcome, Outgoing):
            self._publish(outcome)  # with the old id, so that the caller ignores a duplicate
        elif outcome is Outcome.REPLIED:
            text = f"{request.where} has run, but its reply was lost with the broker"
            self.fail(request, text, remark)
        elif outcome is Outcome.UNKNOWN:
            lost = "lost with the broker or with an earlier process"
            self.fail(request, f"the request for {request.where} was {lost} of {self._name}")

    def settle(self, reply: Envelope) -> bool:
        """Record that a request has its reply. Return false for one that only concerns the transport."""
        if reply.id == PROBE:
            self.inquiries.record_answer(reply.source[0])
            return False
        request = self.inquiries.pending.get(reply.id)
        is_verdict = reply.key in (GONE, NOT_SERVED)
        if request is None or request.envelope is None or request.envelope.target[0] != reply.source[0]:
            self._uploads.release(reply.source[0], reply.id)
            return not is_verdict
        if is_verdict and reply.id in self.inquiries.older_than_broker:
            self._return(request, Absence.EMPTY_BROKER)
            return False
        if reply.key == NOT_SERVED:
            self._return(request, Absence.NOT_BOUND)
            return False
        self._monitor.settle(self._name, reply.id)
        self._release(reply.target, reply.source, reply.id)
        return True

    def _release(self, source: Address, target: Address, request_id: str) -> None:
        """Drop the records of a message that its target no longer needs."""
        self.inquiries.pending.pop(request_id, None)
        self._uploads.release(target[0], request_id)
        if self._sent_tasks.by_roles:
            self._sent_tasks.remove((source, target), request_id)

    def ask_whether_connected(self, actor: str, take_answer: Callable[[bool], None]) -> None:
        """Ping an actor. The answer comes in the consuming connection's thread."""
        self._monitor.ask_for(actor)(callback=take_answer)

    def is_congested(self) -> bool:
        """Return true while the broker has yet to confirm as much as a sender may have in memory."""
        return self._publisher.is_full()

    def send_note(self, actor: str, note: Note) -> None:
        """Send a note about a large body to the process of an actor."""
        self._publish(note_to(actor, self._name, note))

    def _message(self, envelope: Envelope, frame: bytes, *, ahead: bool) -> Outgoing:
        """Return the message for an envelope. Tasks and replies survive a restart of the broker."""
        kind = envelope.kind
        persistent = kind is not Kind.SERVICE and kind is not Kind.CONTROL
        message = Outgoing(
            topology.CALL,
            topology.call_key(envelope),
            headers_of(envelope),
            frame,
            envelope,
            persistent,
            SERVICE_EXPIRATION if kind is Kind.SERVICE else None,
            on_unroutable=self._unroutable,
        )
        if kind is Kind.TASK:
            message.on_confirm = partial(self._tell_kept, message)
            self._sent_tasks.add((envelope.source, envelope.target), message)
        elif kind is Kind.SERVICE and self._sent_tasks.by_roles:
            self._sent_tasks.name_last_task((envelope.source, envelope.target), message)
        elif kind is Kind.RESULT:
            request = _request_of(message)
            task = self._ledger.held(request)
            if task is not None:
                task.replied = True
                if ahead and has_spare(task.message.headers):  # a cut must not bring its chunks again
                    self._consuming.post(task.acks.release, task.tags[1:])
                message.on_confirm = partial(self._consuming.post, self._ledger.finish, request)
            elif not ahead and len(frame) <= SMALL_REPLY_BYTES and self._ledger.is_running(request):
                message.persistent = False
        return message

    def _tell_kept(self, task: Outgoing) -> None:
        """Tell the actor that the broker has stored a task."""
        if not task.returned and task.envelope is not None:
            task.body = b""  # the message is remembered until its result
            self._receiver.kept(task.envelope)

    def _unroutable(self, message: Outgoing) -> None:
        """Handle a returned message, after the earlier ping of its target has been handled."""
        self._consuming.post(self._tell_unroutable, message)

    def _tell_unroutable(self, message: Outgoing) -> None:
        """Report a returned message to the actor, or send it again if its queue may be about to return."""
        assert message.envelope is not None
        kind = message.envelope.kind
        absence = Absence.NOT_BOUND if kind in (Kind.SERVICE, Kind.TASK) else Absence.NO_ACTOR
        may_resend = kind in (Kind.TASK, Kind.RESULT) and message.persistent and self._monitor.is_patient
        if message.refused:
            self._return(message, Absence.REFUSED)
        elif may_resend and message.returns < len(RESEND_PAUSES_S):
            self._consuming.after(RESEND_PAUSES_S[message.returns], partial(self._resend, message))
            message.returns += 1
        else:
            self._return(message, absence)

    def _resend(self, message: Outgoing) -> None:
        """Send a returned message again, unless it is a task that was cancelled or overtaken meanwhile."""
        envelope = message.envelope
        assert envelope is not None
        roles = envelope.source, envelope.target
        if envelope.kind is Kind.TASK and not self._sent_tasks.may_resend(roles, envelope.id):
            self._return(message, Absence.NOT_BOUND)
            return
        message.confirmed = False
        self._publish(message)

    def _return(self, message: Outgoing, absence: Absence) -> None:
        """Give a message back to the actor, unless it already knows that the target is offline."""
        envelope = message.envelope
        assert envelope is not None
        self._release(envelope.source, envelope.target, envelope.id)
        if wants_reply(envelope) and not self._monitor.settle(self._name, envelope.id):
            return
        self._receiver.returned(envelope, absence)
        if envelope.kind is Kind.RESULT:
            self._monitor.look_for(envelope.target[0])

    # large bodies

    def leaving(self) -> list[TransferProgress]:
        """Return the bodies whose chunks the broker has not all confirmed."""
        with self._leaving_lock:
            uploads = [
                upload.gauge.read(self._name, total)
                for upload, total in self._leaving.items()
                if not upload.is_withdrawn
            ]
        return [each for each in uploads if each.nbytes != each.total]

    def cancel_result(self, request: tuple[str, str]) -> None:
        """Stop the upload of a result, since its task is cancelled."""
        if self._cancel_upload(request, request[1]):
            self._uploads.release(*request)

    def complete_upload(self, task_id: str) -> None:
        """Let the upload of a task run to its end, even if the task is cancelled."""
        with self._leaving_lock:
            self._cancellable.pop(task_id, None)

    def _cancel_upload(self, key: str | tuple[str, str], message_id: str) -> bool:
        """Stop an upload unless another receiver needs it. Return false if the message has no upload."""
        with self._leaving_lock:
            upload = self._cancellable.pop(key, None)
            if upload is None:
                return False
            upload.needed_by.discard(message_id)
            if upload.needed_by:
                return True
        notes = [note_to(actor, self._name, Lost(upload.transfer)) for actor in upload.receivers]
        self._publisher.withdraw(upload, *notes)
        return True

    def _send_large(self, messages: Sequence[Outgoing], body: Body) -> None:
        """Send a body to the queues of its messages, and then the messages.

        For services, with `needs_sender`, and always on a cluster, the queues of the target processes are
        used instead.
        """
        envelopes = [message.envelope for message in messages if message.envelope is not None]
        kind = envelopes[0].kind
        needs_sender = envelopes[0].needs_sender or self._consuming.on_cluster
        receivers = Counter(envelope.target[0] for envelope in envelopes)
        if kind is Kind.SERVICE or needs_sender:
            uses = receivers
            keys = [topology.process_key(actor) for actor in uses]
        else:
            uses, keys = Counter(), [message.key for message in messages]
        routes = []
        for some in _slices(keys):
            key, *others = keys[some]
            headers = {"BCC": others} if others else {}
            routes.append(_Route(topology.CALL, key, headers, dict(list(uses.items())[some])))
        is_fast = body.nbytes > FAST_FROM_BYTES and self._uploads.are_fast(receivers)
        upload = _Upload(receivers=receivers, needed_by={envelope.id for envelope in envelopes})
        reference = Reference(
            upload.transfer,
            frame_bytes(body),
            kept=needs_sender or (kind is Kind.SERVICE and body.nbytes > WHOLE_BYTES),
            spare=kind is Kind.TASK and not needs_sender,
        )
        if reference.kept or reference.spare:
            open_ = {(envelope.target[0], envelope.id) for envelope in envelopes}
            kept = Kept(self._name, receivers, open_, is_task=kind is Kind.TASK, is_fast=is_fast)
            self._uploads.begin(reference.transfer, kept)
        self._allow_cancellation(upload, envelopes)
        self._upload(upload, body, reference, routes, messages, is_fast=is_fast)

    def _allow_cancellation(self, upload: _Upload, envelopes: Sequence[Envelope]) -> None:
        """Record the upload of tasks or of a result, so that their cancellation finds it."""
        for envelope in envelopes:
            if envelope.kind is Kind.TASK:
                with self._leaving_lock:
                    self._cancellable[envelope.id] = upload
            elif envelope.kind is Kind.RESULT:
                request = (envelope.target[0], envelope.id)
                with self._leaving_lock:
                    self._cancellable[request] = upload
                if self._ledger.has_arrived(request) and self._ledger.held(request) is None:
                    self.cancel_result(request)  # the cancellation came while the result was encoded

    def _upload(
        self,
        upload: Upload,
        body: Body,
        reference: Reference,
        routes: Sequence[_Route],
        messages: Sequence[Outgoing],
        *,
        is_fast: bool = False,
    ) -> None:
        """Send a body in chunks, and then its messages. A copy is made last, so that nobody waits for it."""
        deadline, gauge = Deadline(), upload.gauge
        total = len(routes) * reference.size
        persistent = messages[0].persistent and not reference.kept
        with self._leaving_lock:
            self._leaving[upload] = total
        for chunk, content in split(body, reference.transfer, is_fast=is_fast):
            if upload.is_withdrawn:
                return
            deadline.report(logger, "%s is sending: %s", self._name, gauge.read(self._name, total).describe())
            for route in routes:
                routed = chunk._replace(
                    kept=reference.kept, spare=reference.spare, uses=route.uses, event=route.event
                )
                headers = {**routed.headers(self._name), **route.headers}
                self._publish(
                    Outgoing(
                        route.exchange, route.key, headers, content, persistent=persistent, upload=upload
                    )
                )
        for message in messages:
            message.headers |= reference.headers()
            message.upload = upload
        self._publish(*messages)
        for envelope in (message.envelope for message in messages):
            if envelope is not None and envelope.kind is Kind.TASK:
                self._sent_tasks.record_upload((envelope.source, envelope.target), envelope.id)
        self._uploads.keep(reference.transfer, body)


def _request_of(message: Outgoing) -> tuple[str, str]:
    """Return the request that a result answers, as the ledger knows it."""
    assert message.envelope is not None
    return message.envelope.target[0], message.envelope.id


def _goes_ahead(nbytes: int, receivers: int, *, on_cluster: bool) -> bool:
    # A cluster replicates whole messages, but its chunks need their sender.
    whole_bytes = LARGEST_BYTES if on_cluster else WHOLE_BYTES
    spared = nbytes * (receivers - 1)
    return nbytes > whole_bytes or (nbytes > WORTH_SHARING_BYTES and spared > SPARED_BYTES)


def _slices(keys: Sequence[str]) -> Iterator[slice]:
    """Divide the keys into slices that fit into the headers of one message."""
    start, nbytes = 0, 0
    for index, key in enumerate(keys):
        nbytes += 2 * len(key) + 16
        if nbytes > RECEIVERS_BYTES:
            yield slice(start, index)
            start, nbytes = index, 2 * len(key) + 16
    yield slice(start, len(keys))
