"""A local web server for the page of a run, so that a browser can show it during the run."""

from __future__ import annotations

import os
import secrets
import sys
import threading
import time
import webbrowser
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import TracebackType
from typing import Any

from roleml.runs.pages.frame import POLICY
from roleml.runs.reading.reader import Reader
from roleml.runs.report.page import html

#: The time that pages have to fetch the last state, when the run has ended. Nobody waits for a closed page.
LAST_FETCH_S = 5.0


class LivePage:
    """The page of the run in a folder, served to browsers on this machine within this context.

    The address contains a secret, so that other users of this machine and other web sites cannot read it. At
    the end, open pages get the last state of the run, and keep it.
    """

    def __init__(self, folder: Path) -> None:
        """Bind a free local port for the report of the run in `folder`. Serving starts with `with`."""
        self._reader = Reader(folder.absolute())
        self._secret = secrets.token_urlsafe(16)
        self._server = _Server(self)
        self._over = False
        self._changed = threading.Condition()
        #: the pages without the last state, with the time when each was seen
        self._open: dict[str, float] = {}

    @property
    def url(self) -> str:
        """The local address of the report, which includes its secret token."""
        return f"http://{self._server.host}/{self._secret}/"

    def __enter__(self) -> LivePage:
        """Start serving the report in a background thread."""
        threading.Thread(target=self._server.serve_forever, name="roleml-page", daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Give open browser tabs a few seconds to fetch the final report, and stop the server."""
        self._over = True
        with self._changed:
            while self._has_polling_tab():
                self._changed.wait(0.1)
        self._server.shutdown()
        self._server.server_close()

    def show(self) -> None:
        """Print the address, and open it in a browser if this machine has a screen."""
        print(f"the run is shown at {self.url}", file=sys.stderr, flush=True)  # noqa: T201  # not for logs
        if sys.platform != "linux" or {"DISPLAY", "WAYLAND_DISPLAY", "BROWSER"} & os.environ.keys():
            self._open[""] = time.monotonic()
            webbrowser.open(self.url)

    def answer(self, path: str, host: str | None, send: Callable[[int, str], object]) -> None:
        """Answer an HTTP GET with `send(status, body)`: the report, unless host or secret token is wrong."""
        _, secret, page, *_ = [*path.split("/"), "", ""]
        if host != self._server.host:  # another web site, whose name leads to this machine
            send(403, "wrong host")
        elif not secrets.compare_digest(secret.encode(), self._secret.encode()):
            send(404, "not found")
        else:
            self._send_page(page, send)

    def _send_page(self, tab_id: str, send: Callable[[int, str], object]) -> None:
        """Render the current report, pass it to `send(status, body)`, and note if the tab will poll again.

        `tab_id` identifies the browser tab. It is empty in a tab's first request.
        """
        over = self._over
        try:
            run = self._reader.read()
        except (OSError, ValueError) as error:
            send(500, str(error))
            return
        is_live = not over and run.state == "not finished"
        live = None
        if is_live:
            live = tab_id or secrets.token_hex(4)
        send(200, html(run, live=live))
        with self._changed:
            self._open.pop(tab_id, None)
            if live is not None:
                self._open[live] = time.monotonic()
            self._changed.notify()

    def _has_polling_tab(self) -> bool:
        """Return True if a browser tab has polled recently, and has not got the final report yet."""
        return any(time.monotonic() - seen_s < LAST_FETCH_S for seen_s in self._open.values())


class _Server(ThreadingHTTPServer):
    """The HTTP server of a live report, which only this machine can reach."""

    daemon_threads = True

    def __init__(self, page: LivePage) -> None:
        """Listen on a free port of 127.0.0.1, for requests that `page` answers."""
        super().__init__(("127.0.0.1", 0), _Handler)
        self.page = page

    @property
    def host(self) -> str:
        """The server's address and port, as a request's header `Host` must have them."""
        return f"127.0.0.1:{self.server_port}"

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Print the error of a request, unless the browser has only closed its connection."""
        if not isinstance(sys.exc_info()[1], ConnectionError):  # the browser was closed
            super().handle_error(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    server: _Server

    def do_GET(self) -> None:  # the name in the standard library
        """Let the `LivePage` answer a GET request."""
        self.server.page.answer(self.path, self.headers.get("Host"), self._send)

    def _send(self, status: int, content: str) -> None:
        """Write an HTTP response with security headers: HTML for the status 200, and plain text otherwise."""
        body = content.encode("utf-8", "backslashreplace")
        self.send_response(status)
        subtype = "html" if status == 200 else "plain"
        for name, value in {
            "Content-Type": f"text/{subtype}; charset=utf-8",
            "Content-Length": str(len(body)),
            "Content-Security-Policy": f"{POLICY}; frame-ancestors 'none'",
            "Cache-Control": "no-store",
            "Referrer-Policy": "no-referrer",
            "X-Content-Type-Options": "nosniff",
        }.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        """Suppress the access log of the HTTP server."""
