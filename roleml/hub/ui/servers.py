"""The web servers of `roleml ui`: for a user of a hub, and for the owner of a site."""

from __future__ import annotations

import io
import re
import secrets
import shutil
import socket
import sys
import tempfile
import threading
from abc import ABC, abstractmethod
from contextlib import nullcontext
from html import escape
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import IO, Any
from urllib.parse import parse_qsl

from roleml.hub.at_site.trial import try_run
from roleml.hub.at_user.client import HubClient
from roleml.hub.at_user.downloads import REPORTED, RunCopy, fetch
from roleml.hub.common.messages import OPEN
from roleml.hub.site_rules.keyring import consent_to_keys
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.ui.hub_pages import is_stalled, overview_page, run_banner, stop_confirmation
from roleml.hub.ui.layout import LIVE, RunFilter, document
from roleml.hub.ui.owner_pages import code_page, confirmation_page, site_page, trial_page
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.lock import locked
from roleml.runs.pages.frame import POLICY
from roleml.runs.reading.reader import Reader
from roleml.runs.report.page import html
from roleml.runs.report.summary import Status
from roleml.shared.usage import CommandError

_PATH = re.compile(
    rf"(runs/(?P<id>\d{{1,9}}(\.\d+)?)/)?"
    rf"(?P<page>|{LIVE}|stop|approve|try|code|trust|keys|run\.zip)(\?(?P<query>.*))?"
)
_MOST_FORM_BYTES = 1 << 16
_HEADERS = {
    "Content-Type": "text/html; charset=utf-8",
    "Content-Security-Policy": POLICY.replace("form-action 'none'", "form-action 'self'")
    + "; frame-ancestors 'none'",
    "Cache-Control": "no-store",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}


class _Server(ThreadingHTTPServer, ABC):
    """Pages whose address has a secret, without which nobody can read them or press a button."""

    def __init__(self, host: str, port: int) -> None:
        self.secret = secrets.token_urlsafe(16)
        super().__init__((host, port), _Handler)
        shown = socket.gethostname() if host == "0.0.0.0" else host
        self.url = f"http://{shown}:{self.server_port}/{self.secret}/"

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exc_info()[1], ConnectionError):  # the browser was closed
            super().handle_error(request, client_address)

    @abstractmethod
    def overview(self, run_filter: RunFilter) -> str:
        """Return the body of the first page."""

    def accept_keys(self, fingerprint: str) -> None:
        """Give the owner's consent to new keys. Only the pages of a site can."""
        raise CommandError("not found")

    @abstractmethod
    def answer(self, request: _Handler, id: str, page: str) -> None:
        """Send a page of a run."""


class OwnerPageServer(_Server):
    """The pages of a site. They need only its record."""

    def __init__(self, record: SiteRecord, host: str = "127.0.0.1", port: int = 0) -> None:
        self._record = record
        super().__init__(host, port)

    def overview(self, run_filter: RunFilter) -> str:
        return site_page(self._record, run_filter)

    def accept_keys(self, fingerprint: str) -> None:
        consent_to_keys(self._record.folder, fingerprint)

    def answer(self, request: _Handler, id: str, page: str) -> None:
        run = self._record.find(id)
        if page not in ("approve", "stop", "try", "code", "trust"):
            raise CommandError("not found")
        is_confirmed = request.command == "POST"
        if is_confirmed and page in ("approve", "stop", "trust"):
            if page == "approve":
                self._record.approve(id)
            elif page == "trust":
                self._record.trust(request.query.get("digest", ""), id)
            elif run.is_open:
                self._record.stop(run.number, request.read_form().get("reason", "").strip())
            request.redirect("../../")
            return
        if page in ("code", "trust"):
            body = code_page(self._record, run)
        elif is_confirmed:
            body = trial_page(run, *try_run(self._record, id))
        else:
            body = confirmation_page(self._record, run, page)
        request.send_page(document("RoleML", body, live=False))


class HubPageServer(_Server):
    """The pages of a hub. They act as one user, so the hub decides what they may show and stop."""

    def __init__(self, client: HubClient, host: str = "127.0.0.1", port: int = 0) -> None:
        self.client = client
        self._folder = tempfile.TemporaryDirectory(prefix="roleml-ui-", ignore_cleanup_errors=True)
        self._lock = threading.Lock()
        self._copies: dict[int, tuple[RunCopy, Reader]] = {}
        super().__init__(host, port)

    def server_close(self) -> None:
        super().server_close()
        self._folder.cleanup()

    def overview(self, run_filter: RunFilter) -> str:
        return overview_page(self.client.overview(), run_filter)

    def answer(self, request: _Handler, id: str, page: str) -> None:
        if page not in ("", LIVE, "stop", "run.zip") or not id.isdecimal():
            raise CommandError("not found")
        client = self.client
        number = int(id)
        if page == "stop" and request.command == "POST":
            client.stop_run(number)
            request.redirect("./")
        elif page == "stop":
            request.send_page(document("Stop", stop_confirmation(client.view(number)), live=False))
        elif page == "run.zip":
            with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as parent:
                folder = fetch(client, number, Path(parent, f"run-{number}"))[1].folder
                archive = Path(shutil.make_archive(str(folder), "zip", parent, folder.name))
                with archive.open("rb") as file:
                    name = f"attachment; filename={archive.name}"
                    request.send(200, file, {"Content-Type": "application/zip", "Content-Disposition": name})
        else:
            request.send_page(self.run_page(number))

    def run_page(self, number: int) -> str:
        """Return the report of a run, below its state and its buttons."""
        view = self.client.view(number)
        folder = Path(self._folder.name, f"run {number}")
        is_open = view.state in OPEN
        live = is_open or bool(view.waiting or view.sending)  # after the end, machines stop and send output
        with self._lock, locked(folder) if is_open else nullcontext():  # the lock marks the copy as running
            if number not in self._copies:
                self._copies[number] = RunCopy(self.client, number, folder, REPORTED), Reader(folder)
            copy, reader = self._copies[number]
            if not copy.update(view):
                return document(folder.name, run_banner(view), live=live)
            run = reader.read()
        status = Status(view.state, is_stalled(view), view.seconds)
        top = run_banner(view, run.logs, has_report=True)
        return html(run, live=LIVE if live else None, top=top, status=status)


class _Handler(BaseHTTPRequestHandler):
    """One request of a browser."""

    server: _Server
    query: dict[str, str]
    timeout = 60  # a silent connection would keep its thread

    def do_GET(self) -> None:  # the name in the standard library
        secret, slash, path = self.path.removeprefix("/").partition("/")
        if not secrets.compare_digest(secret.encode(), self.server.secret.encode()):
            # a link would give the secret away
            advice = "This page was not found. Open the address that 'roleml ui' printed at its last start."
            self.send_page(document("RoleML", f"<p>{advice}</p>", live=False), 404)
            return
        found = _PATH.fullmatch(path)
        if found is None or not slash:
            self._send_notice(404, "not found")
            return
        self.query = dict(parse_qsl(found["query"] or ""))
        try:
            if found["id"] is not None:
                self.server.answer(self, found["id"], found["page"])
            elif found["page"] == "keys" and self.command == "POST":
                self.server.accept_keys(self.query.get("fingerprint", ""))
                self.redirect("./")
            else:
                run_filter = RunFilter(self.query.get("search", ""), self.query.get("state", ""))
                body = self.server.overview(run_filter)
                self.send_page(document("RoleML", body, live=True, query=run_filter.query))
        except MsgConnectionError:
            self._send_notice(200, "The hub is offline.", live=found["page"] in ("", LIVE))
        except CommandError as error:
            self._send_notice(404, str(error))
        except (PermissionError, ValueError) as error:
            self._send_notice(500, str(error))

    def do_POST(self) -> None:
        self.do_GET()

    def read_form(self) -> dict[str, str]:
        """Return the fields of a posted form. Raises ValueError if it is too large."""
        nbytes = int(self.headers.get("Content-Length", 0))
        if not 0 <= nbytes <= _MOST_FORM_BYTES:
            raise ValueError("the form is too large; write a shorter text")
        return dict(parse_qsl(self.rfile.read(nbytes).decode(errors="replace")))

    def redirect(self, address: str) -> None:
        """Send the browser to a relative address, after a form."""
        self.send(303, io.BytesIO(), {"Location": address})

    def _send_notice(self, status: int, text: str, *, live: bool = False) -> None:
        back = f'<a class="back" href="/{self.server.secret}/">All runs</a>'
        self.send_page(document("RoleML", f'{back}<p class="alarm">{escape(text)}</p>', live=live), status)

    def send_page(self, text: str, status: int = 200) -> None:
        self.send(status, io.BytesIO(text.encode("utf-8", "backslashreplace")), {})

    def send(self, status: int, body: IO[bytes], headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in {**_HEADERS, **headers, "Content-Length": str(body.seek(0, io.SEEK_END))}.items():
            self.send_header(name, value)
        self.end_headers()
        body.seek(0)
        shutil.copyfileobj(body, self.wfile)

    def log_message(self, format: str, *args: Any) -> None: ...
