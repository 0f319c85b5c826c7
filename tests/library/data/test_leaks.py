"""The notes on data whose test score is too good."""

from __future__ import annotations

import re

import numpy as np
import pandas as pd
import pytest
from sklearn import datasets

from roleml.library.data.data import batches, read
from roleml.names import SHORT_NAMES
from roleml.shared.importing import load_definition


def noise(size=600, seed=0):
    random = np.random.default_rng(seed)
    return pd.DataFrame(
        {
            "a": random.normal(size=size),
            "age": random.integers(20, 90, size),
            "town": random.choice(["north", "south", "west"], size),
            "label": random.choice(["ill", "well"], size),
        }
    )


ROWS, RANDOM = noise(), np.random.default_rng(1)
IS_ILL, ORDER = ROWS.label == "ill", RANDOM.permutation(600)
VISITS = (
    noise(100).assign(key=RANDOM.permutation(100) + 7000).loc[np.arange(600) // 6].assign(pulse=ROWS.a.values)
)
DAYS = pd.date_range("2020-01-01", periods=600)
PRICES = ROWS.assign(label=np.exp(RANDOM.normal(size=600)))


def only_note(rows, **options):
    [note] = read(rows, **options).leaks
    return note


@pytest.mark.parametrize("form", ["{}", "P-{}"])
def test_an_identifier_in_several_parts_is_named_until_it_is_the_group(form):
    name = "Fallnummer"
    rows = VISITS.assign(key=VISITS.key.map(form.format)).rename(columns={"key": name}).iloc[ORDER]
    assert f"write 'group: {name}'" in only_note(rows)
    assert read(rows, group=name).leaks == []


def test_an_identifier_leaks_even_if_it_names_the_clients():
    data = read(VISITS.rename(columns={"key": "user"}), by="user")
    assert "'group: user'" in data.leaks[0]
    assert "user" not in [*data.source.inputs, *data.kinds]


def test_an_identifier_is_known_by_the_columns_that_it_decides():
    assert "'group: key'" in only_note(VISITS.assign(label=ROWS.label.values))


def test_an_identifier_is_found_in_a_sample_of_a_large_table():
    rows = noise(20_000).assign(name=[f"n{at}" for at in range(20_000)])
    rows = pd.concat([rows, rows.assign(a=-rows.a)]).sample(frac=1, random_state=0)
    assert "'group: name'" in only_note(rows)


@pytest.mark.parametrize("source", [lambda rows: rows, lambda rows: (rows[["a", "age"]].values, rows.label)])
def test_copies_in_two_parts_are_counted(source):
    rows = pd.concat([ROWS, ROWS[:100]], ignore_index=True)
    data = read(source(rows))
    held = rows.drop(data.indices("train"))
    share = held.a.isin(rows.a[data.indices("train")]).mean()
    assert re.match(f"{share:.0%} of the .* are copies", data.leaks[0])


@pytest.mark.parametrize("differing", [0, 1, 2, 399])
def test_wide_rows_are_copies_only_if_all_their_columns_are_equal(differing):
    x = np.random.default_rng(0).standard_normal((600, 400), np.float32)
    x[300:] = x[:300]
    x[400:, differing] += 1
    data = read((x, np.arange(600) % 2))
    train = data.indices("train")
    trained = {row.tobytes() for row in x[train]}
    share = np.mean([row.tobytes() in trained for row in np.delete(x, train, axis=0)])
    assert re.match(f"{share:.0%} of the .* are copies", data.leaks[-1])


def test_copies_of_texts_are_counted():
    rows = pd.DataFrame({"text": [f"the text number {at % 300}" for at in range(600)], "label": ROWS.label})
    assert "test and validation texts are copies" in only_note(rows, text="text")


@pytest.mark.extra
def test_copies_of_image_files_are_counted(tmp_path):
    from PIL import Image

    for part, shades in {"train": range(20), "test": range(15, 25)}.items():
        for shade in shades:
            (folder := tmp_path / part / "ab"[shade % 2]).mkdir(parents=True, exist_ok=True)
            Image.new("L", (2, 2), shade).save(folder / f"{part}{shade}.bmp")
    assert only_note(tmp_path, validation=0).startswith("50% of the test and validation images")


def test_a_date_is_named_until_it_orders_the_parts():
    rows = ROWS.assign(day=DAYS)
    assert only_note(rows).endswith("write 'time_column: day'")
    assert read(rows, time_column="day").leaks == read(rows[:500], test=rows[500:]).leaks == []


@pytest.mark.parametrize(
    ("rows", "leak"),
    [
        (ROWS, np.where(IS_ILL, "yes", "no")),
        (ROWS, IS_ILL ^ (ROWS.index < 3)),
        (ROWS, IS_ILL * 10 + ROWS.a),
        (ROWS, ROWS.a.where(IS_ILL)),
        (ROWS, (IS_ILL * 10 + ROWS.a).where(ORDER > 100)),
        (ROWS, IS_ILL + ORDER % 4 * 2),
        (ROWS.assign(label=ORDER < 24), (ORDER < 24) * 10 + ROWS.a),
        (PRICES, PRICES.label * 1.19),
        (PRICES, -np.log(PRICES.label).where(ORDER > 100) + ROWS.a / 100),
    ],
)
def test_a_column_that_gives_the_target_away_is_named(rows, leak):
    assert re.match(r"the column 'x' alone .*'ignore: \[x\]'", only_note(rows.assign(x=leak)))


def test_a_telling_column_is_found_among_thousands():
    x, y = RANDOM.normal(size=(100, 20_000)), np.arange(100) % 2
    x[:, 12_345] += 20 * y
    assert only_note((x, y)).startswith("the column 'f12345' alone")


@pytest.mark.parametrize("name", ["iris", "wine", "breast_cancer", "diabetes", "digits", "linnerud"])
def test_the_tables_of_scikit_learn_get_no_note(name):
    assert read(getattr(datasets, f"load_{name}")(as_frame=True)).leaks == []


@pytest.mark.parametrize(
    ("rows", "options"),
    [
        (ROWS.assign(squared=ROWS.age**2, decade=ROWS.age // 10, old=ROWS.age > 60), {}),
        (ROWS.assign(hour=np.arange(600) % 24, birth_date=DAYS, id=range(600), type_id=ORDER % 4), {}),
        (ROWS.assign(good=IS_ILL * 3 + ROWS.a), {}),
        (ROWS.assign(user=ORDER % 30), {"by": "user"}),
        (ROWS.assign(a=ROWS.a > 0, age=ROWS.age // 10), {}),
        (VISITS, {"test": 0, "validation": 0}),
    ],
    ids=["formulas", "hours and births", "a good input", "clients", "few values", "no test"],
)
def test_ordinary_tables_get_no_note(rows, options):
    assert read(rows, **options).leaks == []


@pytest.mark.parametrize("constructor", ["data", "columns"])
def test_a_device_logs_its_notes_and_quotes_no_cell(constructor, caplog):
    rows = VISITS.assign(
        key="P" + VISITS.key.astype(str), x=VISITS.label + "!", No=range(5000, 5600), day=DAYS
    )
    rows = rows.rename(columns=lambda name: f"{name}_{constructor}")  # a process warns once
    load_definition(SHORT_NAMES[constructor])(rows, target=f"label_{constructor}")
    assert len(caplog.messages) == 4
    assert not re.search(r"\d|\b(ill|well|north|south|west)\b", " ".join(caplog.messages))


def test_a_device_does_not_log_its_unknown_categories(caplog):
    data = read(ROWS.replace("west", "Secretville"), schema=read(ROWS).schema.to_dict())
    data.batches()
    assert "'town' of the table has unknown categories" in caplog.text
    assert "Secretville" not in caplog.text
    assert "Secretville" in dict(data.describe())["warning"]


def test_simulated_clients_leave_the_notes_to_the_summary(caplog):
    batches(VISITS, client=0, clients=2)
    assert caplog.messages == []
    assert ("note", only_note(VISITS)) in read(VISITS, clients=2).describe()
