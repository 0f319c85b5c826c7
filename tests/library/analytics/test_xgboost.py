from __future__ import annotations

import json
from itertools import combinations
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import xgboost

from roleml.library.trees.forest import Forest
from roleml.library.trees.server import TreeServer
from tests.library.analytics.clinics import patients, together, with_classes


def frame(rows: Any) -> Any:
    return pd.DataFrame(rows).drop(columns="risk").astype({"ward": "category"})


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
    central, loaded = (
        kind(n_estimators=5, enable_categorical=True, **options).fit(frame(whole), y),
        kind(),
    )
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


def test_the_file_keeps_names_with_brackets(clinics: Any) -> None:
    rows = patients(100)
    rows["age [years] <90"] = rows.pop("age")
    forest = clinics(TreeServer(1), [rows]).run()
    model = forest.to_xgboost()
    assert model.feature_names == list(forest.problem.inputs)
    found = model.inplace_predict(frame(rows)[model.feature_names])
    np.testing.assert_allclose(found, forest.predict(rows), atol=1e-4)
