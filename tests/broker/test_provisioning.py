"""A broker accepts the output of `roleml broker provision`, and actors can work with it."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pika
import pika.exceptions
import pytest

from roleml.cli.main import main
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Service
from roleml.messaging.rabbitmq.private.server import Server
from tests.actors import DEADLINE_S, Actors, in_thread, wait_until
from tests.broker.client import open_connection
from tests.broker.node import Node
from tests.programs import run_program


@pytest.fixture(scope="module")
def node(broker_server: Server) -> Iterator[Node]:
    with Node(broker_server, plugins=["rabbitmq_management"]) as node:
        yield node


class Echo(Role):
    @Service(expand=True)
    def who(self, caller: RoleInstanceID) -> str:
        return str(caller)


class Application:
    """Two actors in a folder of their own. Their broker is not provisioned yet."""

    def __init__(self, node: Node, folder: Path, vhost: str) -> None:
        self.node = node
        self.folder = folder
        self.vhost = vhost
        self.config = folder / "application.yaml"
        self.users = folder / "users.txt"
        self.config.write_text(f"broker: amqp://127.0.0.1:{node.port}/{vhost}\nprofiles: [alice, bob]\n")

    def provision(self, *arguments: str) -> None:
        assert main(["broker", "provision", str(self.config), "--users", str(self.users), *arguments]) == 0

    @contextlib.contextmanager
    def running(self) -> Iterator[Role]:
        """Run the actors with the output of `--format env`. Yield alice's role, which may call bob's."""
        url = f"amqp://{{actor}}@127.0.0.1:{self.node.port}/{self.vhost}?password_file={self.users}"
        actors = Actors()
        try:
            asking = Role()
            actors.start("bob", {"echo": Echo()}, broker=url)
            actors.start("alice", {"asking": asking}, relationships={"echo": ["bob/echo"]}, broker=url)
            yield asking
        finally:
            actors.stop()

    def check(self) -> None:
        """Check that the actors work, and that nobody else can connect."""
        with self.running() as asking:
            assert asking.call("echo", "who") == "alice/asking"
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            open_connection(self.node.url(f"{self.vhost}.alice", "", self.vhost))


@pytest.fixture
def application(node: Node, tmp_path: Path, request: pytest.FixtureRequest) -> Application:
    return Application(node, tmp_path, request.function.__name__[5:30])


def test_a_broker_imports_the_definitions(
    application: Application, node: Node, capsys: pytest.CaptureFixture[str]
) -> None:
    application.provision()
    assert node.folder is not None
    file = node.folder / "definitions.json"
    file.write_text(capsys.readouterr().out)
    for _ in range(2):  # the second time changes nothing
        node.ctl("import_definitions", str(node.server.inside(file)))
    application.check()


def run_script(node: Node, script: str) -> None:
    server = node.server
    inside = [] if server.root is None else ["chroot", str(server.root)]
    done = subprocess.run(
        [*inside, "sh", "-c", script],
        env=node._environment() | {"RABBITMQCTL": str(server.programs / "rabbitmqctl")},
        cwd="/",
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("way", ["script", "api"])
def test_users_are_created_rotated_and_removed(
    node: Node, tmp_path: Path, capsys: pytest.CaptureFixture[str], way: str
) -> None:
    application = Application(node, tmp_path, way)

    def provision(*options: str) -> dict[str, str]:
        if way == "script":
            application.provision("--format", "script", *options)
            run_script(node, capsys.readouterr().out)
        else:
            application.provision("--apply", f"http://guest:guest@127.0.0.1:{node.management_port}", *options)
        application.check()
        return dict(line.split(":") for line in application.users.read_text().splitlines())

    alice, bob, carol = (f"{way}.{name}" for name in ("alice", "bob", "carol"))
    before = provision("--observer", "carol")
    connection = open_connection(node.url(carol, before[carol], way))
    after = provision("--rotate", "alice", "--remove", carol)
    assert set(after) == {alice, bob}
    assert after[bob] == before[bob]
    with pytest.raises(pika.exceptions.AMQPConnectionError):  # the broker closes it
        wait_until(lambda: connection.channel().close())
    for user in (alice, carol):
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            open_connection(node.url(user, before[user], way))


def test_the_management_api_is_used(application: Application, node: Node) -> None:
    address = f"http://guest:guest@127.0.0.1:{node.management_port}"
    for _ in range(2):
        application.provision("--apply", address, "--max-queue-bytes", "100000000")
    application.check()


def test_a_user_without_administrator_rights_gets_an_error(
    application: Application, node: Node, capsys: pytest.CaptureFixture[str], monkeypatch: Any
) -> None:
    monkeypatch.setenv("ROLEML_BROKER_ADMIN_PASSWORD", "wrong")
    arguments = ["broker", "provision", str(application.config), "--users", str(application.users)]
    assert main([*arguments, "--apply", f"http://guest@127.0.0.1:{node.management_port}"]) == 2
    assert "the user or the password is wrong" in capsys.readouterr().err


def test_two_applications_may_have_actors_of_the_same_names(
    application: Application, node: Node, tmp_path: Path
) -> None:
    (tmp_path / "other").mkdir()
    other = Application(node, tmp_path / "other", f"{application.vhost}-2")
    for each in (application, other):
        each.provision("--apply", f"http://guest:guest@127.0.0.1:{node.management_port}")
    for each in (application, other):
        each.check()
    user, _, password = other.users.read_text().splitlines()[0].partition(":")
    with pytest.raises(pika.exceptions.AMQPConnectionError):
        open_connection(node.url(user, password, application.vhost))


def test_existing_users_of_others_are_not_changed(
    application: Application, node: Node, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    apply = ["--apply", f"http://guest:guest@127.0.0.1:{node.management_port}"]
    application.provision(*apply)
    capsys.readouterr()
    others = tmp_path / "users of others.txt"
    arguments = ["broker", "provision", str(application.config), "--users", str(others)]
    for login in ([], ["--certificates"]):
        assert main([*arguments, *apply, *login]) == 2
        error = capsys.readouterr().err
        assert f"the broker already has {application.vhost}.alice, {application.vhost}.bob" in error
        assert not others.exists()
    application.check()


@pytest.mark.one_try("reconnection")
def test_running_actors_accept_a_changed_password(application: Application, node: Node) -> None:
    application.provision("--apply", f"http://guest:guest@127.0.0.1:{node.management_port}")
    with application.running() as asking:
        assert asking.call("echo", "who") == "alice/asking"
        lines = []
        for line in application.users.read_text().splitlines():
            user = line.partition(":")[0]
            node.ctl("change_password", user, "changed")
            lines.append(f"{user}:changed\n")
        application.users.write_text("".join(lines))
        node.close_connections(application.vhost)
        assert in_thread(asking.call, "echo", "who").result(2 * DEADLINE_S) == "alice/asking"


@pytest.mark.long
def test_an_application_of_roleml_new_runs_with_a_user_for_each_actor(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["new", "roles", "digits"]) == 0
    monkeypatch.chdir(tmp_path / "digits")
    capsys.readouterr()
    apply = ["--apply", f"http://guest:guest@127.0.0.1:{node.management_port}", "--format", "env"]
    assert main(["broker", "provision", "config.yaml", "--vhost", "digits", *apply]) == 0
    variable, _, url = capsys.readouterr().out.strip().partition("=")
    url = url.strip("'").replace("localhost", f"127.0.0.1:{node.port}") + "&identity=required"
    code, text = run_program(
        Path.cwd(), "roleml", "simulate", "config.yaml", "--processes", **{variable: url}
    )
    assert code == 0, text
    [reports] = Path("runs").glob("*/actors.json")
    assert {"server", "client1"} <= set(json.loads(reports.read_text(encoding="utf-8"))["actors"])
    assert not (reports.parent / "gaps.txt").exists()
