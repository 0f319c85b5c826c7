"""The commands and files of docker-compose.yml, run as processes without containers, on a real broker."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

import pika
import pytest

from roleml.library.recorder.entries import RECORD, read_record
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.private.server import Server
from tests.actors import wait_until
from tests.broker.client import channel_to
from tests.broker.node import Node
from tests.broker.ports import ports_of_this_process
from tests.compose.stack import ROOT, filled, services
from tests.programs import Program, run_program

PASSWORD = "a password of this test"
ENVIRONMENT = {"ROLEML_BROKER_PASSWORD": PASSWORD}
ROUNDS = 8


@pytest.fixture(scope="module")
def node(broker_server: Server) -> Iterator[Node]:
    """The broker of docker-compose.yml, with its environment, configuration and plugins."""
    environment = services()["broker"]["environment"]
    settings = {key.removeprefix("RABBITMQ_").lower(): filled(value, ENVIRONMENT)
                for key, value in environment.items()}  # fmt: skip
    settings["prometheus.tcp.port"] = str(ports_of_this_process(1)[0])
    plugins = (ROOT / "brokers/enabled_plugins").read_text(encoding="utf-8").strip("[]. \n").split(",")
    configuration = (ROOT / "brokers/rabbitmq.conf").read_text(encoding="utf-8")
    with Node(broker_server, plugins=plugins, settings=settings, more_lines=configuration) as node:
        yield node


class Stack:
    """The services, which run as processes in a folder of their own."""

    def __init__(self, folder: Path, node: Node) -> None:
        self.folder = folder
        self.node = node
        shutil.copytree(ROOT / "examples/compose", folder, dirs_exist_ok=True)
        (folder / "results").mkdir()
        self._change("conductor.yaml", "folder: /results", f"folder: {folder / 'results'}")
        self._change("server.yaml", "rounds: 50", f"rounds: {ROUNDS}")
        self._change("server.yaml", "num_epochs: 5", "num_epochs: 20")  # so that a kill comes before the end

    def _change(self, name: str, old: str, new: str) -> None:
        text = (self.folder / name).read_text(encoding="utf-8")
        assert old in text
        (self.folder / name).write_text(text.replace(old, new), encoding="utf-8")

    def command(self, name: str, host: str) -> list[str]:
        """Return a service's command with the folders, the broker's address and the host name of the test."""
        words = []
        for word in services()[name]["command"]:
            word = re.sub(r"^(/var)?/tmp/", f"{self.folder}/{host}-", word)
            word = word.replace("/brokers/", f"{ROOT}/brokers/")
            words.append(word.replace("broker:15672", f"127.0.0.1:{self.node.management_port}"))
        return [word.replace("{host}", host) for word in words]

    def environment(self, name: str) -> dict[str, str]:
        environment = services()[name]["environment"].items()
        filled_in = {key: filled(value, ENVIRONMENT) for key, value in environment}
        if "ROLEML_BROKER" in filled_in:
            at = f"//127.0.0.1:{self.node.port}/"
            filled_in["ROLEML_BROKER"] = filled_in["ROLEML_BROKER"].replace("//broker/", at)
        return filled_in

    def start(self, name: str, host: str) -> Program:
        return Program(self.folder, "roleml", *self.command(name, host), **self.environment(name))

    def run(self, name: str) -> str:
        code, text = run_program(self.folder, "roleml", *self.command(name, name), **self.environment(name))
        assert code == 0, text
        return text

    def header_bindings(self, exchange: str) -> list[dict[str, str]]:
        api = ManagementAPI(f"http://roleml@127.0.0.1:{self.node.management_port}", password=PASSWORD)
        return [each["arguments"] for each in api.get("exchanges", "roleml", exchange, "bindings", "source")]

    def wait_until_healthy(self, host: str) -> None:
        wait_until((self.folder / f"{host}-ready").exists, 90.0)


@contextlib.contextmanager
def running(stack: Stack) -> Iterator[dict[str, Program]]:
    """Start a server, three clients and the conductor, and wait for the end of the first round."""
    stack.run("setup")
    with contextlib.ExitStack() as programs:
        started = {"server": programs.enter_context(stack.start("server", "server"))}
        stack.wait_until_healthy("server")
        for host in ("host0", "host1", "host2"):
            started[host] = programs.enter_context(stack.start("client", host))
        started["conductor"] = programs.enter_context(stack.start("conductor", "conductor"))
        started["conductor"].line_with("round   1: ")
        yield started


@pytest.mark.long
def test_a_run_continues_after_a_restart_of_the_server_and_with_a_replaced_client(
    node: Node, tmp_path: Path
) -> None:
    stack = Stack(tmp_path, node)
    with running(stack) as programs:
        conductor = programs["conductor"]
        programs["server"].line_with("had a poor epoch")
        bindings = stack.header_bindings("x.client-host0.trainer.epoch-rated.where")
        assert {"x-match": "all", "a.poor": "n:1"} in bindings
        conductor.line_with("round   2: ")
        programs["server"].kill()
        with stack.start("server", "server"):
            conductor.line_with("the server is back")
            conductor.line_with("round ")
            programs["host0"].kill()
            with stack.start("client", "host3"):
                assert conductor.end() == 0, conductor.text
            again = stack.run("conductor")  # as in `docker compose up --scale client=5`
    assert conductor.text.count("round   1: ") == 1
    assert "the run is complete" in again
    assert "accuracy" not in again
    summary = json.loads((tmp_path / "results/summary.json").read_text(encoding="utf-8"))
    assert summary["rounds"] == ROUNDS
    assert summary["accuracy"] > 0.6
    assert summary["clients"] == [f"client-host{number}" for number in range(4)]
    asked = {entry.step: entry.values["participants"] for entry in read_record(tmp_path / "results" / RECORD)}
    assert sorted(asked) == list(range(ROUNDS + 1))  # one more for the begin
    assert asked[ROUNDS] == [f"client-host{number}/trainer" for number in (1, 2, 3)]
    assert (tmp_path / "results/model.npz").is_file()


def test_the_server_keeps_its_checkpoint_in_a_volume_that_a_new_stack_does_not_get() -> None:
    server = services()["server"]
    folder = PurePosixPath(server["command"][server["command"].index("--checkpoint") + 1])
    assert str(folder.parent) in server["volumes"]  # a path alone is an anonymous volume


@pytest.mark.long
def test_all_processes_can_be_terminated_at_the_same_time(node: Node, tmp_path: Path) -> None:
    with running(Stack(tmp_path, node)) as programs:
        for program in programs.values():
            program.terminate()
        assert {name: program.end() for name, program in programs.items()} == dict.fromkeys(programs, 143)


def test_the_definitions_have_policies_for_all_queues_and_a_queue_for_expired_calls(
    node: Node, tmp_path: Path
) -> None:
    Stack(tmp_path, node).run("setup")
    names = {
        "q.a.trainer.services": "rml-services",
        "q.a.trainer.tasks": "rml-tasks",
        "q.a.@inbox": "rml-actor",
        "q.a.@dead": "rml-dead",
        "q.a.@process.1f": "rml-actor",
        "q.a.@wills.1f": None,
    }
    with channel_to(node.url("roleml", PASSWORD, "roleml")) as channel:
        for name in names:
            channel.queue_declare(name, durable=True)
        policies = node.evaluate(
            "maps:from_list([{element(4, amqqueue:get_name(Q)), case rabbit_policy:name(Q) of none -> null; "
            'P -> P end} || Q <- rabbit_amqqueue:list(<<"roleml">>)])'
        )
        assert {name: policies[name] for name in names} == names
        channel.basic_publish("", "q.a.trainer.services", b"?", pika.BasicProperties(expiration="100"))
        wait_until(lambda: channel.basic_get("rml.untaken", auto_ack=True)[2] == b"?")
        for name in names:
            channel.queue_delete(name)
