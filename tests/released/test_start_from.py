"""A model of a released version is continued with the split that this version has really trained it on."""

from __future__ import annotations

import json

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.library.caveats import CaveatKind
from tests.programs import run_program
from tests.released.releases import RELEASES

pytestmark = [pytest.mark.long, pytest.mark.one_try("code")]

OPTIONS = {"target": "y", "clients": 2, "rounds": 1, "quiet": True}
MODELS = {"patients": "mlp", "numbered": "sklearn.linear_model.SGDClassifier", "lags": "mlp"}
MODEL_ARGS = {"numbered": {"loss": "log_loss"}}
TRAIN = f"""
import json
from roleml import federated

splits = {{}}
for name, model in {MODELS!r}.items():
    arguments = {MODEL_ARGS!r}.get(name)
    run = federated.train(model, name + ".csv", model_args=arguments, output=name, **{OPTIONS!r})
    splits[name] = [run.data.indices(part).tolist() for part in ("train", "validation", "test")]
print(json.dumps(splits))
"""


def tables():
    random = np.random.default_rng(0)
    readings = random.normal(size=403).round(3)
    rows = pd.DataFrame({"x": random.normal(size=400).round(3), "y": random.choice(["ill", "well"], 400)})
    patients = rows.assign(patient_id=[f"P{row % 300}" for row in range(400)])
    return {
        "patients": patients,
        "numbered": patients.assign(No=range(400)),
        "lags": rows.assign(**{f"lag{lag}": readings[lag : lag + 400] for lag in range(4)}),
    }


@pytest.mark.parametrize("version", RELEASES[RELEASES.index("5c1518a") :])
def test_start_from_keeps_the_split_of_a_released_version(version, package_of, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, rows in tables().items():
        rows.to_csv(f"{name}.csv", index=False)
    (tmp_path / "first.py").write_text(TRAIN)
    code, output = run_program(tmp_path, "first", PYTHONPATH=package_of(version))
    assert code == 0, output
    for name, expected in json.loads(output.splitlines()[-1]).items():
        run = federated.train(
            MODELS[name], f"{name}.csv", model_args=MODEL_ARGS.get(name), start_from=name, **OPTIONS
        )
        assert [run.data.indices(part).tolist() for part in ("train", "validation", "test")] == expected
        assert CaveatKind.MAY_TEST_ON_TRAINED_ROWS not in [caveat.kind for caveat in run.caveats]
