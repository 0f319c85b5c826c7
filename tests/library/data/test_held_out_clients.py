"""Test data among the clients' data stop a training, with advice that keeps them out of it."""

from __future__ import annotations

import ast
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from roleml.library.data import read


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write_tables(*names):
    """Write 20 rows to each file. The column `file` has its position among the names."""
    for number, name in enumerate(names):
        Path("d", name).parent.mkdir(parents=True, exist_ok=True)
        rows = (f"{number},{row / 7},{'ab'[row % 2]}\n" for row in range(20))
        Path("d", name).write_text("file,x,label\n" + "".join(rows))


def advised_options(data):
    with pytest.raises(ValueError, match="would be trained on") as caught:
        data.batches("train")
    call = ast.parse(f"read({str(caught.value).rpartition(': ')[2]})").body[0].value
    return {keyword.arg: ast.literal_eval(keyword.value) for keyword in call.keywords}


def pair(size):
    return np.random.default_rng(size).normal(size=(size, 2)), np.arange(size) % 2


def test_a_tuple_does_not_train_and_names_both_spellings():
    with pytest.raises(ValueError, match=r"\{'train': train, 'test': test\}.*\[north, south\]"):
        read((pair(40), pair(20))).arrays("train")
    with pytest.raises(ValueError, match="'test': test") as caught:
        read((pair(40), pair(20)), clients=5)
    assert "by: false" not in str(caught.value)
    assert read({"train": pair(40), "test": pair(20)}, clients=5).size("test") == 20


@pytest.mark.parametrize(
    "source", [pair(40), [pair(40), pair(20)], ((pair(40), pair(20)), (pair(30), pair(10)))]
)
def test_an_unambiguous_spelling_trains(source):
    assert read(source).batches("train")


@pytest.mark.parametrize("as_list", [False, True])
@pytest.mark.parametrize(
    "name", ["test.csv", "KDDTest+.csv", "TEST_2024.csv", "testset.csv", "hold-out.csv", "val.csv"]
)
def test_the_advised_option_takes_a_file_out_of_the_clients(name, as_list):
    names = ["north.csv", "south.csv", name]
    write_tables(*names)
    source = [f"d/{each}" for each in names] if as_list else "d"
    assert len(read(source).clients) == 3
    options = advised_options(read(source))
    (part,) = options
    data = read(source, **options)
    assert (data.clients, data.warnings) == (["north", "south"], [])
    assert set(data.columns("train")["file"]) == {0, 1}
    assert data.columns(part)["file"].tolist() == [2] * 20


def test_a_single_file_that_remains_is_divided():
    write_tables("KDDTrain+.csv", "KDDTest+.csv", "KDDTest-21.csv")
    data = read("d", clients=4, **advised_options(read("d")))
    assert (len(data.clients), data.size("test")) == (4, 40)
    assert set(data.columns("train")["file"]) == {0}


@pytest.mark.parametrize(
    "names", [("latest", "contest", "val_de_marne", "dev1", "Testa"), ("blood_test_a", "blood_test_b")]
)
def test_other_names_are_not_suspected(names):
    write_tables(*(f"{name}.csv" for name in names))
    assert set(read("d").columns("train")["file"]) == set(range(len(names)))


def test_by_file_says_that_each_file_is_a_client():
    write_tables("north.csv", "test_bench.csv")
    with pytest.raises(ValueError, match="'by: file'"):
        read("d").columns("train")
    assert set(read("d", by="file").columns("train")["file"]) == {0, 1}


@pytest.mark.parametrize("by", [False, "label"])
def test_a_test_file_does_not_train_if_the_rows_are_divided_anew(by):
    write_tables("north.csv", "south.csv", "test.csv")
    data = read("d", by=by, target="x")
    assert advised_options(data) == {"test": str(Path("d/test.csv"))}
    assert any("would be trained on" in text for _, text in data.describe())


@pytest.mark.extra
def test_a_folder_of_images_is_taken_out_too():
    from PIL import Image

    for site in ("north", "south", "test"):
        for number in range(4):
            folder = Path("d", site, "ab"[number % 2])
            folder.mkdir(parents=True, exist_ok=True)
            Image.new("L", (4, 4), number).save(folder / f"{number}.png")
    data = read("d", **advised_options(read("d")))
    assert (data.clients, data.size("test"), data.size("all")) == (["north", "south"], 4, 12)


def test_a_tuple_of_two_tables_is_refused_with_the_spelling_for_parts():
    table = pd.DataFrame({"age": np.arange(30) % 7, "label": np.arange(30) % 2})
    with pytest.raises(ValueError, match="'train': train, 'test': test"):
        read((table[:20], table[20:]))


@pytest.mark.extra
def test_two_tables_of_equal_length_are_not_taken_for_inputs_and_targets():
    import pandas as pd

    table = pd.DataFrame(pair(60)[0], columns=["a", "b"])
    with pytest.raises(ValueError, match="'test': test"):
        read((table[:30], table[30:])).batches("train")
    assert read((table[["a"]], table[["b"]])).batches("train")
