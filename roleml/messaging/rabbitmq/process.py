"""The objects that the actors of a process share: two connections, and the queue for events and presence.

One connection publishes, the other consumes. So a broker that does not accept messages can still deliver
them, and receive acknowledgements. Actors with the same broker URL share the connections. With its own broker
user, an actor has its own connections.
"""

from __future__ import annotations

import logging
import sys
import threading
import uuid
from collections.abc import Mapping
from functools import partial
from typing import Any

import pika
import pika.channel
import pika.exceptions

from roleml.messaging.codec import Body
from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.exceptions import DecodeError, MsgConnectionError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.bindings import Bindings, Subscriptions
from roleml.messaging.rabbitmq.chunks import FAST_CHUNK_BYTES, STALLED_S, WHOLE_BYTES, Chunks, note_to
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.errors import OWN_ERROR
from roleml.messaging.rabbitmq.exchanges import DeletedExchanges
from roleml.messaging.rabbitmq.headers import MalformedError, wrong_type
from roleml.messaging.rabbitmq.large_bodies import (
    Arrived,
    Check,
    Chunk,
    Lost,
    Note,
    Receiving,
    Resend,
    Sending,
    Speed,
    has_transfer,
    is_kept,
    note_in,
    without_reference,
)
from roleml.messaging.rabbitmq.large_events import LargeEvents
from roleml.messaging.rabbitmq.operations import Channels, Operations
from roleml.messaging.rabbitmq.prefetch import Consumers
from roleml.messaging.rabbitmq.presence import UNSENT, LastWills, PresenceMonitor
from roleml.messaging.rabbitmq.publisher import Outgoing, Publisher
from roleml.messaging.rabbitmq.redeliveries import LARGEST_WINDOW, Acks, Line, Recent
from roleml.messaging.rabbitmq.steps import Steps, at_once, together
from roleml.messaging.rabbitmq.trials import Trials
from roleml.messaging.rabbitmq.uploads import Uploads
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.messaging.rabbitmq.validation import Delivery, Incoming, Validator
from roleml.messaging.transport import Absence, Presence, Receiver
from roleml.shared.allocator import reuse_freed_memory
from roleml.shared.deadline import StopDeadline
from roleml.shared.forks import call_in_forks, renew_locks

logger = logging.getLogger("roleml.messaging.rabbitmq")

#: The interval of checks on a cluster that the node still stores messages. It may fail two of them.
CHECK_S = 10.0
#: The channels that each consuming connection needs: for events, wills, the first actor, and two sequences.
FIRST_CHANNELS = 5


class Nobody:
    """A receiver that ignores everything. It replaces an actor that is leaving."""

    def deliver(self, envelope: Envelope, body: Body) -> None: ...
    def returned(self, envelope: Envelope, absence: Absence) -> None: ...
    def kept(self, envelope: Envelope) -> None: ...
    def presence(self, actor: str, state: Presence) -> None: ...


class Process:
    """All that the actors of this process share."""

    def __init__(self, url: BrokerURL, first: str, skip: int = 0) -> None:
        """``first`` is the first actor. The names of connections and queues contain it.

        ``skip`` hosts are tried last.
        """
        self._first = first
        self._boot = uuid.uuid4().hex[:8]
        self.receivers: dict[str, Receiver] = {}
        #: actor -> its incarnation
        self.boots: dict[str, str] = {}
        self.publishing = Connection(url, "publish", first, skip)
        self.consuming = Connection(url, "consume", first, skip)
        self.publisher = Publisher(self.publishing, self._boot, url.user)
        self.monitor = PresenceMonitor(self.publisher, self.consuming, self.receivers, self.boots)
        self.channels = Channels(self.consuming)
        self.operations = Operations(self.channels, "this process")
        self.operations.owner = self
        is_provisioned = url.identity_of(first) is not None
        self.bindings = Bindings(self.operations, is_provisioned=is_provisioned)
        self.exchanges = DeletedExchanges(
            self.operations, url.user, self.boots, is_provisioned=is_provisioned
        )
        self.publisher.on_missing_exchange = partial(self.consuming.post, self.exchanges.declare_again)
        self.subscriptions = Subscriptions(self.bindings, self.receivers)
        self.wills = LastWills(self.consuming, url.user, self.boots)
        #: bodies of large events and service requests
        self.chunks = Chunks(self.receivers)
        #: large bodies that receivers may request again
        self.uploads = Uploads(self.publisher, self.consuming)
        self.validator = Validator(first, identity=url.identity_of(first))
        # below: only in the consuming connection's thread
        self.queue = ""
        #: actor -> the number of messages in its inbox, if that was just declared with the process's queues
        self.declared_inboxes: dict[str, int] = {}
        self.line = Line()
        self.trials = Trials(self.consuming)
        self._large_events = LargeEvents(self.chunks, self.subscriptions, self.consuming, self._send_check)
        #: those of the actors
        self._members: list[Operations] = []
        #: (source, channel) -> process and number of the last event
        self._last_events = Recent()
        self._watches_chunks = False
        #: number of unanswered checks of the node
        self._unanswered = 0
        #: the publisher's confirmed bytes at the last check
        self._uploaded = 0

    def start(self) -> None:
        """Connect. Raises ``MsgConnectionError``."""
        reuse_freed_memory(2 * FAST_CHUNK_BYTES)  # otherwise, pika's copies of each chunk cause page faults
        self.consuming.begin_connecting(self)
        try:
            self.publishing.start(self.publisher)
            self.consuming.wait_until_connected()
            self.operations.wait_for_queues()
        except MsgConnectionError:
            now = StopDeadline()
            now.shorten(0.0)
            self.stop(now)
            raise

    def stop(self, stop: StopDeadline, *, announced: bool = True) -> None:
        """Disconnect. Unless the end of the actors was ``announced``, the broker publishes their wills."""
        if announced:
            self.consuming.post(self.wills.delete)
            self.consuming.begin_closing()
        self.publisher.stop()
        self.publishing.stop(stop)
        self.consuming.stop(stop)

    def silence(self, name: str, stop: StopDeadline) -> None:
        """Stop reporting events and presence to an actor that is leaving."""
        self.receivers[name] = Nobody()
        self.subscriptions.forget(name)
        self.monitor.forget(name)
        if len(self.receivers) > 1:  # otherwise, the queue is deleted with the connection
            self.bindings.forget(name, stop)

    # in the consuming connection's thread

    def connected(self) -> None:
        self.channels.open_ahead(FIRST_CHANNELS)
        self.operations.connected()

    def disconnected(self) -> None:
        self.line.record_loss()
        self.operations.disconnected()

    def attach(self, member: Operations) -> None:
        """Declare the queues of an actor, each time after those of the process."""
        self._members.append(member)
        if self.operations.ready:
            member.connected()

    def detach(self, member: Operations) -> None:
        if member in self._members:
            self._members.remove(member)

    def make_queues(self, admin: pika.channel.Channel) -> Steps:
        name, connection = self._first, self.consuming.id
        self.queue, wills = topology.process_queue(name, connection), topology.wills_queue(name, connection)
        events, held = yield at_once(self.operations.open_channel, self.operations.open_channel)
        arguments = topology.labelled(topology.process_arguments(), self.consuming.label)
        declare = partial(admin.queue_declare, self.queue, exclusive=True, arguments=arguments)
        acks, tag = Acks(self.consuming, events), topology.labelled_tag("process", self.consuming.label)
        consumers = Consumers(events, acks, self.line, self.operations, LARGEST_WINDOW)
        take = consumers.prepare(self.queue, tag, partial(self._take, acks), has_window=True, may_shrink=True)
        missing_exchange, _ = yield at_once(
            self.channels.aside(topology.check_shared_exchanges),
            together(declare, self.wills.declare(admin, wills)),
        )
        if missing_exchange is not None:
            yield from self.exchanges.declare_shared(admin)
        yield from self.bindings.restore(admin, self.queue)
        yield at_once(
            self.wills.consume(admin, held),
            partial(events.basic_consume, self.queue, take, consumer_tag=tag),
            self.channels.aside(self._finish_queues),
        )

    def _finish_queues(self, admin: pika.channel.Channel) -> Steps:
        """Do what the broker may refuse: listen for notices, and save the first actor a round trip.

        If this fails, the actor declares its inbox, and learns why.
        """
        self.exchanges.listen(admin, self.queue)
        if not self.operations.again and not self.consuming.on_cluster:  # there, it first takes its name
            self.declared_inboxes[self._first] = yield from topology.declare_inbox(
                admin, self._first, on_cluster=False, label=self.consuming.label
            )
        else:  # a refusal must arrive before another sequence gets this channel
            yield partial(admin.queue_declare, self.queue, passive=True)

    def queues_ready(self) -> None:
        for member in self._members:
            member.connected()
        if self.operations.again:
            self.monitor.connected_again()
        elif self.consuming.on_cluster:
            self.monitor.keep_watch()
            self.consuming.after(CHECK_S, self._check_node)

    def queues_lost(self) -> None:
        self.declared_inboxes.clear()
        self.monitor.disconnected()
        self.bindings.disconnected()
        self.chunks.reconnected()
        for event in self.chunks.announced_events():
            self._large_events.deliver(event)
        for member in self._members:
            member.disconnected()

    def _check_node(self) -> None:
        """Leave a node that was cut off from its cluster. It keeps connections, but stores no messages."""
        before, self._uploaded = self._uploaded, self.publisher.confirmed_bytes
        uploading = before != self._uploaded  # on a slow line, the ping waits behind the chunks
        if not self.publishing.is_open or self.publishing.blocked or uploading:
            self._unanswered = 0
        elif self._unanswered > 1:
            self._unanswered = 0
            self.publishing.post(self.publishing.leave_host)
            self.consuming.leave_host()
        for actor in list(self.boots)[:1]:
            self._unanswered += 1
            ping = Outgoing(topology.CALL, topology.inbox_key(actor), {"kind": "ping"})
            ping.on_confirm = self._node_answers
            self.publisher.publish(ping)
        self.consuming.after(CHECK_S, self._check_node)

    def _node_answers(self) -> None:
        self._unanswered = 0

    def _take(self, acks: Acks, _: Any, method: Any, properties: Any, body: bytes) -> None:
        """Handle an event, an announcement, a ping, or a chunk of a large event or service request."""
        headers = properties.headers or {}
        kind, message_id = headers.get("kind"), properties.message_id
        if kind != "ping":  # a ping only has to reach the queue
            delivery = Delivery(method.exchange, method.routing_key, properties.user_id, headers, len(body))
            try:
                envelope = self.validator.check(delivery)
                if kind == "presence":
                    self._take_presence(headers)
                elif envelope is None:
                    source = headers["from"].partition("/")[0]
                    self.monitor.record_sign_of_life(source)
                    if body or has_transfer(headers):  # a note has no body
                        self._take_chunk(source, delivery, body)
                    else:
                        self._take_note(source, note_in(headers))
                elif message_id is None or self._is_next(envelope, message_id):
                    self._take_event(Incoming(envelope, headers, body))
            except (MalformedError, DecodeError) as e:
                if self.validator.reject(e, properties.user_id):
                    text = (
                        "rejected an event or a chunk from broker user %s: %s; similar ones are only counted"
                    )
                    logger.error(text, properties.user_id, e)
            except Exception:  # pika would drop the connection, which all actors of the process use
                logger.exception("%s while handling a message from %s", OWN_ERROR, headers.get("from"))
        elif method.routing_key == topology.REBIND_KEY:
            self.consuming.post(self.exchanges.bind_again, headers)
        acks.done(method.delivery_tag)
        if len(body) >= WHOLE_BYTES:
            acks.flush()  # acknowledged only after it was handled

    def _is_next(self, envelope: Envelope, message_id: str) -> bool:
        """Return false for a duplicate of an event, and for one that is older than the last of its channel.

        After a lost connection, the source sends unconfirmed events again, with the same ids.
        """
        process, _, number = message_id.rpartition("-")
        if not number.isdecimal():
            return True
        key = ("/".join(envelope.source), envelope.channel)
        last_process, last = self._last_events.get(key, ("", 0))
        if process == last_process and int(number) <= last:
            return False
        self._last_events.record(key, (process, int(number)))
        return True

    def _take_event(self, event: Incoming) -> None:
        envelope, headers, frame = event
        lacks_body = has_transfer(headers)
        if lacks_body and not is_kept(headers):
            frame = self.chunks.take_complete(envelope.source[0], headers).data.frame()
            event = Incoming(envelope, without_reference(headers), frame)
            lacks_body = False
        if lacks_body or envelope.source[0] in self._large_events.waiting:
            self._large_events.deliver(event)
        else:
            self.subscriptions.deliver(envelope, headers, event.to_body())

    def _take_presence(self, headers: Mapping[str, Any]) -> None:
        actor, state, boot = (headers.get(key) for key in ("actor", "state", "boot"))
        if not isinstance(actor, str) or not isinstance(boot, str):
            error = wrong_type(headers, actor=str, boot=str)
            raise MalformedError(f"an announcement has no actor or no boot id: {error}") from error
        if state in ("ready", "back"):
            self.bindings.retry(actor, is_back=state == "back")
        self.monitor.heard(actor, str(state), boot, has_unsent=UNSENT in headers)

    def _take_note(self, source: str, note: Note | None) -> None:
        match note:
            case Check(transfer, owner, size) if source in self.receivers:
                request = self.chunks.check_complete(owner, transfer, size)
                if request is not None:
                    self.publisher.publish(note_to(owner, source, request))
            case Resend():
                self.uploads.send_again(source, note)
            case Sending(transfer):
                self.chunks.prolong(source, transfer)
            case Receiving():
                self.uploads.prolong(source)
            case Speed(is_fast):
                self.uploads.record_speed(source, is_fast=is_fast)
            case Lost(transfer):
                text = f"{source} no longer has the body, or the broker refuses it: see 'roleml doctor'"
                self.chunks.fail(source, transfer, text)
            case Arrived(request_id):
                self.uploads.release(source, request_id)

    def _send_check(self, check: Check) -> None:
        for actor in list(self.boots)[:1]:
            self.publisher.publish(note_to(actor, actor, check))

    def _take_chunk(self, source: str, delivery: Delivery, body: bytes) -> None:
        self.line.record_chunk(len(body))
        if not self._watches_chunks:
            self._watches_chunks = True
            self.consuming.after(STALLED_S / 4, self._review_chunks)
        transfer = self.chunks.add(source, delivery.headers, body)
        transfer.event = transfer.event or self._announced_event(delivery)
        transfer.changed()

    def _announced_event(self, delivery: Delivery) -> Incoming | None:
        """Return the event whose headers are in a chunk, after the same checks as for the event itself."""
        chunk = Chunk.of(delivery.headers)
        if chunk is None or chunk.event is None:
            return None
        envelope = self.validator.check(delivery._replace(headers=chunk.event))
        if envelope is None or envelope.kind is not Kind.EVENT:
            raise MalformedError("a chunk announces something other than an event")
        return Incoming(envelope, chunk.event, b"")

    def _review_chunks(self) -> None:
        """Drop stalled transfers, and ask the senders of the others to go on keeping their bodies."""
        self.chunks.drop_stalled(STALLED_S)
        for owner in self.chunks.keepers():
            for actor in list(self.boots):
                self.publisher.publish(note_to(owner, actor, Receiving(owner)))
        self._watches_chunks = len(self.chunks) > 0
        if self._watches_chunks:
            self.consuming.after(STALLED_S / 4, self._review_chunks)


_processes: dict[str, Process] = {}
_lock = threading.Lock()
#: held while an actor connects, for which leaving actors must not wait
_joining = threading.Lock()
call_in_forks(lambda: renew_locks(sys.modules[__name__]))
call_in_forks(_processes.clear)


def process_of(url: str) -> Process:
    """Return the `Process` of the connected actors with this URL. Raises ``KeyError`` if there are none."""
    return _processes[url]


def join(url: str, parsed: BrokerURL, name: str, receiver: Receiver, incarnation: str) -> Process:
    """Add an actor to the `Process` for its URL, which is created for the first one.

    Raises:
        MsgConnectionError: the broker cannot be reached, or refuses, or the name is in use.
    """
    with _joining:
        with _lock:
            if url in _processes:
                return _add(_processes[url], parsed, name, receiver, incarnation)
        process = _connect(parsed, name)
        with _lock:
            _processes[url] = process
            return _add(process, parsed, name, receiver, incarnation)


def _connect(url: BrokerURL, first: str, skip: int = 0) -> Process:
    """Start a `Process`. A node that is cut off from its cluster may accept the login, but nothing else."""
    process = Process(url, first, skip)
    try:
        process.start()
    except MsgConnectionError as e:
        logged_in = bool(process.publishing.id)  # otherwise, all hosts were tried
        if not logged_in or skip + 1 == len(url.hosts):
            raise
        logger.warning("%s; trying another host of %s", e, url)
        return _connect(url, first, skip + 1)
    return process


def _add(process: Process, url: BrokerURL, name: str, receiver: Receiver, incarnation: str) -> Process:
    if name in process.receivers:
        raise MsgConnectionError(
            f"an actor named {name!r} is already connected to {url} in this process; "
            "stop() that one first, or give this one another name"
        )
    process.boots[name] = incarnation
    process.receivers[name] = receiver
    return process


def leave(url: str, name: str, stop: StopDeadline, *, announced: bool = True) -> None:
    """Remove an actor. The last one closes the connections."""
    with _lock:
        process = _processes[url]
        process.receivers.pop(name, None)
        process.boots.pop(name, None)
        if process.receivers:
            return
        del _processes[url]
    process.stop(stop, announced=announced)
