"""`roleml broker up --docker`, with a double of Docker's command."""

from __future__ import annotations

import itertools
import json
import os
import re
from pathlib import Path
from subprocess import CompletedProcess
from types import SimpleNamespace

import pytest

from roleml.cli.main import main
from roleml.messaging.rabbitmq.private import container
from roleml.messaging.rabbitmq.private.broker import ADMIN, PrivateBroker
from tests.programs import ROOT


class Docker:
    """An engine whose broker answers the third attempt to connect."""

    def __init__(self, folder: Path) -> None:
        self.broker = PrivateBroker(folder)
        self.commands: list[list[str]] = []
        self.is_up = self.crashes = False
        self.failing = ""
        self.answers = iter([False, False, True])

    def run(self, command: list[str], **_: object) -> CompletedProcess[str]:
        verb = command[1]
        if verb == self.failing:
            return CompletedProcess(command, 1, "", "no such image\n")
        if verb not in ("info", "inspect"):
            self.commands.append(command[1:])
            self.is_up = verb == "run" and not self.crashes
        return CompletedProcess(command, 0, "its log" if verb == "logs" else str(self.is_up).lower(), "")

    def __call__(self, *arguments: str) -> tuple[int, str]:
        """Run `roleml broker`, and return its exit code and the verbs of the commands that it gave."""
        self.commands.clear()
        code = main(["broker", *arguments, "--folder", str(self.broker.folder)])
        return code, " ".join(command[0] for command in self.commands)


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Docker:
    docker = Docker(tmp_path.resolve() / "broker")
    clock = SimpleNamespace(monotonic=itertools.count(1000, 60).__next__, sleep=lambda _: None)
    monkeypatch.setattr(container, "subprocess", docker)
    monkeypatch.setattr(container, "time", clock)
    monkeypatch.setattr(container, "shutil", SimpleNamespace(which=lambda name: name))
    monkeypatch.setattr(container, "speaks_amqp", lambda _, tls: next(docker.answers, False))
    monkeypatch.setattr("roleml.cli.broker.updown.taken", lambda *_: [])
    return docker


def test_the_container_listens_on_this_machine_only_and_its_password_is_in_a_private_file(
    docker: Docker, capsys: pytest.CaptureFixture[str]
) -> None:
    assert docker("up", "--docker", "--port", "6000", "--json") == (0, "rm run")
    run, password, file = (
        " ".join(docker.commands[1]),
        docker.broker.password(),
        docker.broker.folder / "environment",
    )
    assert f"--env-file {file} --publish 127.0.0.1:6000:5672 --publish 127.0.0.1:16000:15672" in run
    assert password not in run
    assert file.read_text() == f"RABBITMQ_DEFAULT_USER={ADMIN}\nRABBITMQ_DEFAULT_PASS={password}\n"
    assert [each.stat().st_mode & 0o077 for each in (file, file.parent, docker.broker.record)] == [0, 0, 0]
    assert json.loads(capsys.readouterr().out) == {
        "url": f"amqp://{ADMIN}:{password}@127.0.0.1:6000",
        "management": "http://127.0.0.1:16000",
        "folder": str(docker.broker.folder),
        "pids": [],
        "container": docker.broker.label,
    }


def test_a_shell_gets_only_the_export_of_a_running_broker(
    docker: Docker, capsys: pytest.CaptureFixture[str]
) -> None:
    docker("up", "--docker", "--port", "6000")
    assert "RabbitMQ is up, for programs on this machine" in capsys.readouterr().out
    assert docker("up", "--docker", "--shell") == (0, "")
    said, password = capsys.readouterr(), docker.broker.password()
    assert said.out == f"export ROLEML_BROKER='amqp://{ADMIN}:{password}@127.0.0.1:6000'\n"
    assert said.err.splitlines() == [
        "RabbitMQ is already running, and ROLEML_BROKER now holds its URL",
        f"management: http://127.0.0.1:16000, user {ADMIN}, password {password}",
        f"stop it:    roleml broker down --folder {docker.broker.folder}",
    ]


@pytest.mark.parametrize(("options", "verbs"), [([], "stop rm"), (["--delete"], "stop rm volume")])
def test_the_volume_is_deleted_only_on_request(
    docker: Docker, options: list[str], verbs: str, capsys: pytest.CaptureFixture[str]
) -> None:
    docker("up", "--docker")
    capsys.readouterr()
    assert docker("down", "--json", *options) == (0, verbs)
    folder = docker.broker.folder
    assert json.loads(capsys.readouterr().out) == {
        "stopped": True,
        "folder": str(folder),
        "deleted": bool(options),
    }
    assert (folder.exists(), docker.broker.record.exists()) == (not options, False)
    assert docker("down") == (0, "")
    assert capsys.readouterr().out == f"no broker runs in {folder}\n"


def test_a_container_that_has_ended_is_started_again(docker: Docker) -> None:
    docker("up", "--docker")
    docker.is_up, docker.answers = False, iter([True])
    assert docker("up", "--docker") == (0, "rm run")


@pytest.mark.parametrize(
    ("change", "verbs", "text"),
    [
        ({"failing": "run"}, "rm", "docker run failed: no such image\n"),
        ({"crashes": True}, "rm run logs rm", "ended while starting\nits log\n"),
        ({"answers": ()}, "rm run logs rm", "did not become ready within 180 s\nits log\n"),
    ],
)
def test_a_container_that_does_not_start_is_explained_and_removed(
    docker: Docker, change: dict[str, object], verbs: str, text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    vars(docker).update(change)
    docker.answers = iter(docker.answers)
    assert docker("up", "--docker") == (1, verbs)
    assert capsys.readouterr().err.endswith(text)


def test_a_cluster_and_an_engine_that_does_not_answer_are_refused(
    docker: Docker, capsys: pytest.CaptureFixture[str]
) -> None:
    assert docker("up", "--docker", "--nodes", "2") == (2, "")
    assert "need an installed RabbitMQ, not a container" in capsys.readouterr().err
    docker.failing = "info"
    assert docker("up", "--docker") == (2, "")
    assert "neither RabbitMQ nor Docker is available" in capsys.readouterr().err


@pytest.mark.parametrize("has_crashed", [False, True])
def test_the_volume_of_a_container_that_has_ended_is_deleted_with_its_password(
    docker: Docker, has_crashed: bool
) -> None:
    docker("up", "--docker")
    if has_crashed:
        docker.is_up = False
    else:
        docker("down")
    assert docker("down", "--delete") == (0, "rm volume" if has_crashed else "volume")


def test_broker_up_and_compose_name_the_same_minor_version_of_rabbitmq() -> None:
    assert re.fullmatch(r"rabbitmq:\d+\.\d+-management", container.IMAGE)
    for name in ("docker-compose.yml", "docker-compose.cluster.yml", "brokers/make-env.sh"):
        assert re.findall(r"rabbitmq:\d[\w.-]*", (ROOT / name).read_text()) == [container.IMAGE], name


def test_a_container_for_other_machines_runs_as_its_owner_and_keeps_its_image_and_port(
    docker: Docker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(container, "sys", SimpleNamespace(platform="linux"))
    monkeypatch.setattr(container, "raise_open_files_limit", lambda: 4096)
    up = ("up", "--host", "hub.example.org")
    assert docker(*up, "--docker", "--image", "rabbitmq:4.2", "--port", "6000") == (0, "rm run")
    first = docker.commands[1]
    assert f"--network host --user {os.getuid()}:" in " ".join(first)
    assert (docker(*up), docker(*up, "--port", "6001")) == ((0, ""), (2, ""))
    docker("down")
    docker.answers = iter([True])
    assert (docker(*up), docker.commands[1]) == ((0, "rm run"), first)
    assert "listeners.ssl.default = 6000\n" in (docker.broker.folder / "node1/rabbitmq.conf").read_text()
