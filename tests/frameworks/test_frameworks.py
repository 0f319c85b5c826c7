"""Lightning, Keras and Flax. Each has its own process, since Keras chooses its backend once, on import.

To work on the checks, name their file: KERAS_BACKEND=jax pytest tests/frameworks/keras_checks.py

Every check of every file `*_checks.py` runs. JAX takes seconds to compile each model, so it repeats only
the checks in `keras_checks.py` that have the mark `each_backend`. With ROLEML_ALL_TASKS=1, it repeats that
whole file and the contract of Keras models, and the checks use all options of `samples.py`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.programs import ROOT

pytestmark = [pytest.mark.one_try("code"), pytest.mark.slow, pytest.mark.extra]

RUNS_ALL = bool(os.environ.get("ROLEML_ALL_TASKS"))
NAMES = sorted(file.stem.removesuffix("_checks") for file in Path(__file__).parent.glob("*_checks.py"))
#: Long files are divided among several tests, so that each stays far below the timeout on a busy machine.
SHARD_COUNTS = {"contract": 2}
if RUNS_ALL:
    SHARD_COUNTS |= {"keras": 3, "lightning": 3}


def shards(backend: str, name: str, count: int, mark: str = "") -> list[Any]:
    """Return the parameters of `count` tests that together run a file's checks, or those with a `mark`."""
    return [
        pytest.param(backend, name, f"{number}/{count}", mark, id=f"{name}-{backend}-{number}")
        for number in range(1, count + 1)
    ]


def all_shards() -> Iterator[Any]:
    for name in NAMES:
        yield from shards("jax" if name == "flax" else "torch", name, SHARD_COUNTS.get(name, 1))
    if RUNS_ALL:
        yield from shards("jax", "keras", 12)
        yield from shards("jax", "contract", 3, "each_backend")
    else:
        yield from shards("jax", "keras", 1, "each_backend")


@pytest.mark.parametrize(("backend", "name", "shard", "mark"), list(all_shards()))
def test_the_checks_pass(backend: str, name: str, shard: str, mark: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/tmp"]
    command += ["-p", "tests.frameworks.shards", f"--shard={shard}", "-m", mark]
    command.append(f"tests/frameworks/{name}_checks.py")
    environment = {**os.environ, "KERAS_BACKEND": backend, "KERAS_HOME": str(tmp_path)}
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
