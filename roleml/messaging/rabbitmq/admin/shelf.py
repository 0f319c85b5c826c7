"""Values that an actor stores on the broker, each as the last message of a durable queue."""

from __future__ import annotations

import pika

from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin.cleanup import Session
from roleml.messaging.rabbitmq.url import BrokerURL


class Shelf:
    """The stored values of one actor, of at most 16 MiB each. Only its broker user can read or write them.

    Use it from one thread at a time. All methods raise ``MsgConnectionError`` if the broker cannot be used.
    """

    def __init__(self, url: BrokerURL, actor: str) -> None:
        self._url = url
        self._exchange, self._prefix = f"x.{actor}.@shelf", f"q.{actor}.@shelf."

    def put(self, key: str, value: bytes) -> None:
        """Store a value. The old one is deleted only after the broker has confirmed the new one."""
        with Session(self._url) as session:
            channel, old = session.channel, self._declare(session, key)
            channel.confirm_delivery()
            channel.basic_publish(self._exchange, key, value, pika.BasicProperties(delivery_mode=2), True)
            for _ in range(old):
                channel.basic_get(self._prefix + key, auto_ack=True)

    def get(self, key: str) -> bytes | None:
        with Session(self._url) as session:
            self._declare(session, key)
            values = list(iter(lambda: session.channel.basic_get(self._prefix + key)[2], None))
        return values[-1] if values else None

    def delete(self, key: str) -> None:
        with Session(self._url) as session:
            session.channel.queue_delete(self._prefix + key)

    def _declare(self, session: Session, key: str) -> int:
        """Declare the queue of a key, and return the number of its messages."""
        channel, queue = session.channel, self._prefix + key
        arguments = topology.durable_arguments("@actor", "shelf", None, on_cluster=self._url.on_cluster)
        channel.exchange_declare(self._exchange, "topic", durable=True)
        declared = channel.queue_declare(queue, durable=True, arguments=arguments)
        channel.queue_bind(queue, self._exchange, key)
        return int(declared.method.message_count)
