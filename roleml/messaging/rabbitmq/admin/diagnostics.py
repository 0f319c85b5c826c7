"""Tests of everything that an actor needs from a broker. Nothing is left on the broker."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any

import pika
import pika.exceptions

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin.sync_connection import SyncChannel, SyncConnection, connect
from roleml.messaging.rabbitmq.chunks import LARGEST_BYTES
from roleml.messaging.rabbitmq.errors import Limit, reached_limit
from roleml.messaging.rabbitmq.url import BrokerURL

#: The oldest RabbitMQ that is tested.
OLDEST = (3, 10)
ACCESS_REFUSED, NOT_FOUND, PRECONDITION_FAILED = 403, 404, 406


#: subject of a finding -> its code. Codes never change.
CODES = {
    "connection": "RML-B001",
    "version": "RML-B002",
    "permission": "RML-B003",
    "broker": "RML-B004",
    "alarm": "RML-B005",
    "limits": "RML-B006",
    "name": "RML-B007",
    "management": "RML-B008",
    "node": "RML-B009",
    "cluster": "RML-B010",
    "tasks": "RML-B011",
    "consumers": "RML-B012",
    "version skew": "RML-B013",
    "leftovers": "RML-B014",
    "statistics": "RML-B015",
    "roles": "RML-B016",
    "handlers": "RML-B017",
    "clock": "RML-B018",
    "certificate": "RML-B019",
    "hub": "RML-B020",
    "run": "RML-B021",
    "routing": "RML-B022",
    "sandbox": "RML-B023",
    "waits": "RML-B024",
}


@dataclass(frozen=True)
class Finding:
    """The result of one test."""

    #: ``ok``, ``warning`` (perhaps intended), or ``error`` (actors will not work)
    level: str
    subject: str
    text: str
    remedy: str = ""

    @property
    def code(self) -> str:
        """The code of the page that explains this finding, or '' if it is ok."""
        return "" if self.level == "ok" else CODES[self.subject]


def probe(url: BrokerURL, actor: str | None = None) -> Iterator[Finding]:
    """Connect like an actor, and test queues, exchanges and messages. With ``actor``, also check its name.

    If the URL has several hosts, the first one that works is tested. This ends early if the next tests depend
    on a failed one.
    """
    failed = []
    for host in url.hosts:
        at_host = replace(url, hosts=(host,))
        try:
            connection = connect(at_host, "doctor")
        except MsgConnectionError as e:
            failed.append(str(e).rpartition("; "))
            continue
        for what, _, remedy in failed:
            yield Finding("warning", "connection", what, remedy)
        try:
            yield from _version(connection, at_host)
            yield from _Examination(connection, url, actor).findings()
        except pika.exceptions.AMQPError as error:
            if limit := reached_limit(error):
                yield Finding("error", "limits", f"{limit.reason}: {error}", limit.remedy)
            else:
                text = f"lost the connection to {at_host}: {error}"
                yield Finding("error", "connection", text, "check the network and the broker's log")
        finally:
            connection.close()
        return
    for what, _, remedy in failed:
        yield Finding("error", "connection", what, remedy)


def _version(connection: SyncConnection, url: BrokerURL) -> Iterator[Finding]:
    told = connection.server
    text = str(told.get("version", "?"))
    product = str(told.get("product", "an unnamed broker"))
    numbers = tuple(int(part) for part in text.split(".")[:2] if part.isdigit())
    if "RabbitMQ" not in product:
        yield Finding(
            "warning",
            "version",
            f"{product} {text} at {url} is untested",
            "prefer RabbitMQ. Other brokers may ignore topic permissions, which keep an actor from reading "
            "the calls of others",
        )
    elif numbers < OLDEST:
        wanted = ".".join(map(str, OLDEST))
        yield Finding(
            "error",
            "version",
            f"{product} {text} at {url}",
            f"RoleML needs version {wanted} or later: upgrade it",
        )
    else:
        yield Finding("ok", "version", f"{product} {text} at {url}")


class _Examination:
    """The tests. Each one has its own channel, since the broker closes a channel if it refuses something."""

    def __init__(self, connection: SyncConnection, url: BrokerURL, actor: str | None) -> None:
        self._connection = connection
        self._url = url
        self._actor = actor
        # The permissions of a provisioned actor are enough for these names.
        end = f"{actor or url.user.removeprefix(f'{url.vhost}.')}.@doctor-{uuid.uuid4().hex[:8]}"
        self._queue, self._key = f"q.{end}", f"to.{end}"
        self._exchange = ""

    def findings(self) -> Iterator[Finding]:
        """Yield the findings, in the order in which an actor needs these operations."""
        refused = self._try(lambda channel: channel.queue_declare(self._queue, exclusive=True))
        yield self._permission(refused, f"create queues such as {self._queue}", "configure")
        if refused is not None:
            return
        yield from self._exchanges()
        yield from self._messages()
        if self._actor is not None:
            yield self._name(self._actor)

    def _try(self, step: Callable[[SyncChannel], Any]) -> pika.exceptions.ChannelClosedByBroker | None:
        channel = self._connection.channel()
        try:
            step(channel)
        except pika.exceptions.ChannelClosedByBroker as e:
            return e
        channel.close()
        return None

    def _permission(
        self, refused: pika.exceptions.ChannelClosedByBroker | None, what: str, which: str
    ) -> Finding:
        if refused is None:
            return Finding("ok", "permission", f"user {self._url.user} may {what}")
        text = f"user {self._url.user} cannot {what}: {refused.reply_text}"
        if limit := reached_limit(refused):
            remedy = str(limit)
            if limit is Limit.QUEUES:
                remedy += "; or delete the queues of actors that will not return: roleml broker forget"
            return Finding("error", "limits", text, remedy)
        if refused.reply_code != ACCESS_REFUSED:
            remedy = "use a separate vhost for this application, or delete what has the same name"
            return Finding("error", "broker", text, remedy)
        return Finding(
            "error",
            "permission",
            text,
            f"give it the permission '{which}': rabbitmqctl set_permissions -p {self._url.vhost} "
            f"{self._url.user} '.*' '.*' '.*', or roleml broker provision for narrower ones",
        )

    def _exchanges(self) -> Iterator[Finding]:
        missing = self._try(lambda channel: channel.exchange_declare(topology.CALL, passive=True))
        if missing is None:
            self._exchange = topology.CALL
            bound = self._try(lambda channel: channel.queue_bind(self._queue, topology.CALL, self._key))
            yield self._permission(
                bound, f"receive RoleML's messages (from the RabbitMQ exchange {topology.CALL})", "read"
            )
        elif missing.reply_code == NOT_FOUND:
            what = f"create the exchange {topology.CALL}, which does not exist yet"
            yield self._permission(self._try(self._make_exchange), what, "configure")
        else:
            yield self._permission(missing, f"check the exchange {topology.CALL}", "configure")

    def _make_exchange(self, channel: SyncChannel) -> None:
        trial = f"rml.doctor-{uuid.uuid4().hex[:8]}"
        channel.exchange_declare(trial, "topic", auto_delete=True)
        channel.exchange_delete(trial)

    def _messages(self) -> Iterator[Finding]:
        sizes = {
            "a small message": 1024,
            f"a chunk of {LARGEST_BYTES >> 20} MiB": LARGEST_BYTES,
        }
        for what, size in sizes.items():
            try:
                refused = self._try(lambda channel, n=size: self._send(channel, n))  # type: ignore[misc]
            except pika.exceptions.ConnectionBlockedTimeout:
                blocked = self._connection.blocked
                yield Finding(
                    "error",
                    "alarm",
                    f"the broker does not accept messages{blocked and ': ' + blocked}",
                    "free memory or disk space on its host, or change vm_memory_high_watermark or "
                    "disk_free_limit; until then, the messages of actors wait",
                )
                return
            if refused is None:
                yield Finding("ok", "messages", f"{what} is accepted")
            elif refused.reply_code == PRECONDITION_FAILED:
                yield Finding(
                    "error",
                    "limits",
                    f"{what} is refused: {refused.reply_text}",
                    f"set max_message_size in rabbitmq.conf to at least {16 << 20}, as in RabbitMQ 4",
                )
            else:
                yield self._permission(refused, f"publish {what}", "write")

    def _send(self, channel: SyncChannel, size: int) -> None:
        channel.confirm_delivery()
        channel.basic_publish(self._exchange, self._key if self._exchange else self._queue, bytes(size))
        channel.queue_purge(self._queue)

    def _name(self, actor: str) -> Finding:
        consumers: list[int] = []
        if self._url.on_cluster:  # a replicated queue counts no consumers if it is slow
            lock = topology.name_exchange(actor)
            refused = self._try(lambda channel: channel.exchange_declare(lock, passive=True))
            consumers.append(refused is None)
        else:
            refused = self._try(lambda channel: consumers.append(_inbox_consumers(channel, actor)))
        if refused is not None and refused.reply_code != NOT_FOUND:
            needed = "configure" if self._url.on_cluster else "write"
            return self._permission(refused, f"check whether {actor!r} is connected", needed)
        if any(consumers):
            return Finding(
                "error",
                "name",
                f"an actor named {actor!r} is connected already",
                "stop it, or choose another name; after a crash, the name is free within half a minute",
            )
        return Finding("ok", "name", f"no actor named {actor!r} is connected")


def _inbox_consumers(channel: SyncChannel, actor: str) -> int:
    """Return the number of consumers of an actor's inbox.

    Asking a queue keeps it from expiring, so the inbox is left alone if the broker returns a ping.
    """
    channel.confirm_delivery()
    ping = pika.BasicProperties(headers={"kind": "ping"})
    try:
        channel.basic_publish(topology.CALL, topology.process_key(actor), b"", ping, mandatory=True)
    except pika.exceptions.UnroutableError:
        return 0
    return int(channel.queue_declare(topology.inbox_queue(actor), passive=True).method.consumer_count)
