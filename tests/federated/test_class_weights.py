"""`class_weight="balanced"` gives the fit of scikit-learn on the rows of all clients, or the run stops."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn.linear_model import LogisticRegression, SGDClassifier
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler
from sklearn.utils.class_weight import compute_class_weight

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.dry_run import dry_run
from roleml.hub.at_user.packing import Draft
from roleml.library.frameworks.scikit_learn import linear_models
from tests.federated.test_solver import kinds
from tests.hub.at_user.test_schema_study import studied
from tests.hub.sites import Sites

pytestmark = [pytest.mark.slow, pytest.mark.extra, pytest.mark.usefixtures("in_own_folder")]

ON_SITES = {
    "model": "sklearn.linear_model.LogisticRegression",
    "model_args": {"class_weight": "balanced"},
    "data": "patients",
    "target": "state",
}


def clinic(seed, mean):
    random = np.random.default_rng(seed)
    marker = random.normal(mean, 1, 400).round(3)
    is_ill = random.random(400) < 1 / (1 + np.exp(2 - 1.8 * marker))
    return pd.DataFrame({"marker": marker, "state": np.where(is_ill, "ill", "well")})


CLINICS = {"north": clinic(0, -1.5), "south": clinic(1, 1.5)}
ROWS = pd.concat(CLINICS.values())
WEIGHTS = dict(
    zip(
        ["ill", "well"],
        compute_class_weight("balanced", classes=np.array(["ill", "well"]), y=ROWS.state.to_numpy(str)),
        strict=True,
    )
)


def balanced():
    return LogisticRegression(class_weight="balanced")


def train(model, **options):
    return federated.train(model, CLINICS, **{"test": 0, "validation": 0, "quiet": True, **options})


def distance_from_central_fit(model):
    x = ROWS[["marker"]]
    right = make_pipeline(StandardScaler(), balanced()).fit(x, ROWS.state).predict_proba(x)[:, 0]
    return abs(model.predict_proba(x)[:, model.classes.index("ill")] - right).max()


def submission(**options):
    return Draft(Path("run.yaml"), {"federated": ON_SITES | options}).with_fleet({}).submission()


def study(clinics=CLINICS):
    return studied([each.to_dict("list") for each in clinics.values()], min_count=5, target="state")


@pytest.mark.parametrize(
    "model", [balanced(), make_pipeline(StandardScaler(), balanced())], ids=["", "steps"]
)
def test_a_simulation_has_the_central_fit_and_shows_its_weights(model, capsys):
    run = train(model, quiet=False)
    assert distance_from_central_fit(federated.load(run.folder, model=model)) < 0.005
    shown = " ".join(capsys.readouterr().out.split())
    assert f"well {WEIGHTS['well']:.3g}, ill {WEIGHTS['ill']:.3g}" in shown


def test_an_estimator_that_learns_in_steps_gets_the_weights():
    run = train(SGDClassifier(class_weight="balanced"), rounds=1)
    assert run.model.class_weight == pytest.approx(WEIGHTS)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("began_with_weights", [True, False])
def test_a_resumed_run_keeps_its_weights(began_with_weights, monkeypatch):
    options = {"checkpoint": "saved", "resume": True}
    with monkeypatch.context() as earlier_release:
        if not began_with_weights:
            earlier_release.setattr(linear_models, "class_weights_argument", lambda *_: {})
        train(balanced(), rounds=2, **options)
    run = train(balanced(), rounds=30, **options)
    assert (distance_from_central_fit(federated.load(run.folder)) < 0.01) == began_with_weights
    assert ("balanced-by-client" in kinds(run)) != began_with_weights


def test_noise_does_not_use_exact_counts():
    with pytest.raises(ValueError, match="differential privacy hides them; write class_weight="):
        train(balanced(), epsilon=8)


def test_sites_get_the_central_fit_from_the_counts_of_a_study(tmp_path, monkeypatch):
    for name, table in CLINICS.items():
        table.to_csv(tmp_path / f"{name}.csv", index=False)
    assert dry_run(Draft(Path("run.yaml"), {"federated": ON_SITES}).with_fleet({})) is not None
    options = {"schema": study(), "test": 0, "validation": 0, "rounds": 30}
    seen = Sites(tmp_path, monkeypatch, *CLINICS, keys=False).run({"federated": ON_SITES | options}, {})
    assert not seen.error
    assert not seen.reasons
    assert distance_from_central_fit(federated.load(seen.folder)) < 0.01

    continued = submission(start_from=str(seen.folder)).study.predictor["model"]["arguments"]
    assert continued["class_weights"] == pytest.approx([WEIGHTS["well"], WEIGHTS["ill"]])


def test_a_count_that_min_count_hides_gives_no_weights():
    few_ill = {name: table.assign(state=["ill", *["well"] * 399]) for name, table in CLINICS.items()}
    tables = [each.to_dict("list") for each in few_ill.values()]
    schema = studied(tables, min_count=5, target="state", classes=["well", "ill"])
    with pytest.raises(ConfigError, match="no study of the sites has shown them"):
        submission(schema=schema)


def test_a_local_sample_gives_no_weights():
    CLINICS["north"].to_csv("sample.csv", index=False)
    with pytest.raises(ConfigError, match="no study of the sites has shown them"):
        submission(data="sample.csv")


@pytest.mark.parametrize("counts", [[5], [5, 0], [5, "many"]])
def test_wrong_counts_in_a_schema_are_rejected(counts):
    with pytest.raises(ConfigError, match="a positive integer for each class"):
        submission(schema={**study(), "class_counts": counts})
