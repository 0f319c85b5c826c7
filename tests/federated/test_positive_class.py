"""The rare one of two classes is positive, in simulations and on sites. A stored model keeps its order."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
import torch
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import f1_score, recall_score

from roleml import federated
from roleml.cli.main import main
from roleml.experiments.short_form.compiling import trees_and_statistics
from roleml.experiments.short_form.looking import look
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.submitting import Preparation
from roleml.library.data import read
from roleml.library.data.common.positive_class import with_positive_last
from roleml.runs.notes import RunNotes
from tests.hub.at_user.test_schema_study import studied
from tests.hub.sites import Sites, trees

pytestmark = [pytest.mark.slow, pytest.mark.extra]

NOTE = "'ill' is the positive class"
MODELS = pytest.mark.parametrize("model", ["mlp", "trees", LogisticRegression()], ids=str)


def patients(seed, count=600, above=1.2):
    random = np.random.default_rng(seed)
    table = pd.DataFrame({"marker": random.normal(size=count), "other": random.normal(size=count)})
    return table.assign(state=np.where(table.marker + random.normal(0, 0.5, count) > above, "ill", "well"))


@pytest.fixture(autouse=True)
def _tables(in_own_folder):
    patients(0).to_csv("rows.csv", index=False)
    patients(1).to_csv("new.csv", index=False)


def train(model="mlp", data="rows.csv", **options):
    options = {"clients": 2, "rounds": 3, "scores": ["recall", "f1"], "quiet": True, **options}
    return federated.train(model, data, **options)


def assert_scores_describe(positive, run):
    new = patients(1)
    predicted = run.predict(new.drop(columns="state"))
    assert np.mean(predicted == new.state) > 0.8
    for name, score in (("test_recall", recall_score), ("test_f1", f1_score)):
        assert run.result[name] == pytest.approx(score(new.state, predicted, pos_label=positive))
    assert federated.load(run.folder).classes[1] == positive


@MODELS
def test_the_scores_describe_the_rare_class_and_the_opening_lines_say_so(model, capsys):
    assert_scores_describe("ill", train(model, test="new.csv", quiet=False))
    assert NOTE in capsys.readouterr().out


@MODELS
@pytest.mark.parametrize("classes", [["ill", "well"], ["well", "ill"]], ids=str)
def test_the_option_classes_decides(model, classes):
    assert_scores_describe(classes[1], train(model, test="new.csv", classes=classes))


@pytest.mark.parametrize(
    ("classes", "counts", "positive"),
    [
        (["ill", "well"], [40, 60], "ill"),
        (["benign", "malignant"], [90, 10], "malignant"),
        (["cat", "dog"], [48, 52], "dog"),
        (["ill", "well"], [0, 0], "well"),
        (["0", "1"], [5, 95], "1"),
        (["-1", "1"], [5, 95], "1"),
        (["no", "yes"], [5, 95], "yes"),
        (["Yes", "no"], [95, 5], "Yes"),
        (["false", "true"], [5, 95], "true"),
        (["Negative", "Positive"], [5, 95], "Positive"),
        (["churn", "no churn"], [95, 5], "churn"),
        (["Non-smoker", "smoker"], [5, 95], "smoker"),
        (["a", "b", "c"], [5, 5, 90], "c"),
    ],
)
def test_labels_with_a_meaning_and_balanced_classes_keep_their_order(classes, counts, positive):
    assert with_positive_last(classes, counts)[-1] == positive


@pytest.mark.parametrize(
    "convert",
    [
        lambda table: table.astype({"state": "category"}),
        lambda table: (table[["marker", "other"]].to_numpy(), table.state.to_numpy(str)),
    ],
    ids=["categories", "arrays"],
)
def test_data_in_memory_get_the_same_order(convert):
    assert federated.load(train(data=convert(patients(0)), rounds=1).folder).classes == ["well", "ill"]


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_all_clients_together_decide(model):
    clinics = [patients(2, 100, above=-1), patients(3)]  # most are ill at the first
    assert_scores_describe("ill", train(model, clinics, test="new.csv"))


@pytest.mark.parametrize("classes", [None, ["ill", "well"]], ids=str)
def test_start_from_keeps_the_order_of_its_model(classes):
    earlier = train(classes=classes)
    other_shares = patients(2, above=1.2 if classes else -1.2)
    continued = train(data=other_shares, start_from=earlier.folder, rounds=1)
    assert federated.load(continued.folder).classes == federated.load(earlier.folder).classes


def test_a_schema_cannot_swap_the_classes_of_start_from():
    with pytest.raises(ValueError, match="opposite order"):
        train(start_from=train().folder, schema=read("rows.csv").schema.to_dict())


@pytest.mark.first_rows(2)
@MODELS
@pytest.mark.parametrize("positive", ["ill", "well"])
def test_a_resumed_run_keeps_its_order(model, positive, monkeypatch):
    options = {"test": "new.csv", "checkpoint": "saved", "resume": True}
    with monkeypatch.context() as earlier_release:
        if positive == "well":
            earlier_release.setattr(look, "with_positive_class", lambda plan, _: plan)
        begun = train(model, rounds=2, **options)
    continued = train(model, rounds=3, **options)
    assert continued.folder == begun.folder
    assert_scores_describe(positive, continued)


def test_trees_that_began_in_sorted_order_despite_their_classes_resume_so(monkeypatch):
    options = {"test": "new.csv", "checkpoint": "saved", "resume": True, "classes": ["well", "ill"]}
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(trees_and_statistics, "_class_order", lambda *_: {})
        train("trees", rounds=2, **options)
    assert_scores_describe("well", train("trees", **options))


def test_a_result_of_read_keeps_its_numbers_and_so_needs_the_classes():
    with pytest.raises(ValueError, match=r"passing classes=\['well', 'ill'\] to 'read'"):
        train(data=read("rows.csv", clients=2))
    assert_scores_describe(
        "ill", train(data=read("rows.csv", clients=2, test="new.csv", classes=["well", "ill"]))
    )


def test_a_loss_with_class_weights_needs_the_classes():
    loss = torch.nn.CrossEntropyLoss(weight=torch.tensor([1.0, 9.0]))
    with pytest.raises(ValueError, match=r"'classes: \[well, ill\]'"):
        train(torch.nn.Linear(2, 2), loss=loss)


def test_a_printed_schema_has_the_rare_class_last(capsys):
    assert main(["data", "rows.csv", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["classes"] == ["well", "ill"]


def test_a_study_decides_for_all_sites():
    clinics = [patients(2, 100, above=-1), patients(3)]
    schema = studied([each.to_dict("list") for each in clinics], min_count=5, target="state")
    counts = pd.concat(clinics).state.value_counts()
    assert (schema["classes"], schema["class_counts"]) == (["well", "ill"], [counts.well, counts.ill])


def test_a_study_decides_although_a_stray_label_hides_a_count():
    table = patients(3)
    table.loc[0, "state"] = "wel"
    schema = studied([table[:300].to_dict("list"), table[300:].to_dict("list")], min_count=5, target="state")
    assert schema["classes"] == ["well", "ill"]


def test_a_local_sample_decides_for_all_sites_and_the_submitter_reads_it():
    draft = Draft(Path("run.yaml"), {"federated": {"model": "mlp", "data": "rows.csv"}}).with_fleet({})
    said = []
    preparation = Preparation(draft, ShownNotes(said.append))
    preparation.check()
    assert preparation.complete(client=None).study.predictor["schema"]["classes"] == ["well", "ill"]
    assert NOTE in str(said)


@pytest.mark.parametrize(
    ("options", "positive"),
    [({}, "ill"), ({"algorithm": "bagging", "updates": None}, "ill"), ({"classes": ["ill", "well"]}, "well")],
    ids=str,
)
def test_trees_on_sites_decide_from_the_sum_of_all(tmp_path, monkeypatch, options, positive):
    patients(2, 100, above=-1).to_csv(tmp_path / "north.csv", index=False)
    patients(3).to_csv(tmp_path / "south.csv", index=False)
    sites = Sites(tmp_path, monkeypatch, "north", "south", keys="updates" not in options)
    seen = sites.run(trees(target="state", rounds=3, **options), {})
    assert not seen.error
    model = federated.load(seen.folder)
    new = patients(1)
    assert model.classes[1] == positive
    assert np.mean(model.predict(new) == new.state) > 0.8
    assert f"{positive!r} is the positive class" in str(RunNotes.read(seen.folder).lines)
