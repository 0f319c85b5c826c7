"""The time for which the broker has refused the login of a connection that has worked before."""

from __future__ import annotations

import math
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from pika.exceptions import ConnectionClosedByBroker, ProbableAuthenticationError, StreamLostError

from roleml.messaging.rabbitmq import connection as module
from roleml.messaging.rabbitmq.url import BrokerURL

REFUSAL = ProbableAuthenticationError("ACCESS_REFUSED")
OUTAGES = [ConnectionRefusedError(), ProbableAuthenticationError(StreamLostError())]


@pytest.mark.parametrize(
    ("reason", "expected_s"),
    [("broker forced connection closure with reason 'shutdown'", 35), ("user 'a.b' is deleted", math.inf)],
)
def test_only_refusals_count_and_a_new_connection_forgets_them(monkeypatch, reason, expected_s):
    clock = SimpleNamespace(monotonic=iter([100, 200, 205, 235, 90_000, 90_010, 90_500]).__next__)
    monkeypatch.setattr(module, "time", clock)
    connection = module.Connection(BrokerURL.parse("amqp://b:secret@broker.example"), "test", "b")
    connection._session = Mock()
    connection._opened(Mock())
    connection._closed(Mock(), ConnectionClosedByBroker(320, f"CONNECTION_FORCED - {reason}"))
    for error in OUTAGES:
        connection._failed(error)
    assert connection.login_refused_s == 0
    connection._failed(REFUSAL)
    connection._failed(REFUSAL)
    assert connection.login_refused_s == expected_s
    connection._failed(OUTAGES[0])  # it has lasted for a day
    connection._failed(REFUSAL)
    assert connection.login_refused_s == expected_s + 10
    connection._opened(Mock())
    assert connection.login_refused_s == 0
    connection._closed(Mock(), StreamLostError())
    connection._failed(REFUSAL)
    assert connection.login_refused_s == 0
