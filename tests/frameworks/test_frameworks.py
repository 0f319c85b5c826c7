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
#: These files share a process, since each would spend a third of its time on importing the same frameworks.
TOGETHER = ["contract", "export", "released", "road"]
#: The checks with these marks run in `make test-long`.
LONG_MARKS = ("long", "each_backend")


def shards(backend: str, names: list[str], count: int = 1, marks: str = "") -> list[Any]:
    """Return the parameters of `count` tests that together run the checks with these `marks`.

    Several shards keep each test far below the timeout on a busy machine.
    """
    return [
        pytest.param(
            backend,
            names,
            f"{number}/{count}",
            marks,
            id="-".join([*names, backend, *marks.split(), str(number)]),
            marks=[pytest.mark.long] if marks in LONG_MARKS else [],
        )
        for number in range(1, count + 1)
    ]


def all_shards() -> Iterator[Any]:
    yield from shards("torch", TOGETHER, marks="not long")
    yield from shards("torch", TOGETHER, 3, "long")
    for name in NAMES:
        if name == "flax":
            yield from shards("jax", [name])
        elif name == "lightning" and not RUNS_ALL:
            yield from shards("torch", [name], marks="not long")
            yield from shards("torch", [name], marks="long")
        elif name not in TOGETHER:
            yield from shards("torch", [name], 3 if RUNS_ALL else 1)
    if RUNS_ALL:
        yield from shards("jax", ["keras"], 12)
        yield from shards("jax", ["contract"], 3, "each_backend")
    else:
        yield from shards("jax", ["keras"], marks="each_backend")


@pytest.mark.parametrize(("backend", "names", "shard", "marks"), list(all_shards()))
def test_the_checks_pass(backend: str, names: list[str], shard: str, marks: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/tmp"]
    command += ["-p", "tests.frameworks.shards", f"--shard={shard}", "-m", marks]
    command += [f"tests/frameworks/{name}_checks.py" for name in names]
    environment = {**os.environ, "KERAS_BACKEND": backend, "KERAS_HOME": str(tmp_path)}
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
