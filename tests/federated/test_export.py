"""The recipes of the manual serve a trained model in a process that cannot import RoleML."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import joblib
import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import Lasso, LogisticRegression
from sklearn.neural_network import MLPRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from torch import nn

from roleml import federated
from tests.manual import DOCS, write_named_blocks

WITHOUT_ROLEML = """
import json, runpy, sys
for name in [name for name in sys.modules if name.partition(".")[0] == "roleml"]:
    del sys.modules[name]
sys.modules["roleml"] = None  # each import of it fails
print(json.dumps(runpy.run_path(sys.argv[1])["predictions"].ravel().tolist()))
"""
SHORT = {"clients": 2, "rounds": 2, "quiet": True}


@pytest.fixture(autouse=True)
def patients(in_own_folder: None) -> None:
    """Write the recipes, and a table with gaps, dates, categories, booleans and a constant column."""
    write_named_blocks(Path(), DOCS / "train/predict.md")
    random = np.random.default_rng(0)
    age = random.normal(60, 10, 120).round()
    table = pd.DataFrame(
        {
            "ward": random.choice(["Surgery", "cardiology", "a", "A", None], 120),
            "age": np.where(random.random(120) < 0.1, np.nan, age),
            "admitted": pd.Timestamp("2024") + pd.to_timedelta(random.integers(0, 700, 120), "D"),
            "smokes": random.random(120) < 0.3,
            "floor": 2,
            "pain": np.resize(["None", "Severe", "severe", "NA", "Mild ", "Severe", "n/a"], 120),
            "marker": 500 + 4 * age + random.normal(size=120),
            "diagnosis": np.where(age > 60, "ill", "well"),
        }
    )
    table.to_csv("patients.csv", index=False)


def served(recipe: str) -> list:
    command = [sys.executable, "-c", WITHOUT_ROLEML, recipe]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def network() -> nn.Module:
    return nn.Sequential(nn.LazyLinear(16), nn.ReLU(), nn.Linear(16, 1))


@pytest.mark.parametrize("options", [{}, {"scale_target": False, "lr": 1e-4}])
def test_the_recipe_for_torch_predicts_as_the_run(options: dict) -> None:
    run = federated.train(
        network(), "patients.csv", target="marker", output="runs/marker", **SHORT, **options
    )
    assert served("serve_torch.py") == pytest.approx(run.predict("patients.csv"), rel=1e-4)


@pytest.mark.parametrize(
    ("estimator", "options"),
    [
        (LogisticRegression(), {"target": "diagnosis"}),
        (make_pipeline(StandardScaler(), Lasso(0.1)), {"target": "marker", "normalize": False}),
        (MLPRegressor(hidden_layer_sizes=[8]), {"target": "marker"}),
    ],
)
def test_the_recipe_for_scikit_learn_predicts_as_the_run(estimator: object, options: dict) -> None:
    run = federated.train(estimator, "patients.csv", output="runs/ill", **SHORT, **options)
    joblib.dump(run.model, "runs/ill/model.joblib")
    expected = run.predict("patients.csv")
    assert served("serve_sklearn.py") == (expected if run.classes else pytest.approx(expected, rel=1e-4))


def test_a_recipe_that_needs_roleml_fails() -> None:
    Path("recipe.py").write_text("from roleml import federated")
    with pytest.raises(AssertionError, match="ModuleNotFoundError"):
        served("recipe.py")


@pytest.mark.parametrize("scale_target", [None, True, False])
def test_a_run_with_a_scaled_target_says_how_to_export_it(scale_target: bool | None, capsys) -> None:
    options = {"clients": 2, "rounds": 1, "lr": 1e-4, "scale_target": scale_target}
    federated.train(network(), "patients.csv", target="marker", **options)
    assert ("to export the model" in capsys.readouterr().out) == (scale_target is not False)
