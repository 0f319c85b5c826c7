"""Both ends of a slow line know how far a transfer is, and the caller learns how long it took."""

from __future__ import annotations

import pytest

import roleml.essentials as rml
from roleml.core.actor.meter import account_of
from roleml.core.actor.reports import transfers_in
from roleml.hub.common.messages import Activity
from roleml.hub.execution.activity import next_activity
from roleml.messaging.rabbitmq import validation
from roleml.messaging.rabbitmq.transport import RabbitTransport
from tests.actors import DEADLINE_S, Actors, Probe, at, in_thread, wait_until
from tests.broker.double.server import BrokerDouble
from tests.faults.proxy import Proxy

pytestmark = pytest.mark.one_try("reconnection")

NBYTES = 8_000_000


class Echo(rml.Role):
    @rml.Task(expand=True)
    def echo(self, _: rml.RoleInstanceID, data: bytes) -> bytes:
        return data


@pytest.mark.parametrize("key", ["arriving", "leaving"])
def test_a_site_reports_the_bytes_that_have_passed_and_its_second_attempt(
    key, broker_double: BrokerDouble, double_url: str, actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RabbitTransport, "reveals_times", False)
    monkeypatch.setattr(validation, "ACCOUNTED_S", 0)
    with Proxy(broker_double.port, small_buffers=True) as line:
        far_url = double_url.replace(f":{broker_double.port}/", f":{line.port}/")
        north = actors.start("north", {"echo": Echo()}, broker=far_url)
        caller = Probe()
        actors.start("server", {"caller": caller}, broker=double_url)
        log = account_of(caller).start_log(2)
        slow = line.up if key == "leaving" else line.down
        slow.bytes_per_s = 500_000
        task = caller.call_task(at("north/echo"), "echo", payloads={"data": bytes(NBYTES)})
        wait_until(lambda: any(each.nbytes for each in transfers_in(north.report(), key)))
        report = north.report()
        assert transfers_in(report, key)[0].nbytes <= slow.nbytes
        assert report.get("published_bytes", 0) <= line.up.nbytes + NBYTES / 4
        line.reset()
        wait_until(lambda: any(each.attempt == 2 for each in transfers_in(north.report(), key)))
        slow.bytes_per_s = None
        task.result(DEADLINE_S)
        wait_until(lambda: not transfers_in(north.report(), "leaving"))
        assert NBYTES < north.report()["published_bytes"] < 1.01 * NBYTES
        assert {"downloading", "uploading"} & log.totals_of(("north", "echo", "echo")).seconds.keys()
        north.stop()


def test_the_record_of_a_site_counts_bytes_that_have_left_without_a_confirmation(
    broker_double: BrokerDouble, double_url: str, actors: Actors
) -> None:
    with Proxy(broker_double.port) as line:
        far_url = double_url.replace(f":{broker_double.port}/", f":{line.port}/")
        actors.start("server", {"echo": Echo()}, broker=double_url)
        caller = Probe()
        north = actors.start("north", {"caller": caller}, broker=far_url)
        caller.call_task(at("server/echo"), "echo", payloads={"data": b""}).result(DEADLINE_S)
        line.freeze()
        call = in_thread(lambda: caller.call_task(at("server/echo"), "echo", {"data": bytes(20_000)}))
        try:
            wait_until(lambda: next_activity(Activity(), [north.report()], 1, 0).nbytes > 20_000)
        finally:
            line.mend()
            call.result(DEADLINE_S)
            north.stop()
