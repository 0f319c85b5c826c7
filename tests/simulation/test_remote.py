"""Workers that share nothing with a simulation but its broker and a key."""

from __future__ import annotations

import re
import signal
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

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

CODE = f"""{ROLES}

from roleml.library.trainers import EpochTrainer


class OwnTrainer(EpochTrainer):
    trains_in_groups = made_on_demand = True
    reads_gradients = False


if "DIES_AFTER_STATE" in os.environ:
    from roleml.simulation.actors.movable import ActorStates

    def send_and_die(*arguments, send=ActorStates._send, numbers=iter(range(1, 1000))):
        send(*arguments)
        if os.environ["DIES_AFTER_STATE"] == str(next(numbers)):
            os.kill(os.getpid(), signal.SIGKILL)

    ActorStates._send = send_and_die


trainings = iter(range(1, 1000))


def count_training():
    if os.environ.get("DIES_AT") == str(next(trainings)):
        os.kill(os.getpid(), getattr(signal, os.environ.get("DIES_OF", "SIGKILL")))


class Learner(Model):
    done = 0

    def train(self, data, **_):
        count_training()
        self.done += 1
        return super().train([*data, self.done])

    def state_dict(self):
        return dict(vars(self))

    def load_state_dict(self, state_dict):
        vars(self).update(state_dict)


def loss(outputs, labels):
    count_training()
    return sys.modules["torch"].nn.functional.cross_entropy(outputs, labels)


def network():
    from torch import nn

    return nn.Sequential(nn.Linear(1, 8), nn.Dropout(), nn.BatchNorm1d(8), nn.Linear(8, 2))
"""

LEARNERS = (
    FEDERATED.replace("MODULE.Model", "MODULE.Learner")
    .replace("count: 5", "count: 9")
    .replace("2-6", "2-10")
    .replace("FLCoordinator", "FLCoordinator\n      options: {rounds: 3, clients: 1.0}")
    .replace("conductor: MODULE.Commands, commands: [train]", "commands: [call coordinator run]")
)
OWN_LEARNERS = re.sub(r"[\w.]*EpochTrainer", "MODULE.OwnTrainer", LEARNERS)


@pytest.fixture(autouse=True)
def _key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(KEY_VARIABLE, KEY)
    monkeypatch.delitem(sys.modules, "far_roles", raising=False)  # that of another test's folder


@pytest.fixture
def start(double_url: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Start]:
    """Start a worker in its own copy of the application."""
    with ExitStack() as programs:

        def start(code: str = CODE, **environment: str) -> Program:
            folder = tmp_path_factory.mktemp("machine")
            (folder / "far_roles.py").write_text(code)
            command = ("roleml", "worker", "--broker", double_url)
            return programs.enter_context(Program(folder, *command, TMPDIR=str(folder), **environment))

        yield start


def load(folder: Path, config: str) -> Experiment:
    (folder / "far_roles.py").write_text(CODE)
    (folder / "config.yaml").write_text(config.replace("MODULE", "far_roles"))
    return Experiment.load(folder / "config.yaml").quieter()


@pytest.mark.slow
def test_a_worker_with_the_same_code_gives_the_weights_and_metrics_of_one_machine(
    start: Start, double_url: str, tmp_path: Path
) -> None:
    experiment = load(tmp_path, FEDERATED).changed(commands=["call coordinator run num_rounds=2 count=5"])
    alone, outdated = run(experiment), start(CODE + "# changed")
    with ThreadPoolExecutor(1) as pool:
        later = pool.submit(lambda: (outdated.end(), start()))
        shared = run(experiment.changed(remote_workers=1), broker=double_url, record=tmp_path / "run")
    code, worker = later.result()
    assert (code, worker.end()) == (2, 0), outdated.text + worker.text
    assert "far_roles.py is missing, or differs" in outdated.text
    assert "hosting client1, client3, client5\n" in worker.text
    assert len(alone.result["digest"]) == 16_000
    assert (shared.result, len(shared.metrics)) == (alone.result, len(alone.metrics))
    assert len((tmp_path / "run" / "record.jsonl").read_text().splitlines()) == len(alone.metrics)


@pytest.mark.slow
def test_a_dead_worker_ends_the_run(start: Start, double_url: str, tmp_path: Path) -> None:
    start().line_with("waiting for a simulation")
    experiment = load(tmp_path, CLIENTS).changed(remote_workers=1, commands=[f"die {int(signal.SIGKILL)}"])
    with pytest.raises(WorkerEndedError, match=r"worker-\S+ with one1, one3 has left the broker"):
        run(experiment, broker=double_url)


@pytest.mark.long
@pytest.mark.slow
def test_checkpoints_outlast_lost_workers_and_resume_with_any_number_of_them(
    start: Start, double_url: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def continued(rounds: int, **options: Any) -> Any:
        saving = {"checkpoint": str(tmp_path / "saved"), "resume": True}
        changed = experiment.changed(settings={"rounds": rounds}, actor=saving)
        return run(changed.changed(remote_workers=2 if options else 0), **options).result

    # each has three clients: the first dies in round 2, and the second in round 4, with some of the first's
    workers = start(DIES_AT="2"), start(DIES_AT="11")
    experiment = load(tmp_path, LEARNERS)
    continued(1)
    assert continued(4, broker=double_url) == run(experiment.changed(settings={"rounds": 4})).result
    assert [each.end() for each in workers] == [-signal.SIGKILL] * 2
    assert caplog.text.count("has left the broker; the others take over its clients") == 2
    assert {each.stem for each in (tmp_path / "saved").glob("client*")} == {
        f"client{i + 1}" for i in range(9)
    }
    assert continued(5) == run(experiment.changed(settings={"rounds": 5})).result


@pytest.mark.long
@pytest.mark.slow
def test_trainers_of_ones_own_outlast_lost_workers_with_their_checkpoints(
    start: Start, double_url: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    start(DIES_AT="2")
    start(DIES_AT="11", DIES_OF="SIGINT")  # by then, it has some clients of the first
    experiment = load(tmp_path, OWN_LEARNERS)
    saving = experiment.changed(actor={"checkpoint": str(tmp_path / "saved"), "resume": True})
    run(saving.changed(settings={"rounds": 1}))
    remote = run(saving.changed(settings={"rounds": 5}, remote_workers=2), broker=double_url)
    assert "is a custom trainer" in remote.why_separate
    assert caplog.text.count("the others take over its clients") == 2
    undisturbed = load(tmp_path, LEARNERS)
    assert remote.result == run(undisturbed.changed(settings={"rounds": 5})).result
    longer = {"rounds": 6}
    assert run(saving.changed(settings=longer)).result == run(undisturbed.changed(settings=longer)).result


@pytest.mark.first_rows(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("trainer", "death"),
    [
        ("epoch", {"DIES_AT": "33"}),
        ("far_roles.OwnTrainer", {"DIES_AT": "33"}),
        ("far_roles.OwnTrainer", {"DIES_AFTER_STATE": "7"}),  # but before the answer
    ],
)
def test_clients_without_a_model_of_their_own_outlast_their_worker(
    trainer: str, death: dict[str, str], start: Start, double_url: str, tmp_path: Path
) -> None:
    def outcome_of(**options: Any) -> tuple[Any, list[Any]]:
        outcome = run(experiment.changed(remote_workers=1 if options else 0), **options)
        rounds = [row for row in outcome.metrics if "bytes" in row]
        compared = ["val_loss", "participants"]
        if trainer == "epoch":  # an actor may answer a redelivered task twice, and both replies count
            compared.append("bytes")
        return outcome.result, [[row[name] for name in compared] for row in rounds]

    worker = start(**death)  # it has five clients with four batches each, so this is in round 2
    load(tmp_path, CLIENTS)
    rows = (f"{i / 100},{'ab'[i % 7 > 2]}\n" for i in range(200))
    (tmp_path / "rows.csv").write_text("x,y\n" + "".join(rows))
    options = {"model": "far_roles.network", "loss": "far_roles.loss", "data": "rows.csv", "target": "y"}
    options |= {"clients": 10, "rounds": 3, "batch_size": 4}  # type: ignore[dict-item]
    roles = {"client.*": {"trainer": {"class": trainer}}}
    experiment = Experiment(tmp_path / "config.yaml", {"federated": options, "roles": roles}).quieter()
    assert outcome_of() == outcome_of(broker=double_url)
    assert worker.end() == -signal.SIGKILL


@pytest.mark.first_rows(1)
@pytest.mark.slow
@pytest.mark.parametrize("config", [LEARNERS, OWN_LEARNERS], ids=["group", "actors"])
def test_a_lost_worker_ends_the_run_if_the_state_of_its_clients_is_lost_too(
    config: str, start: Start, double_url: str, tmp_path: Path
) -> None:
    start(DIES_AT="7")
    reason = (
        r"has left the broker; .* client\d keeps a model or an optimiser state of its own, and the run has "
        "no checkpoints"
    )
    with pytest.raises(WorkerEndedError, match=reason):
        run(load(tmp_path, config).changed(remote_workers=1), broker=double_url)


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


@pytest.mark.one_try("privacy")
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
