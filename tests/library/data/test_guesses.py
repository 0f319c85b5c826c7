"""Each guess about cells, columns and labels, on both sides of its limit, and the note that it leaves."""

from __future__ import annotations

import gzip
import tarfile
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.library.data.common.options import DataOptions, ReadOptions
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.common.source import Source
from roleml.library.data.data import read
from roleml.library.data.splits.parts import Parts
from roleml.library.data.splits.targets import Targets
from roleml.library.data.tables.formats import grid_of
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.reader import read_tables
from roleml.library.data.tables.survey import ColumnSurvey, infer_column_type

WORDS = [f"w{chr(97 + n // 26)}{chr(97 + n % 26)}" for n in range(60)]
NUMBERS = list(map(str, range(200)))


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def cases(names: str, **named: Any) -> Any:
    return pytest.mark.parametrize(names, named.values(), ids=named)


def cells_of(content: str | bytes, name: str = "t.csv", **options: Any) -> tuple[str, list[str]]:
    """Return the table in a file as `a,b/1,2`, and the first three words of each note."""
    Path(name).write_bytes(content.encode() if isinstance(content, str) else content)
    grid = grid_of(Path(name), ReadOptions(**options))
    rows = [grid.names, *(row for _, columns in grid.chunks() for row in zip(*columns, strict=True))]
    return "/".join(",".join(map(str, row)) for row in rows), [" ".join(n.split()[1:4]) for n in grid.notes]


@cases(
    "text, table, notes",
    plain=("a,b/1,2/3,4", None, []),
    only_a_header=("a,b", None, []),
    same_names=("a,a,/1,2,3", "a,a 2,unnamed 3/1,2,3", []),
    no_header=("5,7/3,4", "1,2/5,7/3,4", ["there is no"]),
    title=("Title/a,b,c/1,2,3/4,5,6", "a,b,c/1,2,3/4,5,6", ["the data rows"]),
    title_without_header=("Title/7,2,3/4,5,9", "1,2,3/7,2,3/4,5,9", ["there is no", "the data rows"]),
    units=("a,b/kg,m/1,2/3,4/5,7", "a,b/1,2/3,4/5,7", ["the data rows"]),
    names_of_rows=("a,b/x,1,2/y,3,4/z,5,6", "unnamed 1,a,b/x,1,2/y,3,4/z,5,6", ["the header is"]),
    years=("2019,2020/7,5/3,9", None, []),
    years_in_each_row=("2019,2020/2001,2002", "1,2/2019,2020/2001,2002", ["there is no"]),
    before_the_years=("1900,1901/7,5", "1,2/1900,1901/7,5", ["there is no"]),
    after_the_years=("2100,2101/7,5", "1,2/2100,2101/7,5", ["there is no"]),
    positions_above_fractions=("1,2/0.5,0.25", None, []),
    four_positions=("0,1,2,3/7,5,3,9", None, []),
    three_positions=("0,1,2/7,5,3", "1,2,3/0,1,2/7,5,3", ["there is no"]),
    wavelengths=("kind,400,450" + "/x,7,5" * 5, None, []),
    falling_numbers=("k,450,400" + "/x,7,5" * 5, "1,2,3/k,450,400" + "/x,7,5" * 5, ["there is no"]),
    ten_rows_of_words=("x,y" + "/x,z" * 9, "1,2/x,y" + "/x,z" * 9, ["there is no"]),
    nine_rows_of_words=("x,y" + "/x,z" * 8, None, []),
    header_again=("a,b/1,2/a,b/# note/3,4", "a,b/1,2/3,4", []),
    hash_in_a_cell=("a,b/x,2/#y,4", None, []),
    short_rows=("a,b,c/1,2,3/4,5/6,7/1,2,3/1,2,3", "a,b,c/1,2,3/4,5,/6,7,/1,2,3/1,2,3", ["line 3 is"]),
    total=("a,b/x,2/y,4/Total,6", "a,b/x,2/y,4", ["the totals or"]),
    total_last=("a,b,c,d/1,2,3,x/1,2,3,y/2,4,6,Sum", "a,b,c,d/1,2,3,x/1,2,3,y", ["the totals or"]),
    totals=("a,b/x,2/Total,2/y,4/Total,4", None, ["2 rows with"]),
    sums=("a,b/x,2/sum,2/y,4/sum,4", None, []),
    remarks=("a,b/x,2/y,4/z,5/u,6//Made by us/in May", "a,b/x,2/y,4/z,5/u,6", ["the totals or"]),
    row_like_a_remark=("a,b/x,2/y,4/z,5/Made by us,", None, []),
    word_apart=("a,b/x,2/y,4/z,5//u,", "a,b/x,2/y,4/z,5/u,", []),
    stated_delimiter=("sep=:/a:b/1:2", "a,b/1,2", []),
    fence=("```csv/a,b/1,2/```", "a,b/1,2", []),
    spaces=("a b/1 2/3 4", "a,b/1,2/3,4", []),
    sentences=("some text/more words/other words", None, []),
    space_after_a_quote=('a,b/"x" ,2', "a,b/x,2", []),
    escaped_quote=('a,b/"x\\"y",2', 'a,b/x"y,2', []),
    backslash=('a,b/"x\\",2', "a,b/x\\,2", []),
    quotation=('a\tb/"Yes" she said\t2', 'a,b/"Yes" she said,2', []),
)
def test_a_file_has_the_table_that_a_reader_sees(text: str, table: str | None, notes: list[str]) -> None:
    assert cells_of(text.replace("/", "\n")) == (table or text, notes)


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_an_encoding_is_never_guessed(encoding: str) -> None:
    content = "a,b\nä,2\n".encode(encoding)
    with pytest.raises(ValueError, match="cannot be read as utf-8"):
        cells_of(content)
    assert cells_of(content, encoding=encoding) == ("a,b/ä,2", [])


@cases(
    "text, options, table",
    half_with_tabs=("a\tb\nc", {}, "text/a\tb/c"),
    most_with_tabs=("a\tb\nc\t1", {}, "a,b/c,1"),
    task=("a\tb\nc\t1", {"task": "text"}, "text/a\tb/c\t1"),
    target=("a;b\nc;1", {"target": "b"}, "a,b/c,1"),
    delimiter=("a\tb\nc\t1", {"delimiter": "tab", "task": "text"}, "a,b/c,1"),
)
def test_a_text_file_is_a_table_if_tabs_or_options_say_so(text: str, options: Any, table: str) -> None:
    assert cells_of(text, "t.txt", **options)[0] == table


@cases(
    "content, name, options, error",
    empty=("", "t.csv", {}, "t.csv is empty"),
    header=("a\n\n1", "t.csv", {"header": 2}, "that line of t.csv is empty"),
    delimiter=("a", "t.csv", {"delimiter": "ab"}, "write one character"),
    binary=(b"PK\x03\x04", "t.csv", {}, "is not a text file"),
    tar=(tarfile.TarInfo("a").tobuf(), "t.csv", {}, "not a text file; unpack it"),
    gnu_tar=(gzip.compress(tarfile.TarInfo("a").tobuf(tarfile.GNU_FORMAT)), "t.tar.gz", {}, "unpack it"),
    gzip=("a", "t.csv.gz", {}, "is damaged"),
    two_long_rows=("a,b\nx,1,2\ny,3,4", "t.csv", {"header": 1}, "line 2 of t.csv has 3 cells"),
    quote=('a,b\n"x\ny",1\n"z"z,2', "t.csv", {}, "line 4 of t.csv has a wrong quote"),
)
def test_a_file_that_is_no_table_is_refused(content: Any, name: str, options: Any, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        cells_of(content, name, **options)


@pytest.mark.extra
def test_a_workbook_with_several_tables_needs_the_name_of_its_sheet() -> None:
    import openpyxl

    book = openpyxl.Workbook()
    for name, cell in (("one", 1), ("two", 2)):
        sheet = book.create_sheet(name)
        sheet.append(["a", "b"])
        sheet.append([cell, cell])
    book.save("t.xlsx")
    content = Path("t.xlsx").read_bytes()
    assert cells_of(content, "t.xlsx", sheet="two") == ("a,b/2,2", [])
    for sheet, error in ((None, "has the sheets one, two; choose"), ("twoo", "did you mean 'two'")):
        with pytest.raises(ValueError, match=error):
            cells_of(content, "t.xlsx", sheet=sheet)


def surveyed(cells: Any, delimiter: str = ",", **options: Any) -> ColumnSurvey:
    survey = ColumnSurvey(Grid("t", ["a"], list, delimiter), "a", ReadOptions(**options))
    survey.add(cells)
    return survey


@cases(
    "cells, kind",
    one_word_among_few=(["1", "2", "3", "x"], "number"),
    a_third_are_words=(["1", "2", "x"], "category"),
    repeated_word=([*NUMBERS[:9], "x", "x"], "category"),
    eleven_values=([*NUMBERS[:10], "x", "x"], "number"),
    few_with_two_units=(["1 kg", "2 m"], "category"),
    five_words_and_many_numbers=(WORDS[:5] * 9 + NUMBERS[:21], "number"),
    six_words_and_many_numbers=(WORDS[:6] * 9 + NUMBERS[:21], "category"),
    five_words_and_twenty_numbers=(WORDS[:5] * 9 + NUMBERS[:20], "category"),
    half_numbers=(WORDS[:20] + NUMBERS[:20], "number"),
    more_words=(WORDS[:21] + NUMBERS[:99], "text"),
    nine_tenths=(WORDS[:21] + NUMBERS[:189], "number"),
    seven_words=(WORDS[:7], "category"),
    eight_words=(WORDS[:8], "text"),
    twenty_words=([*WORDS[:20], WORDS[0]], "category"),
    each_word_twice=(WORDS[:30] * 2, "category"),
    most_words_twice=((WORDS[:30] * 2)[1:], "text"),
    zero_needs_no_unit=(["0", "5%", "7%"], "number"),
    dates=(["2024-01-31", "2024-02-01"], "date"),
    vectors=(np.ones((2, 3)), "vector"),
)
def test_a_column_has_the_kind_of_most_of_its_cells(cells: Any, kind: str) -> None:
    assert infer_column_type([surveyed(cells)]) == kind


@cases("plain", strings=["1", "2"], array=np.ones(2), with_a_gap=["1", "?"])
def test_shares_and_plain_numbers_are_not_mixed(plain: Any) -> None:
    with pytest.raises(ValueError, match="has the units %, none"):
        infer_column_type([surveyed([f"{n}%" for n in range(11)]), surveyed(plain)])


@cases(
    "cells, delimiter, of_file, options, value",
    option=(["1.200"], ",", [], {"decimal": ","}, 1200),
    own_cell=(["1.200", "0.5"], ";", [","], {}, 1.2),
    other_column=(["1.200"], ",", [","], {}, 1200),
    tabs=(["1.200"], "\t", [], {}, 1.2),
    comma_between_tabs=(["1,200"], "\t", [], {}, None),
    semicolons=(["1.200"], ";", [], {}, None),
    both_signs=(["1.200"], ",", [".", ","], {}, None),
)
def test_the_decimal_sign_is_that_of_the_option_the_column_or_the_file(
    cells: Any, delimiter: str, of_file: Any, options: Any, value: float | None
) -> None:
    survey = surveyed(cells, delimiter, **options)
    if value is None:
        with pytest.raises(ValueError, match="can be read in two ways; set 'decimal'"):
            survey.decide("number", of_file)
    else:
        survey.decide("number", of_file)
        assert (survey.values("number", cells, [1, 2])[0], survey.grid.notes) == (value, [])


def targets(labels: Any, parts: Any = None, **options: Any) -> Targets:
    labels = np.array(labels, object if isinstance(labels[0], str) else None)
    places = np.array(parts or [0] * len(labels))
    return Targets("t", Source("rows", list, labels, places, places), ReadOptions(**options))


@cases(
    "labels, task, notes",
    two_values=([5, 500], "classification", ["the model gets"]),
    from_zero=([0, 1, 2] * 2, "classification", []),
    too_few_rows=([0, 1, 2, 0, 1], "regression", []),
    from_one=([1, 2, 3] * 2, "classification", ["the labels are", "the model gets"]),
    many_from_zero=([*range(30)] * 2, "classification", ["the labels are"]),
    many_from_two=([*range(2, 23)] * 2, "regression", ["the labels are"]),
    twenty_from_two=([*range(2, 22)] * 2, "classification", ["the labels are", "the model gets"]),
    many_with_a_gap=([*range(25), 26] * 2, "regression", ["the labels are"]),
    narrow=([10, 20, 30] * 2, "classification", ["the labels are", "the model gets"]),
    wide=([10, 20, 31] * 2, "regression", ["the labels are"]),
    fractions=([0.5, 1.5], "regression", []),
    flags=([[0, 1], [1, 1]], "multilabel", []),
    pairs=([[0, 2], [1, 1]], "regression", ["the labels are"]),
    masks=([[[0, 1]], [[1, 1]]], "classification", []),
    maps=([[[0.0, 1]], [[1, 1]]], "regression", ["the labels are"]),
    twenty_names=(WORDS[:20], "classification", []),
    names_twice=(WORDS[:30] * 2, "classification", []),
)
def test_the_task_follows_from_the_labels(labels: Any, task: str, notes: list[str]) -> None:
    found = targets(labels)
    assert (found.task, [" ".join(each.split()[:3]) for each in found.notes], found.warnings) == (
        task,
        notes,
        [],
    )


@cases(
    "labels, parts, options, warning",
    gap=([0, 1, np.nan], None, {}, "rows with no label in t were dropped (1 in total)"),
    single=(["a", "a"], None, {}, "t has only the class 'a', so any model scores perfectly"),
    marker=(
        ["NA", "a"],
        None,
        {},
        "t has the class 'NA'; if it marks a missing value, write 'missing: [NA]'",
    ),
    unused=(["NA", "a"], None, {"classes": ["a", "NA", "b"]}, "t has no rows of the classes b"),
    new=(
        [*"abac"],
        [0, 0, 2, 2],
        {},
        "the split 'test' of t has the classes c, which the training set lacks",
    ),
    named=([*"abc"], [0, 0, 2], {"classes": [*"abc"]}, "the split 'test' of t has the classes c, which"),
    one_trained=([*"ac"], [0, 2], {}, "the split 'test' of t has the classes c, which"),
)
def test_labels_that_a_user_may_not_mean_have_one_warning(
    labels: Any, parts: Any, options: Any, warning: str
) -> None:
    assert [each[: len(warning)] for each in targets(labels, parts, **options).warnings] == [warning]


@cases(
    "labels, parts, options, error",
    twice=(["a"], None, {"classes": ["a", "a"]}, "has 'a' twice"),
    none=([np.nan], None, {"task": "regression"}, "t has no labels"),
    many_names=(WORDS[:21], None, {}, "21 values in 21 rows"),
    many_fractions=([0, *np.arange(20) + 0.5], None, {"task": "classification"}, "21 numbers, such as 0.5"),
    unknown=([*"ab"], None, {"classes": ["a"]}, "rows of 'b', which is not in 'classes'"),
    words=([*"ab"], None, {"task": "regression"}, "a regression needs numbers"),
    numbers=([1, 2], None, {"task": "multilabel"}, "needs names, or columns of 0 and 1"),
    other_names=([*"abc"], [0, 0, 2], {}, "but the training set has only a, b"),
)
def test_labels_that_do_not_fit_are_refused(labels: Any, parts: Any, options: Any, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        targets(labels, parts, **options)


def test_labels_are_positions_in_named_classes_and_have_strata() -> None:
    named = targets([1, 0, 1], classes=["cat", "dog"])
    assert (named.y.tolist(), named.classes, named.notes) == ([1, 0, 1], ["cat", "dog"], [])
    assert targets([1, 0], classes=[1, 0]).y.tolist() == [0, 1]
    assert targets([[0, 1], [1, 0]], task="classification").y.tolist() == [1, 0]
    assert targets(np.arange(20) + 0.5).strata.tolist() == np.arange(10).repeat(2).tolist()
    assert targets([[1, 0], [1, 1], [1, 0]]).strata.tolist() == [0, 1, 0]


TABLE = {"id": [1, 2, 3, 4], "x": [1.5, 2, 3, 4], "label": [*"abab"], "z": [5, 5, 6, 6]}


@cases(
    "more, options, target, inputs, notes",
    usual_name=({}, {}, ["label"], ["x", "z"], ["ignored as text or IDs: id"]),
    repeated_id=({"id": [1, 1, 2, 3]}, {}, ["label"], ["id", "x", "z"], []),
    measured_id=({"id": [0.5, 1, 2, 3]}, {}, ["label"], ["id", "x", "z"], []),
    empty=({"id": [""] * 4}, {}, ["label"], ["x", "z"], ["ignored as empty or binary data: id"]),
    ignored=({}, {"ignore": ["id", "label"]}, ["z"], ["x"], ["the target is the last column, 'z'"]),
    no_target=({}, {"ignore": ["id"], "target": False}, [], ["x", "label", "z"], []),
    chosen=({}, {"columns": ["Z"]}, ["label"], ["z"], []),
    parts=(
        {"id": [""] * 4, "set": ["train", "test"] * 2},
        {"ignore": ["id"]},
        ["label"],
        ["x", "z"],
        ["the column 'set' assigns each row to a split"],
    ),
    no_parts=({"set": ["train", "other"] * 2}, {"ignore": ["id"]}, ["label"], ["x", "z", "set"], []),
    clients=({}, {"ignore": ["id", "z"], "by": "z"}, ["label"], ["x"], []),
)
def test_the_target_and_the_inputs_are_guessed_aloud(
    more: Any, options: Any, target: list[str], inputs: list[str], notes: list[str]
) -> None:
    found: Any = read_tables([Piece(TABLE | more)], ReadOptions(**options))
    assert (found.target, found.inputs, [each.partition(". To ")[0] for each in found.notes]) == (
        target,
        inputs,
        notes,
    )


X, Y = np.arange(8.0).reshape(4, 2), np.array([0, 1, 0, 1])


@cases(
    "source, options, error",
    type_=(TABLE, {"types": {"x": "big"}}, "'types' has 'big' for 'x'"),
    words_in_targets=(TABLE, {"target": ["x", "label"]}, "the column 'label' has 'a'"),
    lengths=({"a": [1], "b": [1, 2]}, {}, "have different lengths: 1, 2"),
    labels=((X, Y[:3]), {}, "4 samples x, but 3 labels y"),
    infinity=((np.where(X == 5, np.inf, X), Y), {}, "sample 2 of x has NaN or infinity"),
    nothing=((X[:0], Y[:0]), {}, "the data have no samples"),
    number=(5, {}, "a int is not data"),
    by=((X, Y), {"by": "site"}, "but the data have no columns"),
    mix=([(X, Y), TABLE], {}, "a mix of arrays and tables"),
    no_clients=(lambda number: (X, Y), {}, "add 'clients'"),
    no_argument=(lambda: (X, Y), {"clients": 2}, "so it gets a client's number"),
    shapes=([(X, Y), (X[:, :1], Y)], {}, "shape"),
)
def test_objects_that_are_no_data_are_refused(source: Any, options: Any, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        read(source, **options)


@cases(
    "files, clients",
    stems=(["a/x.csv", "a/y.csv"], ["x", "y"]),
    folders=(["a/x.csv", "b/x.csv"], ["a", "b"]),
    both=(["a/x.csv", "a/y.csv", "b/x.csv"], ["a/x", "a/y", "b/x"]),
)
def test_clients_have_the_shortest_names_that_tell_their_files_apart(
    files: list[str], clients: list[str]
) -> None:
    for file in map(Path, files):
        file.parent.mkdir(exist_ok=True)
        file.write_text("x,label\n1,a\n2,b\n")
    assert read(files, test=0, validation=0).parts.clients == clients


def test_the_arrays_of_a_file_have_the_names_of_keras_or_medmnist() -> None:
    np.savez("t.npz", train_images=X, train_labels=Y, X_test=X[:2], y_test=Y[:2], x_other=X, y_other=Y)
    data = read("t.npz", validation=0)
    assert (data.size("train"), data.size("test")) == (4, 2)
    assert "ignored because these are not split names: other" in data.warnings
    np.savez("u.npz", x=X)
    with pytest.raises(ValueError, match="it needs x and y"):
        read("u.npz")


def divided(owners: str = "", size: int = 0, **options: Any) -> Parts:
    names = np.array([*owners], object) if owners else None
    return Parts(np.zeros(size or len(owners), int), DataOptions(**options), classes=False, owners=names)


def test_the_shares_of_the_parts_are_shares_of_all_samples() -> None:
    parts = divided(size=100, test=0.5, validation=0.2)
    assert [len(parts.indices(part)) for part in ("train", "validation", "test", "all")] == [30, 20, 50, 100]
    assert len(divided(size=1, test=0.5).indices("train")) == 1


def test_a_client_with_ten_samples_splits_them_as_it_would_alone() -> None:
    options = {"test": 0.3, "validation": 0}
    together, alone = divided("a" * 10 + "b" * 9 + "c" * 9, **options), divided("a" * 10, **options)
    assert together.indices("test", "a").tolist() == alone.indices("test", "a").tolist()
    anew, plain = divided("a" * 10 + "b" * 10, by=False, **options), divided(size=20, **options)
    assert (anew.clients, anew.indices("test").tolist()) == ([], plain.indices("test").tolist())


@cases(
    "owners, client, error",
    none=("", 0, "the data have no clients"),
    name=("ab", "c", "there is no client 'c'"),
    beyond=("ab", 2, "the 2 clients are numbered from 0"),
    negative=("ab", -1, "there is no client -1"),
)
def test_an_unknown_client_is_refused(owners: str, client: Any, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        divided(owners, 2).indices("train", client)
