"""Copies of a module share the memory of its frozen weights, and still behave like separate copies."""

from __future__ import annotations

import copy
import re
import resource
import sys
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
from torch import nn

from roleml import federated
from roleml.library.models.torch import copy_on_write
from roleml.library.models.torch.copies import copy_module
from roleml.library.models.torch.copy_on_write import shares_pages, unmap_shared_pages
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.shared.allocator import return_freed_memory


@pytest.fixture(autouse=True)
def share_small_weights(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(copy_on_write, "LEAST_SHARED_BYTES", 1)


def network(width: int = 50) -> Any:
    return nn.Sequential(nn.Linear(width, width).requires_grad_(False), nn.Linear(width, 2))


def resident_bytes() -> int:
    return_freed_memory()
    status = Path("/proc/self/status").read_text()
    return 1024 * sum(map(int, re.findall(r"Rss(?:Anon|Shmem):\s+(\d+)", status)))


def test_further_clients_need_no_memory_for_a_frozen_base() -> None:
    module = network(3000)
    batches = [(torch.rand(2, 3000), torch.arange(2))]

    def used_model() -> ModuleModel:
        model = ModuleModel(module=module, shape=[3000], outputs=2, skip_frozen=True)
        model.train(batches)
        model.test(batches)
        return model

    models = [used_model()]
    before = resident_bytes()
    files = set(copy_on_write._files)
    models += [used_model() for _ in range(3)]
    assert resident_bytes() - before < module[0].weight.nbytes
    assert set(copy_on_write._files) <= files
    assert models[0].nbytes() < 100_000
    assert sum(value.nbytes for value in models[0].free()[0]) < 100_000


@pytest.mark.parametrize(
    "write",
    [
        lambda weight: weight.mul_(2),
        lambda weight: weight.data[-1, -1:].add_(1),
        lambda weight: weight.numpy()[0].sort(),
    ],
)
def test_a_write_stays_in_its_copy(write: Callable[[torch.Tensor], object]) -> None:
    module = network()
    before = module[0].weight.clone()
    expected = before.clone()
    written = copy_module(module)[0].weight
    other = copy_module(module)[0].weight
    write(expected)
    write(written)
    unmap_shared_pages([written, other])
    assert torch.equal(written, expected)
    assert [shares_pages(written), shares_pages(other)] == [False, True]
    for weight in (module[0].weight, other, copy_module(module)[0].weight):
        assert torch.equal(weight, before)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_copy_has_the_values_and_ties_of_its_time(dtype: torch.dtype) -> None:
    module = network().to(dtype)
    module.transposed = nn.Parameter(module[0].weight.T, requires_grad=False)
    before = module[0].weight.clone()
    earlier = copy_module(module)
    module[0].weight.data[-1, -1] = 7
    later = copy_module(module)
    assert torch.equal(earlier[0].weight, before)
    assert torch.equal(later[0].weight, module[0].weight)
    later[0].weight[0, 1] = 5
    assert later.transposed[1, 0] == 5


def test_a_change_at_the_end_of_a_large_weight_is_found_without_a_temporary_copy() -> None:
    module = network(3000)
    earlier = copy_module(module)
    module[0].weight.data[-1, -1] = 7
    tracemalloc.start()
    try:
        later = copy_module(module)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert later[0].weight[-1, -1] == 7 != earlier[0].weight[-1, -1]
    assert peak_bytes < module[0].weight.nbytes / 2


def test_a_system_without_files_in_memory_gets_plain_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    module = network()
    with monkeypatch.context() as patch:
        patch.setattr(sys, "platform", "darwin")
        weight = copy_module(module)[0].weight
    assert torch.equal(weight, module[0].weight)
    assert not shares_pages(weight)


@pytest.mark.parametrize("limit", [resource.RLIMIT_NOFILE, resource.RLIMIT_FSIZE])
def test_a_process_that_cannot_create_the_file_gets_plain_copies(limit: int) -> None:
    module = network()
    soft, hard = resource.getrlimit(limit)
    resource.setrlimit(limit, (0, hard))
    try:
        copies = copy_on_write.copy_frozen_weights(module)
    finally:
        resource.setrlimit(limit, (soft, hard))
    assert copies == {}


def test_a_run_whose_fit_changes_frozen_weights_equals_a_plain_loop(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def fit(module: Any, batches: Any) -> None:
        for x, _ in batches:
            module[0].weight.data.mul_(x.max())

    module = network()
    before = copy.deepcopy(module)
    data = [(torch.full((4, 50), factor), torch.arange(4) % 2) for factor in (1.0, 2.0, 6.0)]
    options: dict[str, Any] = {"test": 0, "validation": 0, "normalize": False}
    result = federated.train(module, data, fit=fit, rounds=2, output=tmp_path / "run", **options)
    torch.testing.assert_close(result.model[0].weight, before[0].weight * 3 * 3)
    assert torch.equal(module[0].weight, before[0].weight)
    assert "plus any frozen ones" in " ".join(capsys.readouterr().out.split())
