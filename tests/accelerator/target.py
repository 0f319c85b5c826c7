"""A pytest plugin with the checks' accelerator: the imitated one, or for `make test-gpu` a real one."""

from __future__ import annotations

import gc
import math
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import torch

from roleml.core.actor import rng_state

# transformers would look for kernels on the internet, and knows none for the imitation
os.environ.update(USE_HUB_KERNELS="0", HF_HUB_OFFLINE="1")
# cuBLAS would allocate megabytes for each thread, far more than the models whose copies the checks count
os.environ.update(CUBLAS_WORKSPACE_CONFIG=":0:0", CUBLASLT_WORKSPACE_SIZE="0")

IS_REAL = bool(os.environ.get("ROLEML_TEST_GPU"))
if not IS_REAL:
    from tests.accelerator.device import usage
elif not torch.accelerator.is_available():
    raise SystemExit("torch finds no GPU on this machine; 'make test' runs these checks on an imitation")

NAME = torch.accelerator.current_accelerator().type
#: the last device, which is not the current one if there are several
LAST = f"{NAME}:{torch.accelerator.device_count() - 1}"
#: a real device rounds differently from the CPU
TOLERANCE = 1e-3 if IS_REAL else 1e-5


def allocated_bytes() -> int:
    """Return the memory of the tensors that are on the device now."""
    if NAME == "mps":
        return torch.mps.current_allocated_memory()
    return torch.get_device_module(NAME).memory_allocated()


@pytest.fixture(autouse=True)
def _clean_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Run a check in an empty folder, as if with 8 cores. Fail if two threads have met on the imitation."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ROLEML_DEVICE", raising=False)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    before = rng_state.capture()
    yield
    rng_state.restore(before)
    if not IS_REAL:
        usage.limit_bytes = math.inf
        usage.refusals = 0
        collisions, usage.collisions = usage.collisions, []
        assert not collisions, collisions[0]


def collect_garbage() -> int:
    """Free the tensors of earlier checks, and return the memory that remains in use."""
    gc.unfreeze()  # the objects of earlier files are frozen
    gc.collect()
    return allocated_bytes()
