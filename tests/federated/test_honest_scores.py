"""Runs with groups and times, the lines beside their result, and models that continue on other data."""

from __future__ import annotations

import json
import re
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import mean_absolute_error, precision_recall_fscore_support

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.experiments.short_form.expansion import complete
from roleml.experiments.validation import require_valid
from roleml.federated.training import experiment_of
from roleml.hub.at_user.fetched_result import report_lines
from roleml.runs.reading.reader import Reader
from tests.library.data.test_leaks import DAYS, ROWS, VISITS

PATIENTS = VISITS.rename(columns={"key": "patient"}).reset_index(drop=True)
RARE = ROWS.assign(label=np.where(ROWS.a + ROWS.age / 50 > 2.5, "ill", "well"))
DOUBT = "may have been trained on the test set"


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def train(model, rows, **options):
    return federated.train(model, rows, **{"clients": 2, "rounds": 2, **options})


def line(run, label):
    return "\n".join(re.findall(rf"^{label}  +(.*)$", str(run), re.MULTILINE))


def test_random_labels_of_patients_are_only_learnt_without_their_group(capsys):
    assert (
        train("trees", PATIENTS, rounds=8, columns=list(PATIENTS), target="label").result["test_accuracy"]
        > 0.85
    )
    assert re.search("^note .*'group: patient'", capsys.readouterr().out, re.MULTILINE)
    assert train("trees", PATIENTS, rounds=8, group="patient").result["test_accuracy"] < 0.7
    assert "'group: " not in capsys.readouterr().out


@pytest.mark.parametrize("model", ["trees", "mlp"])
def test_the_result_is_that_of_the_held_out_clients(model):
    run = train(model, ROWS, by="town", group="town", validation=0, clients=None)
    tested = ROWS[ROWS.town.isin(run.data.parts.held_out)]
    accuracy = run.result["test_accuracy" if model == "trees" else "accuracy"]
    assert accuracy == pytest.approx(np.mean(run.predict(tested) == tested.label))


def test_personal_models_cannot_be_tested_on_held_out_clients():
    with pytest.raises(ConfigError, match="held out have none"):
        train("mlp", ROWS, by="town", group="town", validation=0, clients=None, algorithm="ditto")


@pytest.mark.parametrize(
    "command", [["data"], ["train", "--model", "trees", "--rounds", "1", "--clients", "2"]]
)
def test_the_commands_take_both_options(command, capsys):
    PATIENTS.assign(day=DAYS).to_csv("t.csv", index=False)
    assert main([*command, "t.csv", "--group", "patient", "--time-column", "day"]) == 0
    assert "420 training, 60 validation, 120 test" in (text := capsys.readouterr().out)
    assert not re.search("group:|time_column:", text)


def test_devices_get_both_options_but_cannot_be_held_out():
    section = {"model": "trees", "data": "t.csv", "group": "patient", "time_column": "day", "by": "site"}
    config = complete({"federated": section}, Path(), schema={})
    given = config["roles"]["client.*"]["trainer"]["impl"]["dataset"]["constructor_args"]
    assert given == {"source": "t.csv", "group": "patient", "time_column": "day"}
    with pytest.raises(ConfigError, match="each site both trains and tests"):
        complete({"federated": section | {"group": "site"}}, Path(), schema={})


def test_the_result_of_a_submitted_run_has_each_note_of_its_devices_once():
    folder = train("mlp", ROWS, rounds=1).folder
    line = {"time": 1.0, "level": "WARNING", "logger": "roleml.data", "text": "a note"}
    (folder / "logs.jsonl").write_text("".join(json.dumps({**line, "actor": name}) + "\n" for name in "ab"))
    assert report_lines(Reader(folder).read()).count("warning: a note") == 1


def test_an_entrance_without_a_summary_logs_the_notes(caplog):
    require_valid(experiment_of(model="trees", data=PATIENTS.rename(columns={"patient": "pupil_id"})))
    assert "'pupil_id' is the 'group'" in caplog.text


def test_a_quiet_run_logs_the_notes_once(caplog):
    train("trees", PATIENTS.rename(columns={"patient": "cow_id"}), quiet=True)
    assert caplog.text.count("'cow_id' is the 'group'") == 1


def test_a_study_has_no_parts_to_split():
    with pytest.raises(ConfigError, match="group"):
        federated.statistics(PATIENTS, group="patient")


@pytest.mark.parametrize(
    ("model", "options"), [("mlp", {}), ("trees", {}), ("mlp", {"scores": ["per_class"]})]
)
def test_the_summary_has_the_trivial_accuracy_and_the_scores_of_a_rare_class(model, options):
    run = train(model, RARE, lr=1.0, metric="loss", **options)
    tested = RARE.iloc[run.data.indices("test")]
    accuracy = (tested.label == "well").mean()
    assert (
        line(run, "baseline") == f"accuracy {accuracy:.3f} by always predicting the most common class, 'well'"
    )
    scores = precision_recall_fscore_support(tested.label, run.predict(tested), average=None)
    precision, recall, f1, count = (each[0] for each in scores)
    assert recall > 0
    assert line(run, "rare class").startswith("'ill' is ")
    assert f"recall {recall:.3f}, precision {precision:.3f}, f1 {f1:.3f}, with {count} " in line(
        run, "rare class"
    )


def test_the_mean_is_that_of_the_training_part():
    run = train("mlp", ROWS.assign(day=DAYS, label=np.arange(600) / 10), time_column="day")
    y = np.arange(600) / 10
    assert line(run, "baseline").startswith(
        f"mae {mean_absolute_error(y[480:], [y[:420].mean()] * 120):.3f}, "
    )
    assert not line(run, "rare class")


def test_only_a_model_with_another_test_part_is_doubted(capsys):
    def is_doubted(rows, start, **options):
        train("mlp", rows, rounds=1, start_from=start, **options)
        return DOUBT in capsys.readouterr().out

    first, more = train("mlp", ROWS[:400], rounds=1), ROWS[:450]
    assert not is_doubted(ROWS[:400][["label", "town", "age", "a"]], first, clients=3, seed=5)
    assert not is_doubted(more, first, test=0)
    assert not is_doubted(more, first)
    (first.folder / "known-rows.npz").unlink()
    assert is_doubted(ROWS[:400], first, test=0.4)
    assert is_doubted(ROWS[:400].assign(a=ROWS.a[400:0:-1].values), first)
    assert is_doubted(more, first, output="second")
    assert is_doubted(more, "second")

    file = first.folder / "predictor.json"  # as earlier versions wrote it
    file.write_text(json.dumps({**json.loads(file.read_text()), "test_checksum": None}))
    assert not is_doubted(ROWS[:400], first)
    assert is_doubted(more, first)


def test_a_run_of_a_saved_configuration_knows_its_test_part(capsys):
    ROWS[:400].to_csv("rows.csv", index=False)
    first = train("mlp", "rows.csv", rounds=1)
    assert main(["simulate", str(first.folder / "config.yaml"), "-o", "again"]) == 0
    ROWS[:400].assign(a=ROWS.a[400:0:-1].values).to_csv("other.csv", index=False)
    train("mlp", "other.csv", rounds=1, start_from="again")
    assert DOUBT in capsys.readouterr().out
    saved = [json.loads(Path(each, "predictor.json").read_text()) for each in (first, "again")]
    assert saved[0]["test_checksum"] == saved[1]["test_checksum"]


def test_more_training_rows_beside_the_same_test_part_are_not_doubted(capsys):
    first = train("mlp", ROWS[:300], test=ROWS[500:], rounds=1)
    train("mlp", pd.concat([ROWS[300:400], ROWS[:300]]), test=ROWS[500:], rounds=1, start_from=first)
    assert DOUBT not in capsys.readouterr().out
