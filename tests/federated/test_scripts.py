"""Training scripts with `federated.rounds`, alone and as clients."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.core.role.exceptions import HandlerError
from roleml.library.rounds.clients import pings

COUNTING = """
import os, sys
import numpy as np
from roleml import federated

number, total = federated.client()
model = {"w": np.zeros(2)}
for round in federated.rounds(model):
    model["w"] += float(sys.argv[1]) * number
    round.answer(samples=1 + 2 * number, loss=number)
np.save(f"end-{os.getpid()}", model["w"])
"""
SKLEARN = """
from sklearn.linear_model import LogisticRegression
from roleml import federated

model = LogisticRegression(max_iter=5)
for round in federated.rounds(model, data="digits"):
    accuracy = model.score(*round.arrays("test")) if round.number else 0
    x, y = round.arrays()
    model.fit(x, y)
    round.answer(samples=len(y), accuracy=accuracy, seen=len(y))
"""
TORCH = """
import torch
from roleml import federated

def plain(model, loader):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
    for x, y in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()

def with_accelerate(model, loader):
    import accelerate

    accelerator = accelerate.Accelerator(cpu=True)
    model, optimizer = accelerator.prepare(model, torch.optim.SGD(model.parameters(), lr=0.5))
    for x, y in loader:
        optimizer.zero_grad()
        accelerator.backward(torch.nn.functional.cross_entropy(model(x), y))
        optimizer.step()

def with_lightning(model, loader):
    import lightning

    class Task(lightning.LightningModule):
        def training_step(self, batch):
            return torch.nn.functional.cross_entropy(self.model(batch[0]), batch[1])

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.5)

    task = Task()
    task.model = model
    lightning.Trainer(max_epochs=1, accelerator="cpu", barebones=True).fit(task, loader)

model = torch.nn.Linear(64, 10)
for round in federated.rounds(model):
    loader = round.batches()
    train = [plain, plain, with_accelerate, with_lightning][2 * federated.client().number + round.number - 1]
    train(model, loader)
    round.answer(samples=len(loader.dataset))
"""


def train(script: str, **options: Any) -> federated.Trained:
    Path("train.py").write_text(script)
    return federated.train(script="train.py", **{"clients": 2, "rounds": 2, **options})


def test_alone_the_loop_runs_once_with_all_data() -> None:
    seen = []
    for this in federated.rounds({}, data=(np.eye(10), np.arange(10) % 2), test=0, validation=0, alpha=1):
        seen.append((this.number, len(this.arrays()[1]), federated.client()))
        this.answer(samples=np.int64(10), loss=np.float32(1))
    assert seen == [(1, 10, (0, 1))]


def test_a_missing_answer_is_noticed_alone_too() -> None:
    with pytest.raises(RuntimeError, match=r"call round\.answer"):
        list(federated.rounds({}))


@pytest.mark.slow
@pytest.mark.parametrize("updates", [None, "half"])
def test_each_process_ends_with_the_weighted_mean(updates: str | None) -> None:
    run = train(COUNTING, script_args=[4], updates=updates)
    assert run.model["w"].tolist() == [6, 6]
    assert [np.load(file).tolist() for file in Path().glob("end-*")] == [[6, 6]] * 2
    assert [row["clients.loss"] for row in run.metrics] == [0.75, 0.75]
    assert "loss as last reported: best 0, median 0.500, worst 1.000" in str(run)


@pytest.mark.slow
@pytest.mark.extra
def test_a_secure_sum_tells_the_mean_of_the_scripts_and_no_spread() -> None:
    run = train(COUNTING, script_args=[9], updates="secure-sum", clients=3, rounds=1)
    assert run.model["w"] == pytest.approx([13, 13], abs=0.01)
    assert run.result["clients.loss"] == pytest.approx(13 / 9, abs=0.01)
    assert "clients.loss.worst" not in run.result


@pytest.mark.slow
def test_the_data_of_the_run_replace_those_of_the_script_with_their_division() -> None:
    rows = [f"{'AAAB'[number % 4]},{number % 7},{number % 3}" for number in range(40)]
    Path("visits.csv").write_text("\n".join(["site,age,kind", *rows]))
    script = COUNTING.replace("rounds(model)", "rounds(model, 'digits', alpha=0.1)")
    script = script.replace("loss=number", "loss=len(round.arrays()[1])")
    options = {"by": "site", "target": "kind", "test": 0, "validation": 0}
    result = train(script, script_args=[1], data="visits.csv", rounds=1, **options).result
    assert (result["clients.loss.best"], result["clients.loss.worst"]) == (10, 30)


@pytest.mark.slow
@pytest.mark.system
def test_an_estimator_begins_with_zeros_and_learns_from_its_share() -> None:
    first, *_, last = train(SKLEARN, rounds=3).metrics
    assert first["clients.accuracy"] < 0.15 < 0.9 < last["clients.accuracy"]
    assert last["clients.seen"] == pytest.approx(1797 * 0.7 / 2, abs=5)


@pytest.mark.slow
@pytest.mark.extra
@pytest.mark.timeout(300)
@pytest.mark.system
def test_scripts_of_torch_and_lightning_give_the_weights_of_the_usual_trainers() -> None:
    options = {"model": "torch.nn.Linear", "data": "digits", "clients": 2, "rounds": 2, "shuffle": False}
    own, usual = train(TORCH, **options), federated.train(**options, lr=0.5)
    assert own.model.weight.allclose(usual.model.weight, atol=1e-6)


@pytest.mark.first_rows(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "text"),
    [
        (COUNTING, r'(?s)train.py", line 9.*IndexError'),
        ("print('no loop')", r"train\.py ended .* it needs a loop"),
    ],
    ids=["error", "no loop"],
)
def test_the_failure_of_a_script_is_explained(script: str, text: str) -> None:
    with pytest.raises(HandlerError, match=text):
        train(script, clients=1)


@pytest.mark.long
@pytest.mark.slow
def test_an_absent_client_holds_up_neither_the_first_weights_nor_the_end(monkeypatch: Any) -> None:
    monkeypatch.setattr(pings, "FIRST_PING_S", 0.1)
    monkeypatch.setattr(pings, "BUSY_TIMEOUT_S", 0.1)
    Path("loop.py").write_text(COUNTING.replace("sys.argv[1]", "1"))
    absent = {"client1": {"online": [[86_400, None]]}}
    run = federated.train(script="loop.py", clients=2, rounds=1, devices=absent, deadline_s=0.5)
    assert run.contributions["client2"] == sum(run.contributions.values()) == 1
    assert list(Path().glob("end-*"))
