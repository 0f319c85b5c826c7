"""Users and waiting tasks that a released version left on a broker still work."""

from __future__ import annotations

import json
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.url import BrokerURL
from tests.actors import DEADLINE_S, Actors, Probe, at, wait_until
from tests.broker.node import Node
from tests.released.samples import SAMPLES_WITH_SECRETS, needs_samples_with_secrets

pytestmark = [pytest.mark.broker, needs_samples_with_secrets]

FOLDER = SAMPLES_WITH_SECRETS / "f6580d3/broker"


class Worker(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.numbers: list[int] = []

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID, n: int) -> int:
        self.numbers.append(n)
        return n * 2

    @rml.Service(expand=True)
    def ask(self, _: rml.RoleInstanceID, n: int) -> int:
        return n + 1


def sample(name: str) -> Any:
    return json.loads((FOLDER / f"{name}.json").read_text())


@pytest.fixture
def api(managed_node: Node) -> ManagementAPI:
    url = BrokerURL.parse(managed_node.url())
    return ManagementAPI(f"http://{url.user}:{url.password}@127.0.0.1:{managed_node.management_port}")


def test_provisioned_users_still_have_the_permissions_that_actors_need(
    managed_node: Node, api: ManagementAPI, actors: Actors
) -> None:
    definitions = sample("definitions")
    api.post("definitions", body=definitions)
    options = f"password_file={FOLDER / 'roleml-users.txt'}&identity=required"
    actors.broker = f"amqp://{{actor}}@127.0.0.1:{managed_node.port}/sample?{options}"
    try:
        actors.start("w1", {"worker": Worker()})
        actors.start("boss", {"boss": (boss := Probe())})
        assert boss.call(at("w1/worker"), "ask", {"n": 1}) == 2
        assert boss.call_task(at("w1/worker"), "work", {"n": 10}).result(DEADLINE_S) == 20
    finally:
        actors.stop()
        managed_node.delete_vhost("sample")
        for user in definitions["users"]:
            api.delete("users", user["name"])


def test_waiting_tasks_run(api: ManagementAPI, managed_vhost: str, managed_actors: Actors) -> None:
    api.post("definitions", managed_vhost, body=sample("waiting-definitions"))
    for task in sample("waiting-tasks"):
        task["properties"]["user_id"] = api.get("whoami")["name"]
        api.post("exchanges", managed_vhost, task["exchange"], "publish", body=task)
    managed_actors.start("w1", {"worker": (worker := Worker())})
    wait_until(lambda: len(worker.numbers) >= 3)
    assert sorted(worker.numbers) == [1, 2, 3]
