"""Scripts with several ranks, with gloo on the CPU: simulated, and on sites over RabbitMQ."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from roleml import federated
from roleml.shared.process_tree import is_running
from tests.broker.broker import Broker
from tests.broker.fixtures import vhost_on
from tests.hub.world import world_on

pytestmark = [
    pytest.mark.slow,
    pytest.mark.extra,
    pytest.mark.timeout(600),
]

BEGINNING = """
import os, pathlib
import torch
from torch import distributed, nn
from roleml import federated

pathlib.Path(__file__).with_name(f"pid-{os.getpid()}").touch()
torch.manual_seed(0)
model = nn.Linear(2, 2)
"""
DDP = """
if "RANK" in os.environ:
    distributed.init_process_group("gloo")
    model = nn.parallel.DistributedDataParallel(model)
for round in federated.rounds(model):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.5 / (1 + federated.client().round))
    seen = 0
    for x, y in round.batches():
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()
        seen += len(y)
    round.answer(samples=seen, batch=len(next(iter(round.batches()))[1]))
if distributed.is_initialized():
    distributed.destroy_process_group()
"""
LIGHTNING = """
import lightning

class Task(lightning.LightningModule):
    def training_step(self, batch):
        return nn.functional.cross_entropy(self.model(batch[0]), batch[1])

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.5 / (1 + federated.client().round))

task = Task()
task.model = model
for round in federated.rounds(model):
    loader = round.batches()
    trainer = lightning.Trainer(max_epochs=1, accelerator="cpu", devices=2, strategy="ddp", barebones=True)
    trainer.fit(task, loader)
    round.answer(samples=len(loader.dataset), batch=len(next(iter(loader))[1]))
"""
ROWS = {"north": 27, "south": 44}  # two ranks can halve only one of the last batches
OPTIONS: dict[str, Any] = {"rounds": 2, "batch_size": 8, "test": 0, "validation": 0, "shuffle": False}
FILES = [f"{name}.npz" for name in ROWS]


@pytest.fixture(autouse=True)
def _files(in_own_folder: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo" if sys.platform == "linux" else "lo0")
    for name, rows in ROWS.items():
        x = np.random.default_rng(rows).normal(size=(rows, 2)).astype(np.float32)
        np.savez(name, x=x, y=(x[:, 0] > 0).astype(int))
    Path("train.py").write_text(BEGINNING + DDP)


def weights_without_ranks(files: list[str]) -> Any:
    with torch.random.fork_rng():
        torch.manual_seed(0)
        model = torch.nn.Linear(2, 2)
    return federated.train(model, files, lr=[0.5, 0.25], **OPTIONS).model.state_dict()


def torchrun() -> str:
    loopback = ["--master-addr=127.0.0.1", "--local-addr=127.0.0.1"]
    return shlex.join([sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2", *loopback])


def living_ranks(started: int = 4) -> list[int]:
    pids = [int(file.name.removeprefix("pid-")) for file in Path().glob("pid-*")]
    assert len(pids) == started
    return [pid for pid in pids if is_running(pid, "python")]


def assert_equal_with_half_batches(run: Any, files: list[str] = FILES) -> None:
    single = weights_without_ranks(files)
    assert run.result["clients.batch"] == 4
    with np.load(run.folder / "model.npz") as saved:
        assert set(saved) == {"weight", "bias"}
        for name in saved:
            np.testing.assert_allclose(saved[name], single[name], atol=1e-6)


@pytest.mark.system
def test_two_ranks_of_torchrun_give_the_weights_of_one_process() -> None:
    run = federated.train(script="train.py", data=FILES, launcher=torchrun(), **OPTIONS)
    assert_equal_with_half_batches(run)
    assert not living_ranks()


@pytest.mark.long
@pytest.mark.system
def test_two_ranks_of_lightning_give_the_weights_of_one_process() -> None:
    Path("train.py").write_text(BEGINNING + LIGHTNING)
    assert_equal_with_half_batches(federated.train(script="train.py", data=FILES[:1], **OPTIONS), FILES[:1])
    assert not living_ranks(started=2)


def test_sites_use_their_own_launcher_and_not_that_of_the_run(broker_node: Broker, tmp_path: Path) -> None:
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, list(ROWS)) as world:
        for name in ROWS:
            world.configure(name, data=f"{name}.npz", script="train.py", launcher=torchrun())
        world.start_all("hub", *ROWS)
        at_hub: dict[str, Any] = {"hub": world.urls["alice"], "fleet": {"at_least": 2}}
        run = federated.train(script="train.py", data=FILES[0], launcher="false", **at_hub, **OPTIONS)
        assert_equal_with_half_batches(run)
        assert not living_ranks()
