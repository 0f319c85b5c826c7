"""Estimators that another version of scikit-learn has stored or sent."""

from __future__ import annotations

import json
from typing import Any

import numpy as np
import pytest
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from roleml import federated
from roleml.hub.at_user.object_source import source_of_objects
from roleml.library.frameworks.scikit_learn.model import EstimatorModel
from roleml.library.frameworks.scikit_learn.options import build_estimator
from roleml.library.models.sent_weights import WEIGHTS_FOLDER, provide_weights

X = np.random.default_rng(0).normal(size=(100, 3))
Y = (X[:, 0] > 0).astype(int)


@pytest.mark.parametrize(
    ("options", "l1", "l2"),
    [
        ({"C": 0.1}, 0, 10),
        ({"alpha": 10, "solver": "auto"}, 0, 10),
        ({"C": 0.1, "penalty": "l1", "solver": "saga"}, 10, 0),
        ({"alpha": 10, "l1_ratio": 0.3}, 3, 7),
        ({"C": 0.1, "penalty": "l2", "l1_ratio": None, "dual": False, "intercept_scaling": 1}, 0, 10),
        ({"C": 0.1, "penalty": "elasticnet", "l1_ratio": 0.3, "n_jobs": 2}, 3, 7),
    ],
    ids=str,
)
def test_the_penalty_of_each_version_keeps_its_meaning(options: Any, l1: float, l2: float) -> None:
    wrapped = EstimatorModel(LogisticRegression, 3, {**options, "tol": 1e-7, "max_iter": 1000}, outputs=2)
    wrapped.train([(X, Y)])
    model = wrapped.unwrapped()
    gradient = X[:, 0] @ (Y - model.predict_proba(X)[:, 1])
    assert gradient == pytest.approx(l1 + l2 * model.coef_[0, 0], rel=1e-3)


def test_a_stored_model_without_a_penalty_ignores_its_c() -> None:
    model = build_estimator(LogisticRegression, {"C": 0.1, "penalty": None, "l1_ratio": None})
    assert model.get_params() == LogisticRegression(alpha=0).get_params()


def test_c_becomes_alpha_where_scikit_learn_lacks_it(monkeypatch: Any) -> None:
    defaults = {name: value for name, value in LogisticRegression().get_params().items() if name != "C"}
    monkeypatch.setattr("roleml.library.frameworks.scikit_learn.options._defaults_of", lambda _: defaults)
    assert build_estimator(LogisticRegression, {"C": 0.1}).alpha == 10


def test_an_unknown_option_is_refused() -> None:
    with pytest.raises(TypeError, match="LogisticRegression has no option 'firth' in scikit-learn"):
        build_estimator(LogisticRegression, {"firth": True})


def test_a_sent_pipeline_has_its_weights_and_only_its_changed_options(
    tmp_path: Any, monkeypatch: Any
) -> None:
    given = make_pipeline(StandardScaler(), LogisticRegression(max_iter=77)).fit(X, Y)
    source, weights = source_of_objects({"model": given})
    assert "LogisticRegression, {'max_iter': 77})" in source
    assert "intercept_scaling" not in source
    monkeypatch.setenv(WEIGHTS_FOLDER, "")
    provide_weights(weights, tmp_path)
    module: dict[str, Any] = {}
    exec(source, module)
    np.testing.assert_array_equal(module["model"].predict_proba(X), given.predict_proba(X))


@pytest.mark.slow
@pytest.mark.parametrize("by_name", [False, True])
@pytest.mark.parametrize(
    ("cls", "options", "y"),
    [
        (LogisticRegression, {"C": 0.001}, Y),
        (LogisticRegression, {"alpha": 1000, "class_weight": {0: 1, 1: 3}, "random_state": 5}, Y),
        (LogisticRegression, {"solver": "newton-cg", "class_weight": {"ill": 3}}, np.array(["ill", "1"])[Y]),
        (Ridge, {"alpha": 300.0, "solver": "svd"}, X[:, 0]),
    ],
)
def test_a_loaded_estimator_has_its_options(cls: Any, options: Any, y: Any, by_name: bool) -> None:
    model = {"model": cls, "model_args": options} if by_name else {"model": cls(**options)}
    run = federated.train(data=(X, y), clients=2, rounds=1, quiet=True, **model)
    loaded = federated.load(run.folder).model.get_params()
    assert {name: loaded[name] for name in options} == options


@pytest.mark.slow
def test_an_object_among_the_options_is_not_needed_for_loading() -> None:
    given = LogisticRegression(alpha=2, random_state=np.random.RandomState(0))
    run = federated.train(given, (X, Y), clients=2, rounds=1, quiet=True)
    assert federated.load(run.folder).model.alpha == 2


@pytest.mark.slow
def test_a_run_loads_with_the_stored_options_of_any_version(tmp_path: Any) -> None:
    run = federated.train(
        LogisticRegression(max_iter=77), (X, Y), clients=2, rounds=1, quiet=True, output=tmp_path / "run"
    )
    expected = run.predict_proba(X)
    file = run.folder / "predictor.json"
    stored = json.loads(file.read_text())
    assert stored["model"]["arguments"]["arguments"] == {"max_iter": 77}
    for options in (
        {"C": 1.0, "penalty": "l2", "multi_class": "deprecated", "n_jobs": 2},
        {"C": 1.0, "penalty": "deprecated", "solver": "lbfgs"},
        {"C": 1.0, "dual": False, "intercept_scaling": 1},
        {"firth": True, "solver": "of a later version"},
        {"alpha": 1.0, "C": "deprecated", "dual": "deprecated", "solver": "auto"},
    ):
        stored["model"]["arguments"]["arguments"] = options
        file.write_text(json.dumps(stored))
        np.testing.assert_array_equal(federated.load(run.folder).predict_proba(X), expected)
