"""Statistics and boosted trees at the front door."""

from __future__ import annotations

import csv
import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.experiments.validation import validate
from roleml.federated.training import experiment_of
from roleml.runs.run import Run
from tests.library.analytics.clinics import patients
from tests.programs import ROOT

CLINICS = ROOT / "examples" / "clinics"
SMALL = {"target": "readmitted", "model_args": {"max_depth": 2}, "quiet": True}


def test_a_study_gives_a_table_a_page_and_files(capsys: Any) -> None:
    Path("study.yaml").write_text(f"statistics: {{data: {CLINICS}, min_count: 3}}")
    assert main(["stats", "study.yaml", "--min-count", "7", "-o", "out"]) == 0
    printed, page = capsys.readouterr().out, Path("out/statistics.html").read_text(encoding="utf-8")
    for text in (
        "has about 0% of its values below 20, versus 100%",
        "has no values",
        "fewer than 7 rows",
        "1,110",
    ):
        assert (text in printed, text in page) == (True, True)
    study = json.loads(Path("out/statistics.json").read_text())
    ages = [int(row["age"]) for row in csv.DictReader((CLINICS / "west.csv").read_text().splitlines())]
    assert study["columns"]["age"]["clients"]["west"]["mean"] == pytest.approx(np.mean(ages))
    assert "patient_id" not in study["columns"]
    for row in ("age,west,150,0,", "admitted,west,150,0,2024-11-02,171."):
        assert row in Path("out/statistics.csv").read_text()


def test_a_column_names_the_clients_and_no_name_becomes_markup() -> None:
    rows = {"site": ["<img>"] * 60 + ["b"] * 90, "<img a>": ["<img b>"] * 60 + ["y"] * 80 + [None] * 10}
    study = federated.statistics(rows, by="site", quiet=True)
    assert [(row["client"], row["missing"]) for row in study.rows()] == [(None, 10), ("<img>", 0), ("b", 10)]
    assert "<img" not in study.page.read_text(encoding="utf-8")


def test_a_secure_study_with_noise_shows_no_client_and_says_what_is_lost() -> None:
    options = {"updates": "secure-sum", "epsilon": 0.001, "ranges": {"age": [0, 100]}}
    study = federated.statistics(patients(90), clients=2, columns=["age", "ward"], quiet=True, **options)
    assert [row["client"] for row in study.rows()] == [None, None]
    assert "epsilon 0.001" in str(study)
    assert "computed with secure aggregation" in study.page.read_text(encoding="utf-8")


def test_a_resumed_training_has_the_trees_of_an_uninterrupted_one() -> None:
    whole = federated.train("trees", CLINICS, rounds=4, **SMALL)
    federated.train("trees", CLINICS, rounds=2, checkpoint="saved", **SMALL)
    resumed = federated.train("trees", CLINICS, rounds=4, checkpoint="saved", resume=True, **SMALL)
    assert (resumed.model.to_json(), resumed.result) == (whole.model.to_json(), whole.result)
    assert [[row["round"] for row in run.metrics] for run in (whole, resumed)] == [[1, 2, 3, 4], [3, 4]]
    rows = {"Glucose": [3, 11], "age": [30, 90], "ward": ["new", None]}
    assert whole.predict(rows | {"admitted": [None] * 2, "bmi": [None] * 2}) == ["no", "yes"]
    with pytest.raises(ValueError, match="lack the model's column 'admitted', 'bmi'"):
        whole.predict(rows)


def test_trees_learn_from_arrays() -> None:
    x = np.random.default_rng(0).normal(size=(200, 2))
    run = federated.train("trees", (x, (x[:, 1] > 0) + 9), clients=2, rounds=1, quiet=True)
    assert run.model.predict(np.array([[0.0, -1.0], [np.nan, 1.0]])).tolist() == [9, 10]


@pytest.mark.long
@pytest.mark.slow
def test_a_sweep_changes_the_options_of_trees() -> None:
    Path("trees.yaml").write_text(f"federated: {{model: trees, data: {CLINICS}, rounds: 1}}")
    assert main(["sweep", "trees.yaml", "--set", "max_depth=1,2", "-o", "out"]) == 0
    models = [json.loads(file.read_text())["learner"] for file in Path("out").rglob("model.json")]
    assert sorted(len(each["gradient_booster"]["model"]["trees"][0]["parents"]) for each in models) == [3, 7]


@pytest.mark.slow
def test_a_sweep_of_studies_names_their_pages(capsys: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("study.yaml").write_text(f"statistics: {{data: {CLINICS}, columns: [age]}}")
    assert main(["sweep", "study.yaml", "--set", "min_count=9", "-o", "out"]) == 0
    page = Path(capsys.readouterr().out.strip())
    assert "fewer than 9 rows" in page.read_text(encoding="utf-8")

    monkeypatch.setattr("roleml.runs.run._LONGEST_RESULT", 10)  # as for a study with many columns
    Run.read(page.parent).save()
    assert Run.read(page.parent).result is None
    assert main(["sweep", "study.yaml", "--set", "min_count=9", "-o", "out"]) == 0
    assert capsys.readouterr().out == f"{page}\n"


@pytest.mark.extra
def test_an_estimator_of_xgboost_gives_its_options() -> None:
    from xgboost import XGBClassifier

    config = experiment_of(model=XGBClassifier(n_estimators=7, gamma=2), data=CLINICS).config
    options = config["roles"]["server"]["coordinator"]["options"]
    assert (options["rounds"], options["trees"]["gamma"]) == (7, 2)
    with pytest.raises(ConfigError, match="booster='dart'"):
        validate(experiment_of(model=XGBClassifier(booster="dart"), data=CLINICS))


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"epsilon": 1}, "trees have no noise"),
        ({"epochs": 2}, "'epochs' has no effect on trees"),
        ({"start_from": "runs/trees"}, "'start_from' has no effect on trees"),
        ({"updates": "int8"}, "use only secure-sum"),
        ({"algorithm": "fedprox"}, "histograms or bagging"),
        ({"algorithm": "bagging", "updates": "secure-sum"}, "cannot hide"),
        ({"model_args": {"max_dept": 2}}, "max_depth"),
        ({"model_args": {"subsample": 2}}, "at most 1"),
        ({"metric": "r2"}, "choose from loss, accuracy"),
        ({"patience": 2, "validation": 0}, "without a validation set"),
    ],
)
def test_options_that_do_not_fit_trees_are_refused(options: Any, text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        federated.train("trees", CLINICS, **options)


@pytest.mark.parametrize(
    "options",
    [{"extremes": True, "epsilon": 1}, {"quantiles": [1]}, {"ranges": {"age": [9, 1]}}, {"rounds": 2}],
)
def test_options_that_do_not_fit_a_study_are_refused(options: Any) -> None:
    with pytest.raises(ConfigError, match=repr(next(iter(options)))):
        federated.statistics(CLINICS, **options)


def test_trees_predict_single_rows_in_the_spelling_of_any_client() -> None:
    north = {"Sex": ["F", "M"] * 30, "ill": ["yes", "no"] * 30}
    south = {"Gender": ["female", "male"] * 30, "ill": ["yes", "no"] * 30}
    rename = {"Gender": "Sex", "Sex": {"female": "F", "male": "M"}}
    run = federated.train("trees", [north, south], rename=rename, rounds=2, quiet=True)
    assert run.model.problem.categories == {"Sex": ["F", "M"]}
    rows = ({"Gender": "female"}, {"Gender": "male"}, {"Sex": "F"})
    assert [run.predict(row) for row in rows] == [["yes"], ["no"], ["yes"]]
