"""Under `min_count`, studies with and without `bad_lines` differ by no value of a column, or by enough."""

from __future__ import annotations

import json
import random
from pathlib import Path

import numpy as np
import pytest

from roleml.library import floors
from roleml.library.analytics.table import read_columns

NAMES = ["age", "glucose", "hba1c", "dose"]
SKIP = {"bad_lines": "skip"}


@pytest.fixture(autouse=True)
def _site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(floors.FLOORS, "")
    floors.impose(floors.Floors(active=True, min_count=5, least_rows=5), tmp_path / "floors.json")
    yield
    floors.headings.clear()


def patients(has_value, placeholder="", seed=0):
    """Return the cells of 200 rows, whose values all differ. `has_value` decides on the last two columns."""
    generator = random.Random(seed)
    rows = []
    for row in range(200):
        sparse = [f"{base + row / 100:.2f}" if has_value(row, generator) else placeholder for base in (5, 20)]
        rows.append([f"{30 + row / 4:.2f}", f"{90 + row / 10:.1f}", *sparse])
    return rows


def write(rows, end="\n", names=NAMES):
    Path("patients.csv").write_text("\n".join(map(",".join, [names, *rows])) + end)


def values(file="patients.csv", **options):
    table = read_columns(Path(file), target=False, test=0, validation=0, **options).columns("all")
    return {name: set(table.present(name).tolist()) - {0} for name in table.headings}


def lost_values(**options):
    """Return the number of values in each column that only the study without `bad_lines` has."""
    whole, rest = values(**options), values(**options, **SKIP)
    assert all(rest[name] <= whole[name] for name in whole)
    return {name: len(whole[name] - rest[name]) for name in whole}


def test_a_laboratory_value_of_each_fifth_patient():
    write(patients(lambda row, _: row % 5 == 4), end="")
    assert lost_values() == {"age": 25, "glucose": 25, "hba1c": 5, "dose": 5}


@pytest.mark.parametrize("placeholder", ["", "NA", "-999", "0"])
@pytest.mark.parametrize("seed", range(12))
def test_each_column_loses_no_value_or_enough(seed, placeholder):
    generator = random.Random(seed)
    share = generator.choice([0.1, 0.3, 0.6])
    rows = patients(lambda _, generator: generator.random() < share, placeholder, seed)
    for row in generator.sample(range(30, 199), seed % 3):
        rows[row] = rows[row][: generator.randint(2, 3)]
    write(rows, end="\n" if seed % 3 else "")
    lost = lost_values(missing=[-999])
    assert all(count == 0 or count >= 5 for count in lost.values()), lost
    assert 5 <= lost["age"] <= 60


@pytest.mark.parametrize(
    ("cell", "missing"),
    [
        (lambda row: f"{5 + row / 100}" if row % 25 == 24 else "-999", [-999]),
        (lambda row: f"{5 + row / 100}" if row % 5 == 4 else ("-999", "-888")[row % 2], [-999, -888]),
        (lambda row: f"{5 + row / 100}" if row % 5 == 4 else ("-999", "0")[row % 2], [-999]),
        (lambda row: f"{5 + row / 100}" if row % 5 == 4 else ("late", "lost")[row % 2], ["late", "lost"]),
    ],
)
def test_few_values_among_placeholders(cell, missing):
    write([[f"{row}", cell(row)] for row in range(200)], end="", names=["age", "hba1c"])
    assert lost_values(missing=missing)["hba1c"] == 5


@pytest.mark.parametrize("options", [{"valid": {"hba1c": [5.5, 6.5]}}, {"target": "dose"}])
def test_a_study_is_refused_if_its_options_leave_few_of_the_skipped_values(options):
    def column(**further):
        reading = {"target": False, "test": 0, "validation": 0} | options | further
        return set(read_columns(Path("patients.csv"), **reading).columns("all").present("hba1c"))

    refusals = 0
    for seed in range(8):
        generator = random.Random(seed)
        rows = [
            [f"{generator.gauss(6, 1):.6f}" if generator.random() < 0.6 else "" for _ in NAMES]
            for _ in range(200)
        ]
        write([[f"{number}", *row[1:]] for number, row in enumerate(rows)], end="")
        whole = column()
        try:
            difference = len(whole ^ column(**SKIP))
        except ValueError as error:
            assert "cannot skip a bad line" in str(error)  # noqa: PT017
            refusals += 1
        else:
            assert difference == 0 or difference >= 5
    assert refusals


def test_a_full_table_loses_one_block_or_two_for_a_short_line(capsys):
    rows = patients(lambda *_: True)
    write(rows, end="")
    assert set(lost_values().values()) == {5}
    assert "further" not in capsys.readouterr().err
    rows[42] = rows[42][:3]
    write(rows)
    assert lost_values() == {"age": 10, "glucose": 10, "hba1c": 10, "dose": 9}
    assert "skips 5 further rows" in capsys.readouterr().err


def test_no_option_moves_the_blocks():
    write(patients(lambda row, _: row % 5 == 4), end="")
    ages = values(**SKIP)["age"]
    for options in ({"columns": ["age"]}, {"missing": [5.04]}, {"valid": {"hba1c": [0, 6]}}):
        assert values(**SKIP, **options)["age"] == ages


def test_json_lines_without_the_last_line_end():
    rows = patients(lambda row, _: row % 5 == 4)
    records = [{name: float(cell) for name, cell in zip(NAMES, row, strict=True) if cell} for row in rows]
    Path("patients.jsonl").write_text("\n".join(map(json.dumps, records)))
    assert lost_values(file="patients.jsonl")["hba1c"] == 5


def test_a_column_with_too_few_values_in_all_is_refused_only_if_the_run_reads_it():
    write(patients(lambda row, _: row in (3, 198)), end="")
    with pytest.raises(ValueError, match="the column 'hba1c' has too few values beside it; name that column"):
        values(**SKIP)
    assert lost_values(ignore=["hba1c", "dose"]) == {"age": 5, "glucose": 5}
    write(patients(lambda row, _: row in (3, 100)), end="")
    assert lost_values()["hba1c"] == 0


def test_a_study_of_one_client_within_the_table_is_refused():
    sexes = np.where(np.arange(200) % 5 == 4, "f", "m")
    rows = [[*row, sex] for row, sex in zip(patients(lambda *_: True), sexes, strict=True)]
    write(rows, names=[*NAMES, "sex"])
    assert len(values(by="sex", client="f", **SKIP)["age"]) == 40
    write(rows, end="", names=[*NAMES, "sex"])
    with pytest.raises(ValueError, match="cannot skip a bad line"):
        values(by="sex", client="f", **SKIP)
