"""The queues of an actor. They are declared and consumed, again after each reconnection.

The required queues and bindings are stored as data. Each change is applied at once, and all of them again on
each new connection.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import pika
import pika.channel
import pika.exceptions

from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.errors import (
    NOT_FOUND,
    PRECONDITION_FAILED,
    is_missing_queue,
    name_taken,
    reply_code,
)
from roleml.messaging.rabbitmq.inbound import Inbound
from roleml.messaging.rabbitmq.inquiries import Inquiries
from roleml.messaging.rabbitmq.operations import Operations
from roleml.messaging.rabbitmq.prefetch import Consumers, Schedule, Take
from roleml.messaging.rabbitmq.process import Process
from roleml.messaging.rabbitmq.redeliveries import Acks
from roleml.messaging.rabbitmq.steps import Steps, at_once, consume, delete_unused, one, together
from roleml.messaging.rabbitmq.topology import OWN_ENDPOINT, Endpoint
from roleml.shared.deadline import StopDeadline

logger = logging.getLogger("roleml.messaging.rabbitmq")

_NOTHING = Endpoint()
#: The maximum prefetch count of AMQP.
MOST_HELD = 65_535
#: The interval of checks whether a window may grow again.
CATCH_UP_CHECK_S = 0.1
#: The shortest time between two renewals of an actor's bindings.
REBIND_PAUSE_S = 1.0


class Consumer:
    """The consumer of an actor's inbox and of the queues of its roles, with its own channel.

    The consumer of the inbox is exclusive, so it is the lock on the actor's name. On a cluster, where it
    would not be, the actor has an exchange for that.
    """

    def __init__(
        self,
        name: str,
        process: Process,
        inbound: Inbound,
        inquiries: Inquiries,
        operations: Operations,
        stop: StopDeadline,
    ) -> None:
        self._stop = stop
        self._name = name
        self._process = process
        self._connection = process.consuming
        self._inbound = inbound
        self._operations = operations
        self._inquiries = inquiries
        operations.owner = inbound.lost_requests.queues = self
        inbound.orphans.check_drained = inbound.tasks.check_drained = self._check_queue_drained
        inquiries.on_silence = self.bind_again
        self._lock = threading.Lock()
        self._endpoints: dict[str, Endpoint] = {}
        self._open: set[str] = set()
        #: removed roles whose queues for tasks still exist, because there was no connection
        self._removed: dict[str, Endpoint] = {}
        #: by open role: the kinds of channels that it lacks, but whose queues its earlier code may have left
        self._outdated: dict[str, list[Kind]] = {}
        #: true from the start of the actor's roles until they stop
        self.is_in_service = False
        self._events: set[tuple[str, str]] = set()
        #: whether tasks for the actor itself may remain in its inbox after it has left
        self._has_own_tasks = False
        # only for the connection's thread
        self._channel: Any = None
        self._acks: Acks
        self._consumers: Consumers
        self._next_rebind_s = 0.0
        #: the id of the connection on which the queues were last ready
        self._ready_on = ""

    # any thread

    @property
    def ready(self) -> bool:
        """True while the queues are consumed."""
        return self._operations.ready

    def start(self) -> None:
        """Take the actor's name and its inbox. Raises ``MsgConnectionError``."""
        self._connection.post(self._process.attach, self._operations)
        self._operations.wait_for_queues()

    def bind(self, name: str, endpoint: Endpoint) -> None:
        """Accept requests for the channels of a role."""
        with self._lock:
            old = self._endpoints.get(name, _NOTHING)
            self._endpoints[name] = endpoint
        self._operations.run(lambda admin: self._bind(admin, name, endpoint, old), self._stop)

    def open(self, name: str) -> None:
        """Start receiving the tasks of a role."""
        with self._lock:
            endpoint = None if name in self._open else self._endpoints.get(name)
            self._open.add(name)
        if endpoint is None:
            return
        if endpoint.tasks:
            if name != OWN_ENDPOINT:  # immediately, since the operation may wait for others
                _, tag = self._queue_and_tag(name, Kind.TASK)
                self._connection.post(self._inbound.early_requests.open, name, tag)
            self._operations.run(lambda admin: self._consume_tasks(admin, name), self._stop)
        lacking = [kind for kind in (Kind.SERVICE, Kind.TASK) if not endpoint.channels_of(kind)]
        if lacking and name != OWN_ENDPOINT:  # the role's start need not wait for this
            self._outdated[name] = lacking
            self._operations.begin(partial(self._retire_queues, name=name), lambda _: None, repeat=False)

    def unbind(self, name: str, *, keep_tasks: bool) -> None:
        """Stop accepting requests for a role, and delete its event channels."""
        with self._lock:
            was_open = name in self._open
            self._open.discard(name)
            self._outdated.pop(name, None)
            if keep_tasks:
                self.is_in_service = False
            endpoint = self._endpoints.pop(name, None)
            if (
                endpoint is not None
                and endpoint.tasks
                and was_open
                and not keep_tasks
                and name != OWN_ENDPOINT
            ):
                self._removed[name] = Endpoint(tasks=endpoint.tasks)
        if endpoint is not None:
            self._operations.run_if_ready(
                lambda admin: self._unbind(admin, name, endpoint, keep_tasks=keep_tasks, was_open=was_open),
                self._stop,
            )

    def offer(self, name: str, channel: str) -> None:
        """Declare the exchanges of an event channel, once."""
        if (name, channel) not in self._events:
            self._operations.run_out_of_turn(topology.declare_event((self._name, name), channel), self._stop)
            with self._lock:
                self._events.add((name, channel))
            self._process.exchanges.add_event((self._name, name), channel)

    def has_events(self, name: str) -> bool:
        with self._lock:
            return any(role == name for role, _ in self._events)

    def leave(self) -> None:
        """Stop receiving. The actor keeps its name."""
        self._operations.leaving = True
        self._operations.run_if_ready(self._leave, self._stop)

    def release_name(self) -> None:
        """Release the inbox, and with it the actor's name. The next process gets the tasks in it.

        The channel remains open for pending acknowledgements.
        """
        self._operations.run_if_ready(self._release_inbox, self._stop)

    def stop(self) -> None:
        """Close the channel."""
        stopped = threading.Event()

        def stop() -> None:
            self._process.detach(self._operations)
            self._process.exchanges.remove_events(self._name)
            self._inquiries.pending.clear()
            if self._channel is not None:
                self._acks.flush()
            self._operations.disconnected()
            stopped.set()

        self._operations.stop(stop)
        if self._operations.ready:
            self._connection.wait(stopped, self._stop)

    # in the connection's thread

    def make_queues(self, admin: pika.channel.Channel) -> Steps:
        """Declare and consume the queues. Those of the process must be ready."""
        me, again = self._name, self._operations.again
        channel, _ = yield at_once(self._operations.open_channel, self._look_for_inbox)
        self._channel = channel
        self._acks = Acks(self._connection, channel, first=not again)
        self._inbound.reconnected()
        with self._lock:
            endpoints, opened, events = dict(self._endpoints), set(self._open), set(self._events)
        on_cluster = self._connection.on_cluster
        # The default of replicated queues is at most 2,000 unacknowledged messages.
        widest = MOST_HELD if on_cluster else 0
        self._consumers = Consumers(channel, self._acks, self._process.line, self._operations, widest)
        inbox, tag = self._queue_and_tag(OWN_ENDPOINT, Kind.TASK)
        has_window = self._process.line.is_unsteady
        take = self._prepare(inbox, tag, has_window=has_window)
        if on_cluster:
            yield from self._take_name(admin, again=again)
        number = self._process.declared_inboxes.pop(me, None)
        if number is None:
            number = yield from topology.declare_inbox(
                admin,
                me,
                on_cluster=on_cluster,
                old=self._operations.old_queues,
                label=self._connection.label,
            )
        if has_window and not on_cluster:  # its consumers are not exclusive, but keep an exclusive one out
            declared = yield partial(admin.queue_declare, inbox, passive=True)
            if declared.method.consumer_count:
                raise name_taken(me)
        self._inbound.tasks.expect(tag, number, is_open=OWN_ENDPOINT in opened)
        yield from consume(channel, inbox, take, exclusive=not has_window, consumer_tag=tag)
        # A broker without free memory does not answer after this message, so the next step fails with the
        # reason.
        self._process.wills.write(me)
        yield from topology.bind_process(admin, me, self._process.queue, on_cluster=on_cluster)
        for name, event in events:
            yield from topology.declare_event((me, name), event)(admin)
        for name, endpoint in endpoints.items():
            yield from self._bind(admin, name, endpoint, _NOTHING)
            if endpoint.tasks and name in opened:
                yield from self._consume_tasks(admin, name)
            yield from self._retire_queues(admin, name)
        for name, endpoint in self._removed.copy().items():
            if name not in endpoints:
                yield from self._drain(admin, name, endpoint)
        if again:
            yield from self._verify(admin, endpoints, opened)

    def _look_for_inbox(self, *, callback: Callable[[None], Any]) -> None:
        """Find out whether the broker has lost its data during an outage. This is a step."""

        def take_answer(error: BaseException | None) -> None:
            if reply_code(error) == NOT_FOUND:
                self._inquiries.record_empty_broker()
            callback(None)

        if self._inquiries.pending and self._ready_on not in ("", self._connection.id):
            look = one("queue_declare", topology.inbox_queue(self._name), passive=True)
            self._operations.channels.aside(look)(callback=take_answer)
        else:
            callback(None)

    def _drain(self, admin: pika.channel.Channel, name: str, endpoint: Endpoint) -> Steps:
        """Empty the queue of a removed role, whose tasks a later role of that name must not run.

        Finished tasks are acknowledged, and the others are refused. Deleting the queue would leave their
        callers waiting.
        """
        yield from self._bind(admin, name, endpoint, _NOTHING)  # the queue may have expired
        yield from self._bind(admin, name, _NOTHING, endpoint)
        yield from self._consume_tasks(admin, name)

    def _retire_queues(self, admin: pika.channel.Channel, name: str) -> Steps:
        """Delete the queues that earlier code of a role has left, so that the broker returns their requests.

        One with requests is consumed instead, and the role refuses them. A later process deletes it.
        """
        kinds = self._outdated.get(name, [])
        for kind in tuple(kinds):
            queue, tag = self._queue_and_tag(name, kind)
            if self._consumes(tag) or self._endpoints.get(name, _NOTHING).channels_of(kind):
                continue
            # The broker logs no error for the conditional deletion of a missing queue. But for a replicated
            # queue, it closes the connection, so the attempt after a reconnection has no condition.
            is_classic = not self._connection.on_cluster and self.ready
            delete = one("queue_delete", queue, if_empty=True) if is_classic else delete_unused(queue)
            error = yield self._operations.channels.aside(delete)
            if self._outdated.get(name) is not kinds:  # the role has ended meanwhile
                return
            if error is None or is_missing_queue(error):
                kinds.remove(kind)
            elif isinstance(error, MsgConnectionError) or reply_code(error) == PRECONDITION_FAILED:
                consume_queue = self._consume_tasks if kind is Kind.TASK else self._consume_services
                yield from consume_queue(admin, name)

    def _take_name(self, admin: pika.channel.Channel, *, again: bool) -> Steps:
        """Lock the actor's name, unless another process has it. Raises ``MsgConnectionError``."""
        me = self._name
        take = topology.take_name(me, self._process.boots[me])
        refusal = yield self._operations.channels.aside(take)
        if refusal is None and not again:
            return
        if refusal is not None:
            if reply_code(refusal) != PRECONDITION_FAILED:
                raise refusal
            if (yield self._process.monitor.ask_for(me)):
                raise name_taken(me)
        # It is from an earlier process. Its bindings may refer to a queue that was lost with its node.
        yield partial(admin.exchange_delete, topology.name_exchange(me))
        yield from take(admin)

    def _verify(self, admin: pika.channel.Channel, endpoints: dict[str, Endpoint], opened: set[str]) -> Steps:
        """Check after a reconnection that the broker has a consumer for each queue."""
        queues = {topology.inbox_queue(self._name)}
        for name, endpoint in endpoints.items():
            if endpoint.services:
                queues.add(topology.request_queue(self._name, name, Kind.SERVICE))
            if endpoint.tasks and name in opened:
                queues.add(topology.request_queue(self._name, name, Kind.TASK))
        for queue in queues:
            answer = yield partial(admin.queue_declare, queue, passive=True)
            if not answer.method.consumer_count:
                raise MsgConnectionError(f"the broker has no consumer for {queue}")

    def queues_ready(self) -> None:
        self._ready_on = self._connection.id
        self._inquiries.restart()
        if self._operations.again and not self._operations.leaving:
            self._process.monitor.returned(self._name)

    def queues_lost(self) -> None: ...

    # see `lost_requests.Queues`

    def serves(self, request: Envelope) -> bool:
        endpoint = self._endpoints.get(request.target[1], _NOTHING)
        return request.kind is Kind.CONTROL or request.channel in endpoint.channels_of(request.kind)

    def lacks_role(self, request: Envelope) -> bool:
        is_for_role = request.kind is not Kind.CONTROL and request.target[1] != OWN_ENDPOINT
        return self.is_in_service and is_for_role and request.target[1] not in self._endpoints

    def delete_services(self, request: Envelope, take_answer: Callable[[bool], None]) -> None:
        is_deleted = False

        def delete(admin: pika.channel.Channel) -> Steps:
            nonlocal is_deleted
            if self.lacks_role(request):
                yield partial(admin.queue_delete, topology.queue_of(request))
                is_deleted = True

        self._operations.begin(delete, lambda _: take_answer(is_deleted), repeat=False)

    def check_drained(self, request: Envelope, take_answer: Callable[[bool], None]) -> None:
        role = OWN_ENDPOINT if request.kind is Kind.CONTROL else request.target[1]
        self._check_drained(*self._queue_and_tag(role, request.kind), take_answer)

    def _check_queue_drained(self, tag: str, take_answer: Callable[[bool], None]) -> None:
        queue = self._consumers.queue_of(tag)
        if queue is not None:
            self._check_drained(queue, tag, take_answer)

    def _check_drained(self, queue: str, tag: str, take_answer: Callable[[bool], None]) -> None:
        consumers, is_drained = self._consumers, False

        def look(admin: pika.channel.Channel) -> Steps:
            nonlocal is_drained
            found = (yield partial(admin.queue_declare, queue, passive=True)).method
            if self._connection.on_cluster and not found.consumer_count:
                return  # a replicated queue that is too busy to count reports only zeros
            # A further consumer is that of a lost connection, and may hold the request.
            if not found.message_count and found.consumer_count == int(consumers.consumes(tag)):
                yield consumers.await_deliveries
                is_drained = True

        def conclude(error: BaseException | None) -> None:
            is_undisturbed = self.ready and consumers is self._consumers and not self._operations.leaving
            take_answer(is_undisturbed and (is_drained or is_missing_queue(error)))

        self._operations.channels.run(look, conclude)

    def bind_again(self) -> None:
        def pause(_: BaseException | None) -> None:
            self._next_rebind_s = time.monotonic() + REBIND_PAUSE_S

        if time.monotonic() >= self._next_rebind_s:
            self._next_rebind_s = math.inf
            self._operations.begin(self._bind_again, pause, repeat=False)

    # sequences of operations

    def _bind_again(self, admin: pika.channel.Channel) -> Steps:
        if not self._operations.leaving:
            with self._lock:
                routes = topology.request_routes(self._name, self._endpoints)
            yield together(*[partial(admin.queue_bind, queue, topology.CALL, key) for queue, key in routes])

    def _prepare(self, queue: str, tag: str, *, has_window: bool, schedule: Schedule | None = None) -> Take:
        return self._consumers.prepare(
            queue, tag, partial(self._inbound.take, self._acks), has_window=has_window, schedule=schedule
        )

    def _admit_more_tasks(self, tag: str, widen: Callable[[], None]) -> None:
        """Widen the window of a queue once there is room for its tasks.

        On a cluster, missing bodies come first. Whole tasks would use up each connection otherwise.
        """
        is_catching_up = self._connection.on_cluster and self._process.chunks.is_catching_up()
        if is_catching_up or not self._inbound.tasks.has_room(tag):
            self._connection.later(CATCH_UP_CHECK_S, partial(self._admit_more_tasks, tag, widen))
        else:
            widen()

    def _consumes(self, tag: str) -> bool:
        """Return true if this queue is consumed already, since all queues were declared again."""
        return self._consumers.consumes(tag)

    def _bind(self, admin: pika.channel.Channel, name: str, endpoint: Endpoint, old: Endpoint) -> Steps:
        if name in self._endpoints and self._removed.pop(name, None) is not None:
            _, tag = self._queue_and_tag(name, Kind.TASK)
            if self._consumes(tag):  # the new role gets its tasks only when it is open
                yield from self._consumers.cancel(tag)
        yield from topology.bind_endpoint(
            admin,
            self._name,
            name,
            endpoint,
            old,
            on_cluster=self._connection.on_cluster,
            old=self._operations.old_queues,
            label=self._connection.label,
        )
        if endpoint.services and not old.services and name != OWN_ENDPOINT:
            if endpoint.tasks:
                self._inbound.early_requests.declare(name)
            yield from self._consume_services(admin, name)

    def _consume_services(self, admin: pika.channel.Channel, name: str) -> Steps:
        queue, tag = self._queue_and_tag(name, Kind.SERVICE)
        if not self._consumes(tag):
            take = self._prepare(queue, tag, has_window=False)
            yield from consume(self._channel, queue, take, consumer_tag=tag)

    def _consume_tasks(self, admin: pika.channel.Channel, name: str) -> Steps:
        queue, tag = self._queue_and_tag(name, Kind.TASK)
        if name == OWN_ENDPOINT:
            self._inbound.tasks.open(tag)
            return
        if self._consumes(tag):
            return
        # On a cluster, this queue has no chunks, but its whole tasks compete with them.
        has_window = not self._connection.on_cluster or self._process.line.is_unsteady
        take = self._prepare(queue, tag, has_window=has_window, schedule=partial(self._admit_more_tasks, tag))
        declared = yield partial(admin.queue_declare, queue, passive=True)
        self._inbound.tasks.expect(tag, declared.method.message_count, is_open=True)
        yield from consume(self._channel, queue, take, consumer_tag=self._consumers.current_tag(tag))

    def _queue_and_tag(self, name: str, kind: Kind) -> tuple[str, str]:
        tag = topology.labelled_tag(topology.consumer_tag(self._name, name, kind), self._connection.label)
        return topology.request_queue(self._name, name, kind), tag

    def _unbind(
        self, admin: pika.channel.Channel, name: str, endpoint: Endpoint, *, keep_tasks: bool, was_open: bool
    ) -> Steps:
        queue, tag = self._queue_and_tag(name, Kind.SERVICE)
        if name != OWN_ENDPOINT and (endpoint.services or self._consumes(tag)):
            yield from self._consumers.cancel(tag)
            yield partial(admin.queue_delete, queue)
        queue, tag = self._queue_and_tag(name, Kind.TASK)
        if endpoint.tasks or (name != OWN_ENDPOINT and was_open and self._consumes(tag)):
            if name == OWN_ENDPOINT:
                self._has_own_tasks = keep_tasks
                if not keep_tasks:
                    yield from self._bind(admin, name, _NOTHING, endpoint)
            else:
                if was_open:
                    yield from self._consumers.cancel(tag)
                # Tasks from an earlier process are kept if the role was never in service. Only classic queues
                # support conditions for their deletion.
                if not keep_tasks and (was_open or not self._connection.on_cluster):
                    yield self._operations.channels.aside(one("queue_delete", queue, if_empty=not was_open))
                    self._removed.pop(name, None)
            self._inbound.tasks.close(tag, keep_tasks=keep_tasks)
            self._inbound.early_requests.close(name)
        with self._lock:
            events = [event for role, event in self._events if role == name]
            self._events.difference_update((name, event) for event in events)
        self._process.exchanges.remove_events(self._name, name)
        yield from topology.delete_events(admin, (self._name, name), events)

    def _leave(self, admin: pika.channel.Channel) -> Steps:
        me = self._name
        on_cluster = self._connection.on_cluster
        unbind_inbox = one("queue_unbind", topology.inbox_queue(me), topology.CALL, topology.inbox_key(me))
        yield at_once(
            topology.unbind_process(admin, me, self._process.queue, on_cluster=on_cluster),
            self._operations.channels.aside(unbind_inbox),
        )

    def _release_inbox(self, admin: pika.channel.Channel) -> Steps:
        if self._has_own_tasks:
            _, tag = self._queue_and_tag(OWN_ENDPOINT, Kind.TASK)
            yield from self._consumers.cancel(tag)
        else:
            yield partial(admin.queue_delete, topology.inbox_queue(self._name))
