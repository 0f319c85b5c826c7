"""a1609ed9 trained Lightning and Keras models as plain modules. `test_frameworks.py` runs this file."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import torch

from roleml.library.frameworks.keras.framework import Keras
from roleml.library.frameworks.lightning.framework import Lightning
from roleml.shared import named
from tests.frameworks.keras_models import numbered
from tests.frameworks.lightning_models import Classifier
from tests.frameworks.samples import train_in_order
from tests.released.conftest import package_of  # noqa: F401  # a fixture

# Keras causes this warning when a model on the torch backend is copied.
pytestmark = pytest.mark.filterwarnings("ignore:__array__ implementation:DeprecationWarning")

BEGIN = """
import torch
from keras_models import numbered
from lightning_models import Classifier
from samples import train_in_order

for make in (numbered, Classifier):
    train_in_order(make(), algorithm="fedprox", rounds=1, checkpoint=make.__name__)
    whole = train_in_order(make(), algorithm="fedprox")
    torch.save([each.detach() for each in whole.model.parameters()], f"{make.__name__}.pt")
"""


@pytest.fixture
def run_released(request: pytest.FixtureRequest) -> Any:
    def run(code: str) -> Any:
        folders = [request.getfixturevalue("package_of")("a1609ed9"), str(Path(__file__).parent)]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(folders)}
        return subprocess.run(
            [sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=False
        )

    return run


@pytest.mark.long
def test_old_checkpoints_continue_as_they_began(run_released: Any, caplog: pytest.LogCaptureFixture) -> None:
    begun = run_released(BEGIN)
    assert begun.returncode == 0, begun.stderr
    for make in (numbered, Classifier):
        for rounds in (2, 3):  # the second part has the stored settings of this version
            run = train_in_order(
                make(), algorithm="fedprox", rounds=rounds, checkpoint=make.__name__, resume=True
            )
        torch.testing.assert_close(list(run.model.parameters()), torch.load(f"{make.__name__}.pt"))
        assert "because of the checkpoints" in caplog.text
        caplog.clear()


@pytest.mark.parametrize("make", [numbered, Classifier])
def test_a_run_that_began_as_a_plain_module_continues_so(make: Any) -> None:
    """It imitates a1609ed9, which is faster than importing the frameworks in another process."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Lightning, "recognises", lambda *_: False)
        patch.setattr(Keras, "recognises", lambda *_: False)
        patch.setattr(named, "_KERAS_NUMBER", "^$")
        train_in_order(make(), rounds=1, checkpoint="state")
        whole = train_in_order(make(), rounds=2)
    resumed = train_in_order(make(), rounds=2, checkpoint="state", resume=True)
    torch.testing.assert_close(list(resumed.model.parameters()), list(whole.model.parameters()))
