"""The supervisor's end of a sandbox's channel: the relay to the broker, and the charges to the budget."""

from __future__ import annotations

import contextlib
import json
import math
import socket
from dataclasses import replace
from urllib.parse import quote

import pytest

from roleml.hub.execution.sandbox.channel import ProcessEnd, SupervisorEnd
from roleml.hub.site_rules.budget import Charge, Ledger, Payer
from roleml.messaging.rabbitmq.proxy import SANDBOX_RELAY, Proxy, ProxyError
from roleml.messaging.rabbitmq.url import BrokerURL
from tests.proxy import TunnelProxy, serving

DATA = {"patients": "/a.csv"}
STATE = {"known": {"row": 1.0}, "sampled": []}


@contextlib.contextmanager
def channel(url="amqp://broker.test", payer=None):
    """Yield the process's socket, and the address of the relay."""
    with SupervisorEnd(BrokerURL.parse(url), payer).open() as connection:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            socket.send_fds(connection, [b"\n"], [listener.fileno()])
            relay = Proxy(*listener.getsockname())
        try:
            yield connection, relay
        finally:
            connection.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def server():
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server


def status_of(relay, host, port):
    with pytest.raises(ProxyError) as refusal:
        relay.open_tunnel(host, port, 60)
    return refusal.value.status


def test_the_relay_leads_to_each_node_of_the_broker_until_the_process_ends(server):
    port = server.getsockname()[1]
    with socket.socket() as closed, contextlib.ExitStack() as stack:
        closed.bind(("127.0.0.1", 0))
        down = closed.getsockname()[1]
        with channel(f"amqp://127.0.0.1:{down},127.0.0.1:{port}") as (_, relay):
            assert status_of(relay, "127.0.0.1", down) == 502
            tunnel = stack.enter_context(relay.open_tunnel("127.0.0.1", port, 60))
            at_broker = stack.enter_context(server.accept()[0])
            tunnel.sendall(b"up")
            at_broker.sendall(b"down")
            assert (at_broker.recv(9), tunnel.recv(9)) == (b"up", b"down")
        assert (at_broker.recv(9), tunnel.recv(9)) == (b"", b"")


def test_an_outage_of_the_broker_is_not_blamed_on_a_proxy():
    run_end, relay_end = socket.socketpair()
    relay_end.sendall(b"HTTP/1.1 502 Bad Gateway\r\n\r\n")
    with run_end, relay_end, pytest.raises(ProxyError, match="does not reach the broker") as outage:
        SANDBOX_RELAY.receive_reply(run_end, bytearray())
    assert "proxy" not in outage.value.advice
    assert not outage.value.is_refusal


def test_the_relay_refuses_other_ports_and_other_names(server):
    port = server.getsockname()[1]
    with socket.create_server(("127.0.0.1", 0)) as other, channel(f"amqp://127.0.0.1:{port}") as (_, relay):
        assert [status_of(relay, *other.getsockname()), status_of(relay, "localhost", port)] == [403, 403]


def test_a_refusal_of_the_site_s_proxy_stays_a_refusal(server):
    with serving(TunnelProxy({"broker.test:5671": server.getsockname()[1]}, "site:right")) as proxy:
        address = quote(f"http://site:wrong@{proxy.address}", safe="")
        with channel(f"amqps://broker.test?proxy={address}") as (_, relay):
            assert status_of(relay, "broker.test", 5671) == 403


@pytest.mark.parametrize("scheme", ["amqp", "amqps"])
def test_the_url_of_a_run_has_only_its_own_password(tmp_path, scheme):
    (tmp_path / "passwords").write_text("a/b.north:p@ss/{x}\na/b.south:other\n")
    proxy = "&proxy=http://site:secret@proxy.test" if scheme == "amqps" else ""
    text = f"{scheme}://{{actor}}@one.test,two.test:7/a%2Fb?password_file={tmp_path}/passwords&heartbeat=3{proxy}"
    url = BrokerURL.parse(text, "north")
    inside = BrokerURL.parse(url.for_sandbox(), "north.@1f2e3d4c")
    assert inside == replace(url, given_password="p@ss/{x}", options={"heartbeat": "3", "proxy": "sandbox"})
    assert inside.proxy is SANDBOX_RELAY


@pytest.fixture
def payer(tmp_path):
    return Payer(Ledger(tmp_path), "run", DATA, 1, 1e-5, 1.5)


@pytest.mark.extra
def test_a_charge_is_on_the_disk_when_it_returns_and_ends_at_the_run_s_epsilon(payer):
    import dp_accounting

    with channel(payer=payer) as (connection, _):
        account = ProcessEnd(connection)
        for rounds in (1, 2):
            assert account.charge(1e-5, 5.3, None, 1)
            cost = dp_accounting.get_epsilon_gaussian(5.3 / math.sqrt(rounds), 1e-5)
            assert payer.ledger.spent("patients", "/a.csv") == pytest.approx(cost)
        assert not account.charge(1e-5, 5.3, None, 1)


def test_the_budget_of_all_runs_holds(payer):
    payer.ledger.store("other", Charge(DATA, 1.0))
    with (
        channel(payer=payer) as (connection, _),
        pytest.raises(ValueError, match=r"allows 1\.5 for all runs"),
    ):
        ProcessEnd(connection).replace({}, STATE, 0.6)


@pytest.mark.extra
def test_two_runs_of_one_submission_both_pay(payer, monkeypatch):
    store = Payer.replace

    def store_after_the_other_run(self, *change):
        monkeypatch.setattr(Payer, "replace", store)
        assert payer(10, None, 1)
        return store(self, *change)

    monkeypatch.setattr(Payer, "replace", store_after_the_other_run)
    assert payer(10, None, 1)
    assert payer.state()["known"] == {"row": pytest.approx(2 / 10**2)}


@pytest.mark.parametrize(
    "change",
    [
        {"epsilon": 0},
        {"epsilon": -5.0},
        {"epsilon": math.nan},
        {"epsilon": -math.inf},
        {"epsilon": 10**400},
        {"epsilon": "0"},
        {"epsilon": 0, "state": []},
        {"epsilon": 0, "state": {"known": {"row": [[]]}, "sampled": []}},
        {"epsilon": 0, "digest": "other", "data": {}},
        "[" * 100_000,
        "no JSON",
    ],
    ids=range(11),
)
def test_no_request_lowers_the_spent_budget(payer, change):
    charges = {"other": Charge(DATA, 0.25), "run": Charge(DATA, 0.5, STATE)}
    for digest, charge in charges.items():
        payer.ledger.store(digest, charge)
    request = change if isinstance(change, str) else json.dumps({"before": STATE, "state": STATE} | change)
    with channel(payer=payer) as (connection, _), connection.makefile("rb") as answers:
        connection.sendall(f"{request}\n".encode())
        assert json.loads(answers.readline())
    assert payer.ledger.charges() == charges


def test_a_run_without_noise_has_no_account():
    with channel() as (connection, _), pytest.raises(ValueError, match="has announced no noise"):
        ProcessEnd(connection).state()
