"""An HTTP proxy on this machine that only opens tunnels, and only to the ports of a test."""

from __future__ import annotations

import base64
import contextlib
import select
import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class TunnelProxy(ThreadingHTTPServer):
    """`routes` has the local port for each allowed `host:port`. With a `login`, clients must know it."""

    def __init__(self, routes: dict[str, int], login: str = "") -> None:
        super().__init__(("127.0.0.1", 0), _Tunnel)
        self.routes, self.login = routes, login
        self.address = f"127.0.0.1:{self.server_port}"
        self.relayed = bytearray()
        self.tunnels: list[socket.socket] = []

    def cut_tunnels(self) -> None:
        for each in list(self.tunnels):
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)


class _Tunnel(BaseHTTPRequestHandler):
    def do_CONNECT(self) -> None:
        proxy = self.server
        expected = f"Basic {base64.b64encode(proxy.login.encode()).decode()}"
        with contextlib.suppress(OSError):
            if proxy.login and self.headers["Proxy-Authorization"] != expected:
                self.send_error(407)
            elif self.path not in proxy.routes:
                self.send_error(403)
            else:
                self._relay(proxy.routes[self.path])

    def _relay(self, port: int) -> None:
        with socket.socket() as target:
            if target.connect_ex(("127.0.0.1", port)):
                self.send_error(502)
                return
            self.send_response(200)
            self.end_headers()
            self.server.tunnels.append(self.connection)
            other = {target: self.connection, self.connection: target}
            while True:
                for ready in select.select(list(other), [], [])[0]:
                    data = ready.recv(1 << 16)
                    if not data:
                        return
                    self.server.relayed += data
                    other[ready].sendall(data)

    def log_message(self, *_: object) -> None: ...


@contextlib.contextmanager
def serving(server: ThreadingHTTPServer) -> Iterator[ThreadingHTTPServer]:
    """Let an HTTP server answer within the context."""
    thread = threading.Thread(target=server.serve_forever, args=[0.02])
    with server:
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
