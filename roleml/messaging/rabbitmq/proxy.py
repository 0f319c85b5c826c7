"""Connections to a broker through an HTTP proxy, in a tunnel of the method CONNECT (RFC 9110, 9.3.6).

The proxy resolves the broker's name. TLS begins inside the tunnel, so the proxy can read nothing.
"""

from __future__ import annotations

import base64
import re
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote, urlsplit

from pika.adapters.utils.nbio_interface import AbstractIOReference
from pika.adapters.utils.selector_ioloop_adapter import SelectorIOServicesAdapter

MOST_REPLY_BYTES = 1 << 16
_STATUS_LINE = re.compile(rb"HTTP/1\.[01] (\d{3})\b")
_EXPECTED = "expected a proxy such as http://proxy.example:3128, or http://user:password@proxy.example:3128"

OnDone = Callable[[BaseException | None], None]


class ProxyError(OSError):
    """A proxy has not opened a tunnel. `status` is the HTTP status of its reply, or 0 if it gave none."""

    def __init__(self, text: str, status: int = 0) -> None:
        super().__init__(text)
        self.status = status

    @property
    def is_refusal(self) -> bool:
        """True if a further attempt would get the same answer."""
        return self.status in (
            HTTPStatus.FORBIDDEN,
            HTTPStatus.METHOD_NOT_ALLOWED,
            HTTPStatus.PROXY_AUTHENTICATION_REQUIRED,
        )

    @property
    def advice(self) -> str:
        """The remedy for this failure."""
        if self.status == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
            return "write a valid login for the proxy, as in http://user:password@proxy.example:3128"
        if self.is_refusal:
            return (
                "ask its administrator to allow the broker's host and port. Many proxies only allow port 443"
            )
        if self.status:
            return "check that the broker is running, and that the proxy can reach it"
        return "check that 'proxy' has the host and the port of an HTTP proxy"


@dataclass(frozen=True)
class Proxy:
    """The address of an HTTP proxy, and `user:password` if it needs Basic authentication."""

    host: str
    port: int
    login: str = field(default="", repr=False)

    @staticmethod
    def parse(url: str) -> Proxy:
        """Read `http://[user:password@]host[:port]`. Raises ValueError, without quoting the URL."""
        try:
            parts = urlsplit(url)
            port = parts.port or 80
        except ValueError:  # its text may have a part of the password
            raise ValueError(_EXPECTED) from None
        if (
            parts.scheme != "http"
            or not parts.hostname
            or parts.path.strip("/")
            or parts.query
            or parts.fragment
        ):
            raise ValueError(_EXPECTED)
        if parts.username is None:
            return Proxy(parts.hostname, port)
        return Proxy(parts.hostname, port, unquote(f"{parts.username}:{parts.password or ''}"))

    def __str__(self) -> str:
        return host_and_port(self.host, self.port)

    def connect_request(self, host: str, port: int) -> bytes:
        """Return the HTTP request for a tunnel to a host."""
        target = host_and_port(host.encode("idna").decode(), port)
        lines = [f"CONNECT {target} HTTP/1.1", f"Host: {target}"]
        if self.login:
            lines.append(f"Proxy-Authorization: Basic {base64.b64encode(self.login.encode()).decode()}")
        return "\r\n".join([*lines, "", ""]).encode()

    def receive_reply(self, connection: socket.socket, reply: bytearray) -> bool:
        """Receive more of the proxy's reply into `reply`, and return True once the tunnel is open.

        In TLS the client speaks first, so no byte of the broker can follow the reply.

        Raises:
            OSError: the connection has failed, or the proxy has not opened the tunnel.
        """
        received = connection.recv(MOST_REPLY_BYTES)
        reply += received
        is_complete = re.search(rb"\r?\n\r?\n", reply) is not None
        if received and not is_complete and len(reply) < MOST_REPLY_BYTES:
            return False
        status_line = _STATUS_LINE.match(reply)
        if status_line is None or not is_complete:
            raise ProxyError(f"the proxy {self} has not answered in HTTP")
        status = int(status_line[1])
        if not 200 <= status < 300:
            raise ProxyError(f"the proxy {self} has answered with the status {status}", status)
        return True

    def open_tunnel(self, host: str, port: int, timeout_s: float) -> socket.socket:
        """Return a blocking socket that leads to a host. Raises OSError."""
        connection = socket.create_connection((self.host, self.port), timeout_s)
        try:
            connection.sendall(self.connect_request(host, port))
            reply = bytearray()
            while not self.receive_reply(connection, reply):
                pass
        except OSError:
            connection.close()
            raise
        return connection


class _OutageOutsideSandbox(ProxyError):
    @property
    def advice(self) -> str:
        return "the network is interrupted or the broker is down"


class _SandboxRelay(Proxy):
    def __str__(self) -> str:
        return "of the run's sandbox"

    def receive_reply(self, connection: socket.socket, reply: bytearray) -> bool:
        """Report an outage without naming a proxy, since the machine's owner may have none."""
        try:
            return super().receive_reply(connection, reply)
        except ProxyError as error:
            if error.status != HTTPStatus.BAD_GATEWAY:
                raise
        raise _OutageOutsideSandbox("this machine does not reach the broker", HTTPStatus.BAD_GATEWAY)


#: The proxy that a site provides within the network of a run's sandbox: see `BrokerURL.for_sandbox`.
SANDBOX_RELAY: Proxy = _SandboxRelay("127.0.0.1", 3128)


def through_proxy(loop: Any, proxy: Proxy | None) -> Any:
    """Return the `custom_ioloop` with which one connection of pika uses `loop`, and the proxy if any."""
    if proxy is None:
        return loop
    return _ProxiedServices(loop, proxy)


class _ProxiedServices(SelectorIOServicesAdapter):
    """pika's network operations, changed so that a socket counts as connected once its tunnel is open."""

    def __init__(self, loop: Any, proxy: Proxy) -> None:
        super().__init__(loop)
        self.proxy = proxy
        self.request = b""

    def getaddrinfo(self, host: str, port: int, *arguments: Any, **options: Any) -> AbstractIOReference:
        """Resolve the proxy's name instead of the broker's, which may be unknown in this network."""
        self.request = self.proxy.connect_request(host, port)
        return super().getaddrinfo(self.proxy.host, self.proxy.port, *arguments, **options)

    def connect_socket(self, sock: socket.socket, resolved_addr: Any, on_done: OnDone) -> AbstractIOReference:
        handshake = _Handshake(self, sock, on_done)
        handshake.connecting = super().connect_socket(sock, resolved_addr, handshake.send_request)
        return handshake


class _Handshake(AbstractIOReference):
    """One request for a tunnel, which never blocks the loop. pika cancels it after its timeout."""

    connecting: AbstractIOReference

    def __init__(self, services: _ProxiedServices, sock: socket.socket, on_done: OnDone) -> None:
        self._services = services
        self._socket = sock
        self._report_outcome = on_done
        self._reply = bytearray()

    def cancel(self) -> bool:
        return self.connecting.cancel() or self._services.remove_reader(self._socket.fileno())

    def send_request(self, connection_error: BaseException | None) -> None:
        """Ask for the tunnel, unless the connection to the proxy has failed."""
        if connection_error is not None:
            self._report_outcome(connection_error)
            return
        try:
            self._socket.sendall(self._services.request)  # it fits into the empty buffer of a new socket
        except OSError as error:
            self._report_outcome(error)
            return
        self._services.set_reader(self._socket.fileno(), self._read_reply)

    def _read_reply(self) -> None:
        failure = None
        try:
            if not self._services.proxy.receive_reply(self._socket, self._reply):
                return
        except BlockingIOError:
            return
        except OSError as error:
            failure = error
        self._services.remove_reader(self._socket.fileno())
        self._report_outcome(failure)


def host_and_port(host: str, port: int) -> str:
    """Return an address as a URL has it."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
