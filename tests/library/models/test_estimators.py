"""Estimators and pipelines of scikit-learn, compared with what scikit-learn does alone."""

from __future__ import annotations

import copy
from typing import Any

import numpy as np
import pytest
from sklearn.decomposition import PCA
from sklearn.ensemble import RandomForestClassifier
from sklearn.impute import SimpleImputer
from sklearn.kernel_approximation import RBFSampler
from sklearn.linear_model import (
    LogisticRegression,
    PoissonRegressor,
    RidgeClassifier,
    SGDClassifier,
    SGDRegressor,
)
from sklearn.neural_network import MLPClassifier, MLPRegressor
from sklearn.pipeline import Pipeline, make_pipeline
from sklearn.preprocessing import MinMaxScaler, PolynomialFeatures, StandardScaler

import roleml.essentials as rml
from roleml.library.frameworks.scikit_learn.model import EstimatorModel, weights_of
from roleml.library.frameworks.scikit_learn.pipelines import Steps
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.messaging.cancellation import Cancellation

X, Y = np.array([[-2.0], [-1], [0.5], [1], [2], [3]]), np.array([0, 0, 1, 0, 1, 0])


def steps(*given: Any, seed: int = 0) -> Steps:
    pipeline = Pipeline([*((str(i), each) for i, each in enumerate(given)), ("last", SGDRegressor())])
    return Steps(pipeline, 1, seed, lambda _: [[10], [2]])


@pytest.mark.parametrize(
    ("given", "value", "wanted"),
    [
        ([StandardScaler()], 16, [3]),
        ([SimpleImputer()], np.nan, [10]),
        (["passthrough", None], 16, [16]),
        ([StandardScaler(), PolynomialFeatures(2)], 16, [1, 3, 9]),
    ],
    ids=["scaler", "imputer", "nothing", "two"],
)
def test_steps_use_the_mean_and_deviation_of_all_clients(given: Any, value: float, wanted: list[int]) -> None:
    made = steps(*given)
    assert (made([[value]]).tolist(), made.features) == ([wanted], len(wanted))


@pytest.mark.parametrize(
    ("step", "text"),
    [
        (SimpleImputer(strategy="median"), "SimpleImputer would differ between the clients"),
        (SimpleImputer(add_indicator=True), "SimpleImputer would differ between the clients"),
        (MinMaxScaler(), "MinMaxScaler needs the extremes"),
        (PCA(), "PCA may learn something else"),
        (RBFSampler(gamma="scale"), "RBFSampler may learn something else"),
    ],
    ids=range(5),
)
def test_a_step_that_would_differ_between_clients_is_refused(step: Any, text: str) -> None:
    with pytest.raises(TypeError, match=text):
        steps(step)


@pytest.mark.parametrize(("own", "used"), [(None, 5), (7, 7)])
def test_chance_follows_the_seed_of_the_run_unless_there_is_another(own: Any, used: int) -> None:
    wanted = RBFSampler(random_state=used).fit_transform(X)
    np.testing.assert_array_equal(steps(RBFSampler(random_state=own), seed=2**32 + 5)(X), wanted)
    assert (
        EstimatorModel(SGDClassifier(random_state=own), 1, outputs=2, seed=5).estimator.random_state == used
    )


def test_a_fitted_pipeline_stays_as_it_is() -> None:
    pipeline = make_pipeline(MinMaxScaler(), LogisticRegression()).fit(X, Y)
    model = EstimatorModel(pipeline, 1, outputs=2)
    np.testing.assert_allclose(model.scores(X), pipeline.predict_proba(X))
    np.testing.assert_allclose(model.unwrapped().predict_proba(X), pipeline.predict_proba(X))
    pipeline[0].feature_names_in_ = np.array(["age"], object)
    with pytest.raises(TypeError, match="fitted on named columns"):
        EstimatorModel(pipeline, 1, outputs=2)


def test_each_scaler_needs_a_scale() -> None:
    pipeline = make_pipeline(StandardScaler(), StandardScaler(), SGDRegressor())
    model = EstimatorModel(pipeline, 1, task="regression", standard=[[[10], [2]], [[1], [4]]])
    model.set_params({"coef_": [1], "intercept_": [0]})
    assert model.scores([[20]]).tolist() == [1]
    with pytest.raises(ValueError, match="more scalers and imputers than there are scales"):
        EstimatorModel(pipeline, 1, task="regression", standard=[[[10], [2]]])


@pytest.mark.parametrize("estimator", [RidgeClassifier(), RandomForestClassifier(1, random_state=0)], ids=str)
def test_an_estimator_needs_weights_and_a_warm_start(estimator: Any) -> None:
    with pytest.raises(TypeError, match="cannot continue training from averaged weights"):
        weights_of(copy.deepcopy(estimator).fit(X, Y))


@pytest.mark.parametrize("class_weight", [None, "balanced"])
def test_an_estimator_without_partial_fit_learns_from_all_batches_at_once(class_weight: Any) -> None:
    estimator = LogisticRegression(class_weight=class_weight, tol=1e-8)
    model = EstimatorModel(estimator, 1, outputs=2, classes=["no", "yes"])
    assert model.train([]) == model.train([(X[:3], Y[:3]), (X[3:], Y[3:])]) == {}
    np.testing.assert_allclose(model.scores(X), estimator.fit(X, Y).predict_proba(X), atol=1e-4)
    assert set(model.unwrapped().predict(X)) <= {"no", "yes"}


@pytest.mark.parametrize(("class_weight", "share"), [(None, 1 / 3), ("balanced", 1 / 2)])
def test_a_class_that_a_client_lacks_has_no_weight(class_weight: Any, share: float) -> None:
    model = EstimatorModel(LogisticRegression(class_weight=class_weight), 1, outputs=3)
    model.train([(0 * X, Y)])
    assert model.scores([[0]])[0] == pytest.approx([1 - share, share, 0], abs=0.01)


def test_a_linear_regression_learns_the_real_numbers_despite_a_scale() -> None:
    estimator = PoissonRegressor(tol=1e-8)
    model = EstimatorModel(estimator, 1, task="regression", scale=[[5], [3]])
    model.train([(X, Y + 0.5)])
    assert model.scores(X) == pytest.approx(estimator.fit(X, Y + 0.5).predict(X), rel=1e-4)


def test_a_fitted_perceptron_keeps_its_unit_and_a_new_one_has_all_outputs() -> None:
    fitted = MLPRegressor(hidden_layer_sizes=[2], random_state=0).partial_fit(X, Y)
    model = EstimatorModel(fitted, 1, task="regression", scale=[[5], [3]])
    assert model.scores(X) == pytest.approx(fitted.predict(X))
    assert EstimatorModel(MLPRegressor, 1, task="regression", outputs=3).scores(X).shape == (6, 3)


def test_margins_of_several_classes_become_probabilities() -> None:
    model = EstimatorModel(SGDClassifier, 1, outputs=3, classes=["b", "c", "a"])
    model.set_params({"coef_": np.zeros((3, 1)), "intercept_": np.log([1, 2, 5])})  # of a, b and c
    assert model.scores([[0]])[0] == pytest.approx([2 / 8, 5 / 8, 1 / 8])


@pytest.mark.parametrize(("result", "metrics"), [({"loss": 2}, {"loss": 2}), ("the estimator", {})])
def test_functions_of_ones_own_get_batches_with_the_names_of_the_classes(result: Any, metrics: Any) -> None:
    seen = []

    def fit(estimator: Any, batches: Any) -> Any:
        seen.extend(y.tolist() for _, y in batches)
        return result

    def evaluate(estimator: Any, batches: Any) -> Any:
        return {"yes": (batches[0][1] == "yes").sum()}

    model = EstimatorModel(SGDClassifier, 1, outputs=2, classes=["no", "yes"], fit=fit, evaluate=evaluate)
    assert (model.train([(X[1:3], Y[1:3])]), seen) == (metrics, [["no", "yes"]])
    assert (model.test([(X, Y)]), model.test([])) == ({"yes": 2}, {})
    assert not model.get_params()["coef_"].any()


def test_with_new_weights_the_optimiser_of_an_estimator_begins_anew() -> None:
    used, new = (EstimatorModel(MLPRegressor(hidden_layer_sizes=[]), 1, task="regression") for _ in range(2))
    used.train([(X, 100 - Y)])
    used.load_state_dict(new.state_dict())
    for each in (used, new):
        each.train([(X, Y)])
    np.testing.assert_equal(used.state_dict(), new.state_dict())


@pytest.mark.parametrize(("own", "method"), [(True, "train"), (True, "test"), (False, "train")])
def test_a_cancelled_task_reads_no_further_batch(own: bool, method: str) -> None:
    model = MLPClassifierModel(1, 2) if own else EstimatorModel(SGDClassifier, 1, outputs=2)
    (cancellation := Cancellation(("a", "x"), ("b", "y"), "train", "")).cancel()
    with cancellation.here(), pytest.raises(rml.TaskCancelledError):
        getattr(model, method)([(X, Y)])


@pytest.mark.parametrize("method", ["train", "test"])
@pytest.mark.parametrize(
    ("x", "y", "text"),
    [(np.ones((1, 3)), [0], "set 'n_features' to 3"), (X[:1], [2], "set 'n_classes' to at least 3"),
     (X[:1], [-1], "no output for the label -1")],
)  # fmt: skip
def test_the_perceptron_names_the_option_for_data_that_do_not_fit(
    method: str, x: Any, y: Any, text: str
) -> None:
    use = getattr(MLPClassifierModel(1, 2), method)
    assert use([(X[:0], Y[:0])]) == {}
    with pytest.raises(ValueError, match=text):
        use([(x, np.array(y))])


def test_the_perceptron_continues_from_a_checkpoint_with_its_momentum() -> None:
    first, resumed = (MLPClassifierModel(1, 2, momentum=0.9, seed=seed) for seed in (0, 1))
    first.train([(X, Y)])
    resumed.load_state_dict(first.state_dict())
    assert first.train([(X, Y)] * 2) == resumed.train([(X, Y.astype(float))] * 2)
    np.testing.assert_equal(resumed.state_dict(), first.state_dict())


@pytest.mark.parametrize("fit", [None, lambda model, batches: [model.partial_fit(*each) for each in batches]])
def test_a_perceptron_with_warm_start_takes_batches_that_lack_classes(fit: Any) -> None:
    warm, cold = (
        EstimatorModel(MLPClassifier((3,), warm_start=each), 1, outputs=3, fit=fit) for each in (True, False)
    )
    for model in (warm, cold):
        model.train([(X[:2], Y[:2]), (X[2:], Y[2:])])
    np.testing.assert_equal(warm.get_params(), cold.get_params())
    assert warm.unwrapped().warm_start
    assert "partial_fit" not in vars(warm.unwrapped())
