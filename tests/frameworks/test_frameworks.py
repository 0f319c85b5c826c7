"""Lightning, Keras and Flax. Each has its own process, since Keras chooses its backend once, on import.

To work on the checks, name their file: KERAS_BACKEND=jax pytest tests/frameworks/keras_checks.py
With ROLEML_ALL_TASKS=1, they try all options of `samples.py`, and not only a few.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.programs import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.extra]

#: Each model takes a second to compile on JAX, so it runs only the checks that depend on the backend.
ON_JAX = "own_fit or averages or flax"


@pytest.mark.parametrize(("backend", "other"), [("torch", "lightning"), ("jax", "flax")])
def test_models_train_as_in_their_framework(backend: str, other: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/tmp"]
    command += [f"tests/frameworks/{name}_checks.py" for name in ("keras", other)]
    if backend == "jax" and not os.environ.get("ROLEML_ALL_TASKS"):
        command += ["-k", ON_JAX]
    environment = {**os.environ, "KERAS_BACKEND": backend, "KERAS_HOME": str(tmp_path)}
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
