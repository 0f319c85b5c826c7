"""The trial logins of a machine."""

from __future__ import annotations

from unittest.mock import Mock

import pika.exceptions
import pytest

from roleml.hub.execution import login_watch
from roleml.messaging.exceptions import MsgConnectionError
from tests.actors import wait_until


def test_a_refusal_without_a_connection_informs_the_owner_and_pauses_no_run(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    error = MsgConnectionError("cannot connect")
    error.__cause__ = pika.exceptions.ProbableAuthenticationError("ACCESS_REFUSED")
    monkeypatch.setattr(login_watch, "connect", connect := Mock(side_effect=error))
    monkeypatch.setattr(login_watch, "FIRST_PAUSE_S", 0.0)
    shown = [""]
    watch = login_watch.LoginWatch("north", "amqp://north:old@broker.example", shown.append)

    def warning() -> str:
        watch.tend(is_idle=False)
        return shown[-1]

    watch.is_connected = False
    wait_until(lambda: "north takes no part in runs" in warning())
    assert "Write the current 'password'" in warning()
    assert not watch.refusal_while_away, "the broker may just be restored"
    monkeypatch.setattr(login_watch, "RESTORING_S", 0.0)
    assert (watch.refusal, bool(watch.refusal_while_away)) == ("", True)
    connect.side_effect = None
    watch.is_connected = True
    assert not watch.refusal_while_away
    wait_until(lambda: not warning())
