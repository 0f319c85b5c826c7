"""A trained model reads new tables as it has read those of its training, and warns of another scale."""

from __future__ import annotations

import logging
from pathlib import Path

import numpy as np
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.library.data.data import read
from roleml.library.floors import FLOORS, Floors, impose, warn_owner

SHORT = {"clients": 2, "rounds": 2, "quiet": True, "output": "run"}
FAR = "lie far outside the training data"


def write_patients(file: str, *, seed: int = 0, rows: int = 200, glucose_factor: float = 1) -> str:
    """Write a table with a skewed column and a rare flag, whose ordinary values may be far from the mean."""
    random = np.random.default_rng(seed)
    glucose = random.normal(120, 40, rows)
    lines = [
        f"p{at},{value * glucose_factor:.2f},{random.lognormal(0, 1.5):.3f},{int(at % 70 == 0)},"
        f"{'yes' if value > 125 else 'no'}\n"
        for at, value in enumerate(glucose)
    ]
    Path(file).write_text("id,glucose,cost,flag,label\n" + "".join(lines))
    return file


def far_warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [text for text in caplog.messages if FAR in text]


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("model", ["mlp", "trees"])
@pytest.mark.parametrize("factor", [1 / 18, 18])
def test_a_column_in_another_unit_gets_a_warning(model: str, factor: float, caplog) -> None:
    run = federated.train(model, write_patients("old.csv"), **SHORT)
    same = write_patients("same.csv", seed=1)
    run.predict(same)
    run.predict({"glucose": 250, "cost": 12, "flag": 1})
    federated.evaluate(run, same, quiet=True)
    assert far_warnings(caplog) == []

    files = [write_patients(f"new{at}.csv", seed=1, rows=40, glucose_factor=factor) for at in range(3)]
    run.predict(files[0])
    federated.load("run").predict(files[1])
    federated.evaluate("run", [same, files[2]], quiet=True)
    for file, warning in zip(files, far_warnings(caplog), strict=True):
        assert ("'glucose'" in warning, file in warning, same in warning) == (True, True, False)


def test_a_single_row_in_another_unit_gets_a_warning(caplog) -> None:
    run = federated.train("mlp", write_patients("old.csv"), **SHORT)
    run.predict({"glucose": 2200, "cost": None, "flag": 0})
    (warning,) = far_warnings(caplog)
    assert "their median is 2200" in warning


def test_at_a_site_only_the_owner_gets_the_warning(caplog, capsys) -> None:
    schema = read(write_patients("old.csv")).schema.to_dict()
    warn_owner.cache_clear()
    data = read(write_patients("site.csv", glucose_factor=18), schema=schema)
    with caplog.at_level(logging.DEBUG):
        data.share("train")
    assert FAR in capsys.readouterr().err
    assert FAR not in caplog.text + str(data.describe())


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_a_text_file_with_commas_predicts_as_the_same_csv_file(model: str, capsys) -> None:
    run = federated.train(model, write_patients("rows.txt"), target="label", **SHORT)
    expected = list(run.predict(write_patients("rows.csv")))
    assert list(run.predict("rows.txt")) == list(federated.load("run").predict("rows.txt")) == expected
    assert main(["predict", "run", "rows.txt", "--id", "id"]) == 0
    assert capsys.readouterr().out.split()[1:] == [
        f"rows.txt,p{at},{label}" for at, label in enumerate(expected)
    ]
    scores = [federated.evaluate(run, file, quiet=True).result for file in ("rows.txt", "rows.csv")]
    assert scores[0]["test_accuracy"] == scores[1]["test_accuracy"]


def test_a_model_of_texts_takes_lines_or_a_table_from_a_text_file() -> None:
    Path("table.txt").write_text("text,label\n" + "good,yes\nbad,no\n" * 20)
    Path("lines.txt").write_text("good, or not\nbad\n")
    preparation = read("table.txt", text="text", target="label").preparation
    assert list(preparation.encode("table.txt")) == ["good", "bad"] * 20
    assert list(preparation.encode("lines.txt")) == ["good, or not", "bad"]


def test_a_schema_turns_no_line_of_a_site_into_column_names(tmp_path: Path, monkeypatch) -> None:
    schema = read(write_patients("old.csv")).schema.to_dict()
    Path("notes.txt").write_text("Ann Miller, diabetes\nBob Smith, asthma\n")
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(active=True), tmp_path / "floors.json")
    with pytest.raises(ValueError, match="has no column") as raised:
        read("notes.txt", schema=schema)
    assert "Miller" not in str(raised.value)
