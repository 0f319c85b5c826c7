"""A report that can be passed on: it has the terminal's notes, and the user's names."""

from __future__ import annotations

import csv
import json
import random
import re
from html import unescape

import numpy as np
import pytest

from roleml import federated, simulation
from roleml.cli.main import main
from roleml.experiments.short_form.choices.devices import with_clients_as_actors
from roleml.federated.training import experiment_of
from roleml.runs.notes import RunNotes, add_notes
from roleml.runs.report.page import write

CLINICS = ("east", "north", "west <b>")
HEADER = ("clinic", "dose", "invoice", "stage")


@pytest.fixture(autouse=True)
def visits(tmp_path, monkeypatch):
    """Write a table in which `invoice` gives the stage away, and `dose` misleads in the north."""
    monkeypatch.chdir(tmp_path)
    draws = random.Random(0)
    rows = []
    for clinic in CLINICS:
        for stage in [1] * 60 + [2] * 30 + [3] * 10:
            dose = draws.gauss(stage + 1.5 * (clinic == "north"), 0.2)
            rows.append((clinic, dose, 10 * stage + draws.random(), stage))
    for name, columns in (("leaking.csv", (0, 1, 2, 3)), ("visits.csv", (0, 1, 3))):
        with open(name, "w", newline="") as file:
            csv.writer(file).writerows([row[at] for at in columns] for row in [HEADER, *rows])


def section(folder, name):
    """Return the visible text of a part of a run's report, without what is folded."""
    page = (folder / "report.html").read_text(encoding="utf-8")
    body = re.search(rf'(?s)<section class="part" id="{name}">(.*?)</section>', page)[1]
    assert "west <b>" not in body
    return " ".join(unescape(re.sub(r"(?s)<details.*?</details>|<[^>]*>", " ", body)).split())


@pytest.mark.each_value
@pytest.mark.parametrize("model", ["mlp", "trees"])
@pytest.mark.parametrize("way", ["python", "command"])
def test_the_report_has_each_note_and_the_baseline_of_the_terminal(model, way, tmp_path, capsys):
    if way == "python":
        federated.train(model, "leaking.csv", by="clinic", rounds=1, output="run")
    else:
        assert (
            main(["train", "leaking.csv", "--model", model, "--by", "clinic", "--rounds", "1", "-o", "run"])
            == 0
        )
    notes = re.findall(r"(?m)^(?:note|warning|baseline|rare class) +(.*)", capsys.readouterr().out)
    assert any("'invoice'" in note for note in notes)
    assert "accuracy 0.600 by always predicting the most common class, '1'" in notes
    for _ in ("as the run has written it", "written again"):
        shown = section(tmp_path / "run", "summary")
        assert [note for note in notes if shown.count(note) != 1] == []
        write(tmp_path / "run")


def test_a_run_that_prints_no_summary_stores_its_leak_and_its_baseline(tmp_path):
    simulation.run(
        experiment_of(model="mlp", data="leaking.csv", by="clinic", rounds=1), record=tmp_path / "run"
    )
    notes = RunNotes.read(tmp_path / "run")
    assert "'invoice'" in notes.texts("note")[0]
    assert notes.texts("baseline")[0].startswith("accuracy 0.600")


def test_classes_have_their_names_also_in_a_run_without_stored_notes():
    run = federated.train("mlp", "visits.csv", by="clinic", rounds=1, scores=["confusion"], quiet=True)
    rows = [[stage, *row] for stage, row in enumerate(run.result["test_confusion"], 1)]
    expected = " ".join(str(cell) for row in [[1, 2, 3], *rows] for cell in row)
    assert expected in section(run.folder, "classes")
    (run.folder / "notes.json").unlink()
    write(run.folder)
    assert expected in section(run.folder, "classes")


def test_the_worst_client_is_named_as_the_data_name_it(capsys):
    run = federated.train("mlp", "visits.csv", by="clinic", rounds=4, epochs=3, quiet=True)
    accuracies = [run.model.test(run.data.batches("test", client=name))["accuracy"] for name in CLINICS]
    worst = CLINICS[np.argmin(accuracies)]
    assert f"worst {min(accuracies):.3f} ({worst})" in str(run)
    assert main("train visits.csv --model mlp --by clinic --rounds 4 --epochs 3".split()) == 0
    assert f"worst {min(accuracies):.3f} ({worst})" in capsys.readouterr().out
    assert f"worst of 3: {min(accuracies):.4g} ({worst})" in section(run.folder, "summary")
    for part in ("curves", "architecture"):
        assert "west <b>" in section(run.folder, part)
        assert not re.search(r"client\d", section(run.folder, part))


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("south", "client2"),
        ("St. Mary (east)", "client1"),
        ("south|server", "client2|server"),
        (".*th", "client2|client3"),
        (".*th|server", "client2|client3|server"),
        ("(sou|nor)th", "client2|client3"),
        ("client(1|2)", "client(1|2)"),
        ("s.*", "s.*"),  # it has always meant the server
        ("client1", "client1"),  # the actor, although another client has this name
        ("client.*", "client.*"),
        ("nowhere", "nowhere"),
    ],
)
def test_devices_accept_the_names_of_clients(written, meant):
    names = {"client1": "St. Mary (east)", "client2": "south", "client3": "north", "client4": "client1"}
    profiles = [{"name": "client", "count": 4}, {"name": "server"}]
    config = {"profiles": profiles, "experiment": {"devices": {written: "phone"}}}
    assert with_clients_as_actors(config, names)["experiment"]["devices"] == {meant: "phone"}


def test_names_work_in_the_option_devices_and_in_a_file_that_is_given_later():
    experiment = experiment_of(model="mlp", data="visits.csv", by="clinic", devices={"north": "phone"})
    assert experiment.config["experiment"]["devices"] == {"client2": "phone"}
    assert experiment.changed(devices={"east": "phone"}).devices == {"client1": "phone"}


def test_the_command_data_counts_clients_from_one(capsys):
    assert main(["data", "visits.csv", "--clients", "3"]) == 0
    assert re.findall(r"(?m)^client\d", capsys.readouterr().out) == ["client1", "client2", "client3"]


def test_notes_are_stored_once_and_other_lines_are_not(tmp_path):
    add_notes(tmp_path, [("note", "a"), ("report", "/home/alice")])
    add_notes(tmp_path, [("warning", "b"), ("note", "a")])
    assert RunNotes.read(tmp_path).lines == [("note", "a"), ("warning", "b")]


@pytest.mark.parametrize(
    ("content", "error"),
    [([], "damaged"), ({"format": 2}, "later version")],
)
def test_notes_that_cannot_be_read_are_not_left_out_silently(tmp_path, content, error):
    (tmp_path / "notes.json").write_text(json.dumps(content))
    with pytest.raises(ValueError, match=error):
        RunNotes.read(tmp_path)


def test_names_that_look_like_actors_lose_no_entry_of_devices():
    names = {"client1": "client0", "client2": "client1"}
    devices = {"client0": "phone", "client1": "laptop"}
    config = {"profiles": [{"name": "client", "count": 2}], "experiment": {"devices": devices}}
    resolved = with_clients_as_actors(config, names)
    assert resolved["experiment"]["devices"] == {"client1": "phone", "client2": "laptop"}
    assert with_clients_as_actors(resolved, names) == resolved


def test_numbers_of_clinics_are_names_even_if_one_is_zero(tmp_path):
    table = (tmp_path / "visits.csv").read_text()
    for clinic, number in zip(CLINICS, ("0", "17", "42"), strict=True):
        table = table.replace(clinic, number)
    (tmp_path / "numbered.csv").write_text(table)
    experiment = experiment_of(model="mlp", data="numbered.csv", by="clinic", devices={"17": "phone"})
    assert experiment.config["experiment"]["devices"] == {"client2": "phone"}


def test_a_report_says_which_of_its_files_it_cannot_read_and_still_has_the_scores():
    folder = federated.train("mlp", "visits.csv", by="clinic", rounds=1, quiet=True).folder
    (folder / "notes.json").write_text('{"to do": "ask the north"}')
    (folder / "account.json").write_text("")
    write(folder)
    for expected in ("notes.json is damaged", "account.json is damaged", "test_accuracy"):
        assert expected in section(folder, "summary")


def test_warnings_about_devices_have_the_names_of_clients(caplog):
    devices = {"norht": {"latency_ms": 1}, "east": {"seconds": {"trian": 3}}}
    federated.train("mlp", "visits.csv", by="clinic", rounds=1, devices=devices, quiet=True)
    assert "the nearest is north" in caplog.text
    assert "'seconds' of 'east' slowed nothing" in caplog.text
