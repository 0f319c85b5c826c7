"""A broker with a user for each actor, as `roleml broker provision` sets it up, for tests of identity."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

import pika.exceptions

from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin.permissions import grant_of
from roleml.messaging.rabbitmq.admin.sync_connection import SyncConnection
from tests.broker.broker import Broker
from tests.broker.client import open_connection

PASSWORD = "secret-of-"


class Provisioned:
    """A vhost with the broker users of some actors; their passwords are ``secret-of-<actor>``."""

    def __init__(self, broker: Broker, vhost: str) -> None:
        self.broker = broker
        self.vhost = vhost

    def user(self, actor: str) -> str:
        return topology.user_of(self.vhost, actor)

    def url(self, actor: str, options: str = "") -> str:
        return self.broker.url(self.user(actor), PASSWORD + actor, self.vhost) + options

    def connect(self, actor: str) -> SyncConnection:
        """Open a raw connection with the valid credentials of an actor."""
        return open_connection(self.url(actor))

    def refusal(self, actor: str, operation: str, *arguments: Any, **options: Any) -> int:
        """Return the error code if the broker closes the channel because of an operation, otherwise 0."""
        connection = self.connect(actor)
        try:
            channel = connection.channel()
            channel.confirm_delivery()
            getattr(channel, operation)(*arguments, **options)
        except pika.exceptions.ChannelClosedByBroker as e:
            return int(e.reply_code)
        except pika.exceptions.UnroutableError:
            return 0
        finally:
            with contextlib.suppress(pika.exceptions.AMQPError):
                connection.close()
        return 0


@contextlib.contextmanager
def provisioned(broker: Broker, vhost: str, actors: Sequence[str]) -> Iterator[Provisioned]:
    """Give these actors users and permissions in ``vhost``, and declare the shared exchanges."""
    connection = open_connection(broker.url(vhost=vhost))
    channel = connection.channel()
    for exchange in (topology.CALL, topology.PRESENCE):
        channel.exchange_declare(exchange, "topic", durable=True)
    for actor in actors:
        channel.exchange_declare(topology.waiting_exchange(actor), "headers", durable=True)
    connection.close()
    made = []
    place = Provisioned(broker, vhost)
    try:
        for actor in actors:
            grant, user = grant_of(actor), place.user(actor)
            broker.add_user(user, PASSWORD + actor)
            made.append(user)
            broker.set_permissions(user, vhost, grant.configure, grant.write, grant.read)
            for topic in grant.topics:
                broker.set_topic_permissions(user, vhost, topic.exchange, topic.write, topic.read)
        yield place
    finally:
        for user in made:
            broker.delete_user(user)
