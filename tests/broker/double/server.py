"""The double of RabbitMQ: a broker in a thread, for machines without RabbitMQ.

It speaks AMQP 0-9-1 on a local port, so the tests use the real transport. It behaves like RabbitMQ, and
``tests/broker/test_double.py`` compares the two. It has one user, no permissions and no files, and refuses
unknown features with 540 NOT_IMPLEMENTED.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import NoReturn
from urllib.parse import quote

from tests.broker.broker import Broker, Row
from tests.broker.double.connection import PASSWORD, USER, Connection
from tests.broker.double.exchange import Exchange
from tests.broker.double.refusal import Refusal
from tests.broker.double.vhost import VirtualHost

__all__ = ["BrokerDouble"]


class BrokerDouble(Broker):
    """The double. It runs from its creation until `stop`."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._vhosts = {"/": VirtualHost(self._loop.call_later)}
        self._connections: set[Connection] = set()
        self._server = self._loop.run_until_complete(
            self._loop.create_server(lambda: Connection(self._vhosts, self._connections), "127.0.0.1", 0)
        )
        self.port = int(self._server.sockets[0].getsockname()[1])
        self._thread = threading.Thread(target=self._loop.run_forever, name="broker-double", daemon=True)
        self._thread.start()

    def url(self, user: str | None = None, password: str | None = None, vhost: str = "/") -> str:
        login = f"{user or USER}:{password or PASSWORD}"
        return f"amqp://{login}@127.0.0.1:{self.port}/{quote(vhost, safe='')}"

    def version(self) -> str:
        return "double"

    def stop(self) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.run_until_complete(self._close())
        self._loop.close()

    async def _close(self) -> None:
        self._server.close()
        for connection in self._connections:
            connection.abort()
        while self._connections:
            await asyncio.sleep(0)
        await self._server.wait_closed()

    def _do[T](self, function: Callable[[], T]) -> T:
        """Call a function in the thread of the event loop, which owns all state."""

        async def call() -> T:
            return function()

        return asyncio.run_coroutine_threadsafe(call(), self._loop).result()

    # administration

    def add_vhost(self, name: str, user: str | None = None) -> None:
        self._do(lambda: self._vhosts.setdefault(name, VirtualHost(self._loop.call_later)))

    def delete_vhost(self, name: str) -> None:
        self.close_connections(name, f"vhost '{name}' is deleted")
        self._do(lambda: self._vhosts.pop(name))

    def close_connections(self, vhost: str, reason: str = "a test wants it") -> None:
        self._do(lambda: [each.refuse(Refusal(320, reason)) for each in self._connected_to(vhost)])

    def take_back(self, vhost: str, *, newest_first: bool = False) -> None:
        """Close the channels with unacknowledged messages, like RabbitMQ after its ``consumer_timeout``."""
        self._do(lambda: [each.take_back(newest_first=newest_first) for each in self._connected_to(vhost)])

    def list_queues(self, vhost: str = "/") -> list[Row]:
        return self._do(
            lambda: [
                {
                    "name": queue.name,
                    "durable": queue.durable,
                    "auto_delete": queue.auto_delete,
                    "arguments": queue.arguments,
                    "consumers": len(queue.consumers),
                    "messages_ready": len(queue),
                    "messages_unacknowledged": queue.unacked,
                }
                for queue in self._vhosts[vhost].queues.values()
            ]
        )

    def list_exchanges(self, vhost: str = "/") -> list[Row]:
        return self._do(
            lambda: [
                {
                    "name": exchange.name,
                    "type": exchange.kind,
                    "durable": exchange.durable,
                    "auto_delete": exchange.auto_delete,
                    "internal": exchange.internal,
                    "arguments": {},
                }
                for exchange in self._vhosts[vhost].exchanges.values()
            ]
        )

    def list_bindings(self, vhost: str = "/") -> list[Row]:
        return self._do(
            lambda: [
                {
                    "source": exchange.name,
                    "destination": binding.target.name,
                    "destination_type": "exchange" if isinstance(binding.target, Exchange) else "queue",
                    "routing_key": binding.key,
                    "arguments": binding.arguments,
                }
                for exchange in self._vhosts[vhost].exchanges.values()
                for binding in exchange.bindings
            ]
        )

    def list_connections(self, vhost: str | None = None) -> list[Row]:
        return self._do(
            lambda: [
                {"vhost": each.vhost_name, "user": USER, "client_properties": each.client_properties}
                for each in self._connected_to(vhost)
            ]
        )

    def _connected_to(self, vhost: str | None) -> list[Connection]:
        return [each for each in self._connections if vhost in (None, each.vhost_name)]

    def add_user(self, name: str, password: str) -> NoReturn:
        raise NotImplementedError("the double of RabbitMQ has one user and no permissions")

    delete_user = set_permissions = set_topic_permissions = add_user
