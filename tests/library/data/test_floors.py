"""The promises of docs/deploy/site-rules.md about the rows and columns that a run gets to see."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.core import logs
from roleml.library import floors
from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.rare_values import number_replacements
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.data import read
from roleml.library.data.splits.site_rules import apply_min_count
from roleml.library.data.tables.permitted_columns import permitted_grid

WHOLE = {"test": 0, "validation": 0}
Impose = Callable[..., None]


@pytest.fixture(autouse=True)
def impose(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Impose]:
    """Return a function that makes floors hold for the rest of the test."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(floors.FLOORS, "")
    monkeypatch.setattr(logs, "logged_warnings", type(logs.logged_warnings)())
    floors.headings.clear()
    yield lambda **given: floors.impose(floors.Floors(active=True, **given), tmp_path / "floors.json")
    floors.headings.clear()


def table(name: str = "a.csv", /, **columns: Any) -> Path:
    rows = [columns, *zip(*columns.values(), strict=True)]
    Path(name).write_text("".join(",".join(map(str, row)) + "\n" for row in rows))
    return Path(name).absolute()


def patients(name: str = "a.csv", **counts: int) -> Path:
    """Write a table with so many rows of each class."""
    labels = [label for label, count in counts.items() for _ in range(count)]
    return table(name, age=np.arange(len(labels)) + 20.5, label=labels)


def rule(path: Path, only: list[str] | None = None, never: tuple[str, ...] = ()) -> dict[str, Any]:
    return {"path": str(path), "only": only, "never": list(never)}


def cells(file: Path, **options: Any) -> dict[str, list[Any]]:
    grid = permitted_grid(Piece(file), ReadOptions(**options))
    ((_, columns),) = grid.chunks()
    return {name: list(column) for name, column in zip(grid.names, columns, strict=True)}


# min_count


@pytest.mark.parametrize(("rare", "kept"), [(4, 12), (5, 17)])
def test_a_class_with_too_few_rows_for_training_is_left_out_with_a_warning(
    impose: Impose, rare: int, kept: int, capsys: pytest.CaptureFixture[str]
) -> None:
    impose(least_rows=5)
    test = patients("test.csv", flu=5, cold=5, pox=9)
    data = read(patients(flu=6, cold=6, pox=rare), validation=0, test=test)
    assert data.size("train") == kept
    assert data.size("test") == (10 if rare == 4 else 19)
    assert ("leaves out the rows of rare classes" in capsys.readouterr().err) == (rare == 4)


@pytest.mark.parametrize("split", ["validation", "test", "all"])
@pytest.mark.parametrize("rows", [11, 13, 15])
def test_a_held_out_split_that_trains_has_no_small_batch(impose: Impose, split: str, rows: int) -> None:
    file = patients(flu=rows)
    sources = {"source": file} if split == "all" else {"source": patients("b.csv", flu=9), split: file}

    def sizes() -> list[int]:
        data = read(**{**WHOLE, **sources}, target="age", batch_size=5)
        assert len(data.sample(2)[0]) == 2
        batches = data.batches(split)
        assert batches.number_of_batches == len(list(batches))
        return [len(y) for _, y in batches]

    impose(least_rows=5)
    assert sizes() == [5, 5, rows - 10]
    impose(least_rows=5, training_splits=[split])
    assert sizes() == ([5, 5, 5] if rows == 15 else [5, rows - 5])


@pytest.mark.parametrize(
    ("split", "key", "share", "advice"),
    [
        ("train", "test", 0.97, "smaller"),
        ("test", "test", 0.02, "larger"),
        ("validation", "validation", 0.02, "larger"),
    ],
)
def test_the_advice_for_too_few_rows_enlarges_the_split_that_trains(
    impose: Impose, split: str, key: str, share: float, advice: str
) -> None:
    impose(least_rows=5, training_splits=[split])
    file = patients(flu=50, cold=50)
    with pytest.raises(ValueError, match=f"a {advice} share for '{key}'"):
        read(file, **{**WHOLE, key: share}).arrays(split)
    assert read(file, **{**WHOLE, key: 0.5}).size(split) == 50


def test_no_share_is_advised_if_all_rows_are_too_few(impose: Impose) -> None:
    impose(least_rows=5)
    with pytest.raises(ValueError, match=r"choose another 'target'$"):
        apply_min_count(np.arange(4), "all", None, [])


@pytest.mark.parametrize("split", ["validation", "test"])
def test_rare_classes_and_flags_are_counted_in_the_split_that_trains(impose: Impose, split: str) -> None:
    train = table(flag=[0, 1] * 10, label=["flu"] * 10 + ["pox"] * 10)
    held_out = table("b.csv", flag=[1] + [0] * 9, label=["flu"] * 8 + ["pox"] * 2)

    def distinct_flags_and_classes() -> tuple[int, int]:
        x, y = read(train, **{**WHOLE, split: held_out}).arrays(split)
        return len(np.unique(x)), len(np.unique(y))

    impose(least_rows=5)
    assert distinct_flags_and_classes() == (2, 2)
    impose(least_rows=5, training_splits=[split])
    assert distinct_flags_and_classes() == (1, 1)


def machine_log(worn: Iterable[int]) -> tuple[Path, np.ndarray]:
    """Write 200 rows, of which 140 train and 20 validate in a split by time. Also return their labels."""
    rows = np.arange(200)
    labels = np.where(np.isin(rows, list(worn)), "worn", np.where(rows % 3, "fine", "idle"))
    return table(hour=rows, heat=rows + 0.5, unit=rows // 10, label=labels), labels


@pytest.mark.parametrize(
    "worn", [range(196, 200), range(195, 200), range(137, 200), range(145, 164), [*range(5), 150, 199]]
)
@pytest.mark.parametrize(
    "options",
    [{}, {"group": "unit"}, {"window": 3}, {"window": 3, "time_column": None}, {"window": 1, "stride": 2}],
)
def test_a_split_by_time_tests_a_class_that_is_frequent_only_in_its_test_set(
    impose: Impose, worn: Iterable[int], options: dict[str, Any]
) -> None:
    path, labels = machine_log(worn)
    reading = {"time_column": "hour", "columns": ["heat"], "normalize": False, **options}

    def last_rows(part: str) -> list[int]:
        x, _ = read(path, **reading).arrays(part)
        return x.reshape(len(x), -1)[:, -1].astype(int).tolist()

    rows = {part: last_rows(part) for part in ("train", "validation", "test")}
    assert max(rows["train"]) < min(rows["validation"]) < 160 <= min(rows["test"])
    counts = {part: Counter(labels[rows[part]]) for part in rows}
    impose(min_count=5, least_rows=5)
    for part, all_rows in rows.items():
        frequent = {label for label, count in counts["train"].items() if count >= 5}
        if part == "test":
            frequent |= {label for label, count in counts["test"].items() if count >= 5}
        expected = [row for row in all_rows if labels[row] in frequent]
        assert read(path, **reading).size(part) == (len(expected) if len(expected) >= 5 else 0)
        if len(expected) >= 5:
            assert last_rows(part) == expected


@pytest.mark.parametrize("options", [{}, {"group": "unit"}, {"group": "unit", "window": 2}])
def test_a_random_split_does_not_test_a_class_that_it_cannot_train_on(
    impose: Impose, options: dict[str, Any]
) -> None:
    reading = {"columns": ["heat"], "validation": 0, "test": 0.7, **options}
    for unit in range(20):  # find a worn unit that falls into the test set
        path, _ = machine_log([5, *range(10 * unit, 10 * unit + 10)])
        data = read(path, **reading)
        worn = data.schema.classes.index("worn")
        if list(data.arrays("train")[1]).count(worn) < 5 <= list(data.arrays("test")[1]).count(worn):
            break
    else:
        pytest.fail("each worn unit is in the training set")
    impose(min_count=5, least_rows=5)
    assert worn not in read(path, **reading).arrays("test")[1]


@pytest.mark.parametrize("part", ["train", "all"])
def test_too_few_rows_for_training_are_an_error(impose: Impose, part: str) -> None:
    impose(least_rows=5)
    options = {"task": "regression", "target": "age", **WHOLE}
    assert read(patients("five.csv", flu=3, cold=2), **options).size(part) == 5
    with pytest.raises(ValueError, match="its rule 'min_count' needs 5 rows"):
        read(patients("four.csv", flu=2, cold=2), **options).size(part)


@pytest.mark.parametrize("part", ["validation", "test"])
@pytest.mark.parametrize(("rows", "kept"), [(0, 0), (1, 0), (4, 0), (5, 5)])
def test_a_small_part_for_measuring_is_left_out_with_a_warning(
    impose: Impose, part: str, rows: int, kept: int, caplog: pytest.LogCaptureFixture
) -> None:
    impose(least_rows=5)
    held_out = {part: patients("other.csv", flu=rows)} if rows else {}
    assert read(patients(flu=6, cold=6), **WHOLE | held_out).size(part) == kept
    assert (f"leaves out the split '{part}'" in caplog.text) == (rows > kept)


@pytest.mark.parametrize(
    ("rows", "sizes"), [(20, [10, 10]), (21, [10, 11]), (24, [10, 14]), (25, [10, 10, 5])]
)
def test_a_small_last_batch_joins_the_one_before_it(impose: Impose, rows: int, sizes: list[int]) -> None:
    impose(least_rows=5)
    batches = read(patients(flu=10, cold=rows - 10), batch_size=10, **WHOLE).batches()
    assert [len(y) for _, y in batches] == sizes
    assert batches.number_of_batches == len(sizes)


def test_batches_for_training_have_min_count_rows(impose: Impose) -> None:
    impose(least_rows=5)
    file = patients(flu=5, cold=5)
    assert [len(y) for _, y in read(file, batch_size=5, **WHOLE).batches()] == [5, 5]
    with pytest.raises(ValueError, match="needs batches of 5 rows"):
        read(file, batch_size=4, **WHOLE).batches()


@pytest.mark.parametrize(
    ("cells", "as_if"),
    [
        ("a" * 11 + "b" * 5 + "cccc", "a" * 11 + "b" * 5 + "aaaa"),
        ("a" * 11 + "b" * 5 + "c_z", "a" * 11 + "b" * 5 + "aaa"),
        ("a" * 11 + "ccc_z", "a" * 11 + "_____"),
        ("a" * 11 + "bbbbb", None),
        ("aabbcc", "______"),
        ("0" * 12 + "1111", "0" * 16),
        ("0" * 12 + "11111", None),
        ("1" * 12 + "0", "1" * 13),
        ("00001", "00000"),
        ("0" * 12 + "179", "0" * 15),
        ("0" * 12 + "_", "0" * 13),
        ("0" * 12 + "1______", "0" * 13 + "______"),
        ("0" * 12 + "111119_", "0" * 12 + "1111110"),
        ("_" * 12 + "38", "_" * 14),
        ("3456789_", "34567893"),
        ("0123456789_", None),
        ("12345", None),
        ("012" * 5 + "3", None),
        pytest.param("1" + "0" * 2500 + "1", "0" * 2502, id="several blocks"),
    ],
)
@pytest.mark.check
def test_no_input_singles_out_fewer_rows_than_min_count(
    impose: Impose, cells: str, as_if: str | None, capsys: pytest.CaptureFixture[str]
) -> None:
    """Each character is a cell, and `_` is an empty one. The model does not know the category `z`."""
    column = {"name": "x", "kind": "number", "mean": 0.25, "std": 2.0}
    if cells[0] == "a":
        column = {"name": "x", "kind": "category", "categories": list("abc")}
    schema = {"task": "regression", "target": ["days"], "inputs": [column]}

    def inputs(name: str, text: str) -> Any:
        file = table(name, x=[cell.strip("_") for cell in text], days=np.arange(len(text)) + 0.5)
        return read(file, schema=schema, **WHOLE).arrays("train")[0].tolist()

    expected = inputs("expected.csv", as_if or cells)
    unchanged = inputs("a.csv", cells)
    impose(min_count=5, least_rows=1)  # as with the site's own noise
    assert inputs("a.csv", cells) == unchanged
    impose(min_count=5, least_rows=5)
    assert inputs("a.csv", cells) == expected
    assert ("replaces rare values in the columns x" in capsys.readouterr().err) == bool(as_if)


def test_a_flag_needs_min_count_rows_in_the_training_part_also_in_arrays(impose: Impose) -> None:
    impose(least_rows=5)
    x = np.float32(np.arange(20)[:, None] < [1, 4, 5])
    y = np.arange(20) + 0.5
    data = read((x, y), test=(x.copy(), y), validation=0, normalize=False)
    assert data.arrays("train")[0].sum(axis=0).tolist() == [0, 0, 5]
    assert data.arrays("test")[0].sum(axis=0).tolist() == [0, 4, 5]
    assert x.sum(axis=0).tolist() == [1, 4, 5]


@pytest.mark.parametrize("kind", ["arrays", "table"])
@pytest.mark.parametrize(
    "kept", [[0, 1, 2], [2, 1, 0], [0, 1]], ids=["rare last", "rare first", "rare dropped"]
)
def test_the_users_one_hot_columns_count_as_one_category(impose: Impose, kind: str, kept: list[int]) -> None:
    def inputs(wards: list[int]) -> Any:
        x = np.float32(np.column_stack([np.arange(20) % 2, np.eye(3)[wards][:, kept]]))
        y = np.arange(20) + 0.5
        if kind == "arrays":
            return read((x, y), normalize=False, **WHOLE).arrays("train")[0].tolist()
        columns = {f"x{at}": values for at, values in enumerate(x.T)}
        numbers = [{"name": name, "kind": "number", "mean": 0.0, "std": 1.0} for name in columns]
        schema = {"task": "regression", "target": ["days"], "inputs": numbers}
        return (
            read(table(f"{wards[-1]}.csv", **columns, days=y), schema=schema, **WHOLE)
            .arrays("train")[0]
            .tolist()
        )

    frequent = [0] * 8 + [1] * 11
    expected = inputs([*frequent, 1])
    impose(least_rows=5)
    assert inputs([*frequent, 2]) == expected


def test_a_rare_missing_number_in_an_array_becomes_the_mean(impose: Impose) -> None:
    impose(least_rows=5)
    ages = np.array([*range(20, 91, 5), np.nan])[:, None]
    changes = number_replacements(ages.__getitem__, np.arange(len(ages)), np.array([0]), np.array([np.nan]))
    assert changes[0].missing == np.nanmean(ages)


def test_a_rare_client_gives_the_same_error_as_an_unknown_one(impose: Impose) -> None:
    file = table(ward=["east"] * 5 + ["west"] * 4, age=np.arange(9) + 0.5, cost=np.arange(9) * 1.5)
    data = read(file, by="ward", task="regression", **WHOLE)
    assert data.size("all", "west") == 4
    with pytest.raises(ValueError, match="attic"):
        data.size("all", "attic")
    impose(min_count=5)
    assert data.size("all", "east") == data.size("all", 0) == 5
    for client in ("west", 1, "attic", 2):
        with pytest.raises(ValueError, match="needs 5 rows of the 'client'"):
            data.size("all", client)


# columns


@pytest.mark.parametrize(
    ("rules", "names"),
    [
        ([{"only": ["blood sugar", "absent"]}], ["Blood_Sugar"]),
        ([{"never": ["NAME"]}], ["Blood_Sugar", "age"]),
        ([{"only": ["name", "age"], "never": ["name", "absent"]}], ["age"]),
        ([{"only": ["name", "age"]}, {"never": ["name"]}], ["age"]),
    ],
)
def test_a_table_has_only_the_columns_that_all_rules_allow(
    impose: Impose, rules: list[Any], names: list[str]
) -> None:
    file = table(name=["Ann", "Bo"], Blood_Sugar=[5.5, 6.5], age=[30, 40])
    whole = cells(file)
    impose(columns=[rule(file, **each) for each in rules])
    assert cells(file) == {name: whole[name] for name in names}


def test_a_forbidden_column_is_removed_each_time_that_its_name_occurs(impose: Impose) -> None:
    (file := Path("a.csv").absolute()).write_text("name,age,name\nAnn,30,Ash\nBo,40,Birch\n")
    impose(columns=[rule(file, never=("name",))])
    assert list(cells(file)) == ["age"]


@pytest.mark.parametrize(
    ("given", "error"),
    [({"never": ["lable"]}, "a column that the table does not have"), ({"only": ["x"]}, "allows no column")],
)
def test_a_rule_that_does_not_fit_the_table_fails_each_run(impose: Impose, given: Any, error: str) -> None:
    file = patients(flu=3)
    impose(columns=[rule(file, **given)])
    with pytest.raises(ValueError, match=error):
        cells(file)


@pytest.mark.posix
def test_a_rule_holds_below_its_folder_and_through_links_and_nowhere_else(impose: Impose) -> None:
    (folder := Path("data").absolute()).mkdir()
    inside, outside = patients("data/a.csv", flu=3), patients("b.csv", flu=3)
    os.symlink(inside, link_to_inside := Path("link.csv").absolute())
    os.symlink(outside, link_to_outside := folder / "link.csv")
    impose(columns=[rule(folder, ["age"])])
    for file in (inside, link_to_inside, link_to_outside):
        assert list(cells(file)) == ["age"]
    assert list(cells(outside)) == ["age", "label"]


def test_data_that_are_not_a_table_cannot_be_used_under_the_rule(impose: Impose) -> None:
    x, y = np.arange(20.0).reshape(10, 2), np.arange(10) % 2
    for name in ("ruled.npz", "free.npz"):
        np.savez(name, x=x, y=y)
    impose(columns=[rule(Path("ruled.npz").absolute(), ["age"])])
    assert read("free.npz", **WHOLE).size() == read((x, y), **WHOLE).size() == 10
    with pytest.raises(ValueError, match="its rule 'columns' needs data that are read as a table"):
        read("ruled.npz")


def test_only_allowed_columns_keep_their_categories_and_their_place_in_the_index(
    impose: Impose, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = table(name=["Ann", "Bo"], ward=["b", "a"], id=[7, 9])
    whole = permitted_grid(Piece(file), ReadOptions())
    whole.categories = {"name": ["Ann", "Bo"], "ward": ["a", "b"]}  # as from a Parquet file
    whole.index = [0, 2]
    monkeypatch.setattr("roleml.library.data.tables.permitted_columns.grid_of", lambda *_: whole)
    impose(columns=[rule(file, never=("name",))])
    grid = permitted_grid(Piece(file), ReadOptions())
    assert [grid.names[at] for at in grid.index] == ["id"]
    assert (grid.categories, grid.withheld) == ({"ward": ["a", "b"]}, ["name"])


# the names of columns


@pytest.mark.parametrize("options", [{"header": False}, {"delimiter": ";"}])
def test_only_a_device_without_rules_lets_a_run_change_the_names_of_columns(
    impose: Impose, options: Any
) -> None:
    file = patients(flu=3)
    assert list(cells(file, **options)) != ["age", "label"]
    assert floors.headings == set()  # these names may be cells, so errors must not quote them
    impose()
    with pytest.raises(ValueError, match="let no run choose the names of the columns"):
        cells(file, **options)


def test_the_names_of_columns_are_public_except_for_the_removed_ones(impose: Impose) -> None:
    file = patients(flu=3)
    cells(file)
    assert floors.headings == {"age", "label"}
    floors.headings.clear()
    impose(columns=[rule(file, ["age"])])
    cells(file, delimiter=",")
    assert floors.headings == {"age"}
