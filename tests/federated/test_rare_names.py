"""With differential privacy, a run's folder names no category that only a few rows have."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest

from roleml import federated
from roleml.hub.at_user.packing import read_submission
from roleml.library.data import read

pytest.importorskip("dp_accounting")

OPTIONS = {"target": "ill", "clients": 2, "rounds": 1, "quiet": True, "output": "run"}


@pytest.fixture(autouse=True)
def patients(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    diseases = ["zqsingle", *["zqfour"] * 4, *["mumps"] * 5, *["flu", "cold"] * 45]
    ages = np.random.default_rng(0).integers(20, 90, 100)
    lines = [
        f"{age},{disease},{'yes' if age > 55 else 'no'}" for age, disease in zip(ages, diseases, strict=True)
    ]
    Path("patients.csv").write_text("\n".join(["age,disease,ill", *lines]))


def stored_categories():
    return json.loads(Path("run/predictor.json").read_text())["schema"]["inputs"][1]["categories"]


def files_with_rare_names():
    return [file.name for file in Path("run").rglob("*.*") if b"zqsingle" in file.read_bytes()]


@pytest.mark.parametrize(
    "noise", [{"epsilon": 8}, {"updates": ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]}]
)
def test_a_run_with_noise_names_only_frequent_categories(noise):
    federated.train("mlp", "patients.csv", **OPTIONS, **noise)
    assert stored_categories() == ["cold", "flu", "mumps"]
    assert files_with_rare_names() == []
    assert len(federated.load("run").predict([{"age": 30, "disease": "flu"}])) == 1


def test_a_resumed_run_names_none_either():
    options = {**OPTIONS, "updates": ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]}
    federated.train("mlp", "patients.csv", **options, checkpoint="saved")
    federated.train("mlp", "patients.csv", **options | {"rounds": 2}, checkpoint="saved", resume=True)
    assert stored_categories() == ["cold", "flu", "mumps"]
    assert files_with_rare_names() == []


def test_a_column_with_only_rare_categories_has_no_input():
    Path("notes.csv").write_text("\n".join(["age,note,ill", *(f"{n},zq{n // 2},{n % 2}" for n in range(60))]))
    federated.train("mlp", "notes.csv", **OPTIONS, epsilon=8, types={"note": "category"})
    assert stored_categories() == []


@pytest.mark.parametrize(
    "options",
    [{}, {"epsilon": 8, "types": {"disease": ["cold", "flu", "mumps", "zqfour", "zqsingle"]}}],
)
def test_rare_categories_stay_without_noise_or_if_the_user_lists_them(options):
    federated.train("mlp", "patients.csv", **OPTIONS, **options)
    assert stored_categories() == ["cold", "flu", "mumps", "zqfour", "zqsingle"]


def test_the_schema_of_the_user_stays_as_it_is():
    schema = read("patients.csv", target="ill").schema.to_dict()
    federated.train("mlp", "patients.csv", **OPTIONS, epsilon=8, schema=schema)
    assert "zqsingle" in stored_categories()


def test_a_rare_class_has_to_be_listed():
    options = {**OPTIONS, "target": "disease", "epsilon": 8}
    with pytest.raises(ValueError, match="list all possible classes"):
        federated.train("mlp", "patients.csv", **options)
    federated.train("mlp", "patients.csv", **options, classes=["cold", "flu", "mumps", "zqfour", "zqsingle"])


def test_data_that_are_already_read_must_not_name_a_rare_category():
    data = read("patients.csv", target="ill", clients=2)
    with pytest.raises(ValueError, match="have a rare category"):
        federated.train("mlp", data, rounds=1, epsilon=8, quiet=True)


def test_a_submission_takes_no_rare_category_from_the_sample():
    options = {"model": "mlp", "data": "patients.csv", "target": "ill", "epsilon": 8}
    Path("study.yaml").write_text(json.dumps({"federated": options}))
    submission = read_submission(Path("study.yaml").absolute())
    assert b"mumps" in submission.content
    assert b"zqsingle" not in submission.content
    assert b"hides_rare_names" not in submission.content
