"""A synchronous connection for tools and tests: each operation waits for the broker's reply.

pika's own one hides why the broker closed a channel, hides the broker's properties, and leaves sockets open.
Actors use :class:`~roleml.messaging.rabbitmq.connection.Connection`.
"""

from __future__ import annotations

import contextlib
import os
import socket
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from functools import partial
from typing import Any

import pika
import pika.channel
import pika.exceptions
from pika.adapters.select_connection import IOLoop
from pika.spec import Basic

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.errors import CONNECTION_ERRORS, explain, login_refused
from roleml.messaging.rabbitmq.proxy import Proxy, through_proxy
from roleml.messaging.rabbitmq.steps import together
from roleml.messaging.rabbitmq.url import BrokerURL

#: Timeout for a small operation of a tool. After that, the broker counts as blocked.
BLOCKED_TIMEOUT_S = 5.0


def connect(url: BrokerURL, purpose: str) -> SyncConnection:
    """Connect to the first host of a URL that works. ``purpose`` is shown in the management pages.

    Raises:
        MsgConnectionError: no host works.
    """
    name = f"roleml {purpose} (pid {os.getpid()} on {socket.gethostname()})"
    errors = []
    for host in range(len(url.hosts)):
        parameters = url.parameters(host, {"connection_name": name})
        parameters.blocked_connection_timeout = BLOCKED_TIMEOUT_S
        try:
            return SyncConnection(parameters, url.proxy)
        except CONNECTION_ERRORS as e:
            errors.append(e)
    other = url.with_plain_user()
    if other is not None and any(map(login_refused, errors)):
        with contextlib.suppress(MsgConnectionError):
            return connect(other, purpose)
    raise MsgConnectionError(explain(url, *errors)) from errors[-1]


class SyncConnection:
    """A connection for one thread at a time. A background thread keeps it alive."""

    def __init__(self, parameters: pika.ConnectionParameters, proxy: Proxy | None = None) -> None:
        """Connect. Raises the error of pika or the system."""
        #: the reason why the connection ended, if it has
        self.closed: BaseException | None = None
        #: the reason why the broker does not accept messages; empty if it does
        self.blocked = ""
        self._answer: Future[Any] = Future()
        self._pika = pika.SelectConnection(
            parameters,
            on_open_callback=self._answer.set_result,
            on_open_error_callback=self._end,
            on_close_callback=self._end,
            custom_ioloop=through_proxy(IOLoop(), proxy),
        )
        self._thread = threading.Thread(target=self._serve, name="roleml-synchronous", daemon=True)
        self._thread.start()
        self._answer.result()
        #: the broker's properties, such as its version
        self.server: dict[str, Any] = self._pika.server_properties or {}

    def channel(self) -> SyncChannel:
        opened: SyncChannel = self.ask(
            lambda done: self._pika.channel(on_open_callback=lambda channel: done(SyncChannel(self, channel)))
        )
        return opened

    def ask(self, begin: Callable[[Callable[[Any], None]], Any]) -> Any:
        """Call ``begin(done)`` in the connection's thread, and return the argument of the call of ``done``.

        Raises the error of ``begin``, or the reason if the broker closes the connection or a channel.
        """
        self._answer = answer = Future[Any]()

        def done(value: Any) -> None:
            if not answer.done():
                answer.set_result(value)

        def start() -> None:
            try:
                begin(done)
            except Exception as e:  # noqa: BLE001  # `ask` raises it
                if not answer.done():  # else the end of the connection or a channel has come first
                    answer.set_exception(e)

        self._pika.ioloop.add_callback_threadsafe(start)
        if self.closed is not None:  # the thread may have ended before it could call `start`
            raise self.closed
        return answer.result()

    def fail(self, reason: BaseException) -> None:
        """Raise this error in the thread that waits for a reply."""
        if not self._answer.done():
            self._answer.set_exception(reason)

    def close(self) -> None:
        with contextlib.suppress(pika.exceptions.AMQPError):  # the connection ends instead of a reply
            self.ask(lambda _: self._pika.close())
        self._thread.join()

    def _serve(self) -> None:
        self._pika.add_on_connection_blocked_callback(self._note_blocked)
        self._pika.add_on_connection_unblocked_callback(self._note_unblocked)
        self._pika.ioloop.start()
        self._pika.ioloop.close()

    def _note_blocked(self, _: Any, frame: Any) -> None:
        self.blocked = str(frame.method.reason)

    def _note_unblocked(self, *_: Any) -> None:
        self.blocked = ""

    def _end(self, _: Any, reason: BaseException) -> None:
        self.closed = reason
        self.fail(reason)
        self._pika.ioloop.stop()


class SyncChannel:
    """A channel of a `SyncConnection`. Other operations are those of :class:`pika.channel.Channel`."""

    def __init__(self, connection: SyncConnection, channel: pika.channel.Channel) -> None:
        self.connection = connection
        self._pika = channel
        self._done: Callable[[Any], None] = lambda _: None
        self._closed: BaseException | None = None
        self._confirms = self._returned = False
        channel.add_on_close_callback(self._end)
        channel.add_on_return_callback(self._note_returned)
        channel.add_callback(lambda _: self._done((None, None, None)), [Basic.GetEmpty], one_shot=False)

    def __getattr__(self, operation: str) -> Callable[..., Any]:
        """Return an operation that waits for its reply. It raises ``ChannelClosedByBroker`` if refused."""

        def run(*arguments: Any, **options: Any) -> Any:
            return self._ask(
                lambda done: getattr(self._pika, operation)(*arguments, callback=done, **options)
            )

        return run

    def delete_all(self, queues: Iterable[str], exchanges: Iterable[str]) -> None:
        """Delete queues and exchanges in one round trip."""
        operations: list[Callable[..., Any]] = [partial(self._pika.queue_delete, each) for each in queues]
        operations += [partial(self._pika.exchange_delete, each) for each in exchanges]
        if operations:
            self._ask(lambda done: together(*operations)(callback=done))

    def basic_get(self, queue: str, auto_ack: bool = False) -> Any:
        """Get a message: its method, properties and body, or three times None."""
        return self._ask(lambda done: self._pika.basic_get(queue, lambda _, *found: done(found), auto_ack))

    def confirm_delivery(self) -> None:
        """Let `basic_publish` wait until the broker has accepted the message."""
        self._ask(lambda done: self._pika.confirm_delivery(lambda _: self._done(None), callback=done))
        self._confirms = True

    def basic_publish(
        self, exchange: str, key: str, body: bytes, properties: Any = None, mandatory: bool = False
    ) -> None:
        """Publish a message. With confirms, raises ``UnroutableError`` if no queue takes a mandatory one."""

        def begin(done: Callable[[Any], None]) -> None:
            self._returned = False
            self._pika.basic_publish(exchange, key, body, properties, mandatory)
            if not self._confirms:
                done(None)

        self._ask(begin)
        if self._returned:
            raise pika.exceptions.UnroutableError([])

    def close(self) -> None:
        with contextlib.suppress(pika.exceptions.ChannelClosed):  # the channel ends instead of a reply
            self._ask(lambda _: self._pika.close())

    def _ask(self, begin: Callable[[Callable[[Any], None]], Any]) -> Any:
        def start(done: Callable[[Any], None]) -> None:
            if self._closed is not None:
                raise self._closed
            self._done = done
            begin(done)

        return self.connection.ask(start)

    def _end(self, _: Any, reason: BaseException) -> None:
        self._closed = reason
        self.connection.fail(reason)

    def _note_returned(self, *_: Any) -> None:
        self._returned = True
