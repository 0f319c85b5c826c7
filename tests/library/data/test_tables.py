"""Tables as people and spreadsheets save them."""

from __future__ import annotations

import gzip
import json
import tracemalloc
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.library.data.common import reader_tools
from roleml.library.data.common.schema import Schema
from roleml.library.data.data import read, table

PLAIN = "city,area,sold,price\nKöln,50.5,2024-01-31,1200\nParis,70,2024-02-01,3400.5\nKöln,,2024-03-02,900\n"
GERMAN = (
    "city;area;sold;price\nKöln;50,5;31.01.2024;1.200\nParis;70;01.02.2024;3.400,5\nKöln;#NV;02.03.2024;900\n"
)
COLUMNS = {
    "city": ["Köln", "Paris", "Köln"],
    "area": [50.5, 70, None],
    "sold": [19753, 19754, 19784],
    "price": [1200, 3400.5, 900],
}
VALUES = {**COLUMNS, "sold": ["2024-01-31", "2024-02-01", "2024-03-02"]}
ROWS = [dict(zip(VALUES, row, strict=True)) for row in zip(*VALUES.values(), strict=True)]
WHOLE = {"test": 0, "validation": 0}


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def save(content: str | bytes, name: str = "t.csv") -> str:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_bytes(content.encode() if isinstance(content, str) else content)
    return name


def columns(source: Any, **options: Any) -> dict[str, list[Any]]:
    found = read(source, **options).columns()
    return {name: [None if str(each) == "nan" else each for each in found[name].tolist()] for name in found}


SPELLINGS = {
    "plain.csv": PLAIN,
    "tabs.tsv": PLAIN.replace(",", "\t"),
    "mac.CSV": PLAIN.replace("\n", "\r").replace("ö", "o\u0308"),
    "excel.csv": GERMAN.replace("\n", "\r\n").encode("utf-8-sig"),
    "mark.csv": PLAIN.encode("utf-8-sig"),
    "unicode.txt": PLAIN.replace(",", "\t"),
    "sep.csv": "sep=;\n" + GERMAN,
    "title.csv": "Sales, by city\nExported,2024\n\n" + PLAIN + "\n,,,\n",
    "padded-title.csv": "Sales;;;\n;;;\n" + GERMAN,
    "units.csv": PLAIN.replace("price\n", "price\n,m²,,EUR\n"),
    "totals.csv": PLAIN + "Total,120.5,,5500.5\n",
    "footer.csv": PLAIN + "Total,120.5,,5500.5\nAverage,60,,1833\n\nSource: land registry\n",
    "dos.csv": PLAIN + "\x1a",
    "header-twice.csv": PLAIN.replace("Paris", "city,area,sold,price\nParis"),
    "spaces.csv": PLAIN.replace(",", " , ").replace("Paris", '"Paris"'),
    "thousands.csv": PLAIN.replace("1200", '"$1,200"').replace(",,", ",#N/A,"),
    "packed.csv.gz": gzip.compress(PLAIN.encode()),
    "lines.jsonl": "\n\n".join(map(json.dumps, ROWS)),
    "list.json": json.dumps(ROWS, indent=1),
    "columns.json": json.dumps(VALUES),
    "pandas.json": json.dumps({name: dict(enumerate(values)) for name, values in VALUES.items()}),
    "index.json": json.dumps(dict(enumerate(ROWS)), indent=1),
    "split.json": json.dumps({"columns": list(VALUES), "data": [list(row.values()) for row in ROWS]}),
    "wrapped.json": json.dumps({"version": 1, "rows": ROWS}, indent=1),
}


@pytest.mark.parametrize("name", SPELLINGS)
def test_all_spellings_of_a_table_have_the_same_values(name: str) -> None:
    assert columns(save(SPELLINGS[name], name)) == COLUMNS


@pytest.mark.extra
def test_other_formats_and_objects_have_the_same_values() -> None:
    import pandas as pd
    import polars as pl
    import pyarrow as pa

    frame = pd.DataFrame(VALUES).astype({"sold": "datetime64[ns]", "city": "category", "area": "Float64"})
    frame.to_parquet("t.parquet")
    frame.to_excel("t.xlsx", index=False, startrow=2)
    polars = pl.from_pandas(frame)
    pair = frame.drop(columns="price"), frame["price"].set_axis([2, 0, 1])
    for source in ("t.parquet", "t.xlsx", frame, polars, polars.lazy(), pa.table(VALUES), VALUES, ROWS, pair):
        assert columns(source) == COLUMNS
    with pytest.raises(ValueError, match=r"cut\.parquet cannot be read as Parquet"):
        read(save(Path("t.parquet").read_bytes()[:99], "cut.parquet"))


@pytest.mark.parametrize(
    ("cells", "options", "values"),
    [
        (["12%", "7,5 %", "N/A"], {}, [0.12, 0.075, None]),
        (["(5)", "−6", "7-"], {}, [-5, -6, -7]),
        (["1\xa0234,5", "1'000", "1,5E3"], {}, [1234.5, 1000, 1500]),
        (["1.234", "0.125"], {}, [1.234, 0.125]),
        (["1.234", "1.000.000"], {}, [1234, 1e6]),
        (["1.234", "2"], {"decimal": ","}, [1234, 2]),
        (["-999.0", "ask", "3"], {"missing": [-999, "ask"]}, [None, None, 3]),
        (["02/01/1970", "13/01/1970"], {}, [1, 12]),
        (["02/01/1970", "1/13/70"], {}, [31, 12]),
        (["02/01/1970", "03/01/1970"], {"dates": "day-first"}, [1, 2]),
        (["2 Jan 1970", "February 1, 1970 6:00 PM", "1970-01-01T14:00+02:00"], {}, [1, 31.75, 0.5]),
        (["EU", "NA", "None", "N/A"], {}, ["EU", "NA", "None", None]),
        (["Paris", "paris", "Paris", "a", "A"], {}, ["Paris", "Paris", "Paris", "a", "A"]),
        (["cat", "ｃａｔ", "cat.", "cat"], {}, ["cat"] * 4),
        (["01", "1"], {"types": {"a": "category"}}, ["01", "1"]),
        (["1", "3+", "2", "3+"], {}, ["1", "3+", "2", "3+"]),
        (["x"] * 100 + [r'"say \"no\" in C:\new"'], {}, ["x"] * 100 + [r'say "no" in C:\new']),
        ([r'"C:\new\"', "x"], {}, ["C:\\new\\", "x"]),
        (["owner's", "owner’s", "owner's"], {}, ["owner's"] * 3),
        (["3", "ʤ"], {}, ["3", "ʤ"]),
        (["5%", "0", "7%"], {}, [0.05, 0, 0.07]),
        (['"say ""no"" ; go"', "x"], {}, ['say "no" ; go', "x"]),
    ],
)
def test_cells_have_the_value_that_a_reader_sees(cells: list[str], options: Any, values: list[Any]) -> None:
    assert columns(save("a;b\n" + "".join(f"{cell};1\n" for cell in cells)), **options)["a"] == values


@pytest.mark.parametrize("first", ["02/01/1970", "Jan 1970"])  # a month is not parsed in bulk
@pytest.mark.parametrize(
    ("cell", "wrong", "right"),
    [("01/13/1970", "day-first", "month-first"), ("13/01/1970", "month-first", "day-first")],
)
def test_a_date_that_is_impossible_in_the_given_order_is_an_error(
    first: str, cell: str, wrong: str, right: str
) -> None:
    file = save(f"a;b\n{first};1\n;2\n{cell};3\n{cell};4\n")
    with pytest.raises(
        ValueError, match=f"line 4 of .*t.csv has '{cell}' .* not a {wrong} date; .*'{right}'"
    ):
        columns(file, dates=wrong)
    assert columns(file, dates=right)["a"][2:] == [12, 12]


def test_a_note_names_the_short_spellings_that_stay_separate_where_others_are_joined() -> None:
    file = save("gene,answer\n" + "AA,Ja\nAa,ja\naa,ja\nAA,nein\nAa,nein\naa,Nein\n" * 5)
    (note,) = [note for note in read(file).source.notes if "different categories" in note]
    assert note.endswith("write 'rename: {answer: {Ja: ja}}'")

    rename = {"answer": {"Ja": "ja"}}
    assert set(columns(file, rename=rename)["answer"]) == {"ja", "nein"}
    assert not [note for note in read(file, rename=rename).source.notes if "different categories" in note]


@pytest.mark.parametrize(
    ("content", "names", "rows"),
    [
        ("5.1,3.5,a\n4.9,3,b\n4.7,3.2,a\n", ["1", "2", "3"], 3),
        ("5.1,?,a\n4.9,3,b\n4.7,3.2,a\n", ["1", "2", "3"], 3),
        ("5.1  3.5 0\n4.9 3   1\n", ["1", "2", "3"], 2),
        ("x,o,win\n" + "x,x,lose\no,o,win\n" * 6, ["1", "2", "3"], 13),
        ("x,o,win\no,x,lose\n" * 6, ["1", "2", "3"], 12),
        ("0,1,kind\n4.9,3,b\n4.7,3.2,a\n", ["0", "1", "kind"], 2),
        ("400,450,kind\n" + "4.9,3.1,b\n4.7,3.2,a\n" * 6, ["400", "450", "kind"], 12),
        ("land,2019,2020\nx,3,4\ny,5,9\n", ["land", "2019", "2020"], 2),
        (",a,a\n0,3,4\n1,5,9\n", ["unnamed 1", "a", "a 3"], 2),
        ("a,b\nx,\ny,2\nz,3\n", ["a", "b"], 3),
        ('"a" "b"\n"1" 5.1 "x"\n"2" 4.9 "y"\n"3" 4.9 "x"\n', ["unnamed 1", "a", "b"], 3),
        ("a,b\n1,mean\n2,max\n3,mean\n", ["a", "b"], 3),
        ("a,b\nx,y\nu,v\n", ["a", "b"], 2),
    ],
)
def test_the_header_is_told_from_the_rows(content: str, names: list[str], rows: int) -> None:
    data = read(save(content), target=False)
    assert (list(data.kinds), data.size("all")) == (names, rows)


@pytest.mark.parametrize(
    ("content", "options", "message"),
    [
        ("a;b\n1.234;1\n2.345;0\n", {}, "'1.234' in the column 'a' of .*t.csv .* set 'decimal'"),
        ("a,b\n01/02/2024,1\n", {}, "'01/02/2024' in the column 'a' of .*t.csv .* set 'dates'"),
        (
            "a,b\nМосква,1\n".encode("cp1251"),
            {},
            "line 2 of .*t.csv cannot be read as utf-8.* set 'encoding'",
        ),
        (
            "a,b\n1,1\n2,0\nca. 3,1\n4,0\n5,1\n",
            {},
            "line 4 of .*t.csv has 'ca. 3' in the column 'a'.*'missing'",
        ),
        ("a,b\nca. 3,x\n1,y\n2,z\n4,u\n", {}, "line 2 of .*t.csv has 'ca. 3'"),
        ("a,b\n" + "".join(f"{i} kg,1\n" for i in range(12)) + "5 g,0", {}, "column 'a' .* units g, kg"),
        ("a,b\n5%,1\n7,0\n", {}, "column 'a' .* units %, none"),
        ("a,b\n" + "".join(f"{i}.5,1\n{i},0\n<0.{i % 8},0\n" for i in range(30)), {}, "line 4 .* '<0.0'"),
        ("a,b\n" + "".join(f"{i},1\nunknown,0\nunknown,1\n" for i in range(30)), {}, "line 3 .* 'missing'"),
        ("a,b\n1,1\n2,5,0\n3,1\n4,0\n5,1\n", {}, "line 3 of .*t.csv has 3 cells"),
        ('a,b\nx,1\n"y,0\nz,1\n', {}, "line 3 of .*t.csv has a wrong quote"),
        ("", {}, "t.csv is empty"),
        ("a,b\n", {}, "t.csv has no rows"),
        (b"PK\3\4abc", {}, "t.csv is not a text file"),
        (gzip.compress(b"a,b", mtime=0), {}, "t.csv is not a text file"),
        (PLAIN, {"target": "prize"}, "no column 'prize', which 'target' names; did you mean 'price'"),
        (PLAIN, {"target": "city", "task": "regression"}, "needs numbers in the column 'city' of t.csv"),
        ("a,b\n" + "".join(f"{i},n{i}\n" for i in range(30)), {}, "column 'b' .* too many classes"),
    ],
)
def test_an_error_names_the_place_and_the_option(content: Any, options: Any, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        table(save(content), **options)


def test_another_code_page_is_read_with_its_name() -> None:
    assert columns(save("a,b\nМосква,1\n".encode("cp1251")), encoding="cp1251")["a"] == ["Москва"]


def test_inputs_are_scaled_by_the_training_rows_alone() -> None:
    save("id,a,c,split,y\n1,1,u,train,1\n2,3,v,train,2\n3,,,train,3\n4,100,v,test,3\n5,7,u,train,\n")
    data = read("t.csv", validation=0, task="classification")
    assert [each.tolist() for each in data.arrays()] == [[[-1, 1, 0], [1, 0, 1], [0, 0, 0]], [0, 1, 2]]
    assert data.arrays("test")[0].tolist() == [[98, 0, 1]]
    assert data.encode([{"C": "v", "A": 4}]).tolist() == [[2, 0, 1]]
    assert data.warnings == ["rows with no label in the column 'y' of t.csv were dropped (1 in total)"]
    assert ("note", "the model gets the labels 1, 2, 3 as 0 to 2") in data.describe()


def test_clients_that_write_yes_and_no_differently_have_two_classes_and_keep_their_codes() -> None:
    files = [save("grade,label\na,Yes\nb,No\n", "north.csv"), save("grade,label\nA,no\nb,yes\n", "south.csv")]
    merged = Schema.merged(read(file, **WHOLE).schema.to_dict() for file in files)
    assert (merged.classes, sorted(merged.inputs[0].categories)) == (["No", "Yes"], ["A", "a", "b"])
    assert read(files[1], schema=merged.to_dict(), **WHOLE).arrays()[1].tolist() == [0, 1]


def test_real_clients_get_the_numbers_of_the_simulation() -> None:
    files = [save("age,city,label\n20,Rome,ill\n40,Bonn,well\n", "s/north.csv")]
    files.append(save("Label;City;Age\nwell;Rome;30,5\nwell;Wien;70\n", "s/south.csv"))
    whole = read("s", **WHOLE)
    merged = Schema.merged(read(file, **WHOLE).schema.to_dict() for file in files)
    assert (whole.clients, merged.digest) == (["north", "south"], whole.schema.digest)
    schema = json.loads(json.dumps(merged.to_dict()))
    south = read(files[1], schema=schema, **WHOLE)
    for own, simulated in zip(south.arrays(), whole.arrays(client="south"), strict=True):
        np.testing.assert_allclose(own, simulated)
    assert south.warnings == ["the column 'label' of s/south.csv has no rows of the classes ill"]
    with pytest.raises(ValueError, match=r"west\.csv has no column 'city', which the model needs"):
        read(save("age,label\n3,ill\n", "s/west.csv"), schema=schema)
    assert read("s").columns(client="west")["city"].tolist() == [None]
    with pytest.raises(ValueError, match=r"west\.csv lacks the columns city"):
        table("s")


@pytest.mark.parametrize("path", ["s/{}/{}.csv", "s/{1}/{0}.csv", "s/zip/{}_{}.csv"])
def test_files_are_clients_and_parts(path: str) -> None:
    for at, names in enumerate([("c2", "train"), ("c2", "test"), ("c10", "train"), ("c10", "test")]):
        save(f"a,y\n{at},0.5\n", path.format(*names))
    data = read("s", validation=0)
    assert data.clients == ["c2", "c10"]
    assert [data.columns(part, at)["a"].item() for at in (0, 1) for part in ("train", "test")] == [0, 1, 2, 3]


def test_several_labels_are_lists_or_columns() -> None:
    expected = [[1, 1], [0, 1], [0, 0]]
    for source, target in (
        (save("a,y\n1,sea|sun\n2,sun\n3,\n"), "y"),
        (save("a,y\n1,\"['sea', 'sun']\"\n2,['sun']\n3,[]\n", "python.csv"), "y"),
        ({"a": [1, 2, 3], "y": [["sun", "sea"], ["sun"], []]}, "y"),
        ({"a": [1, 2, 3], "sea": ["Yes", "no", "no"], "sun": [1, 1, 0]}, ["sea", "sun"]),
    ):
        data = read(source, target=target, **WHOLE)
        assert (data.schema.classes, data.arrays()[1].tolist()) == (["sea", "sun"], expected)


def test_a_semicolon_in_the_name_of_a_class_is_not_a_list() -> None:
    assert read({"a": [1, 2], "y": ["R&amp;D", "sales"]}).schema.task == "classification"


def test_commas_and_spaces_in_labels_may_be_lists() -> None:
    def labelled(*labels: str) -> Any:
        return read({"a": range(len(labels)), "y": list(labels)})

    assert labelled("a,b", "b,c").schema.classes == ["a", "b", "c"]
    assert labelled("car, used", "car, new").schema.classes == ["car, new", "car, used"]
    assert "'sea sun' is read as one class" in labelled("sea sun", "sea", "sun").targets.notes[0]
    assert "'missing: [NA]'" in labelled("cat", "dog", "NA").warnings[0]


def test_a_column_for_each_class_names_it() -> None:
    data = read({"a": [1, 2], "v2": [0, 1], "v1": [1, 0]}, target=["v2", "v1"], task="classification")
    assert (data.schema.classes, data.arrays("all")[1].tolist()) == (["v2", "v1"], [1, 0])


def test_the_target_is_the_column_that_the_test_file_lacks() -> None:
    save("survived,age\n0,20.5\n1,30\n", "s/train.csv")
    save("age\n40\n", "s/test.csv")
    assert read("s").schema.target == ["survived"]


@pytest.mark.extra
def test_labels_do_not_replace_a_column_of_their_name() -> None:
    import pandas as pd

    x, y = read((pd.DataFrame({"target": [5.0, 6.0]}), [0, 1]), normalize=False).arrays("all")
    assert (x.tolist(), y.tolist()) == ([[5], [6]], [0, 1])


@pytest.mark.extra
def test_the_types_of_parquet_are_numbers() -> None:
    import pyarrow as pa
    import pyarrow.parquet as pq

    given = {
        "wait": pa.array([1500, None], pa.duration("ms")),
        "vector": [None, [3, None]],
        "matrix": [[[1], [2]], [[3], [4]]],
        "deep": [{"a": {"b": 7}}, {"a": {"b": 9}}],
        "blob": [b"\xff", b"\xfe"],
        "label": ["ill / old", "well"],
    }
    pq.write_to_dataset(pa.table(given), "s", partition_cols=["label"])
    data = read("s", by=False, normalize=False, **WHOLE)
    assert data.schema.classes == given["label"]
    assert data.arrays()[0].tolist() == [[1.5, 0, 0, 1, 2, 7], [1.5, 3, 0, 3, 4, 9]]


def test_a_text_may_be_long_and_have_categories_beside_it() -> None:
    texts = [f"text {at} " + "word " * 4000 * at + "end" for at in range(9)]
    save("text,source,label\n" + "".join(f"{text},web,{at % 2}\n" for at, text in enumerate(texts)))
    assert read("t.csv").arrays("all")[0].tolist() == texts


def test_texts_stay_strings() -> None:
    save("One, two.\n\nThree\n", "s/a.txt")
    save("12\n", "s/b.txt")
    for source in ("s", [["One, two.", "Three"], ["12"]]):
        data = read(source, **WHOLE)
        assert data.schema.task == "text"
        assert [data.arrays(client=at)[0].tolist() for at in (0, 1)] == [["One, two.", "Three"], ["12"]]
    x, y = read(save('n,say,label\n1,"Good,\nyes",b\n2,Bad,a\n'), text="say", **WHOLE).arrays()
    assert (x.tolist(), y.tolist()) == (["Good,\nyes", "Bad"], [1, 0])


def test_a_file_is_read_once_and_again_when_it_changes() -> None:
    first = read(save(PLAIN))
    assert read("t.csv", batch_size=2).parts is first.parts
    assert read("t.csv", seed=1).source is first.source
    assert read(save(PLAIN + "Rome,1,2024-01-01,5\n")).size("all") == 4


def test_a_large_table_stays_on_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader_tools, "IN_MEMORY_BYTES", 1000)
    values = np.random.default_rng(0).random((50, 20_000))
    tracemalloc.start()
    try:
        data = read({f"c{at}": column for at, column in enumerate(values)}, normalize=False)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < values.nbytes / 2
    np.testing.assert_allclose(data.arrays("all")[0], values[:-1].T, rtol=1e-6)


def save_clinics() -> str:
    save("age,Sex,ill\n30,female,1\n40,male,0\n", "clinics/a.csv")
    save("Age,ill,Gender\n50,yes,F\n60,no,M\n", "clinics/b.csv")
    save("Age,Sex,ill\n70,M,no\n80,F,yes\n", "clinics/c.csv")
    return "clinics"


def test_rename_joins_columns_and_values_that_files_spell_differently() -> None:
    rename = {"gender": "Sex", "sex": {"Female": "F", "male": "M"}, "ill": {1: "yes", 0: "no"}, "Wrd": "x"}
    data = read(save_clinics(), rename=rename, **WHOLE)
    assert {name: each.tolist() for name, each in data.columns().items()} == {
        "Age": [30, 40, 50, 60, 70, 80],
        "Sex": list("FMFMMF"),
        "ill": ["yes", "no", "yes", "no", "no", "yes"],
    }
    assert [note for note in data.source.notes if "'rename'" in note] == [
        "'rename' names columns that no table has: Wrd"
    ]
    assert data.encode({"age": 55, "Gender": "female"}).tolist() == [[0, 1, 0]]


def test_notes_point_at_columns_and_categories_that_only_some_files_have() -> None:
    data = read(save_clinics(), **WHOLE)
    text = "\n".join(line for _, line in data.describe())
    assert data.schema.target == ["ill"]  # not the last of all columns, which only one file has
    assert "write 'rename: {Gender: Sex}'" in text
    for name in ("ill", "Sex"):
        assert f"the categories of {name!r} in {Path('clinics/a.csv').absolute()} are in no other" in text
    assert "a.csv lacks the columns Gender; " in text
    assert "b.csv lacks the columns Sex; " in text


@pytest.mark.parametrize(
    ("rename", "message"),
    [
        ({"city": "Area"}, "two columns 'Area'"),
        ({"city": {"Paris": True}}, "in quotes"),
        ({"city": ["a"]}, "write {Gender: Sex}"),
    ],
)
def test_a_wrong_rename_is_refused(rename: Any, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read(save(PLAIN), rename=rename)


@pytest.mark.extra
def test_a_single_row_is_encoded_like_a_table_with_one_row() -> None:
    import pandas as pd

    data = read(save(PLAIN), **WHOLE)
    for row in (ROWS[1], pd.DataFrame(ROWS).iloc[1], {name: [each] for name, each in ROWS[1].items()}):
        assert data.encode(row).tolist() == data.encode("t.csv")[1:2].tolist()
