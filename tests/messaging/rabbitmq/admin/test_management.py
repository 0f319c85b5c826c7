"""Where the management API is looked for, and what it gets to see. Its server is one of the test."""

from __future__ import annotations

import base64
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.private.authority import issue_certificate
from roleml.messaging.rabbitmq.private.endpoint import AUTHORITY, CERTIFICATE, CERTIFICATE_KEY
from roleml.messaging.rabbitmq.url import BrokerURL


@pytest.mark.parametrize(
    ("broker", "pages"),
    [
        ("amqp://user:word@host/app", "http://host:15672/api"),
        ("amqps://user:word@host/app", "https://host:15671/api"),
        ("amqps://user:word@host:5788/app", "https://host:15788/api"),
        ("amqp://user:word@[::1]/app", "http://[::1]:15672/api"),
        ("amqp://user:word@host:5788", "http://host:15788/api"),
        ("amqp://user:word@one:5680,two", "http://one:15680/api"),
        ("amqp://user:word@host:60000", "http://host:15672/api"),
    ],
)
def test_the_default_port_of_the_management_pages_depends_on_that_of_the_broker(
    broker: str, pages: str
) -> None:
    assert str(ManagementAPI.beside(BrokerURL.parse(broker))) == pages


def test_a_given_address_of_the_management_pages_is_used() -> None:
    broker = BrokerURL.parse("amqp://user:word@host:5788")
    assert str(ManagementAPI.beside(broker, "https://pages:8443/rabbit")) == "https://pages:8443/rabbit/api"


@pytest.mark.parametrize(
    "url", ["http://a:hid/den@host", "http://a:1/hidden@host", "http://a:[hidden@host", "a:hidden@host"]
)
def test_an_invalid_address_is_explained_without_its_password(url: str) -> None:
    with pytest.raises(ValueError, match=r"the management URL is not valid.* '/' as %2F") as raised:
        ManagementAPI(url)
    assert "hid" not in str(raised.value)


class Pages(HTTPServer):
    """A management API on a free port, which answers with a list of one alarm, and records each login."""

    def __init__(self, status: int = 200, headers: dict[str, str] | None = None) -> None:
        self.logins: list[str] = []
        #: sent instead of the usual answer
        self.raw = b""
        pages = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                login = self.headers.get("Authorization", "").removeprefix("Basic ")
                pages.logins.append(base64.b64decode(login).decode())
                if pages.raw:
                    self.wfile.write(pages.raw)
                    return
                self.send_response(status)
                for name, value in (headers or {}).items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(b"[1]")

            def log_message(self, *_: object) -> None: ...

        super().__init__(("127.0.0.1", 0), Handler)
        self.thread = threading.Thread(target=self.serve_forever, kwargs={"poll_interval": 0.01})

    def __enter__(self) -> Pages:
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.thread.join()
        self.server_close()

    def handle_error(self, *_: object) -> None:
        """Do not print errors of clients that refuse the certificate."""

    def broker(self, scheme: str = "amqp", options: str = "", host: str = "127.0.0.1") -> BrokerURL:
        """The URL of a broker whose management API this is."""
        return BrokerURL.parse(f"{scheme}://alice:secret@{host}:{self.server_port - 10_000}/app{options}")


@pytest.fixture
def certificate(tmp_path: Path) -> Path:
    """A certificate for pages.example, in one file with its authority."""
    issue_certificate(tmp_path, ["pages.example", "localhost"])
    file = tmp_path / "pages.pem"
    file.write_bytes((tmp_path / CERTIFICATE).read_bytes() + (tmp_path / AUTHORITY).read_bytes())
    (tmp_path / CERTIFICATE_KEY).rename(file.with_suffix(".key"))
    return file


@pytest.fixture
def secured(certificate: Path) -> Iterator[Pages]:
    pages = Pages()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    pages.socket = context.wrap_socket(pages.socket, server_side=True)
    with pages:
        yield pages


def test_the_password_of_a_broker_with_tls_is_never_sent_in_clear() -> None:
    with Pages() as pages:
        with pytest.raises(
            MsgConnectionError, match=r"cannot reach https://127\.0\.0\.1:.* with TLS .* --management"
        ):
            ManagementAPI.beside(pages.broker("amqps")).get("nodes")
        assert pages.logins == []


def test_the_management_pages_of_a_broker_with_tls_need_a_certificate_of_the_same_authority(
    secured: Pages, certificate: Path
) -> None:
    with pytest.raises(MsgConnectionError, match="its certificate is refused"):
        ManagementAPI.beside(secured.broker("amqps", "?server_name=pages.example")).get("nodes")
    with pytest.raises(MsgConnectionError, match=r"certificate is not valid for '127\.0\.0\.1'"):
        ManagementAPI.beside(secured.broker("amqps", f"?cafile={certificate}")).get("nodes")
    assert secured.logins == []
    known = secured.broker("amqps", f"?cafile={certificate}&server_name=pages.example")
    assert ManagementAPI.beside(known).get("nodes") == [1]
    assert secured.logins == ["alice:secret"]


def test_the_password_is_not_sent_to_the_place_that_a_redirect_names() -> None:
    with Pages() as other, Pages(302, {"Location": f"http://127.0.0.1:{other.server_port}/"}) as pages:
        with pytest.raises(MsgConnectionError, match=r"302 .*refers to another URL.*--management"):
            ManagementAPI.beside(pages.broker()).get("nodes")
        assert other.logins == []


def test_a_proxy_is_not_asked_for_the_pages_of_a_broker_or_of_this_machine(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("no_proxy", raising=False)
    monkeypatch.delenv("NO_PROXY", raising=False)
    with Pages() as proxy, Pages() as pages:
        monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{proxy.server_port}")
        assert ManagementAPI.beside(pages.broker()).get("nodes") == [1]
        assert ManagementAPI(f"http://a:b@localhost:{pages.server_port}").get("nodes") == [1]
        assert proxy.logins == []


def test_the_next_node_of_a_cluster_is_asked_if_one_cannot_be_reached() -> None:
    with Pages() as pages:
        broker = pages.broker(host="unknown.invalid,127.0.0.1")
        api = ManagementAPI.beside(broker)
        assert api.get("nodes") == [1]
        assert str(api) == f"http://127.0.0.1:{pages.server_port}/api"


def test_a_given_address_may_have_the_authority_of_the_broker(secured: Pages, certificate: Path) -> None:
    url = f"https://bob:word@localhost:{secured.server_port}"
    with pytest.raises(MsgConnectionError, match="its certificate is refused"):
        ManagementAPI.beside(secured.broker("amqps"), url).get("nodes")
    assert ManagementAPI.beside(secured.broker("amqps", f"?cafile={certificate}"), url).get("nodes") == [1]
    assert secured.logins == ["bob:word"]


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (b"AMQP\x00\x00\x09\x01", "may be the port for AMQP"),
        (b"HTTP/1.0 200 OK\r\nContent-Length: 9\r\n\r\n[", "not complete HTTP"),
        (b"HTTP/1.0 200 OK\r\n\r\n<html>", "is not a management API"),
    ],
)
def test_the_answer_of_another_server_is_explained(answer: bytes, reason: str) -> None:
    with Pages() as pages:
        pages.raw = answer
        with pytest.raises(MsgConnectionError, match=reason):
            ManagementAPI.beside(pages.broker()).get("nodes")


@pytest.mark.parametrize("proxy", ["http:/me:hidden@proxy", "http://me:hidden"])
def test_an_invalid_proxy_is_explained_without_its_password(
    proxy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("http_proxy", proxy)
    monkeypatch.setattr("socket.create_connection", lambda *_: pytest.fail("no connection is needed"))
    with pytest.raises(MsgConnectionError, match="http_proxy or https_proxy, is not valid") as raised:
        ManagementAPI("http://pages.invalid").get("nodes")
    assert "hidden" not in str(raised.value)
