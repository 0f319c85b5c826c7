"""The embedded broker, which connects the actors of one process without a server or its own thread.

The sender's thread delivers a message, which only puts it into a queue of the receiver. Each message is one
copy of the sender's data, for any number of targets. So actors never share objects.

A task for an absent actor is returned, except within `storing_tasks`.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Protocol

from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Address, Answer, Envelope, Failure, FailureKind, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.filters import Filters, Stamps, passes
from roleml.messaging.task_store import TaskStore
from roleml.messaging.transport import (
    MAX_CRASHES,
    Absence,
    Presence,
    Receiver,
    RollCall,
    Stats,
    Transport,
    report_end,
)
from roleml.shared.allocator import LARGE_BYTES, return_freed_memory
from roleml.shared.forks import call_in_forks, renew_locks

logger = logging.getLogger("roleml.messaging")


def copy_for_delivery(body: Body) -> Body:
    """Return a copy that the sender cannot change. A large one is in a file, which all receivers map."""
    if body.buffers and body.nbytes >= LARGE_BYTES:
        return_freed_memory()  # each thread keeps the memory of the models that it has freed
        body = body.on_disk()
    return body.snapshot()


class Dormant(Protocol):
    """Actors that are not made until they get a message."""

    def roles_of(self, name: str) -> Collection[str]:
        """Return the roles of an actor if it is dormant, or else nothing."""

    def wake(self, name: str) -> None:
        """Make and start an actor if it is dormant. Any thread calls this, and it raises nothing."""


class EmbeddedBroker:
    """The connected actors, with their subscriptions and watches. One lock protects all tables."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.dormant: Dormant | None = None
        self.task_store: TaskStore | None = None
        #: true from the first subscription with filters on
        self.has_filters = False
        self._lock = threading.Lock()
        self._members: dict[str, EmbeddedTransport] = {}
        self._subscribers: dict[tuple[Address, str], dict[str, tuple[EmbeddedTransport, Filters]]] = {}
        self._watchers: dict[str, dict[str, EmbeddedTransport]] = {}
        #: by channel and follower: the stream to which that has subscribed
        self._followers: dict[tuple[Address, str], dict[str, int]] = {}

    def join(self, member: EmbeddedTransport) -> None:
        with self._lock:
            if self._members.setdefault(member.name, member) is not member:
                raise MsgConnectionError(
                    f"an actor named {member.name!r} is already connected to {self.url}; "
                    "stop() that one first, or give this one another name"
                )

    def leave(self, member: EmbeddedTransport) -> None:
        with self._lock:
            if self._members.get(member.name) is not member:
                return
            del self._members[member.name]
            for key in member.subscribed:
                self._drop(self._subscribers, key, member.name)
            for actor in member.watched:
                self._drop(self._watchers, actor, member.name)
            for key in member.followed:
                self._drop(self._followers, key, member.name)
            member.followed.clear()
            member.subscribed.clear()
            member.watched.clear()

    def member(self, name: str) -> EmbeddedTransport | None:
        """Return the member that takes the messages for an actor. This wakes a dormant one."""
        if (dormant := self.dormant) is not None:
            dormant.wake(name)
        return self._members.get(name)

    def subscribe(self, member: EmbeddedTransport, source: Address, channel: str, filters: Filters) -> None:
        with self._lock:
            if self._is_replaced(member):
                return
            self._subscribers.setdefault((source, channel), {})[member.name] = member, filters
            member.subscribed.add((source, channel))
            self.has_filters |= filters is not None

    def unsubscribe(self, member: EmbeddedTransport, source: Address, channel: str) -> None:
        with self._lock:
            if not self._is_replaced(member):
                self._drop(self._subscribers, (source, channel), member.name)
            member.subscribed.discard((source, channel))

    def subscribers(self, source: Address, channel: str, stamps: Stamps) -> list[EmbeddedTransport]:
        with self._lock:
            subscribers = list(self._subscribers.get((source, channel), {}).values())
        return [member for member, filters in subscribers if filters is None or passes(stamps, filters)]

    def follow(self, member: EmbeddedTransport, key: tuple[Address, str], stream: int | None) -> None:
        with self._lock:
            if self._members.get(member.name) is not member:
                return
            if stream is None:
                self._drop(self._followers, key, member.name)
                member.followed.discard(key)
            else:
                self._followers.setdefault(key, {})[member.name] = stream
                member.followed.add(key)

    def is_awaited(self, actor: str, roll_call: RollCall) -> bool:
        with self._lock:
            followers = self._followers.get(((actor, roll_call.endpoint), roll_call.channel), {})
            late = (name for name, stream in followers.items() if stream != roll_call.stream)
            return any(self._members[name].is_online for name in late if name not in roll_call.subscribed)

    def watch(self, member: EmbeddedTransport, actor: str) -> None:
        with self._lock:
            if not self._is_replaced(member):
                self._watchers.setdefault(actor, {})[member.name] = member
                member.watched.add(actor)

    def unwatch(self, member: EmbeddedTransport, actor: str) -> None:
        with self._lock:
            if self._watchers.get(actor, {}).get(member.name) is member:
                self._drop(self._watchers, actor, member.name)
            member.watched.discard(actor)

    def watchers(self, actor: str) -> list[EmbeddedTransport]:
        with self._lock:
            return list(self._watchers.get(actor, {}).values())

    def _is_replaced(self, member: EmbeddedTransport) -> bool:
        """Return True if a successor has the member's name. A killed actor's threads may still call."""
        return self._members.get(member.name, member) is not member

    @staticmethod
    def _drop[Key: Hashable](table: dict[Key, dict[str, Any]], key: Key, name: str) -> None:
        members = table.get(key, {})
        members.pop(name, None)
        if not members:
            table.pop(key, None)


_registry: dict[str, EmbeddedBroker] = {}
call_in_forks(lambda: renew_locks(*_registry.values()))


def broker_at(url: str) -> EmbeddedBroker:
    """Return the broker of that URL in this process. It is created at first use.

    Actors use ``embedded://`` by default. Each ``embedded://name`` is a separate broker.
    """
    return _registry.get(url) or _registry.setdefault(url, EmbeddedBroker(url))


@contextmanager
def storing_tasks(url: str) -> Iterator[None]:
    """Let a broker keep the tasks of the actors that are created within the block, as RabbitMQ does."""
    broker = broker_at(url)
    broker.task_store = TaskStore()
    try:
        yield
    finally:
        broker.task_store = None


class EmbeddedTransport(Transport):
    """An actor's connection to an embedded broker."""

    connects_processes = False

    def __init__(self, name: str, url: str = "embedded://") -> None:
        super().__init__(name)
        self._broker = broker_at(url)
        self._receiver: Receiver | None = None  # only between start and stop
        self._sender: Receiver  # gets returned messages, also after stop
        self._channels: dict[str, dict[Kind, frozenset[str]]] = {}
        #: the keys of this member in the broker's tables, which the broker's lock protects
        self.subscribed: set[tuple[Address, str]] = set()
        self.watched: set[str] = set()
        self.followed: set[tuple[Address, str]] = set()
        #: false while others see the actor's simulated device as offline
        self.is_online = True
        self._is_killed = False
        self._store = self._broker.task_store
        self.keeps_tasks = self._store is not None
        self._forgiven: set[tuple[str, str]] = set()
        self._redelivered = 0

    @property
    def needs_stamps(self) -> bool:
        return self._broker.has_filters

    @classmethod
    def check(cls, url: str, name: str) -> None:
        """Accept any name: the broker is created at first use."""

    def start(self, receiver: Receiver) -> None:
        self._broker.join(self)
        self._receiver = self._sender = receiver
        if self._store is not None:
            self._redelivered, dead_lettered = self._store.count_crash(self.name, self._forgiven)
            for task in dead_lettered:
                reason = f"actor {self.name} died {MAX_CRASHES} times while running it"
                text = f"{task.where} was dead-lettered: {reason}"
                logger.error("%s", text)
                self._fail(task, text)

    def bind(self, endpoint: str, services: Iterable[str], tasks: Iterable[str]) -> None:
        self._channels[endpoint] = {Kind.SERVICE: frozenset(services), Kind.TASK: frozenset(tasks)}
        if self._store is not None and self._receiver is not None:
            self._store.bind((self.name, endpoint), self._channels[endpoint][Kind.TASK])

    def open(self, endpoint: str) -> None:
        if self._store is not None and self._receiver is not None and endpoint in self._channels:
            self._store.open((self.name, endpoint), self._take)

    def forgive(self, tasks: Iterable[tuple[str, str]]) -> None:
        self._forgiven.update(tasks)

    def unbind(self, endpoint: str, *, keep_tasks: bool = False) -> None:
        was_bound = self._channels.pop(endpoint, None) is not None
        if self._store is None or self._receiver is None or not was_bound:
            return
        role = self.name, endpoint
        if not keep_tasks:
            self._store.bind(role, ())
            self._store.open(role, self._take)  # the actor refuses the waiting tasks
        self._store.close(role)

    def send(self, envelopes: Sequence[Envelope], body: Body) -> None:
        copy: Body | None = None
        store = self._store if self._receiver is not None else None
        for envelope in envelopes:
            target = self._broker.member(envelope.target[0])
            if store is not None and store.takes(envelope):
                copy = copy or copy_for_delivery(body)
                self._put_into_queue(store, envelope, copy)
                continue
            absence = self._absence(envelope, target)
            if store is not None and envelope.kind is Kind.RESULT and absence is not Absence.STOPPED:
                store.acknowledge(envelope)  # even if the caller has left
            if absence is not None:
                self._sender.returned(envelope, absence)
            elif target is not None:
                copy = copy or copy_for_delivery(body)
                if store is not None and envelope.kind is Kind.SERVICE:
                    store.deliver_after_tasks(envelope, copy, target._take)
                else:
                    target._take(envelope, copy)

    def _put_into_queue(self, store: TaskStore, envelope: Envelope, body: Body) -> None:
        for task in store.put(envelope, body):
            self._fail(task, f"{task.where} was cancelled through another call with the same key")
        if envelope.kind is Kind.TASK:
            self._sender.kept(envelope)

    def _fail(self, task: Envelope, text: str) -> None:
        """Answer a stored task with an error, in place of its role."""
        reply = Envelope(Kind.RESULT, task.id, task.target, task.source, task.channel, answer=Answer.FAILURE)
        self.send([reply], Codec().encode(Failure(FailureKind.FAILED, text, "", "").parts()))

    def publish(self, envelope: Envelope, body: Body, stamps: Stamps | None = None) -> None:
        members = self._broker.subscribers(envelope.source, envelope.channel, stamps or {})
        if members and self._receiver is not None:
            copy = copy_for_delivery(body)
            for member in members:
                member._take(envelope, copy)

    def complete_upload(self, task_id: str) -> None:
        """Do nothing: a message arrives in one step."""

    def offer(self, endpoint: str, channel: str) -> None:
        """Do nothing: subscriptions need no offer here."""

    def subscribe(self, source: Address, channel: str, filters: Filters = None) -> bool:
        self._broker.subscribe(self, source, channel, filters)
        return True

    def unsubscribe(self, source: Address, channel: str) -> None:
        self._broker.unsubscribe(self, source, channel)

    def follow(self, source: Address, channel: str, stream: int | None) -> None:
        self._broker.follow(self, (source, channel), stream)

    def is_awaited(self, roll_call: RollCall) -> bool:
        return self._receiver is not None and self._broker.is_awaited(self.name, roll_call)

    def watch(self, actor: str) -> None:
        self._broker.watch(self, actor)

    def unwatch(self, actor: str) -> None:
        self._broker.unwatch(self, actor)

    def announce(self, state: Presence) -> None:
        if state is Presence.READY and (dormant := self._broker.dormant) and dormant.roles_of(self.name):
            return  # it is waking up, and has counted as ready all the time
        for watcher in self._broker.watchers(self.name):
            receiver = watcher._receiver
            if receiver is not None and watcher is not self:
                receiver.presence(self.name, state)
        has_reconnected = state is Presence.READY and not self.is_online
        self.is_online = state is not Presence.DISCONNECTED
        if has_reconnected and (self.subscribed or self.needs_reconnections):  # others have forgotten it
            self._sender.presence(self.name, state)

    def is_dormant(self, address: Address) -> bool:
        dormant = self._broker.dormant
        return dormant is not None and address[1] in dormant.roles_of(address[0])

    def stats(self) -> Stats:
        stats = super().stats()
        return stats._replace(redelivered=self._redelivered) if self._redelivered else stats

    def mark_killed(self) -> None:
        self._is_killed = True

    def stop(self) -> None:
        if self._receiver is None:
            return
        if self._store is not None:
            self._store.disconnect(self.name, is_killed=self._is_killed, bound_roles=self._channels)
        self._broker.leave(self)
        self._receiver = None
        if self._store is None:
            self.announce(Presence.KILLED if self._is_killed else Presence.DOWN)
            return
        for watcher in self._broker.watchers(self.name):
            receiver = watcher._receiver
            if receiver is not None:
                report_end(receiver, self.name, self.incarnation, is_complete=not self._is_killed)
        self.announce(Presence.DOWN)

    def _absence(self, envelope: Envelope, target: EmbeddedTransport | None) -> Absence | None:
        """Return the reason why nobody takes this envelope; ``None`` if somebody does."""
        if self._receiver is None:
            return Absence.STOPPED
        if target is None or target._receiver is None:
            return Absence.NO_ACTOR
        return target._missing(envelope)

    def _missing(self, envelope: Envelope) -> Absence | None:
        if envelope.kind is not Kind.SERVICE and envelope.kind is not Kind.TASK:
            return None
        channels = self._channels.get(envelope.target[1])
        bound = channels is not None and envelope.channel in channels[envelope.kind]
        return None if bound else Absence.NOT_BOUND

    def _take(self, envelope: Envelope, body: Body) -> None:
        receiver = self._receiver
        if receiver is not None:
            receiver.deliver(envelope, body)
