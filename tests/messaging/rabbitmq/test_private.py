"""The files and the processes of a private broker, with stand-ins for its programs."""

from __future__ import annotations

import json
import random
from pathlib import Path
from typing import Any
from unittest.mock import Mock, call

import pytest

from roleml.cli.main import main
from roleml.messaging.rabbitmq.private import broker as module
from roleml.messaging.rabbitmq.private.broker import BrokerNotUpError, PrivateBroker, taken
from roleml.messaging.rabbitmq.private.node import free_ports
from roleml.messaging.rabbitmq.private.server import Server

pytestmark = pytest.mark.posix

DEBIAN = "usr/lib/rabbitmq/bin"


def touch(file: Path, text: str = "") -> Path:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    return file


@pytest.fixture
def children(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The programs of the server in `release`, which are up at once. They have the pids from 1."""
    children = Mock(wait_for=lambda condition, _: condition())
    children.run.side_effect = lambda *_, **__: Mock(pid=children.run.call_count, exit_code=None)
    for name, value in {
        "Children": children,
        "is_running": True,
        "speaks_amqp": True,
        "is_free": True,
    }.items():
        monkeypatch.setattr(module, name, lambda *_, value=value, **__: value)
    monkeypatch.chdir(tmp_path)
    touch(Path("release/sbin/rabbitmq-server"))
    return children


def up(options: str = "") -> int:
    return main(f"broker up --folder b --server release --port 7000 {options}".split())


def settings_of(node: str) -> dict[str, str]:
    return dict(line.split(" = ") for line in Path("b", node, "rabbitmq.conf").read_text().splitlines())


def test_a_cluster_has_its_ports_and_secrets_that_only_its_owner_reads(
    children: Mock, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("b").mkdir(0o755)
    touch(Path("own.conf"), "a = b")
    touch(Path("own.json"), json.dumps({"vhosts": [{"name": "x/y"}], "users": [{"name": "u"}]}))
    assert up("--nodes 2 --management --config own.conf --definitions own.json --json") == 0
    shown, password = json.loads(capsys.readouterr().out), Path("b/password").read_text()
    assert shown["url"] == f"amqp://roleml:{password}@127.0.0.1:7000,127.0.0.1:7001/x%2Fy"
    assert (shown["management"], shown["pids"]) == ("http://127.0.0.1:17000", [2, 3, 1])
    modes = {".": 0o700, "password": 0o600, "broker.json": 0o600, "definitions.json": 0o600}
    modes |= {"node1/.erlang.cookie": 0o400, "node2/rabbitmqctl": 0o700}
    assert {name: Path("b", name).stat().st_mode & 0o777 for name in modes} == modes
    second = settings_of("node2")
    keys = ["a", "listeners.tcp.1", "management.tcp.ip", "management.tcp.port", "default_user"]
    assert list(map(second.get, keys)) == ["b", "127.0.0.1:7001", "127.0.0.1", "17001", None]
    assert sum(key.startswith("cluster_formation.") for key in second) == 3
    users = json.loads(Path(second["load_definitions"]).read_text())["users"]
    assert [user["name"] for user in users] == ["u", "roleml"]
    assert (
        len({each.kwargs["environment"]["RABBITMQ_DIST_PORT"] for each in children.run.call_args_list}) == 2
    )
    assert not children.stop.called


def test_a_broker_starts_once_and_its_port_mapper_stops_last(
    children: Mock, capsys: pytest.CaptureFixture[str]
) -> None:
    assert (up(), up("--shell"), children.run.call_count) == (0, 0, 2)
    out, error = capsys.readouterr()
    assert out.endswith("@127.0.0.1:7000'\n")
    told = "RabbitMQ is already running, and ROLEML_BROKER now holds its URL\n"
    told += "stop it:    roleml broker down --folder b\n"
    assert (error, [key for key in settings_of("node1") if key.startswith(("cluster", "manage"))]) == (
        told,
        [],
    )
    children.reset_mock()
    folder = Path("b").resolve()
    for options, text in (
        ([], f"stopped; kept its data in {folder}"),
        (["--delete"], f"no broker runs in {folder}"),
    ):
        assert folder.exists()
        assert (main(["broker", "down", "--folder", "b", *options]), capsys.readouterr().out) == (
            0,
            text + "\n",
        )
    stops = [(name, arguments[0]) for name, arguments, _ in children.method_calls]
    assert (stops, folder.exists()) == ([("adopt", 2), ("stop", 30), ("adopt", 1), ("stop", 30)], False)


def test_a_folder_without_a_broker_is_not_deleted(tmp_path: Path) -> None:
    PrivateBroker(tmp_path).delete()
    assert tmp_path.exists()


@pytest.mark.parametrize(
    ("code", "output", "error"),
    [
        (
            1,
            "a\nnow [error] <0.1> no port \nnow [error] <0.1>  ",
            "ended with 1 while starting\nno port\nsee",
        ),
        (None, "a", "did not become ready within 120 s\n--- output\na\nsee"),
    ],
)
def test_a_node_that_does_not_start_is_stopped_and_says_why(
    children: Mock, code: int | None, output: str, error: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "speaks_amqp", lambda _, tls: False)

    def run(*_: object, **options: Path) -> Mock:
        touch(options["output"], output)
        return Mock(exit_code=code)

    children.run.side_effect = run
    with pytest.raises(BrokerNotUpError, match=error):
        PrivateBroker(tmp_path).start(Server.at("release"), [7000])
    starts = 1 if code is None else 2  # only a node that has ended gets the usual start too
    assert (children.stop.call_args_list, PrivateBroker(tmp_path).running()) == (starts * [call()], None)


@pytest.mark.parametrize(
    ("options", "remedy"),
    [("", "roleml broker down --folder b --delete"), ("--host hub.example", "mv {0}/data {0}/old-data")],
)
def test_data_of_a_much_older_rabbitmq_get_advice_that_says_what_is_lost(
    children: Mock,
    options: str,
    remedy: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def fail(*_: object, output: Path, **__: object) -> Mock:
        flag = "`stream_filtering`: required feature flag not enabled! It must be enabled before upgrading"
        touch(output, f"now [error] <0.209.0> Feature flags: {flag} RabbitMQ.")  # as RabbitMQ 4.3 says it
        return Mock(exit_code=1)

    monkeypatch.setattr(module, "raise_open_files_limit", Mock())
    children.run.side_effect = fail
    assert up(options) == 1
    advice = capsys.readouterr().err
    assert remedy.format(Path("b/node1").resolve()) in advice
    assert ("You lose the" in advice, "stream_filtering" in advice) == (True, False)


@pytest.mark.parametrize(
    ("options", "error"),
    [("--definitions list.json", "must contain a mapping"), ("--config absent", "cannot read absent"),
     ("--server absent", "does not contain a RabbitMQ"), ("--management", "port 17000 is in use"),
     ("--port 17000", "such as --port 18000")],
)  # fmt: skip
def test_nothing_starts_with_a_wrong_file_or_a_used_port(
    children: Mock,
    options: str,
    error: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.setattr(module, "is_free", lambda port: port != 17000)
    touch(Path("list.json"), "[]")
    assert (up(options), error in capsys.readouterr().err, children.run.called) == (2, True, False)
    assert taken([7000], management=False) == []


def test_free_ports_are_different_and_unused(monkeypatch: pytest.MonkeyPatch) -> None:
    drawn: Any = iter([1, 1, 2, 3, 4])
    monkeypatch.setattr("roleml.messaging.rabbitmq.private.node.secrets", Mock(choice=lambda _: next(drawn)))
    monkeypatch.setattr("roleml.messaging.rabbitmq.private.node.is_free", lambda port: port != 2)
    assert free_ports(2) == [1, 3]


def test_free_ports_neither_follow_nor_advance_the_seeded_generator() -> None:
    state = random.getstate()
    first = free_ports(8)
    assert random.getstate() == state
    assert free_ports(8) != first


def test_a_server_is_a_release_or_a_root_file_system(tmp_path: Path) -> None:
    home, root = tmp_path.resolve() / "rabbitmq_server-4.3.6", tmp_path.resolve() / "root"
    for file in (home / "sbin", root / DEBIAN, root / "usr/lib/rabbitmq/lib/rabbitmq_server-3.10.8"):
        touch(file / "rabbitmq-server")
    release, system = Server.at(home), Server.at(root)
    assert (release.version, system.version, Server(tmp_path / "a" / "b").version) == (
        (4, 3, 6),
        (3, 10, 8),
        (0,),
    )
    assert (release.origin, release.scratch, release.command("x")) == (
        f"{home}/sbin",
        None,
        [f"{home}/sbin/x"],
    )
    assert (system.origin, system.scratch, system.inside(root / "a")) == (str(root), root / "tmp", Path("/a"))
    assert system.command("x", "y") == ["chroot", str(root), f"/{DEBIAN}/x", "y"]


@pytest.mark.parametrize("action", ["up", "down"])
def test_the_port_mapper_of_a_crashed_broker_is_stopped_and_does_not_count_as_the_broker(
    children: Mock, action: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert up() == 0
    capsys.readouterr()
    monkeypatch.setattr(module, "is_running", lambda pid, _: pid == 1)
    assert (up() if action == "up" else main(["broker", "down", "--folder", "b"])) == 0
    assert capsys.readouterr().out.startswith("RabbitMQ is up" if action == "up" else "no broker runs")
    assert children.adopt.call_args.args[0] == 1
    assert children.run.call_count == (4 if action == "up" else 2)


def test_a_cluster_with_a_crashed_node_is_not_reported_as_running(
    children: Mock, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert up("--nodes 3") == 0
    monkeypatch.setattr(module, "speaks_amqp", lambda port, tls: port != 7001)
    assert up("--nodes 3") == 1
    assert (
        "no node answers at port 7001. Stop it with 'roleml broker down --folder b'"
        in capsys.readouterr().err
    )


def test_an_empty_record_does_not_prevent_the_next_start(children: Mock) -> None:
    touch(Path("b/broker.json"))
    assert (up(), children.run.call_count) == (0, 2)
