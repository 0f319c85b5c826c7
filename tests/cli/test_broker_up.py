"""`roleml broker up` and `down`, with the RabbitMQ installation of the tests."""

from __future__ import annotations

import json
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pika
import pytest

from roleml.cli.main import main
from roleml.messaging.rabbitmq.private import node
from roleml.messaging.rabbitmq.private.broker import MANAGEMENT_OFFSET, PrivateBroker, is_running
from roleml.messaging.rabbitmq.private.node import free_ports
from roleml.messaging.rabbitmq.private.server import Server
from tests.actors import wait_until
from tests.broker.client import channel_to
from tests.programs import run_program

pytestmark = [pytest.mark.cold_starts, pytest.mark.broker]

STOP_DEADLINE_S = 60.0


class Broker:
    """The commands for one data folder."""

    def __init__(self, folder: Path, server: Server) -> None:
        self.folder = folder
        where = server.root or server.programs
        # The command finds /usr/lib/rabbitmq/bin by itself.
        self._server = [] if server == Server.installed() else ["--server", str(where)]

    def up(self, *arguments: str) -> tuple[int, str]:
        command = ["broker", "up", "--folder", str(self.folder), *self._server, *arguments]
        return run_program(Path.cwd(), "roleml", *command)

    def up_json(self, *arguments: str) -> dict[str, Any]:
        code, text = self.up("--json", *arguments)
        assert code == 0, text
        printed: dict[str, Any] = json.loads(text)
        return printed

    def down(self, *arguments: str) -> tuple[int, str]:
        return run_program(Path.cwd(), "roleml", "broker", "down", "--folder", str(self.folder), *arguments)


@pytest.fixture
def broker(broker_server: Server, tmp_path: Path) -> Iterator[Broker]:
    # A server with its own root directory cannot see files outside of it.
    folder = (
        tmp_path / "broker" if broker_server.root is None else broker_server.root / f"tmp/{tmp_path.name}"
    )
    broker = Broker(folder, broker_server)
    yield broker
    broker.down("--delete")
    assert not folder.exists()


def port_for_both() -> int:
    while True:
        (port,) = free_ports(1)
        with socket.socket() as probe:
            if port < 22_000 and probe.connect_ex(("127.0.0.1", port + MANAGEMENT_OFFSET)) != 0:
                return port


def test_a_broker_starts_once_stops_and_starts_again_with_its_data(broker: Broker) -> None:
    port = port_for_both()
    first = broker.up_json("--port", str(port), "--management")
    assert first["management"] == f"http://127.0.0.1:{port + MANAGEMENT_OFFSET}"
    with socket.create_connection(("127.0.0.1", port + MANAGEMENT_OFFSET), timeout=200):
        pass
    with channel_to(first["url"]) as channel:
        channel.queue_declare("kept", durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", "kept", b"still here", pika.BasicProperties(delivery_mode=2))
    assert broker.folder.stat().st_mode & 0o077 == 0
    ask = [broker.folder / "node1/rabbitmqctl", "eval", "application:get_key(xmerl, modules)."]
    assert subprocess.check_output(ask, text=True) == "{ok,[]}\n", "the quick start has no effect"
    again = broker.up_json("--port", str(port))
    assert again == first, "a running broker is not changed"

    code, text = broker.down()
    assert (code, text) == (0, f"stopped; kept its data in {broker.folder}\n")
    words = [str(broker.folder), "-port "]
    wait_until(lambda: not any(map(is_running, first["pids"], words, strict=False)), STOP_DEADLINE_S)
    assert PrivateBroker(broker.folder).running() is None
    assert broker.down()[1] == f"no broker runs in {broker.folder}\n"

    code, text = broker.up("--port", str(port))
    assert code == 0, text
    assert f"export ROLEML_BROKER='{first['url']}'" in text, "the password stays the same"
    assert f"roleml broker down --folder {broker.folder}" in text
    with channel_to(first["url"]) as channel:
        assert channel.basic_get("kept", auto_ack=True)[2] == b"still here"


@pytest.mark.long
def test_a_broker_that_does_not_start_is_explained_and_leaves_no_process(
    broker: Broker, tmp_path: Path
) -> None:
    (tmp_path / "broken.conf").write_text("no.such.setting = 1\n")
    code, text = broker.up("--port", str(free_ports(1)[0]), "--config", str(tmp_path / "broken.conf"))
    assert code == 1
    assert "while starting" in text
    assert "no.such.setting" in text
    assert PrivateBroker(broker.folder).running() is None


@pytest.mark.long
@pytest.mark.parametrize(
    "script",
    ["erlang:halt(1).", pytest.param("no_such_module:call().", marks=pytest.mark.long)],
    ids=["ends the node", "raises"],
)
def test_a_broker_starts_as_usual_if_its_quick_start_fails(
    broker: Broker, broker_server: Server, script: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    failing = tmp_path / "quick_start.erl"
    failing.write_text(f'file:write_file(os:getenv("HOME") ++ "/tried", ""), {script}\n')
    monkeypatch.setattr(node, "_QUICK_START", failing)
    running = PrivateBroker(broker.folder).start(broker_server, free_ports(1))
    assert (broker.folder / "node1/tried").exists()
    assert (broker.folder / "node1/quick-start-output").exists() == ("halt" in script)
    with channel_to(running.url) as channel:
        assert channel.queue_declare("new", durable=True).method.queue == "new"


def test_a_port_in_use_is_refused_before_a_process_starts(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        assert main(["broker", "up", "--folder", str(tmp_path / "b"), "--port", str(port)]) == 2
    assert f"port {port} is in use" in capsys.readouterr().err
    assert not (tmp_path / "b").exists()


def test_without_a_server_and_docker_it_says_what_to_install(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Server, "installed", staticmethod(lambda: None))
    monkeypatch.setenv("PATH", str(tmp_path))
    port = str(port_for_both())
    assert main(["broker", "up", "--folder", str(tmp_path / "b"), "--port", port]) == 2
    assert "apt-get install rabbitmq-server" in capsys.readouterr().err
    assert main(["broker", "up", "--folder", str(tmp_path), "--port", port, "--server", "/etc"]) == 2
    assert "/etc does not contain a RabbitMQ" in capsys.readouterr().err


def test_another_process_with_the_old_pid_of_a_broker_is_not_killed(tmp_path: Path) -> None:
    broker = PrivateBroker(tmp_path)
    # Process 1 is neither a node nor a port mapper.
    broker.record.write_text(
        json.dumps({"url": "", "management": None, "folder": "", "processes": {"-home x": 1, "-port 1": 1}})
    )
    assert broker.running() is None
    assert broker.stop() is False
