"""A killed client on a real broker, before and after its server has removed it."""

from __future__ import annotations

import queue
import subprocess
import sys
from types import SimpleNamespace
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from tests.actors import DEADLINE_S, Actors, Probe, wait_until
from tests.broker.node import Node

pytestmark = pytest.mark.broker

CLIENT = """
import sys
import roleml.essentials as rml
from roleml.core.context import ActorProfile, Context

class Trainer(rml.Role):
    rated = rml.Event()

    @rml.Service
    def rate(self, *_):
        self.rated.emit(args={"poor": True})

actor = rml.Actor(Context.build(ActorProfile("killed")), broker=sys.argv[1])
actor.add_role("trainer", Trainer())
actor.start()
print("ready", flush=True)
sys.stdin.read()
"""


class Subscriber(rml.Role):
    @rml.EventHandler("client", "rated", conditions={"poor": True})
    def ignore(self, *_: Any) -> None: ...


@pytest.mark.parametrize("warns_before_removal", [True, False])
def test_a_killed_client_fails_strict_only_until_it_is_removed(
    managed_node: Node,
    managed_actors: Actors,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    warns_before_removal: bool,
) -> None:
    timers: queue.SimpleQueue[Any] = queue.SimpleQueue()
    clock = SimpleNamespace(after=lambda _, job: timers.put(job))
    monkeypatch.setattr("roleml.core.actor.event_subscribers.shared_clock", lambda: clock)
    management = f"http://guest:guest@127.0.0.1:{managed_node.management_port}"

    def status() -> tuple[int, str]:
        code = main(["status", "--strict", "--broker", managed_actors.broker, "--management", management])
        return code, "".join(capsys.readouterr())

    command = [sys.executable, "-c", CLIENT, managed_actors.broker]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdout is not None
        assert client.stdout.readline() == "ready\n"
        probe = Probe()
        relationships = {"client": ["killed/trainer"], "manager": ["server/probe"]}
        roles = {"probe": probe, "subscriber": Subscriber()}
        server = managed_actors.start("server", roles, relationships=relationships)
        wait_until(lambda: server.report()["subscriptions"])
        client.kill()
    warn_of_last_events = timers.get(timeout=DEADLINE_S)
    if warns_before_removal:
        warn_of_last_events()
        assert server.report()["missed_events"]
    wait_until(lambda: "actors that are not online: killed" in status()[1])

    change = {"relationship_name": "client", "op": "forget", "instances": ["killed/trainer"]}
    probe.call("/", "update-relationship", args=change)
    warn_of_last_events()
    assert "missed_events" not in server.report()
    wait_until(lambda: status()[0] == 0)  # the broker counts new queues late
    assert "killed" not in status()[1]
