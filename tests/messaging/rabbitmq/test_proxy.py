"""Failures on the way through an HTTP proxy. `tests/broker/test_tls.py` has a tunnel that works."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin.sync_connection import connect
from roleml.messaging.rabbitmq.errors import may_pass
from roleml.messaging.rabbitmq.proxy import Proxy, ProxyError
from roleml.messaging.rabbitmq.url import BrokerURL
from tests.proxy import TunnelProxy, serving


@pytest.fixture
def closed_port() -> Iterator[int]:
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


def failure(port: int, query: str = "") -> MsgConnectionError:
    with pytest.raises(MsgConnectionError) as raised:
        connect(BrokerURL.parse(f"amqps://north:secret@127.0.0.1:{port}/study?{query}"), "test")
    assert "secret" not in str(raised.value)
    return raised.value


@pytest.mark.parametrize(
    ("login", "is_allowed", "advice", "is_retried"),
    [
        ("", True, "407; write a valid login", False),
        ("nora:wrong-secret@", True, "407; write a valid login", False),
        ("nora:secret@", False, "403; ask its administrator", False),
        ("nora:secret@", True, "502; check that the broker is running", True),
    ],
)
def test_each_answer_of_a_proxy_has_its_advice(closed_port, login, is_allowed, advice, is_retried) -> None:
    routes = {f"127.0.0.1:{closed_port}": closed_port} if is_allowed else {}
    with serving(TunnelProxy(routes, "nora:secret")) as proxy:
        error = failure(closed_port, f"proxy=http://{login}{proxy.address}")
    assert advice in str(error)
    assert may_pass(error) == is_retried


def test_an_absent_or_silent_proxy_is_named(closed_port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("roleml.messaging.rabbitmq.url.CONNECT_TIMEOUT_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        for port in (closed_port, silent.getsockname()[1]):
            assert f"the proxy 127.0.0.1:{port}" in str(
                failure(closed_port, f"proxy=http://127.0.0.1:{port}")
            )


def test_https_proxy_is_suggested_but_not_used(closed_port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("https_proxy", "HTTPS_PROXY"):
        monkeypatch.delenv(name, raising=False)
    assert "proxy" not in str(failure(closed_port))
    with serving(TunnelProxy({})) as proxy:
        monkeypatch.setenv("https_proxy", f"http://nora:secret@{proxy.address}")
        text = str(failure(closed_port))
    assert "refused" in text
    assert "add 'proxy: URL'" in text


@pytest.mark.parametrize(
    "proxy", ["", "proxy:3128", "socks5://proxy", "http://nora:secret", "http://a:secret/b@c"]
)
def test_a_wrong_proxy_is_refused_without_its_password(proxy: str) -> None:
    with pytest.raises(ValueError, match="expected a proxy such as") as raised:
        BrokerURL.parse(f"amqps://north@host/study?proxy={proxy}")
    assert "secret" not in str(raised.value)


def test_a_proxy_needs_tls() -> None:
    with pytest.raises(ValueError, match="use amqps://"):
        BrokerURL.parse("amqp://north@host/study?proxy=http://proxy:3128")


def test_a_reply_may_come_in_pieces_but_must_be_http() -> None:
    proxy, reply = Proxy("proxy", 80), bytearray()
    here, there = socket.socketpair()
    with here, there:
        for piece, is_open in ((b"HTTP/1.1 2", False), (b"00 OK\r\n\r", False), (b"\n", True)):
            there.sendall(piece)
            assert proxy.receive_reply(here, reply) == is_open
        there.sendall(b"AMQP\r\n\r\n")
        with pytest.raises(ProxyError, match="has not answered in HTTP"):
            proxy.receive_reply(here, bytearray())
