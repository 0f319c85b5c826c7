"""The recipes of `examples/serving` serve a trained model in a process that cannot import RoleML."""

from __future__ import annotations

import json
import runpy
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import joblib
import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import Lasso, LogisticRegression, Ridge
from sklearn.neural_network import MLPRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from torch import nn

from roleml import federated
from tests.programs import ROOT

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
    """Copy the recipes, and write a table with gaps, dates, categories, booleans and a constant column."""
    shutil.copytree(ROOT / "examples/serving", Path(), dirs_exist_ok=True)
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


@pytest.mark.first_rows(1)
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


def exported_predictions(run: Any, file: str) -> np.ndarray:
    description = json.loads((run.folder / "predictor.json").read_text())
    return run.model.predict(runpy.run_path("preprocessing.py")["preprocess"](file, description))


def write_homes(file: str, columns: dict[str, list], **how: str) -> None:
    table = pd.DataFrame({name: np.resize(np.array(cells, object), 84) for name, cells in columns.items()})
    table.assign(kwh=np.random.default_rng(0).normal(300, 80, 84)).to_csv(file, index=False, **how)


AREAS = [f"{area}.5" for area in range(60, 73)]


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("columns", "options"),
    [
        ({"area": [*AREAS, "-999", "-999.0", "?", "-", "inf"]}, {"missing": [-999]}),
        (
            {"area": [*AREAS, "65535", "ERR"], "age": ["-1", "0", "7"]},
            {"valid": {"Area": [0, 70.5], "age": [0, None]}},
        ),
        (
            {"area": [*AREAS, "Unknown"], "roof": ["flat", "9", "tiled"], "built": ["2001-03-04", "unknown"]},
            {"missing": ["unknown", 9]},
        ),
        (
            {"Living Area": [*AREAS, "tiny"], "Top": ["flat", "F", "tiled", "1.0"]},
            {
                "rename": {
                    "living_area": "area",
                    "area": {"tiny": 5},
                    "Top": "roof",
                    "roof": {"f": "flat", 1: "x"},
                }
            },
        ),
        ({"zip": ["1", "2", "3"], "area": AREAS}, {"types": {"zip": "category"}, "normalize": False}),
        ({"area": AREAS, "roof": ["плоская", "скатная"]}, {"delimiter": ";", "encoding": "cp1251"}),
    ],
)
def test_the_recipe_applies_the_options_of_a_table(columns: dict, options: dict) -> None:
    write_homes("homes.csv", columns, sep=options.get("delimiter", ","), encoding=options.get("encoding"))
    run = federated.train(Ridge(), "homes.csv", target="kwh", **SHORT, **options)
    assert exported_predictions(run, "homes.csv") == pytest.approx(run.predict("homes.csv"), rel=1e-5)


@pytest.mark.parametrize("delimiter", [";", "\t"])
def test_the_recipe_finds_a_delimiter_that_the_run_has_guessed(delimiter: str) -> None:
    write_homes("homes.csv", {"area": AREAS, "roof": ["flat, green", "tiled"]}, sep=delimiter)
    run = federated.train(Ridge(), "homes.csv", target="kwh", **SHORT)
    assert exported_predictions(run, "homes.csv") == pytest.approx(run.predict("homes.csv"), rel=1e-5)


def test_the_recipe_reads_other_spellings_as_the_run_does() -> None:
    write_homes("homes.csv", {"zip code": ["1", "2", "3"], "let": ["true", "false"], "area": AREAS})
    write_homes("new.csv", {"AREA": AREAS, "zip_code": ["01", "2.0", "7"], "let": ["Yes", "no"]})
    run = federated.train(Ridge(), "homes.csv", target="kwh", types={"zip code": "category"}, **SHORT)
    assert exported_predictions(run, "new.csv") == pytest.approx(run.predict("new.csv"), rel=1e-5)


@pytest.mark.parametrize(
    ("cells", "options", "text"),
    [
        (["1.200", "3,5", "7"], {}, "cannot apply: decimal"),
        (["12%", "30%", "7%"], {}, "cannot apply: unit"),
        (["01/02/2024", "03/04/2024"], {"dates": "day-first"}, "cannot apply: dates"),
        (["01/02/2024", "23/04/2024"], {}, "ISO8601"),
    ],
)
def test_the_recipe_rejects_the_steps_that_it_lacks(cells: list, options: dict, text: str) -> None:
    write_homes("homes.csv", {"value": cells, "area": range(84)})
    run = federated.train(Ridge(), "homes.csv", target="kwh", **SHORT, **options)
    with pytest.raises(ValueError, match=text):
        exported_predictions(run, "homes.csv")


def test_a_recipe_that_needs_roleml_fails() -> None:
    Path("recipe.py").write_text("from roleml import federated")
    with pytest.raises(AssertionError, match="ModuleNotFoundError"):
        served("recipe.py")


@pytest.mark.parametrize("scale_target", [None, True, False])
def test_a_run_with_a_scaled_target_says_how_to_export_it(scale_target: bool | None, capsys) -> None:
    options = {"clients": 2, "rounds": 1, "lr": 1e-4, "scale_target": scale_target}
    federated.train(network(), "patients.csv", target="marker", **options)
    assert ("to export the model" in capsys.readouterr().out) == (scale_target is not False)
