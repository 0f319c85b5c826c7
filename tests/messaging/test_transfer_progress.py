"""The rate, the time left and the words of a transfer, by a clock that the test sets."""

from __future__ import annotations

import pika.exceptions
import pytest

from roleml.messaging import progress
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.progress import Gauge, TransferProgress, transfer_to_show
from roleml.messaging.rabbitmq.errors import describe_outage, explain
from roleml.messaging.rabbitmq.url import BrokerURL

MB = 1_000_000


def test_a_gauge_follows_the_rate_of_its_line_and_names_a_standstill(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses = [0]
    monkeypatch.setattr(progress, "monotonic", lambda: sum(pauses))
    gauge = Gauge()

    def after(*seconds_of_chunks: int) -> str:
        for seconds in seconds_of_chunks:
            pauses.append(seconds)
            gauge.advance(MB)
        return gauge.read("north", 12 * MB).describe()

    assert after(32) == "1 of 12 MB"
    assert after(32, 32, 32, 32) == "5 of 12 MB, 0.25 Mbit/s, 4 min left"
    assert gauge.seconds == 5 * 32
    assert after(8, 8, 8, 8) == "9 of 12 MB, 1 Mbit/s, 24 s left"
    pauses.append(60)
    gauge.attempt += 1
    assert after() == "9 of 12 MB, stalled for 60 s, attempt 2"


def test_the_moving_transfer_is_shown_unless_it_is_quick_or_complete() -> None:
    moving = TransferProgress("a", 5, 9, for_s=10, idle_s=2)
    behind = moving._replace(nbytes=0, idle_s=1)
    assert transfer_to_show([behind, moving._replace(idle_s=99), moving]) == moving
    assert transfer_to_show([moving._replace(for_s=1)]) is None
    assert transfer_to_show([moving._replace(nbytes=9)]) is None


@pytest.mark.parametrize("scheme", ["amqp", "amqps"])
@pytest.mark.parametrize("cause", [pika.exceptions.IncompatibleProtocolError(), ConnectionResetError()])
def test_a_cut_casts_no_doubt_on_an_address_that_has_worked(scheme: str, cause: Exception) -> None:
    url = BrokerURL.parse(f"{scheme}://alice:hidden@host/app")
    error = MsgConnectionError(explain(url, cause))
    error.__cause__ = cause
    for text in (explain(url, cause, has_worked=True), describe_outage(error)):
        assert text.endswith("the network is interrupted or the broker is down")
    assert "password is wrong" in explain(url, pika.exceptions.ProbableAuthenticationError(), has_worked=True)
