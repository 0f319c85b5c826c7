"""The HTTP proxy through which a run in a sandbox reaches the broker, and nothing else.

TLS passes through it, so the run still verifies the broker's certificate by name. The relay copies all bytes.
If it handed a connected socket to the run instead, the run could connect that socket to another address.
"""

from __future__ import annotations

import logging
import socket
import threading
from contextlib import suppress
from http import HTTPStatus

from roleml.messaging.rabbitmq.proxy import SANDBOX_RELAY, ProxyError
from roleml.messaging.rabbitmq.url import CONNECT_TIMEOUT_S, BrokerURL

logger = logging.getLogger("roleml.hub")

MOST_REQUEST_BYTES = 4096
BUFFER_BYTES = 1 << 20
RETRY_S = 1.0


class Relay:
    """A proxy for the hosts of one broker. It uses the machine's own proxy, if the URL has one."""

    def __init__(self, broker: BrokerURL) -> None:
        self._broker = broker
        self._lock = threading.Lock()
        self._closed = threading.Event()
        #: the sockets at which threads may wait
        self._sockets: set[socket.socket] = set()

    def serve(self, listener: socket.socket) -> None:
        """Relay each connection to a listening socket in a thread of its own, until `close`."""
        if not self._track(listener):
            return
        while not self._closed.is_set():
            try:
                client, _ = listener.accept()
                threading.Thread(target=self._relay, args=[client], name="roleml-relay", daemon=True).start()
            except OSError, RuntimeError:  # it is closed, or this process has too many files or threads
                self._closed.wait(RETRY_S)
        self._release(listener)

    def close(self) -> None:
        """End all connections, and let `serve` return."""
        with self._lock:
            self._closed.set()
            for each in self._sockets:
                _shut_down(each)

    def _relay(self, client: socket.socket) -> None:
        if not self._track(client):
            return
        with suppress(OSError, RuntimeError):  # the run notices, and connects again
            server = self._answer_request(client)
            if server is not None and self._track(server):
                try:
                    client.sendall(_reply(HTTPStatus.OK))
                    _copy_both_ways(client, server)
                finally:
                    self._release(server)
        self._release(client)

    def _answer_request(self, client: socket.socket) -> socket.socket | None:
        """Return a connection to the node of the broker that a client asks for, or else refuse the client."""
        request = _read_request(client)
        for host, port in self._broker.hosts:
            if request == SANDBOX_RELAY.connect_request(host, port):
                try:
                    return self._connect(host, port)
                except OSError as error:
                    logger.debug("a run in a sandbox cannot reach %s: %s", host, error)
                    is_refused = isinstance(error, ProxyError) and error.is_refusal
                    client.sendall(_reply(HTTPStatus.FORBIDDEN if is_refused else HTTPStatus.BAD_GATEWAY))
                    return None
        client.sendall(_reply(HTTPStatus.FORBIDDEN))
        return None

    def _connect(self, host: str, port: int) -> socket.socket:
        proxy = self._broker.proxy
        if proxy is None:
            return socket.create_connection((host, port), CONNECT_TIMEOUT_S)
        return proxy.open_tunnel(host, port, CONNECT_TIMEOUT_S)

    def _track(self, connection: socket.socket) -> bool:
        """Let `close` end a socket. If it is too late for that, close the socket, and return False."""
        with self._lock:
            if not self._closed.is_set():
                self._sockets.add(connection)
                return True
        connection.close()
        return False

    def _release(self, connection: socket.socket) -> None:
        with self._lock:
            self._sockets.discard(connection)
            connection.close()


def _read_request(client: socket.socket) -> bytes:
    request = b""
    client.settimeout(CONNECT_TIMEOUT_S)
    while b"\r\n\r\n" not in request and len(request) < MOST_REQUEST_BYTES:
        received = client.recv(MOST_REQUEST_BYTES)
        if not received:
            break
        request += received
    return request


def _reply(status: HTTPStatus) -> bytes:
    return f"HTTP/1.1 {status.value} {status.phrase}\r\n\r\n".encode()


def _copy_both_ways(client: socket.socket, server: socket.socket) -> None:
    """Copy bytes between two connections until one of them ends."""
    for each in (client, server):
        each.settimeout(None)
        each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    download = threading.Thread(target=_copy, args=[server, client], name="roleml-relay", daemon=True)
    download.start()
    _copy(client, server)
    download.join()


def _copy(source: socket.socket, target: socket.socket) -> None:
    buffer = memoryview(bytearray(BUFFER_BYTES))
    with suppress(OSError):
        while count := source.recv_into(buffer):
            target.sendall(buffer[:count])
    _shut_down(source)
    _shut_down(target)


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
