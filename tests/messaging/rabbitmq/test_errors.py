"""Errors that the brokers of the tests cannot produce. The others are tested in tests/broker."""

from __future__ import annotations

import socket
import ssl

import pika.exceptions
import pytest

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.errors import Limit, describe_outage, explain, explain_refusal, reached_limit
from roleml.messaging.rabbitmq.url import BrokerURL

URL = BrokerURL.parse("amqps://alice:hidden@host/app")


@pytest.mark.parametrize(
    ("error", "advice"),
    [
        (ssl.SSLError(1, "[SSL: TLSV13_ALERT_CERTIFICATE_REQUIRED] certificate required"), "add certfile"),
        (ssl.SSLError(1, "tlsv1 alert unknown ca"), "does not trust the CA"),
        (ssl.SSLError(1, "sslv3 alert certificate expired"), "certfile has expired"),
        (ssl.SSLError(1, "[SSL: RECORD_LAYER_FAILURE]"), "does not use TLS"),
        (
            ConnectionResetError(104, "Connection reset by peer"),
            "perhaps the broker does not trust the CA that signed the URL's certfile, or",
        ),
        (TimeoutError("timed out"), "check that the broker is running there"),
        (pika.exceptions.ProbableAccessDeniedError(), "vhost 'app' does not exist"),
    ],
)
def test_the_innermost_cause_is_shown_with_a_remedy(error: Exception, advice: str) -> None:
    for wrapped in (error, pika.exceptions.AMQPConnectionError(pika.exceptions.AMQPConnectionError(error))):
        said = explain(URL, wrapped)
        assert advice in said
        assert said.startswith(
            f"cannot connect to amqps://alice@host:5671/app: {error or type(error).__name__}"
        )
        assert "hidden" not in said


#: The refusals of RabbitMQ 3.10, 4.0 and 4.3
REFUSALS = [
    (Limit.CONNECTIONS, 530, "access to vhost 'v' refused for user 'u': connection limit (1) is reached"),
    (Limit.CONNECTIONS, 530, "connection refused for user 'u': user connection limit (1) is reached"),
    (Limit.CONNECTIONS, 530, "connection refused: node connection limit (1) is reached"),
    (Limit.CHANNELS, 530, "number of channels opened for user 'u' has reached the maximum allowed"),
    (Limit.CHANNELS, 530, "number of channels opened on node 'n' has reached the maximum allowed limit"),
    (Limit.CONSUMERS, 530, "reached maximum (1) of consumers per channel"),
    (Limit.QUEUES, 406, "cannot declare queue 'q': queue limit in vhost 'v' (1) is reached"),
    (Limit.QUEUES, 406, "cannot declare queue 'q': queue limit in cluster (1) is reached"),
    (Limit.EXCHANGES, 406, "cannot declare exchange 'x' in vhost 'v': exchange limit of 15 is reached"),
    (None, 530, "access to vhost 'no connection limit' refused for user 'u'"),
    (None, 406, "inequivalent arg 'durable' for queue 'q' in vhost 'v'"),
]  # fmt: skip


@pytest.mark.parametrize(("limit", "code", "text"), REFUSALS)
def test_a_refusal_at_a_limit_names_that_limit(limit: Limit | None, code: int, text: str) -> None:
    kinds = {530: pika.exceptions.ConnectionClosedByBroker, 406: pika.exceptions.ChannelClosedByBroker}
    refusal = kinds[code](code, text)
    error = explain_refusal("actor a", refusal, None)
    error.__cause__ = refusal
    assert reached_limit(error) is limit
    if limit is not None:
        for said in (describe_outage(error), explain(URL, refusal)):
            assert f"the broker's limit of {limit.name.lower()} is reached: its administrator can" in said


def test_a_broker_that_refuses_a_certificate_is_distinguished_from_one_without_tls() -> None:
    # pika raises this if the reason from a TLS 1.3 broker no longer arrives.
    lost = pika.exceptions.StreamLostError(
        "Stream connection lost: SSLEOFError(8, 'EOF occurred in violation of protocol (_ssl.c:2427)')"
    )
    error = pika.exceptions.AMQPConnectionError(pika.exceptions.IncompatibleProtocolError(lost))
    said = explain(BrokerURL.parse("amqps://alice@localhost/?certfile=a.pem&keyfile=a.key"), error)
    assert "does not trust the CA that signed the URL's certfile" in said
    plain = explain(BrokerURL.parse("amqp://alice:x@localhost/"), error)
    assert "try amqps://" in plain


@pytest.mark.parametrize("password", ["a@SEC/RET", "a@SEC,SEC2/RET", "a@SEC:12/RET"])
def test_a_password_that_looks_like_a_host_and_a_vhost_is_not_shown(
    password: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    unknown = socket.gaierror(-2, "Name or service not known")

    def no_host(*_: object) -> None:
        raise unknown

    monkeypatch.setattr(socket, "getaddrinfo", no_host)
    url = BrokerURL.parse(f"amqp://u:{password}@host")
    text = explain(url, *[unknown] * len(url.hosts))
    assert "this host name is unknown" in text
    assert "'@' as %40" in text
    with pytest.raises(MsgConnectionError, match="cannot reach") as raised:
        ManagementAPI.beside(url).alarms()
    assert not any(part in f"{text} {raised.value} {url} {url!r}".upper() for part in ("SEC", "RET"))


@pytest.mark.parametrize("guess", ["ProbableAuthenticationError", "ProbableAccessDeniedError"])
def test_a_broker_that_ends_during_the_login_has_not_refused_the_user(guess: str) -> None:
    error = getattr(pika.exceptions, guess)()
    error.__cause__ = pika.exceptions.StreamLostError("Transport indicated EOF")
    assert explain(URL, error).endswith("during the login, without a refusal; it may be restarting")


@pytest.mark.parametrize(("code", "advice"), [(9, "the clock"), (10, "must renew it"), (20, "Check cafile")])
def test_a_certificate_outside_its_dates_is_not_blamed_on_the_url(code: int, advice: str) -> None:
    error = ssl.SSLCertVerificationError(1, "certificate verify failed")
    error.verify_code, error.verify_message = code, "a reason"
    assert advice in explain(URL, error)
