"""Simulations with large models: their copies, and the clients that fit into the free memory."""

from __future__ import annotations

import copy
import gc
import logging
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated
from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Message
from roleml.library.models.footprint import Footprint
from roleml.library.models.torch.memory import weights_on_disk
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.trainers.local_testing import restoring_model
from roleml.messaging.codec import Codec
from roleml.messaging.embedded import copy_for_delivery
from roleml.shared.allocator import LARGE_BYTES, return_freed_memory
from roleml.shared.executors import shared_pool
from roleml.simulation import forking, memory
from roleml.simulation.actors import host
from roleml.simulation.actors.task_limit import TaskLimit
from roleml.simulation.groups import loops
from roleml.simulation.groups.tasks import ClientTask

GB = 10**9


def layers(mb: int) -> Any:
    return nn.Sequential(*(nn.Linear(1000, 1000) for _ in range(mb // 4)), nn.Linear(1000, 2))


def train(module: nn.Module, folder: Path, data: Any, **options: Any) -> Any:
    options |= {"test": 0, "validation": 0, "normalize": False, "quiet": True}
    return federated.train(module, data, rounds=1, output=folder, **options)


def clients(count: int) -> list[tuple[torch.Tensor, torch.Tensor]]:
    return [(torch.rand(size, 1000), torch.arange(size) % 2) for size in range(2, 2 + count)]


def status_bytes(row: str) -> int:
    return 1024 * int(re.findall(rf"{row}:\s+(\d+)", Path("/proc/self/status").read_text())[0])


@pytest.mark.timeout(300)
def test_a_round_needs_at_most_ten_copies_and_equals_a_plain_step(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host, "cores_for_worker", lambda _: 2)
    data = clients(4)
    train(layers(0), tmp_path / "imports", data)
    module = layers(100)
    gc.collect()
    Path("/proc/self/clear_refs").write_text("5")  # forgets the earlier peak
    before = status_bytes("VmRSS")
    result = train(module, tmp_path / "run", data, lr=0.1)
    assert (status_bytes("VmHWM") - before) / 100e6 <= 10

    # with one batch for each client, a round is one step on all samples
    x, y = map(torch.cat, zip(*data, strict=True))
    torch.autograd.backward(nn.functional.cross_entropy(module(x), y))
    torch.optim.SGD(module.parameters(), lr=0.1).step()
    torch.testing.assert_close(result.model.state_dict(), module.state_dict())


def test_the_receivers_of_a_large_message_share_its_memory_but_not_their_changes() -> None:
    codec = Codec()
    sent = np.ones(LARGE_BYTES, np.uint8)
    return_freed_memory()
    before = status_bytes("RssAnon")
    body = copy_for_delivery(codec.encode(sent))
    first = codec.decode(body)
    second = codec.decode(body)
    sent[0] = 2
    first[1] = 3
    assert [each[:2].tolist() for each in (sent, first, second)] == [[2, 1], [1, 3], [1, 1]]
    assert status_bytes("RssAnon") - before < sent.nbytes / 2


def test_weights_on_disk_keep_their_values_and_allow_forks() -> None:
    module = layers(36)
    x = torch.rand(2, 1000)
    expected = module(x).detach()
    gc.collect()  # a new file could take the descriptor of one that is closed later
    earlier = forking._open_descriptors().items()
    with weights_on_disk(module):
        assert torch.equal(module(x), expected)
        files = forking._open_descriptors().items() - earlier
        assert {forking._is_private_after_reopening(*file) for file in files} == {True}
    assert files.isdisjoint(forking._open_descriptors().items())
    assert torch.equal(module(x), expected)


def test_a_test_holds_the_state_of_adam_once_and_restores_it() -> None:
    model = ModuleModel(module=layers(20), shape=[1000], outputs=2, optimizer="adamw")
    model.train(clients(1))
    expected = copy.deepcopy(model.optimizer.state_dict()["state"])
    sizes = []

    def measure(*_: Any) -> None:
        return_freed_memory()
        sizes.append(status_bytes("RssAnon"))

    model.optimizer.register_load_state_dict_pre_hook(measure)
    measure()
    with restoring_model(model):
        model.train(clients(1))  # as a test that first adapts the model
    assert (sizes[1] - sizes[0]) / 20e6 < 2  # the copy of the weights
    torch.testing.assert_close(model.optimizer.state_dict()["state"], expected, rtol=0, atol=0)


@pytest.mark.parametrize(("optimizer", "options"), [("sgd", {}), ("sgd", {"momentum": 0.9}), ("adamw", {})])
def test_the_footprint_foresees_the_tensors_of_a_training(optimizer: str, options: dict[str, float]) -> None:
    model = ModuleModel(
        module=layers(0), shape=[1000], outputs=2, optimizer=optimizer, optimizer_args=options
    )
    footprint = Footprint.of(model)
    model.train(clients(1))
    assert footprint.client_bytes == sum(tensor.nbytes for tensor in model.free()[0] if tensor.dim())


@pytest.mark.parametrize(
    ("free_gb", "workers", "count", "needed"),
    [(38, 1, 4, ""), (37, 1, 3, ""), (38, 2, 2, ""), (9, 1, 1, ""), (8, 1, 1, "9.0"), (12, 2, 1, "13.0")],
)
def test_the_free_memory_decides_how_many_clients_train_at_a_time(
    free_gb: int, workers: int, count: int, needed: str, monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    monkeypatch.setattr(memory, "available_bytes", lambda: free_gb * GB)
    with caplog.at_level(logging.WARNING):
        assert memory.plan_clients_at_once(Footprint(GB, 2 * GB), workers, idle_bytes=GB) == count
    assert "".join(re.findall(r"needs at least (\S+) GB", caplog.text)) == needed
    assert ("fewer workers" in caplog.text) == (needed == "13.0")


@pytest.mark.parametrize(
    ("architecture", "free_bytes", "limit"),
    [("server", 55_000, 1), ("async", 87_000, 1), ("server", float("inf"), 8)],
)
def test_a_run_that_does_not_fit_says_so_before_its_first_round(
    architecture: str, free_bytes: float, limit: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    warnings: list[Any] = []
    begun = []
    monkeypatch.setattr(host, "cores_for_worker", lambda _: 8)
    monkeypatch.setattr(memory, "available_bytes", lambda: free_bytes)
    monkeypatch.setattr(memory.logger, "warning", lambda text, *values: warnings.append(text % values))
    monkeypatch.setattr(
        TaskLimit, "begin", lambda _, count: begun.append((count, "run out of memory" in str(warnings)))
    )
    train(layers(0), tmp_path / "run", clients(3), architecture=architecture)
    assert begun == [(limit, limit == 1)]


def test_a_sparse_buffer_is_refused_with_a_remedy_that_works(tmp_path: Path) -> None:
    module = layers(0)
    module.register_buffer("edges", torch.eye(3).to_sparse())
    with pytest.raises(ValueError, match=r"sparse tensor 'edges'.*persistent=False"):
        train(module, tmp_path / "refused", clients(2))
    module.register_buffer("edges", module.edges, persistent=False)
    assert torch.equal(train(module, tmp_path / "run", clients(2)).model.edges.to_dense(), torch.eye(3))


def test_sleeping_clients_stay_within_the_free_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fit(module: Any, batches: Any) -> None:
        time.sleep(0.1)
        limits.add(shared_pool().limit)

    limits: set[int | None] = set()
    monkeypatch.setattr(shared_pool(), "_grow_after_s", 0.02)
    monkeypatch.setattr(memory, "available_bytes", lambda: 100_000)
    train(layers(0), tmp_path / "run", clients(3), fit=fit)
    assert limits - {None} == {1}
    assert shared_pool().memory_limit is None


@pytest.mark.parametrize(("cores", "order"), [(1, [1, 2, 3]), (2, [3, 2, 1])])
def test_on_several_cores_the_largest_clients_begin_first(
    cores: int, order: list[int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []

    def recorded_loops(tasks: list[ClientTask], *arguments: Any) -> loops.ClientLoops:
        calls.append([task.target.actor_name for task in tasks])
        return loops.ClientLoops(tasks, *arguments)

    monkeypatch.setattr(TaskLimit, "begin", lambda *_: setattr(shared_pool(), "limit", cores))
    monkeypatch.setattr("roleml.simulation.groups.trainer.ClientLoops", recorded_loops)
    train(layers(0), tmp_path / "run", clients(3))
    assert calls == [[f"client{number}" for number in order]]


@pytest.fixture
def eight_cores() -> Iterator[None]:
    shared_pool().limit = 8
    yield
    shared_pool().limit = None


@pytest.mark.usefixtures("eight_cores")
@pytest.mark.parametrize(("free_gb", "count"), [(1, 1), (12, 3), (1000, 8)])
def test_a_group_begins_as_many_clients_as_fit(
    free_gb: int, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(loops, "available_bytes", lambda: free_gb * GB)
    role = RoleInstanceID("client", "trainer")
    tasks = [ClientTask(role, role, "train2", "", Message({}, {}), GB)] * 10
    wave = loops.ClientLoops(tasks, lambda _: (None, 0), lambda *_: (None, 0))
    wave._is_caller_waiting = True
    assert len(list(iter(wave._take_task, None))) == count
