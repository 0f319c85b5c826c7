"""Plain pika that declares the queues, bindings and consumers of idle actors."""

from __future__ import annotations

import time
from collections.abc import Sequence

import pika

from roleml.messaging.envelope import Kind
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin.sync_connection import SyncChannel, SyncConnection

__all__ = ["declare_s"]


def declare_s(url: str, actors: Sequence[str], *, only_inbox: bool = False) -> float:
    """Declare all objects of these actors one by one. Return the seconds. Delete the queues afterwards.

    With ``only_inbox``, an actor has only its channel, and one durable queue with a binding and a consumer.
    """
    declare = _declare_inbox if only_inbox else _declare
    connection = SyncConnection(pika.URLParameters(url))
    try:
        admin = connection.channel()
        admin.queue_declare("raw-process", exclusive=True)
        start = time.perf_counter()
        for actor in actors:
            declare(connection.channel(), actor)
        seconds = time.perf_counter() - start
        for actor in actors:
            admin.queue_delete(topology.inbox_queue(actor))
            admin.queue_delete(topology.request_queue(actor, "sink", Kind.SERVICE))
    finally:
        connection.close()
    return seconds


def _declare_inbox(channel: SyncChannel, actor: str) -> None:
    inbox = topology.inbox_queue(actor)
    channel.queue_declare(inbox, durable=True, arguments=topology.inbox_arguments())
    channel.queue_bind(inbox, topology.CALL, topology.inbox_key(actor))
    channel.basic_consume(inbox, lambda *_: None, exclusive=True)


def _declare(channel: SyncChannel, actor: str) -> None:
    inbox, services = topology.inbox_queue(actor), topology.request_queue(actor, "sink", Kind.SERVICE)
    own = topology.request_key(actor, topology.OWN_ENDPOINT, Kind.TASK, "")
    _declare_inbox(channel, actor)
    channel.queue_bind("raw-process", topology.CALL, topology.process_key(actor))
    channel.queue_bind(inbox, topology.CALL, own)
    arguments = topology.request_arguments("sink", Kind.SERVICE)
    channel.queue_declare(services, durable=True, arguments=arguments)
    channel.queue_bind(services, topology.CALL, topology.request_key(actor, "sink", Kind.SERVICE, "take"))
    channel.basic_consume(services, lambda *_: None)
