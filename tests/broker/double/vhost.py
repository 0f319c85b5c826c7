"""A virtual host with its exchanges, queues and messages. No sockets."""

from __future__ import annotations

import copy
import itertools
import math
import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Any

from tests.broker.double.exchange import KINDS, X_MATCH, Binding, Exchange
from tests.broker.double.queue import Consumer, Entry, Message, Queue
from tests.broker.double.refusal import Refusal

__all__ = ["VirtualHost"]

Table = Mapping[str, Any]

#: tolerance, since asyncio may call back a little early
CLOCK_S = 0.001
QUEUE_ARGUMENTS = {
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-expires",
    "x-message-ttl",
}


class VirtualHost:
    """A virtual host for a single thread. ``later(delay_s, action)`` runs an action later in this thread."""

    def __init__(self, later: Callable[[float, Callable[[], None]], object]) -> None:
        self._later = later
        self._numbers = itertools.count(1)
        self.exchanges = {"": Exchange("", "direct")}
        self.exchanges |= {f"amq.{kind}": Exchange(f"amq.{kind}", kind) for kind in KINDS}
        self.queues: dict[str, Queue] = {}

    def new_name(self, kind: str) -> str:
        return f"amq.{kind}-{next(self._numbers)}"

    # exchanges

    def exchange(self, name: str) -> Exchange:
        if name not in self.exchanges:
            raise Refusal(404, f"no exchange '{name}'")
        return self.exchanges[name]

    def declare_exchange(self, wanted: Exchange, arguments: Table) -> None:
        _check_known(arguments, set(), f"exchange '{wanted.name}'")
        if wanted.kind not in KINDS:
            raise Refusal(540, f"the double has no exchanges of type '{wanted.kind}'")
        if wanted.name not in self.exchanges:
            _check_name(wanted.name, "exchange")
            self.exchanges[wanted.name] = wanted
        for what in ("kind", "durable", "auto_delete", "internal"):
            _check_same(what, f"exchange '{wanted.name}'", wanted, self.exchanges[wanted.name])

    def delete_exchange(self, name: str, *, if_unused: bool = False) -> None:
        exchange = self.exchanges.get(name)
        if exchange is None:
            return
        if name == "" or name.startswith("amq."):
            raise Refusal(403, f"operation not permitted on exchange '{name}'")
        if if_unused and exchange.bindings:
            raise Refusal(406, f"exchange '{name}' in use")
        del self.exchanges[name]
        self._unbind_everywhere(exchange)

    def bind(self, source: str, binding: Binding) -> None:
        _check_not_default(source)
        exchange = self.exchange(source)
        if exchange.kind == "headers" and binding.arguments.get("x-match", "all") not in X_MATCH:
            raise Refusal(406, f"Invalid x-match field value {binding.arguments['x-match']!r}")
        if binding not in exchange.bindings:
            exchange.bindings.append(binding)

    def unbind(self, source: str, binding: Binding) -> None:
        """Remove a binding. The binding, its exchange and its target may already be gone."""
        _check_not_default(source)
        exchange = self.exchanges.get(source)
        if exchange is not None and binding in exchange.bindings:
            exchange.bindings.remove(binding)
            self._delete_if_unbound(exchange)

    def _unbind_everywhere(self, target: Exchange | Queue) -> None:
        for exchange in list(self.exchanges.values()):
            left = [binding for binding in exchange.bindings if binding.target is not target]
            if len(left) < len(exchange.bindings):
                exchange.bindings = left
                self._delete_if_unbound(exchange)

    def _delete_if_unbound(self, exchange: Exchange) -> None:
        if exchange.auto_delete and not exchange.bindings:
            self.delete_exchange(exchange.name)

    # queues

    def queue(self, name: str, user: object) -> Queue:
        """Return a queue for a connection, which must not use exclusive queues of others."""
        if name not in self.queues:
            raise Refusal(404, f"no queue '{name}'")
        queue = self.queues[name]
        if queue.owner not in (None, user):
            raise Refusal(405, f"cannot obtain exclusive access to locked queue '{name}'")
        return queue

    def declare_queue(self, wanted: Queue, user: object) -> Queue:
        _check_known(wanted.arguments, {"x-queue-type", *QUEUE_ARGUMENTS}, f"queue '{wanted.name}'")
        if wanted.arguments.get("x-queue-type", "classic") != "classic":
            raise Refusal(540, "the double has only classic queues")
        if wanted.name not in self.queues:
            _check_name(wanted.name, "queue")
            wanted.name = wanted.name or self.new_name("gen")
            self.queues[wanted.name] = wanted
            self.exchanges[""].bindings.append(Binding(wanted, wanted.name, {}))
        queue = self.queue(wanted.name, user)
        if queue.owner != wanted.owner:
            raise Refusal(405, f"cannot obtain exclusive access to locked queue '{queue.name}'")
        for what in ("durable", "auto_delete"):
            _check_same(what, f"queue '{queue.name}'", wanted, queue)
        for what in sorted(QUEUE_ARGUMENTS):
            if wanted.arguments.get(what) != queue.arguments.get(what):
                raise Refusal(406, f"inequivalent arg '{what}' for queue '{queue.name}'")
        self.use(queue)
        return queue

    def delete_queue(self, queue: Queue) -> None:
        if self.queues.get(queue.name) is not queue:
            return
        del self.queues[queue.name]
        self._unbind_everywhere(queue)
        consumers = list(queue.consumers)
        queue.consumers.clear()
        for consumer in consumers:
            consumer.deleted(consumer)

    def cancel(self, consumer: Consumer) -> None:
        queue = consumer.queue
        queue.consumers.remove(consumer)
        if not queue.consumers:
            self.use(queue)
            if queue.auto_delete:
                self.delete_queue(queue)

    def use(self, queue: Queue) -> None:
        """Restart the time after which an unused queue expires."""
        if "x-expires" not in queue.arguments:
            return
        queue.used_s, expires_s = time.monotonic(), queue.arguments["x-expires"] / 1000

        def look() -> None:
            if not queue.consumers and time.monotonic() - queue.used_s >= expires_s:
                self.delete_queue(queue)

        self._later(expires_s + CLOCK_S, look)

    # messages

    def publish(self, message: Message, *, died: str = "") -> bool:
        """Add a message to each matching queue. Return false if no queue matches.

        ``died`` is the reason if a queue dead-lettered the message.
        """
        queues = self._route(message)
        if died not in ("", "rejected"):
            queues = [queue for queue in queues if not _is_cycle(queue, message)]
        for queue in queues:
            ttls = (message.properties.expiration, queue.arguments.get("x-message-ttl"))
            ttl_s = min((int(ttl) / 1000 for ttl in ttls if ttl is not None), default=math.inf)
            queue.put(message, time.monotonic() + ttl_s)
            if ttl_s < math.inf:
                self.run(queue)
                self._later(ttl_s + CLOCK_S, lambda queue=queue: self.run(queue))
        return bool(queues)

    def _route(self, message: Message) -> list[Queue]:
        reached: dict[Exchange | Queue, None] = {self.exchange(message.exchange): None}
        new = list(reached)
        while new:
            each = new.pop()
            if isinstance(each, Exchange):
                found = [to for to in each.targets(message.keys, message.headers) if to not in reached]
                reached.update(dict.fromkeys(found))
                new += found
        return [each for each in reached if isinstance(each, Queue)]

    def run(self, queue: Queue) -> None:
        """Deliver and expire messages after a change of a queue."""
        for entry in queue.run(time.monotonic()):
            self.dead_letter(queue, entry, "expired")

    def dead_letter(self, queue: Queue, entry: Entry, reason: str) -> None:
        """Publish a message to the dead-letter exchange of its queue, or drop it."""
        exchange = queue.arguments.get("x-dead-letter-exchange")
        message = entry.message
        if exchange not in self.exchanges or self.queues.get(queue.name) is not queue:
            return
        headers, properties = _with_death(queue, message, reason), copy.copy(message.properties)
        keys = message.keys
        if "x-dead-letter-routing-key" in queue.arguments:
            keys = (queue.arguments["x-dead-letter-routing-key"],)
            headers.pop("CC", None)
        properties.headers, properties.expiration = headers, None
        self.publish(Message(exchange, keys, properties, message.body), died=reason)


def _is_cycle(queue: Queue, message: Message) -> bool:
    """Return true if the message was in this queue before, and nobody has rejected it since."""
    deaths = message.headers.get("x-death", [])
    names = [death["queue"] for death in deaths]
    return queue.name in names and all(
        death["reason"] != "rejected" for death in deaths[: names.index(queue.name) + 1]
    )


def _with_death(queue: Queue, message: Message, reason: str) -> dict[str, Any]:
    headers = dict(message.headers)
    deaths = list(headers.get("x-death", []))
    same = [death for death in deaths if (death["queue"], death["reason"]) == (queue.name, reason)]
    death = {
        "count": sum(each["count"] for each in same) + 1,
        "reason": reason,
        "queue": queue.name,
        "time": datetime.now(UTC),
        "exchange": message.exchange,
        "routing-keys": [message.keys[0], *headers.get("CC", [])],
    }
    if message.properties.expiration is not None:
        death["original-expiration"] = message.properties.expiration
    headers["x-death"] = [death, *(each for each in deaths if each not in same)]
    for what in ("exchange", "queue", "reason"):
        headers.setdefault(f"x-first-death-{what}", death[what])
    return headers


def _check_not_default(exchange: str) -> None:
    if exchange == "":
        raise Refusal(403, "operation not permitted on the default exchange")


def _check_name(name: str, what: str) -> None:
    if name.startswith("amq."):
        raise Refusal(403, f"{what} name '{name}' contains reserved prefix 'amq.*'")


def _check_known(arguments: Table, known: set[str], what: str) -> None:
    """Refuse unknown arguments. If the double ignored them, tests could pass for the wrong reason."""
    unknown = [name for name in arguments if name not in known and not name.startswith("x-rml-")]
    if unknown:
        raise Refusal(540, f"the double does not know the arguments {unknown} of {what}")


def _check_same(what: str, of: str, wanted: object, there: object) -> None:
    new, old = getattr(wanted, what), getattr(there, what)
    if new != old:
        raise Refusal(406, f"inequivalent arg '{what}' for {of}: received '{new}' but current is '{old}'")
