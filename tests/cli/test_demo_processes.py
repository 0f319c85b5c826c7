"""The demo has the same weights over a real broker and the embedded one, with any number of processes."""

from __future__ import annotations

import json
import re
import signal
from pathlib import Path

import numpy as np
import pika
import pytest

from roleml.cli.main import main
from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.headers import headers_of
from tests.broker.client import channel_to
from tests.programs import Program, run_program

ROUNDS = "3"
SMALL = ("--rounds", ROUNDS, "--clients", "2")


def run_folder(output: Path) -> Path:
    (folder,) = output.iterdir()
    return folder


def results(folder: Path) -> list[object]:
    lines = (folder / "metrics.jsonl").read_text(encoding="utf-8").splitlines()
    return [{**json.loads(line), "seconds": None} for line in lines]


@pytest.fixture(scope="module")
def embedded(tmp_path_factory: pytest.TempPathFactory) -> Path:
    output = tmp_path_factory.mktemp("embedded")
    assert main(["demo", *SMALL, "--output", str(output)]) == 0
    return run_folder(output)


def leave_task(broker_url: str) -> None:
    """Put a task into the queue of the server, like a run that was killed."""
    task = Envelope(Kind.TASK, "1", ("conductor", "conductor"), ("server", "coordinator"), "run")
    queue = topology.request_queue("server", "coordinator", Kind.TASK)
    with channel_to(broker_url) as channel:
        channel.exchange_declare(topology.CALL, "topic", durable=True)
        channel.queue_declare(
            queue, durable=True, arguments=topology.request_arguments("coordinator", Kind.TASK)
        )
        channel.basic_publish("", queue, b"", pika.BasicProperties(headers=headers_of(task)))


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("how", [(), ("--processes",)], ids=["one process", "a process per actor"])
def test_the_same_seed_gives_the_same_weights_over_a_broker(
    embedded: Path, tmp_path: Path, broker_url: str, how: tuple[str, ...]
) -> None:
    leave_task(broker_url)
    arguments = (*SMALL, "--output", "runs", "--broker", broker_url, *how)
    code, text = run_program(tmp_path, "roleml", "demo", *arguments)
    assert code == 0, text
    assert "roleml demo: deleted the backlog of an earlier run (1 task for server/coordinator)" in text
    assert f"round {ROUNDS}/{ROUNDS}" in text
    folder = run_folder(tmp_path / "runs")
    assert results(folder) == results(embedded)
    with np.load(embedded / "model.npz") as one, np.load(folder / "model.npz") as other:
        assert one.files == other.files
        for name in one.files:
            np.testing.assert_array_equal(one[name], other[name])
    assert {"config.yaml", "metrics.csv", "metrics.png"} <= {path.name for path in folder.iterdir()}
    # The URL may contain a password.
    assert broker_url not in (folder / "config.yaml").read_text()


@pytest.mark.long
def test_the_written_configuration_can_be_run_as_a_batch(
    embedded: Path, tmp_path: Path, broker_url: str
) -> None:
    before = results(embedded)
    code, text = run_program(
        tmp_path, "roleml", "batch", str(embedded / "config.yaml"), "--broker", broker_url, "--exit-when-done"
    )
    assert code == 0, text
    assert re.search(rf"^round {ROUNDS}/{ROUNDS} ", text, re.MULTILINE)
    assert results(embedded) == before


def test_an_interrupted_run_keeps_the_results_of_its_processes(tmp_path: Path, broker_url: str) -> None:
    arguments = ("--rounds", "100000", "--clients", "2", "--output", "runs", "--broker", broker_url)
    with Program(tmp_path, "roleml", "demo", *arguments, "--processes") as program:
        program.line_with("round")
        program.line_with("round")
        program.interrupt()
        assert program.end() == 128 + signal.SIGINT, program.text
    assert "interrupted; the results so far are in" in program.text
    assert "Traceback" not in program.text
    assert (run_folder(tmp_path / "runs") / "model.npz").exists()


def test_processes_without_a_broker_are_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["demo", "--processes", "--output", str(tmp_path / "runs")]) == 2
    assert "--processes needs a broker that connects processes" in capsys.readouterr().err
    assert not (tmp_path / "runs").exists()


@pytest.mark.parametrize("how", [(), ("--processes",)])
def test_an_unreachable_broker_is_exit_code_3(tmp_path: Path, how: tuple[str, ...]) -> None:
    code, text = run_program(
        tmp_path, "roleml", "demo", "--broker", "amqp://127.0.0.1:9", "--clients", "2", *how
    )
    assert code == 3, text
    assert "cannot connect to amqp://guest@127.0.0.1:9" in text
    assert "Traceback" not in text
