"""Exchanges that an operator has deleted. A sender notices that, since the broker closes its channel.

The bindings are deleted with an exchange, and the broker does not tell their owners. So the process that
declares the exchange again also tells the others to bind again. Meanwhile, its publisher pauses, so these
notices use the consuming connection.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from functools import partial
from typing import Any

import pika
import pika.channel

from roleml.messaging.envelope import Address
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.operations import Operations
from roleml.messaging.rabbitmq.presence import announcement
from roleml.messaging.rabbitmq.steps import Steps, one
from roleml.messaging.rabbitmq.topology import CALL, PRESENCE, REBIND_KEY

#: Processes that connect to an empty broker together may each find one shared exchange missing. So for this
#: time after it has bound its queue, a process ignores the notices of others that are connecting.
CONNECTING_S = 10.0


class DeletedExchanges:
    """The repairs of one process. All but `add_event` runs in the consuming connection's thread."""

    def __init__(
        self, operations: Operations, user: str, boots: Mapping[str, str], *, is_provisioned: bool
    ) -> None:
        """A user that `is_provisioned` may neither declare the shared exchanges, nor hear about them."""
        self._operations = operations
        self._user = user
        self._boots = boots
        self._is_provisioned = is_provisioned
        #: exchange -> the source and the channel of its event
        self._events: dict[str, tuple[Address, str]] = {}
        self._in_repair: set[str] = set()
        self._bound_s = 0.0

    def add_event(self, source: Address, channel: str) -> None:
        self._events[topology.event_exchange(source, channel)] = (source, channel)

    def remove_events(self, actor: str, role: str | None = None) -> None:
        """Forget the events of one role of an actor, or of all its roles."""
        for exchange, (source, _) in self._events.copy().items():
            if source[0] == actor and role in (None, source[1]):
                del self._events[exchange]

    def listen(self, admin: pika.channel.Channel, queue: str) -> None:
        """Bind the queue of the process to the notices about shared exchanges, without waiting."""
        self._bound_s = time.monotonic()
        if not self._is_provisioned:
            for exchange in (CALL, PRESENCE):
                admin.queue_bind(queue, exchange, REBIND_KEY)

    def bind_again(self, notice: Mapping[str, Any]) -> None:
        """Handle the headers of a notice about a shared exchange."""
        is_race = notice.get("connecting") and time.monotonic() - self._bound_s < CONNECTING_S
        if self._operations.ready and not is_race:
            self._operations.start_over("a shared exchange was deleted")

    def declare_again(self, exchange: str) -> None:
        """Declare an exchange that a message needs. If that fails, the publisher gives the message up."""
        if exchange not in self._in_repair:
            self._in_repair.add(exchange)
            steps = (
                self.declare_shared
                if exchange in (CALL, PRESENCE)
                else partial(self._restore_event, exchange)
            )
            self._operations.begin(steps, lambda _: self._in_repair.discard(exchange), repeat=False)

    def declare_shared(self, _: pika.channel.Channel) -> Steps:
        """Declare the missing exchanges that all actors share. A refusal shows when one is used."""
        aside = self._operations.channels.aside
        notice = {"kind": "ping", "connecting": not self._operations.ready}
        existing = []
        for exchange in (CALL, PRESENCE):
            if (yield aside(one("exchange_declare", exchange, passive=True))) is None:
                existing.append(exchange)
            elif (yield aside(one("exchange_declare", exchange, "topic", durable=True))) is not None:
                return
        if len(existing) == 1:
            yield aside(partial(self._publish, existing[0], REBIND_KEY, notice))
        elif not existing:  # no notice could arrive
            self.bind_again(notice)

    def _restore_event(self, exchange: str, admin: pika.channel.Channel) -> Steps:
        if exchange in self._events:
            source, channel = self._events[exchange]
            headers = announcement(source[0], "back", self._boots.get(source[0], ""))
            yield from topology.declare_event(source, channel)(admin)
            yield from self._publish(PRESENCE, topology.presence_key(source[0], "back"), headers, admin)

    def _publish(
        self, exchange: str, key: str, headers: dict[str, Any], admin: pika.channel.Channel
    ) -> Steps:
        admin.basic_publish(exchange, key, b"", pika.BasicProperties(headers=headers, user_id=self._user))
        yield partial(admin.exchange_declare, exchange, passive=True)  # a refusal arrives before this answer
