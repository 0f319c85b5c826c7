"""Lightning, Keras and Flax. Each has its own process, since Keras chooses its backend once, on import.

To work on the checks, name their file: KERAS_BACKEND=jax pytest tests/frameworks/keras_checks.py
CI runs a sample of them. With ROLEML_ALL_TASKS=1, all checks run, with all options of `samples.py`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.programs import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.extra, pytest.mark.usefixtures("warm_starts")]

FILES = {"torch": ["keras", "lightning", "released"], "jax": ["keras", "flax"]}
#: the checks that CI runs on each backend, as pytest's option `-k`
SAMPLES = {
    "torch": (
        "(own_fit and not (OneCycle or WithoutForward)) or averages or without_a_seed or with_noise "
        "or read_once "
        "or refused or data_module or fedprox or a_rate_keeps or bytecode or began_as or old_site "
        "or standardised or one_hot or metric_names or step_options or across_rounds"
    ),
    "jax": "own_fit or flax",
}


def run_checks(backend: str, names: list[str], selection: str, folder: Path) -> None:
    """Run those tests of the files `NAME_checks.py` that pytest's option `-k` selects."""
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={folder}/tmp"]
    command += ["-k", selection, *(f"tests/frameworks/{name}_checks.py" for name in names)]
    environment = {**os.environ, "KERAS_BACKEND": backend, "KERAS_HOME": str(folder)}
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("backend", FILES)
def test_models_train_as_in_their_framework(backend: str, tmp_path: Path) -> None:
    selection = "" if os.environ.get("ROLEML_ALL_TASKS") else SAMPLES[backend]
    run_checks(backend, FILES[backend], selection, tmp_path)


def test_every_kind_of_model_keeps_the_contract(tmp_path: Path) -> None:
    run_checks("torch", ["contract", "road"], "", tmp_path)
    if os.environ.get("ROLEML_ALL_TASKS"):
        run_checks("jax", ["contract"], "keras", tmp_path)
