"""Open runs with secure aggregation, in which one site has a faulty sensor."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.schema_study import schema_from_study, study_options
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.submitting import Preparation
from roleml.hub.common.messages import Assignment
from roleml.hub.common.submission import Submission
from roleml.hub.site_rules.policy import judge_run
from roleml.hub.site_rules.rules import Columns
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.analytics.table import mismatched_tables
from roleml.runs.reading.reader import Reader
from roleml.shared.usage import CommandError
from tests.hub.open_sites import NAMES, OpenSites, rows_of
from tests.hub.sites import Sites, network_run, schema, write_tables

OPTIONS = {"data": "patients", "target": "readmitted", "model": "mlp", "rounds": 1, "per_round": 2}
SECURE = {**OPTIONS, "updates": "secure-sum"}
VALID = {"age": [0, 120]}
SPIKE = "a few extreme values in the column 'age'"


def append(folder, site, rows):
    with (folder / f"{site}.csv").open("a") as file:
        file.write(rows)


def study(sites, options):
    """Run the study before a training, and return its figures, the schema, and the submitter's warnings."""
    run, _ = sites.run_open({"statistics": study_options(options, 1)})
    notes = ShownNotes(print)
    found = schema_from_study(run.statistics.study, options, notes)
    return run.statistics.study, found, [text for _, text in notes.lines]


def warnings_of(run):
    lines = map(json.loads, (run.folder / "logs.jsonl").read_text(encoding="utf-8").splitlines())
    return [line for line in lines if (line["level"], line["actor"]) == ("WARNING", "server")]


@pytest.mark.long
def test_a_study_stops_at_a_column_with_a_spike_and_valid_restores_its_scale(tmp_path, monkeypatch):
    sites = OpenSites(tmp_path, monkeypatch, keys=True)
    append(tmp_path, "pi3", "65535,no\n")
    with pytest.raises(CommandError, match=SPIKE) as raised:
        study(sites, SECURE)
    assert not any(map(str.isdigit, str(raised.value)))

    _, found, warnings = study(sites, {**SECURE, "valid": VALID, "window": 3})
    ages = np.concatenate([rows_of(name)[0] for name in NAMES])
    assert (found["inputs"][0]["mean"], found["inputs"][0]["std"]) == pytest.approx((ages.mean(), ages.std()))
    assert not warnings


@pytest.mark.parametrize(("keys", "options"), [(True, {**SECURE, "window": 3}), (False, OPTIONS)])
def test_a_continued_run_names_the_column_of_a_new_spike_but_not_its_site(
    tmp_path, monkeypatch, keys, options
):
    sites = OpenSites(tmp_path, monkeypatch, keys=keys)
    given = {**schema(), "window": 3, "shape": [3, 1]} if "window" in options else schema()
    first, _ = sites.run_open({"federated": {**options, "schema": given, "valid": VALID}}, sample_size=2)
    append(tmp_path, "pi3", "65535,no\n")
    options = {**options, "start_from": str(first.folder)}
    run, seen = sites.run_open({"federated": {**options, "valid": {}}})
    (warning,) = [line for line in warnings_of(run) if "'age'" in line["text"]]
    assert warning["text"].startswith(SPIKE)
    assert "pi3" not in str(warning)
    assert any("outliers" in each for each in seen.sent if isinstance(each, dict)) is not keys

    inheriting = Draft(Path("run.yaml"), {"federated": options}).with_fleet({}).submission().study
    assert inheriting.predictor["options"]["valid"] == VALID


@pytest.mark.parametrize("updates", ["secure-sum", None])
def test_a_spike_fails_a_run_with_a_given_schema_unless_it_was_queued_without_that_stop(
    tmp_path, monkeypatch, updates
):
    write_tables(tmp_path)
    append(tmp_path, "south", "\nzq,65535,50000,flu,zq,no\n")
    sites = Sites(tmp_path, monkeypatch, "north", "south", keys=bool(updates))
    config = network_run(updates=updates)
    error = sites.run(config, {}).error
    assert SPIKE in error
    assert "south" not in error
    assert "65535" not in error
    assert not sites.run(network_run(updates=updates, valid=VALID), {}).error

    new = Draft(Path("run.yaml"), config).with_fleet({}).submission()
    assert not sites.run(Submission.of(replace(new.study, stops_at_outliers=False), None), {}).error


@pytest.mark.parametrize("updates", ["secure-sum", None])
def test_a_spike_fails_the_first_validation_and_needs_no_final_test(tmp_path, monkeypatch, updates):
    write_tables(tmp_path)
    append(tmp_path, "south", "\nzq,65535,50000,flu,zq,no\n")
    sites = Sites(tmp_path, monkeypatch, "north", "south", keys=bool(updates))
    assert SPIKE in sites.run(network_run(updates=updates, test=0), {}).error


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({}, "1 site (pi4) with columns of a different type than at most sites"),
        ({"valid": VALID}, "most cells in the column 'age' are not numbers"),
    ],
)
def test_a_site_with_a_dead_sensor_is_left_out_by_name(tmp_path, monkeypatch, options, text):
    sites = OpenSites(tmp_path, monkeypatch, keys=True)
    append(tmp_path, "pi4", "ERR,no\n" * 900)
    options = {**SECURE, **options}
    described, _ = sites.run_open({"statistics": study_options(options, 1)})
    figures = described.statistics.study
    assert figures["clients"] == [name for name in NAMES if name != "pi4"]
    notes = ShownNotes(print)
    found = schema_from_study(figures, options, notes)
    said = [*(line for _, line in notes.lines), *(line["text"] for line in warnings_of(described))]
    assert any("pi4" in line and text in line for line in said), said

    run, _ = sites.run_open({"federated": {**options, "schema": found}})
    assert "pi4" not in run.result.contributions
    assert run.result.fleet.tested >= 6  # a secure sum may lack the last of seven
    assert any("pi4" in line["text"] and "'age'" in line["text"] for line in warnings_of(run))


@pytest.mark.parametrize(
    ("kinds", "outvoted"),
    [("nnc", ["2"]), ("cnn-", ["0"]), ("nncc", []), ("nncd", []), ("nnncd", ["3", "4"]), ("n--", [])],
)
def test_only_a_majority_decides_the_kind_of_a_column(kinds, outvoted):
    tables = {str(at): {"kinds": {} if kind == "-" else {"x": kind}} for at, kind in enumerate(kinds)}
    assert mismatched_tables(tables) == {name: ["x"] for name in outvoted}


def test_a_range_does_not_count_the_few_rows_outside_it(tmp_path, monkeypatch):
    sites = Sites(tmp_path, monkeypatch, "north", "south")
    for name, last in (("north", 65535), ("south", 49)):
        (tmp_path / f"{name}.csv").write_text("age\n" + "".join(f"{age}\n" for age in [*range(49), last]))
    seen = sites.run({"statistics": {"data": "patients", "valid": VALID, "updates": "secure-sum"}}, {})
    figures = Reader(seen.folder).read().returned["statistics"]["columns"]["age"]["all"]
    assert (figures["count"], figures["missing"]) == (95, 5)
    assert figures["mean"] == pytest.approx(np.mean([*range(45), *range(50)]))


def test_an_owner_sees_the_ranges_and_her_rule_for_columns_covers_them():
    def judged(valid, **rules):
        config = {"federated": {**OPTIONS, "schema": schema(), "valid": valid}}
        submission = Draft(Path("run.yaml"), config).with_fleet({}).submission()
        settings = replace(DeviceSettings(name="north", data={"patients": "/srv/a.csv"}), **rules)
        return judge_run(settings, Assignment(1, "alice", "token"), submission)

    use = judged(VALID)
    assert ("valid range", "age [0, 120]; other values count as missing") in use.lines()
    assert use.covers(judged(VALID))
    assert not use.covers(judged({"age": [0, 89]}))
    assert "forbids the column 'pay'" in judged({"pay": [0, 9]}, columns={"patients": Columns(never=["pay"])})


@pytest.mark.parametrize("section", [{"federated": OPTIONS}, {"statistics": {"data": "patients"}}])
def test_a_wrong_range_is_rejected_before_any_site_is_asked(section):
    config = {name: {**options, "valid": {"age": [9, 1]}} for name, options in section.items()}
    with pytest.raises(ConfigError, match=r"write \[low, high\]"):
        Preparation(Draft(Path("run.yaml"), config).with_fleet({}), ShownNotes(print)).check()
