"""a1609ed9 trained Lightning and Keras models as plain modules. `test_frameworks.py` runs this file."""

from __future__ import annotations

import os
import pickle
import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from roleml.federated.training import experiment_of
from roleml.hub.at_user.needed_features import needed_features
from roleml.hub.at_user.object_source import source_of_objects
from roleml.hub.at_user.packing import Draft
from roleml.library.frameworks.keras.copies import Blueprint
from roleml.library.frameworks.keras.framework import Keras
from roleml.library.frameworks.lightning.framework import Lightning
from roleml.library.models.sent_weights import WEIGHTS_FOLDER, provide_weights
from roleml.shared import named
from tests.frameworks.keras_models import keras, numbered
from tests.frameworks.lightning_models import Classifier
from tests.frameworks.samples import points, train_in_order
from tests.released.conftest import package_of  # noqa: F401  # a fixture
from tests.released.releases import LAST_RELEASE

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
UNPACK = """
import pathlib
from roleml.hub.submission import Submission

Submission.unpack(pathlib.Path("submission").read_bytes())
"""
#: It takes a Keras model as source and as a pickle, and sends it back in both ways.
SEND_BACK = """
import pathlib, pickle, runpy
from roleml.hub.at_user.object_source import source_of_objects
from roleml.library.models.keras_copies import Blueprint
from roleml.library.models.sent_weights import provide_weights

source, weights = source_of_objects({"model": runpy.run_path("sent.py")["model"]})
provide_weights(weights, pathlib.Path("weights"))
pathlib.Path("returned.py").write_text(source)
model = pickle.loads(pathlib.Path("sent.pickle").read_bytes()).value
pathlib.Path("returned.pickle").write_bytes(pickle.dumps(Blueprint(model)))
"""


@pytest.fixture
def run_released(request: pytest.FixtureRequest) -> Any:
    def run(code: str, release: str = "a1609ed9") -> Any:
        folders = [request.getfixturevalue("package_of")(release), str(Path(__file__).parent)]
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join(folders)}
        return subprocess.run(
            [sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=False
        )

    return run


def test_a_keras_model_travels_to_the_last_release_and_back(run_released: Any, monkeypatch: Any) -> None:
    model = keras.Sequential([keras.Input((4,)), keras.layers.Dense(3)])
    source, weights = source_of_objects({"model": model})
    monkeypatch.setenv(WEIGHTS_FOLDER, "")
    provide_weights(weights, Path("weights"))
    Path("sent.py").write_text(source)
    Path("sent.pickle").write_bytes(pickle.dumps(named.Named("model", Blueprint(model))))
    done = run_released(SEND_BACK, LAST_RELEASE)
    assert done.returncode == 0, done.stderr
    from_source = runpy.run_path("returned.py")["model"]
    from_pickle = pickle.loads(Path("returned.pickle").read_bytes())
    for returned in (from_source, from_pickle):
        np.testing.assert_equal(returned.get_weights(), model.get_weights())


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


@pytest.mark.long
@pytest.mark.parametrize(
    ("model", "framework"), [("keras_models.build", "Keras"), ("lightning_models.Classifier", "Lightning")]
)
def test_an_old_site_refuses_the_run(run_released: Any, model: str, framework: str) -> None:
    shutil.copy(Path(__file__).with_name(model).with_suffix(".py"), ".")
    rows = [f"{n % 7},{n % 5},{n % 4},{n % 6},{'xyz'[n % 3]}" for n in range(60)]
    Path("sample.csv").write_text("\n".join(["a,b,c,d,label", *rows]))
    experiment = experiment_of(model=model, data="sample.csv")
    draft = Draft(experiment.path, experiment.short, from_python=True).with_fleet({})
    Path("submission").write_bytes(draft.submission().pack())
    assert f"later RoleML for {framework}" in run_released(UNPACK).stderr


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


@pytest.mark.parametrize(
    ("outputs", "labels", "needs"),
    [(3, "classes", []), (3, "one-hot", ["one-hot scores"]), (1, "prices", ["standardised targets"])],
)
def test_an_old_site_gets_only_the_keras_runs_that_it_reads_rightly(
    outputs: int, labels: str, needs: Any
) -> None:
    x, y = points(40)
    data = x, {"classes": y, "one-hot": np.eye(3)[y], "prices": 500 + x[:, 0]}[labels]
    model = keras.Sequential(
        [keras.Input((4,)), keras.layers.Dense(outputs, "softmax" if outputs > 1 else None)]
    )
    config = experiment_of(model=model, data=data, clients=2).config
    assert needed_features(config, None, has_weights=False) == ["Keras", *needs]
