"""`roleml broker forget` deletes queues of an actor from a real broker, and nothing else."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable

import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.messaging.envelope import Kind
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from tests.actors import DEADLINE_S, Actors, wait_until
from tests.broker.client import channel_to
from tests.broker.console import ConsoleError
from tests.broker.node import Node

pytestmark = pytest.mark.broker

LOST = """
import sys
import roleml.essentials as rml
from roleml.core.context import ActorProfile, Context

class Emitter(rml.Role):
    news = rml.Event()

    @rml.Task
    def work(self, *_): ...

actor = rml.Actor(Context.build(ActorProfile("lost")), broker=sys.argv[1])
actor.add_role("emitter", Emitter())
actor.start()
print("ready", flush=True)
sys.stdin.read()
"""


class Reader(rml.Role):
    @rml.EventHandler("source", "news")
    def on_news(self, *_: object) -> None: ...


Forget = Callable[..., tuple[int, str]]


@pytest.fixture
def forget(managed_node: Node, managed_vhost: str, capsys: pytest.CaptureFixture[str]) -> Forget:
    login = f"{managed_node.admin}:{managed_node.admin}"
    there = f"http://{login}@127.0.0.1:{managed_node.management_port}"

    def run(*arguments: str) -> tuple[int, str]:
        broker = managed_node.url(vhost=managed_vhost)
        code = main(["broker", "forget", *arguments, "--broker", broker, "--management", there])
        out, err = capsys.readouterr()
        return code, out + err

    return run


def left(node: Node, vhost: str, actor: str) -> list[str]:
    while True:
        try:
            rows = [*node.list_queues(vhost), *node.list_exchanges(vhost)]
        except ConsoleError:  # a queue was deleted during the listing
            continue
        return [row["name"] for row in rows if row["name"].split(".")[1:2] == [actor]]


def test_all_queues_of_a_killed_actor_are_deleted(
    managed_node: Node, managed_vhost: str, managed_actors: Actors, forget: Forget
) -> None:
    process = subprocess.Popen(
        [sys.executable, "-c", LOST, managed_node.url(vhost=managed_vhost)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    with process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        managed_actors.start("reader", {"reader": Reader()}, relationships={"source": ["lost/emitter"]})
        wait_until(lambda: "x.lost.emitter.news" in left(managed_node, managed_vhost, "lost"), DEADLINE_S)
        assert forget("lost") == (1, "lost: kept, as it is connected; stop it first\n")
        process.kill()
    wait_until(
        lambda: not any(".@process." in each for each in left(managed_node, managed_vhost, "lost")),
        DEADLINE_S,
    )
    before = left(managed_node, managed_vhost, "lost")
    assert {"q.lost.emitter.tasks", "x.lost.emitter.news", "x.lost.emitter.news.where"} <= set(before)
    code, text = forget("lost", "--dry-run")
    assert code == 0
    assert text.startswith("lost: would delete ")
    assert "x.lost.emitter.news" in text
    assert "q.lost.emitter.tasks" in text
    assert left(managed_node, managed_vhost, "lost") == before
    code, text = forget("lost", "nobody")
    assert (code, text.splitlines()[1]) == (0, "nobody: nothing to delete")
    assert text.startswith("lost: deleted ")
    assert left(managed_node, managed_vhost, "lost") == ["x.lost.@waiting"]  # the reader still follows it
    assert left(managed_node, managed_vhost, "reader")


@pytest.mark.parametrize("arguments", [{}, {"x-queue-type": "quorum"}], ids=["classic", "replicated"])
def test_tasks_are_deleted_only_with_force(
    managed_node: Node, managed_vhost: str, forget: Forget, arguments: dict[str, str]
) -> None:
    waiting, aside = topology.request_queue("gone", "trainer", Kind.TASK), topology.dead_queue("gone")
    with channel_to(managed_node.url(vhost=managed_vhost)) as channel:
        for name in (waiting, aside):
            channel.queue_declare(name, durable=True, arguments=arguments)
            channel.basic_publish("", name, b"x")
        # The statistics of the management API do not have these messages yet.
        code, text = forget("gone")
    assert code == 1
    assert text.startswith("gone: kept, as it has tasks: 1 in q.gone.")
    assert text.endswith("; delete them with --force\n")
    assert len(left(managed_node, managed_vhost, "gone")) == 2
    assert forget("gone", "--force") == (0, "gone: deleted 2 queues and 0 exchanges\n")
    assert left(managed_node, managed_vhost, "gone") == []


def test_a_dry_run_sees_a_task_that_the_statistics_do_not_have_yet(
    managed_node: Node, managed_vhost: str, forget: Forget
) -> None:
    waiting = topology.request_queue("gone", "trainer", Kind.TASK)
    with channel_to(managed_node.url(vhost=managed_vhost)) as channel:
        channel.queue_declare(waiting, durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", waiting, b"x")
    code, text = forget("gone", "--dry-run")
    assert code == 1
    assert f"kept, as it has tasks: 1 in {waiting}" in text


def test_a_task_that_arrives_meanwhile_is_kept(
    managed_node: Node, managed_vhost: str, forget: Forget, monkeypatch: pytest.MonkeyPatch
) -> None:
    waiting = topology.request_queue("gone", "trainer", Kind.TASK)
    with channel_to(managed_node.url(vhost=managed_vhost)) as channel:
        channel.queue_declare(waiting, durable=True)
        channel.basic_publish("", waiting, b"x")
        monkeypatch.setattr(ManagementAPI, "queue_lengths", lambda *_: {})
        monkeypatch.setattr("roleml.messaging.rabbitmq.admin.cleanup.count_messages", lambda *_: {})
        code, text = forget("gone")
        assert code == 1
        assert "gone: cannot delete everything: " in text
        assert left(managed_node, managed_vhost, "gone") == [waiting]


def test_tasks_that_cannot_be_counted_are_kept(
    managed_node: Node, managed_vhost: str, capsys: pytest.CaptureFixture[str]
) -> None:
    waiting = topology.request_queue("gone", "trainer", Kind.TASK)
    with channel_to(managed_node.url(vhost=managed_vhost)) as channel:
        channel.queue_declare(waiting, durable=True)
    there = f"http://{managed_node.admin}:{managed_node.admin}@127.0.0.1:{managed_node.management_port}"
    broker = managed_node.url("guest", "wrong", managed_vhost)
    assert main(["broker", "forget", "gone", "--broker", broker, "--management", there]) == 1
    assert "kept, as it may have tasks, which cannot be counted: cannot connect" in capsys.readouterr().out
    assert left(managed_node, managed_vhost, "gone") == [waiting]


def test_it_needs_a_rabbitmq_with_its_management_plugin(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["broker", "forget", "gone", "--broker", "embedded://"]) == 2
    assert "needs a RabbitMQ" in capsys.readouterr().err
    assert (
        main(["broker", "forget", "gone", "--broker", "amqp://h/", "--management", "http://127.0.0.1:1"]) == 2
    )
    assert "enable the plugin" in capsys.readouterr().err
