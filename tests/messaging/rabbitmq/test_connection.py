from __future__ import annotations

from typing import Any, cast
from unittest.mock import Mock

import pika
import pytest

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import connection
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.shared.deadline import StopDeadline
from tests.actors import wait_until


@pytest.mark.slow
def test_actors_with_one_url_begin_with_different_hosts_and_try_all(monkeypatch: pytest.MonkeyPatch) -> None:
    tried: list[int] = []

    def refuse(parameters: Any, **_: Any) -> None:
        tried.append(parameters.port)
        raise OSError("connection refused")

    monkeypatch.setattr(pika, "SelectConnection", refuse)
    url = BrokerURL.parse("amqp://one:1,two:2,three:3/app")
    begun = []
    for number in range(10):
        tried.clear()
        with pytest.raises(MsgConnectionError, match="connection refused"):
            connection.Connection(url, "publish", f"client{number}").start(cast(Any, None))
        assert sorted(tried) == [1, 2, 3]
        begun.append(tried[0])
    assert set(begun) == {1, 2, 3}


@pytest.mark.parametrize("is_own", [True, False])
def test_an_error_of_our_own_does_not_pass_for_a_lost_connection(
    double_url: str, is_own: bool, caplog: pytest.LogCaptureFixture
) -> None:
    session, own = Mock(), connection.Connection(BrokerURL.parse(double_url), "consume", "me")
    own.start(session)
    try:
        if is_own:  # pika calls this function of RoleML with a channel, which it does not expect
            own.post(own.open_channel, connection.first_host)
        else:
            own.post(own._hang_up)
        wait_until(lambda: session.connected.call_count == 2)
    finally:
        own.stop(StopDeadline())
    assert ("lost the connection" in caplog.text) is not is_own
    assert ("an error in RoleML" in caplog.text and "in first_host" in caplog.text) is is_own
