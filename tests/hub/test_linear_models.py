"""Logistic regressions on sites, compared with scikit-learn's fit on all rows."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.hub.at_user.fetched_result import summary_lines
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.runs.reading.reader import Reader
from tests.federated.hospital_tables import hospitals, largest_error
from tests.hub.sites import SUM, Sites, schema

pytestmark = pytest.mark.slow

NAMES = ("north", "south", "east")
COLUMNS = ("age", "pressure", "cholesterol", "smokes")
ON_ALL_ROWS = {"model": "sklearn.linear_model.LogisticRegression", "test": 0, "validation": 0}


def test_sites_with_the_rules_of_an_invitation_reach_the_fit_on_all_rows(
    tmp_path: Path, monkeypatch: Any
) -> None:
    tables = hospitals(0)
    header = ",".join([*COLUMNS, "ill"])
    for name, table in zip(NAMES, tables, strict=True):
        np.savetxt(tmp_path / f"{name}.csv", np.column_stack(table), "%g", ",", header=header, comments="")
    x, y = map(np.concatenate, zip(*tables, strict=True))
    described = schema(("0", "1"), "ill", **dict.fromkeys(COLUMNS, "number"))
    for column, values in zip(described["inputs"], x.T, strict=True):
        column.update(mean=float(values.mean()), std=float(values.std()))
    study = {"federated": {**SUM, **ON_ALL_ROWS, "schema": described}}
    seen = Sites(tmp_path, monkeypatch, *NAMES).run(study, SAFE_RULES)
    assert (seen.reasons, seen.error) == ([], "")
    assert largest_error(federated.load(seen.folder).model, (x - x.mean(0)) / x.std(0), y) < 0.1
    stored = Reader(seen.folder).read()
    assert stored.digest.progress.done < 50
    assert not stored.digest.caveats
    assert "have converged" in dict(summary_lines(stored))["rounds"]


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("normalize", [None, True])
def test_arrays_without_scales_get_advice_that_works(
    tmp_path: Path, monkeypatch: Any, normalize: Any
) -> None:
    for name, (x, y) in zip(NAMES, hospitals(3), strict=False):
        np.savez(tmp_path / f"{name}.npz", x=x, y=y)
    options = {"model": ON_ALL_ROWS["model"], "data": "north.npz", "rounds": None if normalize else 12}
    study = {"federated": {**options, "normalize": normalize}, "fleet": {"data": "patients"}}
    rules = {name: {"data": {"patients": f"{name}.npz"}} for name in NAMES}
    seen = Sites(tmp_path, monkeypatch, *NAMES, keys=False).run(study, {}, rules_by_site=rules)
    assert (seen.reasons, seen.error) == ([], "")
    stored = Reader(seen.folder).read()
    assert stored.result.chosen_round == stored.digest.progress.done
    assert "clients.val_loss" in stored.returned
    assert stored.digest.has_converged == bool(normalize)
    advises = ["'normalize: true'" in str(caveat) for caveat in stored.digest.caveats]
    assert advises == ([] if normalize else [True])


def test_sites_sum_the_weights_of_a_large_target_securely(tmp_path: Path, monkeypatch: Any) -> None:
    for name, x in zip(NAMES, np.random.default_rng(0).normal(size=(3, 60)), strict=True):
        rows = np.column_stack([x, 1e5 * x])
        np.savetxt(tmp_path / f"{name}.csv", rows, "%f", ",", header="age,cost", comments="")
    described = schema((), "cost", age="number") | {
        "task": "regression",
        "target_mean": [0.0],
        "target_std": [1e5],
    }
    described["inputs"][0].update(mean=0.0, std=1.0)
    options = {"model": "sklearn.linear_model.LinearRegression", "schema": described, "rounds": 2}
    seen = Sites(tmp_path, monkeypatch, *NAMES).run(
        {"federated": {**SUM, **ON_ALL_ROWS, **options}}, SAFE_RULES
    )
    assert (seen.reasons, seen.error) == ([], "")
    assert federated.load(seen.folder).model.coef_ == pytest.approx([1e5], rel=1e-4)
