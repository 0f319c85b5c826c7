"""The monitoring commands leave queues alone, and raise no false alarm for cancelled tasks or a login."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.core.actor.reports import MOST_WAITING
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.admin.permissions import Provision
from roleml.messaging.rabbitmq.chunks import LARGEST_BYTES
from tests.actors import DEADLINE_S, Actors, Probe, at, wait_until
from tests.broker.client import channel_to
from tests.broker.fixtures import vhost_on
from tests.broker.node import Node

pytestmark = pytest.mark.broker

QUEUE = "q.pod.worker.tasks"
PASSWORD = "secret"
#: runs a command with a URL, and returns its exit code and its output in one line
Command = Callable[..., tuple[int, str]]


class Worker(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.done: list[int] = []

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID, number: int, data: bytes = b"") -> None:
        self.done.append(number)


class Application:
    """A vhost with actors, which log in as the administrator until `provision` is called."""

    def __init__(self, node: Node, vhost: str, actors: Actors) -> None:
        self.node, self.vhost, self.actors = node, vhost, actors
        self.administrator = actors.broker = node.url(vhost=vhost)
        self.management = f"http://{node.admin}:{node.admin}@127.0.0.1:{node.management_port}"
        self.api = ManagementAPI(self.management)
        self.users: list[str] = []

    def provision(self, options: str = "") -> None:
        """Give each actor and the observer alice a broker user."""
        users = Provision(self.vhost, dict.fromkeys(["pod", "boss", "alice"], PASSWORD), observers=["alice"])
        self.api.import_definitions(users.definitions())
        self.users = [users.user_of(name) for name in users.passwords]
        self.actors.broker = f"amqp://{{actor}}:{PASSWORD}@127.0.0.1:{self.node.port}/{self.vhost}{options}"

    def as_administrator(self) -> list[str]:
        return ["--broker", self.administrator, "--management", self.management]

    def as_observer(self) -> list[str]:
        management = f"http://{self.vhost}.alice:{PASSWORD}@127.0.0.1:{self.node.management_port}"
        return ["--broker", self.actors.broker, "--name", "alice", "--management", management]

    def stop_worker(self) -> Probe:
        """Start and stop the worker, and return a role that can call it."""
        self.actors.start("pod", {"worker": Worker()}).stop()
        probe = Probe()
        self.boss = self.actors.start("boss", {"probe": probe})
        return probe

    def wait_for_messages(self, at_least: int) -> None:
        wait_until(lambda: self.api.get("queues", self.vhost, QUEUE).get("messages_ready", 0) >= at_least, 60)

    def wait_for_connections(self, actor: str) -> None:
        def is_listed() -> bool:
            listed = self.api.get("vhosts", self.vhost, "connections")
            return sum(each["user"] == f"{self.vhost}.{actor}" for each in listed) == 2

        wait_until(is_listed, 60)


@pytest.fixture
def app(managed_node: Node) -> Iterator[Application]:
    with vhost_on(managed_node) as vhost:
        app = Application(managed_node, vhost, Actors())
        yield app
        app.actors.stop()
        for user in app.users:
            managed_node.delete_user(user)


@pytest.fixture
def command(capsys: pytest.CaptureFixture[str]) -> Command:
    def run(*words: str) -> tuple[int, str]:
        capsys.readouterr()
        code = main(list(words))
        return code, " ".join("".join(capsys.readouterr()).split())

    return run


def send(probe: Probe, number: int, **payloads: Any) -> Any:
    return probe.call_task(at("pod/worker"), "work", {"number": number}, payloads)


def test_a_cancelled_task_is_no_backlog_even_after_its_caller_has_left(
    app: Application, command: Command
) -> None:
    send(app.stop_worker(), 1).cancel()
    app.wait_for_messages(2)
    app.boss.stop()
    note = "pod/worker has 2 stored messages that no running actor waits for"
    code, text = command("status", "--strict", *app.as_administrator())
    assert code == 0
    assert text.startswith(f"0 of 0 actors online {note}")
    _, text = command("doctor", *app.as_administrator())
    assert f"ok consumers: {note}" in text
    assert "backlog of" not in text

    app.actors.start("pod")  # it returns without the role
    code, text = command("status", "--strict", *app.as_administrator())
    assert code == 0, text


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(("follows_advice", "done"), [(False, [1, 2]), (True, [2])])
def test_a_task_whose_caller_has_left_still_runs_unless_the_advice_of_the_note_is_followed(
    app: Application, command: Command, follows_advice: bool, done: list[int]
) -> None:
    send(app.stop_worker(), 1)
    app.wait_for_messages(1)
    app.boss.stop()
    _, text = command("status", *app.as_administrator())
    advice = text.partition("stop it and run: roleml ")[2].split()
    assert advice == ["broker", "forget", "--force", "pod"]
    if follows_advice:
        wait_until(lambda: command(*advice, *app.as_administrator())[0] == 0, 60)  # connections linger
    worker, probe = Worker(), Probe()
    app.actors.start("pod", {"worker": worker})
    app.actors.start("successor", {"probe": probe})
    send(probe, 2).result(60)
    wait_until(lambda: sorted(worker.done) == done, 60)


@pytest.mark.long
def test_only_tasks_that_will_run_are_counted_and_counting_does_not_disturb_them(
    app: Application, command: Command
) -> None:
    probe = app.stop_worker()
    send(probe, 1)
    send(probe, 2).cancel()
    send(probe, 3, data=os.urandom(LARGEST_BYTES + 1))  # in chunks
    last = send(probe, 4)
    app.wait_for_messages(7)
    for _ in range(3):
        code, text = command("status", "--strict", *app.as_administrator())
        assert code == 1
        assert "! 3 tasks are waiting for pod, which is offline" in text
    assert "pod/worker has a backlog of 3 tasks" in command("doctor", *app.as_administrator())[1]

    worker = Worker()
    app.actors.start("pod", {"worker": worker})
    last.result(DEADLINE_S)
    wait_until(lambda: len(worker.done) == 3)
    assert sorted(worker.done) == [1, 3, 4]


def test_more_tasks_are_counted_than_a_report_lists(app: Application, command: Command) -> None:
    probe = app.stop_worker()
    app.actors.start("other", {"worker": Worker()}).stop()
    for number in range(MOST_WAITING):
        probe.call_task(at("other/worker"), "work", {"number": number})
    send(probe, 1)
    app.wait_for_messages(1)
    assert "! 1 task is waiting for pod" in command("status", *app.as_administrator())[1]


def look_with_each_command(app: Application, command: Command) -> None:
    login = app.as_administrator()
    assert command("status", *login)[0] == 0
    assert command("top", "-n", "1", *login)[0] == 0
    assert command("doctor", "--actor", "pod", *login)[0] == 0
    command("broker", "forget", "pod", "--dry-run", *login)


def test_looking_marks_no_task_as_redelivered_which_would_count_as_a_crash(
    app: Application, command: Command
) -> None:
    send(app.stop_worker(), 1)
    app.wait_for_messages(1)
    app.boss.stop()
    look_with_each_command(app, command)
    assert command("broker", "forget", "pod", *app.as_administrator())[0] == 1
    with channel_to(app.administrator) as channel:
        delivery, _, _ = channel.basic_get(QUEUE)
    assert not delivery.redelivered


@pytest.mark.long
def test_the_queues_of_an_absent_actor_expire_although_they_are_watched(
    app: Application, command: Command
) -> None:
    send(app.stop_worker(), 1)
    app.wait_for_messages(1)
    app.boss.stop()
    assert {QUEUE, "q.pod.@inbox"} <= app.api.queue_lengths(app.vhost).keys()
    policy = {"vhost": app.vhost, "name": "short", "pattern": r"^q\.pod\.", "definition": {"expires": 8000}}
    app.api.import_definitions({"policies": [policy]})

    def have_expired() -> bool:
        look_with_each_command(app, command)
        return app.api.queue_lengths(app.vhost).keys().isdisjoint({QUEUE, "q.pod.@inbox"})

    wait_until(have_expired, 60)


def test_an_observer_with_its_own_user_counts_the_tasks_that_callers_await(
    app: Application, command: Command
) -> None:
    app.provision()
    probe = app.stop_worker()
    send(probe, 1).cancel()
    task = send(probe, 2)
    app.wait_for_messages(3)
    code, text = command("status", "--strict", *app.as_observer())
    assert code == 1
    assert "! 1 task is waiting for pod" in text

    task.cancel()
    app.wait_for_messages(4)
    code, text = command("status", "--strict", *app.as_observer())
    assert code == 0, text
    assert "pod/worker has 4 stored messages that no running actor waits for" in text


@pytest.mark.extra
def test_the_administrator_is_told_which_login_the_actors_answer(app: Application, command: Command) -> None:
    app.provision()
    app.actors.start("pod", {"worker": Worker()})
    app.wait_for_connections("pod")
    for words in (["status"], ["status", "--json"], ["top"], ["prometheus", "--port", "0"]):
        code, text = command(*words, *app.as_administrator())
        assert code == 3, text
        assert "ignore this login, even an administrator's (pod)" in text
        assert "--observer NAME" in text
        assert "actors online" not in text
    code, text = command("doctor", *app.as_administrator())
    assert code == 0, text
    assert "could not ask the actors" in text
    assert "[RML-M016]" in text
    assert "no messages are waiting" in text
    assert "does not reply" not in text

    code, text = command("status", "--strict", *app.as_observer())
    assert code == 0, text
    assert "rejected" not in text


def test_actors_that_do_not_verify_senders_answer_the_administrator(
    app: Application, command: Command
) -> None:
    app.provision("?identity=claimed")
    app.actors.start("pod", {"worker": Worker()})
    app.wait_for_connections("pod")
    code, text = command("status", "--strict", *app.as_administrator())
    assert code == 0, text
    assert "1 of 1 actors online" in text
