from __future__ import annotations

import json
from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import xgboost
from scipy.special import expit, softmax

from roleml import federated
from roleml.library.external_validation.trees import SavedTrees
from roleml.library.trees.forest import Forest
from roleml.library.trees.growth import SORTED_FROM
from roleml.library.trees.server import TreeServer
from tests.library.analytics.clinics import patients, together, with_classes

SAMPLES = Path(__file__).parents[2] / "released/stored/samples"


def frame(rows: Any) -> Any:
    return pd.DataFrame(rows).drop(columns="risk").astype({"ward": "category"})


def softmax_derivatives(y: Any, margins: Any) -> tuple[Any, Any]:
    p = softmax(margins, axis=1)
    return p - np.eye(p.shape[1])[y.astype(int)], 2 * p * (1 - p)


def our_rules(y: Any, classes: int, positive_weight: float) -> dict[str, Any]:
    """Return the parameters for the three rules in which our trees differ from XGBoost's defaults."""
    rules: dict[str, Any] = {"max_cat_to_onehot": SORTED_FROM}
    if classes > 2:
        logs = np.log(np.bincount(y))
        rules |= {"objective": softmax_derivatives, "base_score": (logs - logs.mean()).tolist()}
    if positive_weight != 1:  # one step of Newton's method from the margin 0
        weights = np.where(y == 1, positive_weight, 1)
        rules["base_score"] = float(expit(np.average(y - 0.5, weights=weights) / 0.25))
    return rules


@pytest.mark.parametrize(
    ("limits", "options"),
    [
        ((), {}),
        ((), {"reg_alpha": 3, "reg_lambda": 10, "gamma": 8, "min_child_weight": 20, "learning_rate": 0.5}),
        ((), {"min_child_weight": 1000}),
        ((1,), {}),
        ((1,), {"scale_pos_weight": 3}),
        ((0, 2), {}),
    ],
)
def test_with_a_bin_for_each_value_the_trees_are_those_of_xgboost(
    clinics: Any, tmp_path: Path, limits: Any, options: Any
) -> None:
    tables = [patients(size, size) for size in (500, 200, 30)]
    tables = [with_classes(each, *limits) for each in tables] if limits else tables
    whole, options = together(tables), {"max_depth": 3, **options}
    (file := tmp_path / "model.json").write_bytes(
        clinics(TreeServer(5, trees=options), tables).run().to_json()
    )
    kind, method = (xgboost.XGBClassifier, "predict_proba") if limits else (xgboost.XGBRegressor, "predict")
    y = np.unique(whole["risk"], return_inverse=True)[1] if limits else whole["risk"]
    rules = our_rules(y, len(limits) + 1, options.get("scale_pos_weight", 1))
    central, loaded = kind(n_estimators=5, **rules, **options).fit(frame(whole), y), kind()
    loaded.load_model(file)
    wanted = getattr(central, method)(frame(whole))
    np.testing.assert_allclose(getattr(loaded, method)(frame(whole)), wanted, atol=1e-4)
    np.testing.assert_allclose(getattr(Forest.load(file), method)(whole), wanted, atol=1e-4)
    some = whole["ward"] > "b"  # their categories have other codes
    np.testing.assert_allclose(
        getattr(loaded, method)(frame(pd.DataFrame(whole)[some])), wanted[some], atol=1e-4
    )


def test_categories_below_min_child_weight_get_the_best_of_all_splits(clinics: Any) -> None:
    wards = np.repeat(np.array(list("abcdef"), object), 10)
    risk = np.repeat([3.0, -2.0, 2.5, -3.0, 2.0, -2.5], 10)
    options = {"max_depth": 1, "min_child_weight": 20, "reg_lambda": 0, "learning_rate": 1}
    forest = clinics(TreeServer(1, trees=options), [{"ward": wards, "risk": risk}]).run()
    sides = [np.isin(wards, chosen) for size in (2, 3) for chosen in combinations("abcdef", size)]
    fits = [np.where(side, risk[side].mean(), risk[~side].mean()) for side in sides]
    best = min(fits, key=lambda fit: np.square(fit - risk).sum())
    np.testing.assert_allclose(forest.predict({"ward": wards}), best, atol=1e-4)


def test_xgboost_reads_a_model_with_any_names(clinics: Any) -> None:
    rows = patients(300)
    rows["Größe"], rows["ward"] = (
        rows.pop("age"),
        np.where(rows["ward"] > "c", "Zürich", "東京").astype(object),
    )
    rows["ward"][:40] = None
    forest = clinics(TreeServer(5), [rows]).run()
    booster, x = forest.to_xgboost(), frame(rows)
    names = json.loads(booster.attr("categories"))["ward"]
    for order in (names, names[::-1]):
        x["ward"] = x["ward"].cat.set_categories(order)
        np.testing.assert_allclose(booster.inplace_predict(x), forest.predict(rows), atol=1e-5)
    gains = booster.get_score(importance_type="total_gain")
    assert forest.importances() == pytest.approx(
        {name: each / sum(gains.values()) for name, each in gains.items()}, 1e-4
    )


@pytest.mark.parametrize(
    ("names", "unseen"),
    [
        (["Zürich", "zoo", "東京", "😀", "école", "a", "Ａ1"], "Genève"),
        (["1", "2", "10", "20", "100"], "3"),
    ],
    ids=["outside ASCII", "numbers"],
)
def test_xgboost_predicts_the_same_with_missing_and_unseen_categories(
    tmp_path: Path, names: list[str], unseen: str
) -> None:
    """The rows are converted as in the manual."""
    wards = [*names, None]
    rows = pd.DataFrame({"ward": wards * 20, "risk": np.tile(np.arange(len(wards)) ** 2 + 0.5, 20)})
    rows.to_csv(tmp_path / "rows.csv", index=False)
    pd.DataFrame({"ward": [*wards, unseen], "risk": 0.5}).to_csv(tmp_path / "new.csv", index=False)
    options = {"target": "risk", "task": "regression", "types": {"ward": "category"}, "clients": 2}
    run = federated.train("trees", tmp_path / "rows.csv", rounds=3, output=tmp_path / "run", **options)
    wanted = run.predict(tmp_path / "new.csv")
    assert len(set(wanted)) > len(names) / 2
    assert wanted[-1] == wanted[-2]

    booster = xgboost.Booster(model_file=run.folder / "model.json")
    known = json.loads(booster.attr("categories"))["ward"]
    assert set(known) == set(names)
    new = pd.read_csv(tmp_path / "new.csv", dtype={"ward": str})[booster.feature_names]
    for order in (known, known[::-1], known[1:] + known[:1]):
        new["ward"] = new["ward"].astype("category").cat.set_categories(order)
        np.testing.assert_allclose(booster.inplace_predict(new), wanted, atol=1e-4)


def test_the_file_names_categories_as_xgboost_does(clinics: Any) -> None:
    rows = patients(100)
    rows["ward"] = np.resize(np.array(["Zürich", "zoo", "東京", "😀", "école"], object), 100)
    forest = clinics(TreeServer(1), [rows]).run()
    x = frame(rows)[list(forest.problem.inputs)]
    x["ward"] = x["ward"].cat.set_categories(forest.problem.categories["ward"])
    booster = xgboost.XGBRegressor(n_estimators=1).fit(x, rows["risk"]).get_booster()
    ours, theirs = (
        json.loads(content)["learner"]["gradient_booster"]["model"]["cats"]
        for content in (forest.to_json(), booster.save_raw("json"))
    )
    assert ours == theirs


def test_a_stored_model_with_the_deprecated_encoding_is_converted_for_xgboost() -> None:
    file = SAMPLES / "5c1518a/runs/trees/model.json"
    assert "values" in json.loads(file.read_bytes())["learner"]["gradient_booster"]["model"]["cats"]["enc"][0]
    forest = Forest.load(file)
    ((name, known),) = forest.problem.categories.items()
    rows = pd.DataFrame({column: np.arange(0.0, 120, 10) for column in forest.problem.inputs})
    rows[name] = pd.Categorical(known * 4, known[::-1])
    found = forest.to_xgboost().inplace_predict(rows)  # a warning would fail the test
    rows["admitted"] = pd.to_datetime(rows["admitted"], unit="D")
    np.testing.assert_allclose(found, forest.predict_proba(rows)[:, 1], atol=1e-5)


def test_sites_compare_a_stored_model_in_the_encoding_of_its_release() -> None:
    file = SAMPLES / "5c1518a/runs/trees/model.json"
    model = SavedTrees()
    model.load_file(file)
    assert model.get_params() == file.read_bytes() != model.forest.to_json()


def test_the_file_keeps_names_with_brackets(clinics: Any) -> None:
    rows = patients(100)
    rows["age [years] <90"] = rows.pop("age")
    forest = clinics(TreeServer(1), [rows]).run()
    model = forest.to_xgboost()
    assert model.feature_names == list(forest.problem.inputs)
    found = model.inplace_predict(frame(rows)[model.feature_names])
    np.testing.assert_allclose(found, forest.predict(rows), atol=1e-4)
