from __future__ import annotations

from tests.broker.ports import ports_of_this_process, ports_of_worker


def test_workers_share_no_port():
    shares = [
        set(ports_of_worker({"PYTEST_XDIST_WORKER": f"gw{number}", "PYTEST_XDIST_WORKER_COUNT": "4"}))
        for number in range(4)
    ]
    assert min(map(len, shares)) > 1000
    assert len(set().union(*shares)) == sum(map(len, shares))


def test_a_port_that_is_not_yet_in_use_is_not_returned_again():
    ports = [port for _ in range(100) for port in ports_of_this_process(4)]
    assert len(set(ports)) == 400
