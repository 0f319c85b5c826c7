"""A result on sites says what it lacks, and tells no planted value, small total or site of a rare class."""

from __future__ import annotations

import json
import logging
import math
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.core.logs import warn_once
from roleml.hub.at_user.fetched_result import summary_lines
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.submission import Study
from roleml.hub.execution import process
from roleml.hub.site_rules.caveats import (
    rare_row_caveats,
    rare_target_caveats,
    rare_value_caveats,
    trained_row_caveats,
)
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.library.caveats import Caveat, CaveatKind, merge_caveats
from roleml.library.data.divided_data import Data
from roleml.library.recorder.entries import RECORD, RecordReader
from roleml.library.recorder.logs import LOGS, read_logs
from roleml.runs.notes import RunNotes
from roleml.runs.place import SITE_CHECKSUMS
from roleml.runs.reading.reader import Reader
from roleml.runs.report.page import write_page
from roleml.runs.run import Run
from tests.hub.site_rules.test_planted_values import found_in
from tests.hub.sites import NAMES, Seen, Sites, network_run, schema, statistics, trees, write_tables

DISEASES = schema(["flu", "cold"], "disease")
MAY_LACK_ROWS = Caveat(CaveatKind.RARE_ROWS_MAY_BE_MISSING, sites=NAMES)
MAY_REPLACE = Caveat(CaveatKind.RARE_VALUES_MAY_BE_REPLACED, sites=NAMES)
MAY_REPLACE_TARGETS = Caveat(CaveatKind.RARE_TARGETS_MAY_BE_REPLACED, sites=NAMES)


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Sites:
    write_tables(tmp_path)
    return Sites(tmp_path, monkeypatch, *NAMES)


def caveats_of(seen: Seen, sites: Sites) -> list[Caveat]:
    """Return the caveats of a run, which must have finished without sending a planted value."""
    assert (seen.reasons, seen.error, found_in(seen, sites.folder)) == ([], "", set())
    assert "rare classes" not in str(seen.sent)
    return list(RunNotes.read(seen.folder).caveats)


def study_of(config: Any, folder: Path) -> Study:
    (folder / "next.yaml").write_text(json.dumps(config))
    return read_submission(folder / "next.yaml").study


def test_sites_train_and_test_without_a_rare_class_and_the_result_says_so(sites: Sites) -> None:
    trained = sites.run(network_run(schema=DISEASES, validation=0), SAFE_RULES)
    assert caveats_of(trained, sites) == [MAY_LACK_ROWS, MAY_REPLACE]
    test = {"data": "patients", "test_only": True, "start_from": str(trained.folder)}
    tested = sites.run({"federated": test}, SAFE_RULES)
    assert caveats_of(tested, sites) == [MAY_LACK_ROWS, MAY_REPLACE]
    assert Run.read(tested.folder).result["test_samples"] == 2 * 58


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"updates": None}, []),
        ({"updates": None, "schema": DISEASES}, [Caveat(CaveatKind.RARE_ROWS_LEFT_OUT)]),
        ({"updates": "secure-sum"}, [MAY_LACK_ROWS]),
        ({"updates": None, "epsilon": 8}, [MAY_LACK_ROWS]),
    ],
)
def test_the_caveat_depends_on_the_data_only_with_plain_updates(
    sites: Sites, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any], expected: list[Caveat]
) -> None:
    monkeypatch.delenv("ROLEML_KEYS")
    seen = sites.run(network_run(validation=0, **options), {"min_count": 5})
    assert caveats_of(seen, sites) == [*expected, MAY_REPLACE]


@pytest.mark.check
def test_no_weight_describes_the_only_patient_with_a_flag(sites: Sites) -> None:
    ages = np.arange(30, 90)
    days = ages / 10 + ages % 3
    for name in NAMES:
        rows = [f"{age},0,{stay}" for age, stay in zip(ages, days, strict=True)]
        rows += ["61,1,47.3"] * (name == "north")
        (sites.folder / f"{name}.csv").write_text("\n".join(["age,transplant,days", *rows]))
    columns = schema([], "days", age="number", transplant="number")
    columns |= {"task": "regression", "target_mean": [6.0], "target_std": [2.0]}
    columns["inputs"][1] |= {"mean": 0.0, "std": 0.1}
    model = "sklearn.linear_model.LinearRegression"
    seen = sites.run(network_run(model=model, schema=columns, rounds=10, validation=0, test=0), SAFE_RULES)
    assert MAY_REPLACE in caveats_of(seen, sites)
    assert "replaces" not in str(seen.sent)
    line = np.polyfit([*ages, *ages, 61], [*days, *days, 47.3], 1)
    predicted = federated.load(seen.folder).predict([{"age": 61, "transplant": 1}])
    assert np.ravel(predicted)[0] == pytest.approx(np.polyval(line, 61), abs=0.05)


@pytest.mark.parametrize("window", [None, 1])
def test_the_test_of_a_split_by_time_counts_the_first_failure_of_a_machine(sites: Sites, window: Any) -> None:
    hours = np.arange(200)
    ages = 30 + hours * 37 % 60
    labels = {"north": ages > 60, "south": hours >= 170}
    for name in NAMES:
        rows = zip(hours, ages, np.where(labels[name], "yes", "no"), strict=True)
        lines = [",".join(map(str, row)) for row in rows]
        (sites.folder / f"{name}.csv").write_text("\n".join(["hour,age,readmitted", *lines]))
    columns = schema() | ({"window": 1, "shape": [1, 1]} if window else {})
    seen = sites.run(network_run(schema=columns, time_column="hour", window=window), SAFE_RULES)
    assert MAY_LACK_ROWS in caveats_of(seen, sites)
    latest = [{"hour": hour, "age": ages[hour]} for hour in range(160, 200)]
    is_flagged = np.array(federated.load(seen.folder).predict(latest)) == "yes"
    confusion = np.zeros((2, 2), int)
    for is_worn in labels.values():
        np.add.at(confusion, (is_worn[160:].astype(int), is_flagged.astype(int)), 1)
    assert Run.read(seen.folder).result["clients.test_confusion"] == confusion.tolist()


def test_the_caveat_warns_of_the_bias_from_the_dropped_cases_of_a_small_clinic(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    cells = ("0,no", "0,yes", "1,no", "1,yes")
    for name, counts in {"north": (90, 9, 10, 5), "south": (10, 0, 20, 4)}.items():
        (sites.folder / f"{name}.csv").write_text("\n".join(["drug,bled", *np.repeat(cells, counts)]))
    monkeypatch.delenv("ROLEML_KEYS")
    columns = schema(target="bled", drug="number")
    columns["inputs"][0] |= {"mean": 0.0, "std": 1.0}
    model = {"model": "sklearn.linear_model.LogisticRegression", "model_args": {"alpha": 1e-6}}
    run = network_run(**model, schema=columns, updates=None, rounds=30, validation=0, test=0)
    seen = sites.run(run, {"min_count": 5})
    odds_ratio = math.exp(federated.load(seen.folder).model.coef_[0, 0])
    assert odds_ratio == pytest.approx((5 / 30) / (9 / 100), abs=0.02)  # all rows have 9 cases with the drug
    warning = "the model may have been trained without the rows of a rare class, and may be biased"
    assert any(warning in str(caveat) for caveat in caveats_of(seen, sites))
    assert warning in str(MAY_LACK_ROWS)  # as with a secure sum


def write_rare_outcome(sites: Sites, outcome: int) -> None:
    """Write two tables in which only the oldest patient of north has the outcome."""
    for name in NAMES:
        rows = [f"{30 + number % 41},{number % 7},0" for number in range(60)]
        rows.append(f"95,3,{outcome * (name == 'north')}")
        (sites.folder / f"{name}.csv").write_text("\n".join(["age,visits,bleedings", *rows]))


BLEEDINGS = schema([], "bleedings", age="number", visits="number")
BLEEDINGS |= {"task": "regression", "target_mean": [0.02], "target_std": [0.1]}


@pytest.mark.parametrize(
    "run",
    [
        network_run(model="sklearn.linear_model.LinearRegression", schema=BLEEDINGS, rounds=2),
        network_run(model="sklearn.linear_model.PoissonRegressor", schema=BLEEDINGS, rounds=2),
        network_run(schema=BLEEDINGS),
        trees(target="bleedings", task="regression"),
    ],
    ids=["linear", "poisson", "network", "trees"],
)
def test_no_model_or_score_depends_on_the_only_patient_with_an_outcome(sites: Sites, run: Any) -> None:
    run = {"federated": {**run["federated"], "validation": 0, "test": 0}}
    results = []
    for outcome in (0, 3):
        write_rare_outcome(sites, outcome)
        seen = sites.run(run, SAFE_RULES)
        assert MAY_REPLACE_TARGETS in caveats_of(seen, sites)
        assert "replaces" not in str(seen.sent)
        predicted = federated.load(seen.folder).predict([{"age": age, "visits": 3} for age in (30, 95)])
        results.append(np.ravel(predicted).tolist())
    assert results[0] == results[1]


def test_a_continued_run_and_a_test_lack_the_rare_outcome_too(sites: Sites) -> None:
    options = {"model": "sklearn.linear_model.Ridge", "schema": BLEEDINGS, "validation": 0, "test": 0}
    write_rare_outcome(sites, 3)
    first = sites.run(network_run(**options), {"min_count": 1})
    results = []
    for outcome in (0, 3):
        write_rare_outcome(sites, outcome)
        continued = sites.run(network_run(**options, start_from=str(first.folder)), SAFE_RULES)
        test = {"data": "patients", "test_only": True, "start_from": str(first.folder)}
        tested = sites.run({"federated": test}, SAFE_RULES)
        assert all(MAY_REPLACE_TARGETS in caveats_of(seen, sites) for seen in (continued, tested))
        predicted = federated.load(continued.folder).predict([{"age": 95, "visits": 3}])
        results.append((np.ravel(predicted).tolist(), Run.read(tested.folder).result["test_rmse"]))
    assert results[0] == results[1]


def test_a_result_names_the_sites_that_are_too_old_for_each_rule(tmp_path: Path) -> None:
    study = study_of(network_run(schema=BLEEDINGS), tmp_path)
    versions = {"east": "0.4.0.dev0+g2fab5f2", "north": "1.0.0+gbb80bcb", "west": "1.10.0"}
    names = ["east", "north", "south", "west"]
    caveats = rare_value_caveats(study, names, versions)
    caveats += rare_target_caveats(study, names, versions, may_be_regression=True)
    assert {each.kind.value: each.sites for each in caveats} == {
        "rare-values-may-be-replaced": ("north", "south", "west"),
        "rare-values-unprotected": ("east",),
        "rare-targets-may-be-replaced": ("south", "west"),
        "rare-targets-unprotected": ("east", "north"),
    }
    claim_of_earlier_hub = Caveat(CaveatKind.RARE_VALUES_MAY_BE_REPLACED, sites=tuple(names))
    assert merge_caveats([claim_of_earlier_hub, *caveats[1:]]) == caveats
    assert merge_caveats([replace(claim_of_earlier_hub, sites=("east",)), caveats[1]]) == [caveats[1]]


@pytest.mark.parametrize(
    ("config", "is_regression", "applies"),
    [
        (network_run(), True, False),
        (network_run(schema={**schema(), "task": "multilabel"}), False, True),
        (trees(), False, False),
        (trees(), True, True),
        (statistics(), False, False),
        (statistics(target="income"), False, True),
    ],
)
def test_only_a_run_that_may_have_a_target_of_values_gets_its_caveat(
    tmp_path: Path, config: Any, is_regression: bool, applies: bool
) -> None:
    caveats = rare_target_caveats(study_of(config, tmp_path), NAMES, {}, may_be_regression=is_regression)
    assert caveats == [MAY_REPLACE_TARGETS] * applies


def test_a_silent_site_counts_by_its_rule_if_the_run_can_have_classes(tmp_path: Path) -> None:
    omissions = {"north": False, "south": None}
    assert rare_row_caveats(study_of(trees(), tmp_path), omissions) == [MAY_LACK_ROWS]
    for config in (statistics(), trees(task="regression")):
        assert rare_row_caveats(study_of(config, tmp_path), omissions) == []


def test_trees_name_the_classes_of_sites_with_different_labels(sites: Sites) -> None:
    for name, labels in zip(NAMES, ("01", ("no", "yes", "yes", "yes")), strict=True):
        rows = [f"{number},{labels[number % len(labels)]}" for number in range(200)]
        (sites.folder / f"{name}.csv").write_text("\n".join(["age,readmitted", *rows]))
    seen = sites.run(trees(scores=["confusion"]), SAFE_RULES)
    run = Reader(seen.folder).read()
    assert run.result.classes == ["0", "1", "no", "yes"]
    summary = dict(summary_lines(run))
    assert summary["baseline"].endswith("'yes'")
    assert run.notes.texts("note") == [summary["note"]]
    assert seen.activity["without_update"] == []
    assert seen.activity["has_all_sites"]


def test_the_server_tells_the_hub_which_site_has_no_update(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("ROLEML_KEYS")
    seen = sites.run(network_run(updates=None, per_round=0.5), {})
    [[trainer]] = filter(None, (entry.participants for entry in RecordReader(seen.folder / RECORD).new()))
    assert seen.activity["without_update"] == [name for name in NAMES if name != trainer.actor_name]
    assert not seen.activity["has_all_sites"]


def write_few_ill_patients(sites: Sites) -> None:
    for name, ill in zip(NAMES, (10, 0), strict=True):
        rows = [f"{30 + number % 41},{'yes' if number < ill else 'no'}" for number in range(100)]
        (sites.folder / f"{name}.csv").write_text("\n".join(["age,readmitted", *rows]))


@pytest.mark.parametrize("run_of", [network_run, trees])
@pytest.mark.check
def test_a_small_total_is_hidden_in_all_scores_by_class(sites: Sites, run_of: Any) -> None:
    write_few_ill_patients(sites)
    seen = sites.run(run_of(scores=["confusion", "per_class", "auc"], metric="f1", rounds=2), SAFE_RULES)
    assert Caveat(CaveatKind.SMALL_TOTALS_HIDDEN) in caveats_of(seen, sites)
    assert "of the classes" not in str(seen.sent)
    entries = [entry.values for entry in RecordReader(seen.folder / RECORD).new()]
    scores = [item for values in (*entries, Run.read(seen.folder).result) for item in values.items()]
    by_class = [value for name, value in scores if name.endswith(("confusion", "per_class", "auc", "f1"))]
    assert by_class
    assert all(value is None or math.isnan(float(value)) for value in by_class)
    run = Reader(seen.folder).read()
    assert "test_f1 hidden" in dict(summary_lines(run))["result"]
    report = write_page(run, sites.folder / "report.html").read_text()
    assert "<b>hidden</b>" in report
    assert "<b>nan</b>" not in report
    assert "val_f1 was hidden" in report


@pytest.mark.parametrize(
    ("min_counts", "is_hidden"),
    [
        ({"north": 9, "south": 2}, True),
        ({"north": 2, "south": 9}, True),
        ({"north": 9}, True),
        ({"north": 8, "south": 7}, False),
    ],
    ids=["first site", "last site", "one site has rules", "just enough rows"],
)
@pytest.mark.check
def test_the_strictest_min_count_hides_a_small_total(
    sites: Sites, min_counts: dict[str, int], is_hidden: bool
) -> None:
    """The sites test on 8 ill patients in all, and each trains on enough of them for any of these rules."""
    rows = [f"{30 + number % 41},{'yes' if number < 20 else 'no'}" for number in range(100)]
    for name in NAMES:
        (sites.folder / f"{name}.csv").write_text("\n".join(["age,readmitted", *rows]))
    rules = {name: {"min_count": count} for name, count in min_counts.items()}
    seen = sites.run(network_run(scores=["confusion"], test=0.2, validation=0), {}, rules_by_site=rules)
    assert (Caveat(CaveatKind.SMALL_TOTALS_HIDDEN) in caveats_of(seen, sites)) == is_hidden
    confusions = Reader(seen.folder).read().result.scores.headline.confusions
    totals = [sum(row) for row in confusions.get("confusion", [])]
    assert totals == ([] if is_hidden else [32, 8])


@pytest.mark.parametrize("updates", ["secure-sum", None])
@pytest.mark.parametrize("run_of", [network_run, trees])
def test_the_loss_takes_the_place_of_a_hidden_metric(
    sites: Sites, monkeypatch: pytest.MonkeyPatch, run_of: Any, updates: str | None
) -> None:
    if updates is None:
        monkeypatch.delenv("ROLEML_KEYS")
    write_few_ill_patients(sites)
    rounds = {}
    for metric in ("f1", "loss"):
        seen = sites.run(run_of(metric=metric, rounds=4, patience=1, updates=updates), {"min_count": 5})
        rounds[metric] = Reader(seen.folder).read().result.chosen_round or 0
    assert rounds["f1"] == rounds["loss"] > 2


def test_an_untested_class_is_named_although_another_total_is_hidden(sites: Sites) -> None:
    write_few_ill_patients(sites)
    seen = sites.run(network_run(schema=schema(["no", "yes", "moved"])), SAFE_RULES)
    run = Reader(seen.folder).read()
    assert run.result.scores.headline.confusions["confusion"] == [None, None, [0, 0, 0]]
    assert Caveat(CaveatKind.CLASSES_NOT_TESTED, ("moved",)) in run.result.caveats
    assert "baseline" not in dict(summary_lines(run))
    assert "no samples of" in write_page(run, sites.folder / "report.html").read_text()


@pytest.mark.check
def test_a_hidden_total_of_one_site_is_not_the_difference_of_the_other_totals(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("ROLEML_KEYS")
    monkeypatch.setattr(Data, "_rare_targets", lambda *_: None)  # as at a 1.0.0 site
    for name, ill in zip(NAMES, (2, 20), strict=True):
        rows = [f"{30 + number},{number % 2},{int(number < ill)}" for number in range(60)]
        (sites.folder / f"{name}.csv").write_text("\n".join(["age,flu,cancer", *rows]))
    labels = {**schema(["flu", "cancer"]), "task": "multilabel", "target": ["flu", "cancer"]}
    trained = sites.run(network_run(schema=labels, updates=None), {})
    test = {"data": "patients", "test_only": True, "start_from": str(trained.folder), "scores": ["recall"]}
    result = Reader(sites.run({"federated": test}, {"min_count": 5}).folder).read().result
    assert sum(result.scores.headline.confusions["confusion"][1][1]) == 22
    for name in NAMES:
        own = result.by_client[name]
        assert own is not None
        assert (own.confusions, own.numbers["recall"].interval) == ({}, None)
        assert math.isnan(own.numbers["recall"].value)
        assert own.numbers["accuracy"].interval


def test_no_identifier_of_several_visits_reaches_the_trees(sites: Sites) -> None:
    for name in NAMES:
        rows = [f"zq{name}{row // 8},{30 + row % 41},{('no', 'yes')[row // 8 % 2]}" for row in range(160)]
        (sites.folder / f"{name}.csv").write_text("\n".join(["patient,age,readmitted", *rows]))
    assert caveats_of(sites.run(trees(), SAFE_RULES), sites) == [MAY_LACK_ROWS]
    assert found_in(sites.run(trees(columns=["patient", "age"]), {"min_count": 5}), sites.folder)


def test_a_continued_run_has_a_caveat_unless_its_test_part_is_the_same(sites: Sites) -> None:
    sites.secret = "of the machine"
    first = sites.run(network_run(), {})
    checksums = Run.read(first.folder).details[SITE_CHECKSUMS]
    caveat = Caveat(CaveatKind.MAY_TEST_ON_TRAINED_ROWS)
    for options, expected in (({"lr": 0.5, "seed": 3}, []), ({"test": 0.3}, [caveat]), ({"test": 0}, [])):
        study = study_of(network_run(start_from=str(first.folder), **options), sites.folder)
        assert trained_row_caveats(study, checksums) == expected
        assert str(sites.folder) not in repr(study)
    other_labels = network_run(start_from=str(first.folder), target="disease", schema=DISEASES)
    assert trained_row_caveats(study_of(other_labels, sites.folder), checksums) == [caveat]

    with (sites.folder / "north.csv").open("a") as file:
        file.write("\nnew,50,1.5,flu,none,no")
    shutil.rmtree(sites.folder / "north/known-rows")
    second = sites.run(network_run(start_from=str(first.folder)), {})
    assert caveat in caveats_of(second, sites)
    third = study_of(network_run(start_from=str(second.folder)), sites.folder)
    assert trained_row_caveats(third, Run.read(second.folder).details[SITE_CHECKSUMS]) == [caveat]


def test_a_warning_from_before_the_start_arrives_censored(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = "the data differ from those with which this run began"
    logger = logging.getLogger("roleml.data")
    monkeypatch.setattr(process, "keep_own_scores", lambda *_: warn_once(logger, f"{text}: 'zqnorth003'"))
    seen = sites.run(network_run(), SAFE_RULES)
    assert found_in(seen, sites.folder) == set()
    assert sorted(line.actor for line in read_logs(seen.folder / LOGS) if text in line.text) == list(NAMES)
    run = replace(Reader(seen.folder).read(), warnings=[])  # the threads share them with the hub
    assert any(text in line for _, line in summary_lines(run))
