"""Raw pika connections for tests, with time limits."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import pika

from roleml.messaging.rabbitmq.admin.sync_connection import SyncChannel, SyncConnection

#: A broker that blocks publishers does not read their request to close, and a frozen one does not answer.
#: Without this limit, pika would wait forever for the first, and three minutes for the second.
PATIENCE_S = 10


def open_connection(url: str) -> SyncConnection:
    parameters = pika.URLParameters(re.sub(r"(:\d+),[^/]*", r"\1", url))  # the first node of a cluster
    parameters.blocked_connection_timeout = PATIENCE_S
    parameters.heartbeat = 3 * PATIENCE_S
    return SyncConnection(parameters)


@contextlib.contextmanager
def channel_to(url: str) -> Iterator[SyncChannel]:
    connection = open_connection(url)
    try:
        yield connection.channel()
    finally:
        with contextlib.suppress(pika.exceptions.AMQPError):
            connection.close()
