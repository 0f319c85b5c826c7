"""Applications as processes on RabbitMQ: some start orders in `make test-long`, all in `make faults`."""

from __future__ import annotations

import os
from contextlib import ExitStack

import pytest

from tests.broker.cluster import cluster
from tests.broker.fixtures import vhost_on
from tests.broker.provisioned import provisioned
from tests.programs import Program
from tests.start_orders import APPLICATIONS, EVERY_ORDER

pytestmark = [
    pytest.mark.long,
    pytest.mark.one_try("the order of starting"),
    pytest.mark.broker,
    pytest.mark.system,
]

LONG = bool(os.environ.get("ROLEML_FAULTS"))
BACKWARDS = [(name, ",".join(each.orders[-1])) for name, each in APPLICATIONS.items()]
BROKERS = ["shared user", "provisioned"]
CASES = [(broker, *each) for broker in BROKERS for each in (EVERY_ORDER if LONG else BACKWARDS)]
if LONG:
    CASES += [("cluster", *each) for each in BACKWARDS]


@pytest.mark.parametrize(("broker", "name", "order"), CASES)
def test_processes_are_right_in_every_order(broker, name, order, broker_node, broker_server, tmp_path):
    APPLICATIONS[name].write(tmp_path)
    names = order.split(",")
    with ExitStack() as stack:
        node = stack.enter_context(cluster(broker_server)) if broker == "cluster" else broker_node
        vhost = stack.enter_context(vhost_on(node))
        url = node.url(vhost=vhost)
        if broker == "cluster":
            others = "".join(f",127.0.0.1:{other.port}" for other in node.others)
            url = url.replace(f":{node.port}", f":{node.port}{others}")
        urls = dict.fromkeys(names, url)
        if broker == "provisioned":
            place = stack.enter_context(provisioned(node, vhost, names))
            urls = {each: place.url(each) for each in names}
        for _ in ("a new broker", "a used one"):
            run_by_hand(APPLICATIONS[name], urls, tmp_path)


def run_by_hand(application, urls, folder):
    """Start each actor when the one before has started, and check what they print."""
    with ExitStack() as stack:
        programs = {}
        for name, url in urls.items():
            words = ["roleml", "run", "actors.yaml", "--actor", name]
            programs[name] = stack.enter_context(Program(folder, *words, ROLEML_BROKER=url))
            for _ in ("its native role", "its own"):
                programs[name].line_with("is READY")
        for name, lines in application.lines.items():
            printed = "".join(programs[name].line_with(" has the ") for _ in lines)
            assert all(line in printed for line in lines), printed
        for program in programs.values():
            program.terminate()
        for program in programs.values():
            program.end()
            assert "WARNING" not in program.text
