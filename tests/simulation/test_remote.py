"""Workers that share nothing with a simulation but its broker and a key."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.messaging.codec import Codec
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import MessagingError
from roleml.messaging.lines import Station
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.signing import KEY_VARIABLE
from roleml.messaging.transport import open_transport
from roleml.shared.executors import shared_pool
from roleml.shared.usage import CommandError
from roleml.simulation import Experiment, WorkerEndedError, run
from tests.programs import Program
from tests.simulation.test_workers import CLIENTS, FEDERATED, ROLES

KEY = "a secret for the tests"
Start = Callable[..., Program]


@pytest.fixture(autouse=True)
def _key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(KEY_VARIABLE, KEY)


@pytest.fixture
def start(double_url: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Start]:
    """Start a worker in its own copy of the application."""
    with ExitStack() as programs:

        def start(code: str = ROLES) -> Program:
            folder = tmp_path_factory.mktemp("machine")
            (folder / "far_roles.py").write_text(code)
            return programs.enter_context(Program(folder, "roleml", "worker", "--broker", double_url))

        yield start


def load(folder: Path, config: str) -> Experiment:
    (folder / "far_roles.py").write_text(ROLES)
    (folder / "config.yaml").write_text(config.replace("MODULE", "far_roles"))
    return Experiment.load(folder / "config.yaml").quieter()


@pytest.mark.slow
def test_a_worker_with_the_same_code_gives_the_weights_and_metrics_of_one_machine(
    start: Start, double_url: str, tmp_path: Path
) -> None:
    experiment = load(tmp_path, FEDERATED).changed(commands=["call coordinator run num_rounds=2 count=5"])
    alone, outdated = run(experiment), start(ROLES + "# changed")
    with ThreadPoolExecutor(1) as pool:
        later = pool.submit(lambda: (outdated.end(), start()))
        shared = run(experiment.changed(remote_workers=1), broker=double_url, record=tmp_path / "run")
    code, worker = later.result()
    assert (code, worker.end()) == (2, 0), outdated.text + worker.text
    assert "far_roles.py is missing, or differs" in outdated.text
    assert "hosting client1, client3, client5\n" in worker.text
    assert len(alone.result["digest"]) == 16_000
    assert shared.result == alone.result
    assert len((tmp_path / "run" / "record.jsonl").read_text().splitlines()) == len(alone.metrics)


@pytest.mark.slow
def test_a_dead_worker_ends_the_run(start: Start, double_url: str, tmp_path: Path) -> None:
    start().line_with("waiting for a simulation")
    experiment = load(tmp_path, CLIENTS).changed(remote_workers=1, commands=[f"die {int(signal.SIGKILL)}"])
    with pytest.raises(WorkerEndedError, match=r"worker-\S+ with one1, one3 has left the broker"):
        run(experiment, broker=double_url)


def test_a_line_keeps_the_order_and_ends_with_the_other_station() -> None:
    with Station("embedded://lines", "a", KEY.encode(), {}) as a:
        here = a.line_to("b")
        with Station("embedded://lines", "b", KEY.encode(), {}) as b:
            there = b.line_to("a")
            for number in range(100):
                here.send(number)
            assert [there.receive() for _ in range(100)] == list(range(100))
        for _ in range(2):
            with pytest.raises(EOFError):
                here.receive()
        with pytest.raises(BrokenPipeError):
            here.send(0)


def test_a_station_answers_only_those_with_its_key() -> None:
    url, asked = "embedded://lines", list[str]()
    with Station(url, "a", KEY.encode(), {"join": asked.append}), ExitStack() as stack:
        with pytest.raises(MessagingError, match="another key"):
            stack.enter_context(Station(url, "b", b"another" * 3, {})).ask("a", "join")
        plain = Mailbox(open_transport(url, "c"), Codec(), shared_pool())
        plain.start()
        stack.callback(plain.stop)
        with pytest.raises(MessagingError, match="only messages that are signed"):
            plain.call(Kind.CONTROL, ("c", ""), ("a", ""), "join", None)
        stack.enter_context(Station(url, "d", KEY.encode(), {})).ask("a", "join")
    assert asked == ["d"]


def test_what_remote_workers_need_is_named(
    tmp_path: Path, double_url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    experiment = load(tmp_path, CLIENTS).changed(remote_workers=1)
    with pytest.raises(CommandError, match="need RabbitMQ"):
        run(experiment)
    with pytest.raises(CommandError, match="cannot keep checkpoints"):
        run(experiment.changed(actor={"checkpoint": str(tmp_path / "saved")}), broker=double_url)
    monkeypatch.delenv(KEY_VARIABLE)
    assert main(["worker", "--broker", double_url]) == 2
    assert KEY_VARIABLE in capsys.readouterr().err
