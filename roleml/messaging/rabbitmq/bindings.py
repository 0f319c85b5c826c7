"""The bindings of the queue that the actors of a process share, and the subscribers of each event."""

from __future__ import annotations

import logging
import threading
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import Any

import pika.channel
import pika.exceptions

from roleml.messaging.codec import Body
from roleml.messaging.envelope import Address, Envelope
from roleml.messaging.filters import Filters, passes
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.errors import NOT_FOUND, reply_code
from roleml.messaging.rabbitmq.headers import stamps_in
from roleml.messaging.rabbitmq.operations import Operations
from roleml.messaging.rabbitmq.steps import Steps, one, together
from roleml.messaging.rabbitmq.topology import Binding
from roleml.messaging.transport import Receiver
from roleml.shared.deadline import StopDeadline

logger = logging.getLogger("roleml.messaging.rabbitmq")


class Bindings:
    """The bindings of the shared queue. Each one exists as long as it has an owner, ``ACTOR[ PURPOSE]``.

    Changes are applied one after the other, so that they cannot conflict.
    """

    def __init__(self, operations: Operations, *, is_provisioned: bool = False) -> None:
        """A user that `is_provisioned` may not declare the exchanges of other actors."""
        self._is_provisioned = is_provisioned
        self._operations = operations
        self._lock = threading.Lock()
        self._wanted: dict[Binding, set[str]] = {}
        # below: only changed in the connection's thread
        self._queue = ""
        self._made: set[Binding] = set()
        #: bindings whose exchange does not exist yet
        self._missing: set[Binding] = set()

    def add(self, owner: str, bindings: Iterable[Binding], stop: StopDeadline) -> bool:
        """Bind the queue, and wait for the broker. Return false if an exchange does not exist (yet).

        Raises:
            MsgConnectionError: the broker refuses.
        """
        wanted = list(bindings)
        with self._lock:
            for binding in wanted:
                self._wanted.setdefault(binding, set()).add(owner)
        if not self._made.issuperset(wanted):
            self._operations.run(partial(self._apply, wanted), stop)
        return self._missing.isdisjoint(wanted)

    def remove(self, owner: str, bindings: Iterable[Binding], stop: StopDeadline) -> None:
        """Remove an owner, and delete the bindings without another owner."""
        unwanted = []
        with self._lock:
            for binding in bindings:
                owners = self._wanted.get(binding)
                if owners is None:
                    continue
                owners.discard(owner)
                if not owners:
                    del self._wanted[binding]
                    unwanted.append(binding)
        if unwanted:
            self._operations.run_if_ready(partial(self._apply, unwanted), stop)

    def forget(self, actor: str, stop: StopDeadline) -> None:
        """Remove an actor as owner of all bindings."""
        with self._lock:
            wanted = [(owner, binding) for binding, owners in self._wanted.items() for owner in owners]
        for owner, binding in wanted:
            if owner.partition(" ")[0] == actor:
                self.remove(owner, [binding], stop)

    # in the connection's thread

    def disconnected(self) -> None:
        """Record that the queue was deleted, with all bindings."""
        self._made.clear()

    def restore(self, admin: pika.channel.Channel, queue: str) -> Steps:
        """Bind the queue of a new connection."""
        self._queue = queue
        with self._lock:
            wanted = set(self._wanted)
        shared = [binding for binding in wanted if binding.exchange == topology.PRESENCE]
        if shared:
            yield together(*[partial(admin.queue_bind, queue, each.exchange, each.key) for each in shared])
            self._made.update(shared)
        try:
            yield from self._apply(wanted.difference(shared), admin)
        except pika.exceptions.ChannelClosedByBroker as e:
            logger.error("some events can no longer be received: %s", e)

    def retry(self, actor: str, *, is_back: bool = False) -> None:
        """Bind the queue to the event channels of an actor that has just announced itself.

        An actor that ``is_back`` may have declared deleted exchanges again, so all bindings are renewed.
        """
        prefixes = (f"x.{actor}.", topology.waiting_exchange(actor))
        doubtful = self._missing | self._made if is_back else self._missing
        late = [binding for binding in doubtful if binding.exchange.startswith(prefixes)]
        if late:
            self._operations.begin(partial(self._apply, late, renews=is_back), lambda error: None)

    def _apply(
        self, bindings: Collection[Binding], admin: pika.channel.Channel, *, renews: bool = False
    ) -> Steps:
        """Create or delete bindings, according to their current owners.

        An event's exchange is not created here, since its source may have left and would never delete it.
        """
        # New ones come first, so that no event is lost if conditions change. Two matches deliver an event
        # once.
        for binding in sorted(bindings, key=lambda each: each not in self._wanted):
            with self._lock:
                wanted, made = binding in self._wanted, binding in self._made
                if not wanted:  # not later: `add` would rely on a binding that is about to go
                    self._made.discard(binding)
                    self._missing.discard(binding)
            if wanted == made and not (wanted and renews):
                continue
            if wanted and binding.exchange.endswith(topology.WAITING) and not self._is_provisioned:
                error = yield self._operations.channels.aside(
                    topology.declare_with_mark(self._queue, binding)
                )
                if error is None:  # otherwise, it may exist as the permanent exchange of a provisioned actor
                    self._made.add(binding)
                    self._missing.discard(binding)
                    continue
            operation = "queue_bind" if wanted else "queue_unbind"
            arguments = dict(binding.arguments) or None
            change = one(operation, self._queue, binding.exchange, binding.key, arguments)
            error = None
            if binding.exchange == topology.PRESENCE:  # it exists, so the broker leaves the channel open
                yield from change(admin)
            else:
                error = yield self._operations.channels.aside(change)
            if error is not None and reply_code(error) != NOT_FOUND:
                raise error
            if wanted and error is None:
                self._made.add(binding)
                self._missing.discard(binding)
            elif wanted:
                self._made.discard(binding)
                self._missing.add(binding)


class Subscriptions:
    """The event subscriptions of the actors of this process."""

    def __init__(self, bindings: Bindings, receivers: Mapping[str, Receiver]) -> None:
        self._bindings = bindings
        self._receivers = receivers
        self._lock = threading.Lock()
        #: (source, channel) -> subscribers. The inner tables are replaced, never changed.
        self._filters: dict[tuple[Address, str], dict[str, Filters]] = {}

    def add(self, actor: str, source: Address, channel: str, filters: Filters, stop: StopDeadline) -> bool:
        """Subscribe an actor. Return false if the source does not have the channel yet.

        The subscription then begins when the source announces itself: see :meth:`Bindings.retry`.
        """
        before = self._replace(actor, source, channel, {actor: filters})
        wanted = topology.event_bindings(source, channel, filters)
        begun = self._bindings.add(actor, wanted, stop)
        if not begun:
            # The source announces itself when it has the channel.
            self._bindings.add(_waiting(actor, source, channel), [topology.presence_binding(source[0])], stop)
            # It may have done this before the binding existed.
            begun = self._bindings.add(actor, wanted, stop)
        outdated = set(topology.event_bindings(source, channel, before)).difference(wanted)
        if outdated:
            self._bindings.remove(actor, outdated, stop)
        return begun

    def remove(self, actor: str, source: Address, channel: str, stop: StopDeadline) -> None:
        before = self._replace(actor, source, channel, {})
        self._bindings.remove(actor, topology.event_bindings(source, channel, before), stop)
        self._bindings.remove(_waiting(actor, source, channel), [topology.presence_binding(source[0])], stop)

    def forget(self, actor: str) -> None:
        """Forget an actor of this process that is leaving."""
        for source, channel in [
            key for key, subscribers in list(self._filters.items()) if actor in subscribers
        ]:
            self._replace(actor, source, channel, {})

    def deliver(self, envelope: Envelope, headers: Mapping[str, Any], body: Body) -> None:
        """Deliver an event to its subscribers."""
        stamps: dict[str, str] | None = None
        for actor, filters in self._filters.get((envelope.source, envelope.channel), {}).items():
            if filters is not None:
                stamps = stamps_in(headers) if stamps is None else stamps
                if not passes(stamps, filters):
                    continue
            receiver = self._receivers.get(actor)
            if receiver is not None:
                receiver.deliver(envelope, body)

    def _replace(self, actor: str, source: Address, channel: str, new: dict[str, Filters]) -> Filters:
        """Change the subscription of one actor. Return its earlier filters, which are empty without one."""
        with self._lock:
            subscribers = self._filters.get((source, channel), {})
            before = subscribers.get(actor, frozenset())
            changed = {name: filters for name, filters in subscribers.items() if name != actor} | new
            if changed:
                self._filters[source, channel] = changed
            else:
                self._filters.pop((source, channel), None)
        return before


def _waiting(actor: str, source: Address, channel: str) -> str:
    """Return the owner of a binding for a subscription that waits."""
    return f"{actor} {'/'.join(source)}.{channel}"
