"""A site keeps its model in use if its table lacks a column of the delivered one."""

from __future__ import annotations

import json
import shutil

import pandas as pd
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.hub.at_site.model_columns import require_columns
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.attention import attention_lines
from roleml.hub.site_rules.proposal import Proposal
from roleml.hub.site_rules.rules import Columns
from roleml.hub.site_rules.settings import DeviceSettings
from tests.hub.at_hub import test_deliveries
from tests.hub.at_hub.test_deliveries import TRAINING, write_run

place, study = test_deliveries.place, test_deliveries.study

TABLE = pd.DataFrame({"hour": range(60), "heat": [n * 7 % 40 for n in range(60)], "rpm": range(1400, 1460)})
TABLE["state"] = (TABLE.heat > 20).map({True: "worn", False: "fine"})
OPTIONS = {
    "heat": {"columns": ["heat"]},
    "rpm": {"columns": ["heat", "rpm"]},
    "renamed": {"columns": ["heat", "speed"], "rename": {"rpm": "speed"}},
    "windows": {"columns": ["heat"], "window": 3, "time_column": "hour"},
    "trees": {"columns": ["heat", "rpm"], "model": "trees"},
}
LACKS_RPM = "its table has no column 'rpm', so it keeps the model in use"


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    """The folder with the table, and a run's folder for each of the `OPTIONS`."""
    folder = tmp_path_factory.mktemp("models")
    TABLE.to_csv(folder / "t.csv", index=False)
    for name, options in OPTIONS.items():
        training = {**TRAINING, "data": str(folder / "t.csv"), **options}
        federated.train(**training, clients=2, output=folder / name, quiet=True)
    return folder


@pytest.fixture
def trained(models):
    return models / "heat"


def deliver(study, name):
    study.trained = study.trained.with_name(name)
    file = write_run(study.trained, {"federated": TRAINING | OPTIONS[name]})
    return study.finish(study.begin(read_submission(file)))


def objection(new, in_use, path, **rules):
    settings = DeviceSettings(name="pi", data={"readings": str(path)}, **rules)
    try:
        require_columns(new, in_use, Proposal([{"source": str(path)}], [], None, None, False), settings)
    except ValueError as error:
        return str(error)
    return ""


def test_a_device_keeps_a_working_model_and_is_named_until_it_has_the_column(
    study, place, tmp_path, monkeypatch
):
    monkeypatch.setattr("roleml.hub.at_site.model_receiver.RETRY_S", 0.3)
    table = tmp_path / "cedar.csv"
    TABLE.drop(columns="rpm").to_csv(table, index=False)
    deliver(study, "heat")
    record, _ = study.join("cedar", data={"*": str(table)})
    study.uses("cedar", 1)
    deliver(study, "rpm")
    study.shows(2, f"1 failed ({LACKS_RPM})")
    assert study.models("cedar") == [1]
    assert main(["predict", str(record.folder / "delivered/alice/wear"), str(table)]) == 0
    (line,) = [line for line in attention_lines(place.alice.overview().devices) if "cedar" in line]
    assert line.endswith(f"is missing 'alice/wear' from run 2: failed ({LACKS_RPM})")

    TABLE.to_csv(table, index=False)
    study.uses("cedar", 2)


def test_a_rollback_to_a_stored_model_needs_its_columns_too(study, place, tmp_path):
    table = tmp_path / "cedar.csv"
    TABLE.to_csv(table, index=False)
    deliver(study, "rpm")
    study.join("cedar", data={"*": str(table)})
    study.uses("cedar", 1)
    study.uses("cedar", deliver(study, "heat"))
    TABLE.drop(columns="rpm").to_csv(table, index=False)
    place.alice.deliver_run(1)
    study.shows(1, f"1 failed ({LACKS_RPM})")
    study.uses("cedar", 2)


@pytest.mark.parametrize("suffix", [".csv", ".tsv", ".jsonl", ".parquet"])
@pytest.mark.parametrize(
    ("new", "columns"),
    [
        ("rpm", {"heat": "heat"}),
        ("rpm", {"heat": "Heat", "rpm": "RPM"}),
        ("renamed", {"heat": "heat", "rpm": "rpm"}),
        ("renamed", {"heat": "heat", "rpm": "speed"}),
        ("renamed", {"heat": "heat", "rpm": "turns"}),
        ("windows", {"heat": "heat", "hour": "hour"}),
        ("windows", {"heat": "heat", "rpm": "rpm"}),
    ],
)
def test_the_check_agrees_with_predict(models, tmp_path, new, columns, suffix):
    path = tmp_path / f"own{suffix}"
    table = TABLE[[*columns, "state"]].rename(columns=columns)
    if suffix == ".parquet":
        table.to_parquet(path)
    elif suffix == ".jsonl":
        table.to_json(path, orient="records", lines=True)
    else:
        table.to_csv(path, index=False, sep="\t" if suffix == ".tsv" else ",")
    can_predict = main(["predict", str(models / new), str(path)]) == 0
    assert (objection(models / new, models / "heat", path) == "") == can_predict


def test_a_folder_of_torn_and_just_rotated_logs_has_the_columns_of_all_files(models, tmp_path):
    (tmp_path / "1.csv").write_text(TABLE.drop(columns="rpm").to_csv(index=False) + "60,")
    (tmp_path / "3.csv").touch()
    assert objection(models / "rpm", models / "heat", tmp_path) == LACKS_RPM
    assert objection(models / "trees", models / "heat", tmp_path) == LACKS_RPM
    TABLE.to_csv(tmp_path / "2.csv", index=False)
    assert objection(models / "rpm", models / "heat", tmp_path) == ""
    assert objection(models / "trees", models / "heat", tmp_path) == ""


def changed_copy(model, folder, **changes):
    shutil.copytree(model, folder)
    description = json.loads((folder / "predictor.json").read_text())
    (folder / "predictor.json").write_text(json.dumps(description | changes))
    return folder


def test_a_site_switches_if_its_model_does_not_work_either_or_the_run_has_a_reader(models, tmp_path):
    table = tmp_path / "own.csv"
    TABLE[["hour", "state"]].to_csv(table, index=False)
    assert objection(models / "rpm", models / "heat", table) == ""
    TABLE[["heat", "state"]].to_csv(table, index=False)
    assert objection(models / "rpm", tmp_path / "lost", table) == ""
    short_form = {"federated": {"reader": "never_imported.read"}}
    with_reader = changed_copy(models / "rpm", tmp_path / "new", short_form=short_form)
    assert objection(with_reader, models / "heat", table) == ""


def test_an_unreadable_table_delays_only_a_model_with_further_columns(models, tmp_path, caplog):
    table = tmp_path / "secret-name.csv"
    assert objection(models / "heat", models / "rpm", table) == ""
    reason = objection(models / "rpm", models / "heat", table)
    assert reason == "its table cannot be checked for the model's columns; its log says why"
    assert "secret-name.csv" in caplog.text


def test_the_result_tells_nothing_that_the_rules_of_a_site_hide(models, tmp_path):
    table = tmp_path / "own.csv"
    TABLE.to_csv(table, index=False)
    for rule in (Columns(never=["rpm"]), Columns(only=["heat", "state"])):
        assert objection(models / "rpm", models / "heat", table, columns={"readings": rule}) == LACKS_RPM
    schema = {"inputs": [{"name": "worn"}]}
    probe = changed_copy(models / "rpm", tmp_path / "new", schema=schema, options={"header": 5})
    assert objection(probe, models / "heat", table) == ""
    assert "no column 'worn'" in objection(probe, models / "heat", table, min_count=5)


def test_a_repetition_of_a_hidden_column_stays_hidden(models, tmp_path):
    table = tmp_path / "own.csv"
    TABLE[["heat", "rpm", "rpm", "state"]].to_csv(table, index=False)
    probe = changed_copy(models / "heat", tmp_path / "new", schema={"inputs": [{"name": "rpm 3"}]})
    assert objection(probe, models / "heat", table) == ""
    rules = {"readings": Columns(never=["rpm"])}
    assert "no column 'rpm 3'" in objection(probe, models / "heat", table, columns=rules)


def test_a_column_that_may_only_group_counts_as_present(models, tmp_path):
    table = tmp_path / "own.csv"
    TABLE.to_csv(table, index=False)
    rules = {"readings": Columns(only=["heat", "state"], group_only=["rpm"])}
    assert objection(models / "rpm", models / "heat", table, columns=rules) == ""
