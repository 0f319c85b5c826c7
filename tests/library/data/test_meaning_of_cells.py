"""A value keeps its meaning: in typed files, in the tables of pandas and Arrow, and in new rows."""

from __future__ import annotations

import csv
import io
import json
import logging
from datetime import date
from decimal import Decimal
from pathlib import Path

import numpy as np
import openpyxl
import pandas as pd
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image

from roleml import federated
from roleml.cli.main import main
from roleml.library.data.common.options import ReadOptions
from roleml.library.data.data import read
from roleml.library.data.tables.cells import Cells, parse_column
from roleml.library.data.tables.formats import as_cell, grid_of
from roleml.library.data.tables.values import UNKNOWN
from roleml.shared.printable import join_values, write_rows
from roleml.shared.usage import CommandError


@pytest.fixture(autouse=True)
def _in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def values(source, name="x", **options):
    return read(source, target=False, test=0, validation=0, **options).source.table.values(name).tolist()


def workbook(rows, change=lambda sheet: None):
    book = openpyxl.Workbook()
    for row in rows:
        book.active.append(row)
    change(book.active)
    book.save("t.xlsx")
    return "t.xlsx"


@pytest.mark.parametrize("size", [3, 30])
def test_typed_numbers_keep_their_value_beside_decimal_commas(size: int) -> None:
    numbers = [float(f"{at}.111") for at in range(1, size)]
    rows = [{"x": x, "y": y} for x, y in zip(["2,5", *numbers], [*numbers, 7], strict=True)]
    Path("t.json").write_text(json.dumps(rows))
    for source in (
        workbook([["x", "y"], *(list(row.values()) for row in rows)]),
        "t.json",
        pd.DataFrame(rows),
    ):
        assert (values(source), values(source, "y", decimal=",")) == ([2.5, *numbers], [*numbers, 7])
    assert values(pa.table({"x": [Decimal(str(each)) for each in numbers]}), decimal=",") == numbers


@pytest.mark.parametrize(
    "column",
    [
        [at / 7 for at in range(-20, 20)],
        [None, 1e-300, -1e-20, 1e22, 2**53 + 1, -0.0, *(at * 1.125 for at in range(34))],
        [float("nan"), float("inf"), *(at + 0.5 for at in range(38))],
        [None] * 25 + list(range(15)),
    ],
)
def test_json_lines_have_the_numbers_that_pandas_reads(column: list[float | None]) -> None:
    rows = [{"x": x, "in": {"x": x}} if at % 3 else {"x": x, "in.x": x} for at, x in enumerate(column)]
    Path("t.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    expected = pd.json_normalize(rows).replace(np.inf, np.nan)
    for name in ("x", "in.x"):
        np.testing.assert_array_equal(values("t.jsonl", name), expected[name].to_numpy(float))


@given(
    st.lists(st.none() | st.integers() | st.floats(allow_nan=False, allow_infinity=False), min_size=15),
    st.sampled_from([None, -0.0, float("nan"), -float("inf"), 10**400, True, "1"]),
)
def test_python_numbers_are_parsed_as_their_cells_would_be(numbers: list[float | None], odd: object) -> None:
    column = [*numbers, odd]
    [(_, [cells])] = grid_of([{"x": x} for x in column], ReadOptions()).chunks()
    parsed, expected = parse_column(cells, UNKNOWN), Cells(list(map(as_cell, column))).parsed()
    assert list(cells) == list(map(as_cell, column))
    np.testing.assert_equal(tuple(parsed), tuple(expected))


def test_python_numbers_and_keys_have_the_names_of_their_values() -> None:
    column = [1, 1.0, True, -0.0, 0.5, 1e16, 10**30, "1"]
    names = ["1", "1", "true", "0", "0.5", "1" + "0" * 16, "1" + "0" * 30, "1"]
    assert values([{7: x} for x in column], "7", types={"7": "category"}) == names
    assert values([{7: 1}, {"7": 2}], "7") == [1, 2]


def test_a_text_differs_from_the_typed_number_that_looks_like_it() -> None:
    assert values({"x": ["2.111", 2.111, "2,5"]}) == [2111, 2.111, 2.5]


@pytest.mark.parametrize("index", [[0, 1] * 10, pd.Index(["p", "q"] * 10, name="label")])
def test_the_index_of_pandas_is_not_guessed_but_can_be_named(index) -> None:
    frame = pd.DataFrame({"dose": np.arange(20) / 3, "sick": ["a", "b"] * 10}, index)
    frame.to_parquet("t.parquet")
    frame.reset_index(drop=True).set_axis([0, 1] * 10).to_csv("t.csv")
    for table in ("t.parquet", pa.Table.from_pandas(frame), "t.csv", pd.read_csv("t.csv")):
        source = read(table).source
        assert (source.target, source.inputs) == (["sick"], ["dose"])
    assert len(read("t.parquet", by=frame.index.name or "__index_level_0__").clients) == 2


def test_a_null_in_a_dictionary_stays_missing() -> None:
    table = pa.table({"x": pa.array(["never", "daily", None] * 2).dictionary_encode()})
    table.to_pandas().to_parquet("t.parquet")
    for source in (table, table.to_batches()[0], table.to_pandas(types_mapper=pd.ArrowDtype), "t.parquet"):
        assert values(source) == ["never", "daily", None] * 2


@pytest.mark.parametrize("form", ["%Y-%m", "%Y/%m", "%m/%Y", "%B %Y", "%b-%Y"])
def test_a_month_is_its_first_day(form: str) -> None:
    days = [date(2021, month, 1) for month in range(1, 13)]
    assert values({"x": [day.strftime(form) for day in days]}) == [
        (day - date(1970, 1, 1)).days for day in days
    ]


def test_seasons_are_categories_and_months_may_name_columns() -> None:
    seasons = [f"{year}-{(year + 1) % 100:02}" for year in range(2001, 2016)]
    assert values({"x": seasons}) == seasons
    Path("t.csv").write_text("2021-01,2021-02\n1.5,2\n3,4.5\n")
    assert values("t.csv", "2021-02") == [2, 4.5]


def test_a_sheet_has_notes_on_formulas_and_merged_cells_and_no_columns_for_formats() -> None:
    def change(sheet) -> None:
        sheet.merge_cells("A3:A4")
        sheet["XFD2"].number_format = sheet["A900000"].number_format = "0.00"

    source = read(workbook([["x", "y"], [1.5, "=A2*2"], [2.5, 5], [3.5, 7]], change), target=False).source
    assert list(source.table.columns) == ["x", "y"]
    assert ["saved values count as missing (B2)" in source.notes[0], "(A3:A4)" in source.notes[1]] == [
        True
    ] * 2


def test_folders_of_classes_that_link_to_each_other_get_a_warning() -> None:
    for name in ("cat", "dog"):
        Path("photos", name).mkdir(parents=True)
        Image.new("L", (4, 4)).save(f"photos/{name}/1.png")
    assert not [each for each in read("photos").warnings if "link" in each]
    Path("photos/cat/more").symlink_to("../dog")
    Path("photos/dog/more").symlink_to("../cat")
    assert [each for each in read(Path("photos").absolute()).warnings if "remove the link" in each]


ROW = {"day": "25/03/2024", "weight": "70 kg", "oxygen": "82%", "dose": "1,25", "smoker": "yes"}


@pytest.fixture(scope="module", params=["mlp", "trees"])
def run(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("styles")
    rows = [
        [f"{at % 28 + 1}/{at % 9 + 1}/2024", f"{50 + at} kg", f"{at}%", f"{at % 3},5", ("no", "yes")[at % 2]]
        for at in range(90)
    ]
    table = pd.DataFrame(rows, columns=list(ROW)).assign(state=[f"={at % 3 == 2}" for at in range(90)])
    table.to_csv(folder / "t.csv", index=False)
    return federated.train(
        request.param, folder / "t.csv", clients=2, rounds=2, output=folder / "run", quiet=True
    )


def test_ambiguous_new_rows_are_read_as_in_the_training(run) -> None:
    for model in (run, federated.load(run.folder)):
        plain = model.predict_proba(ROW | {"day": "2024-03-02", "dose": 1.25})
        np.testing.assert_array_equal(
            model.predict_proba(ROW | {"day": "02/03/2024", "dose": "1,250"}), plain
        )
        other = ROW | {"day": "2024-03-02", "dose": "1.250", "weight": "70.0 kg"}  # it proves the point
        np.testing.assert_array_equal(model.predict_proba(other), plain)
        np.testing.assert_array_equal(model.predict_proba(other | {"oxygen": 0.82}), plain)


@pytest.mark.parametrize("change", [{"oxygen": "82"}, {"oxygen": 82}, {"weight": "154 lb"}, {"dose": "2%"}])
def test_another_unit_is_an_error(run, change) -> None:
    with pytest.raises(ValueError, match=f"the column '{next(iter(change))}' .* the training data had"):
        federated.load(run.folder).predict(ROW | change)


def test_a_description_without_styles_opens_and_the_schema_has_none(run, tmp_path: Path) -> None:
    for file in run.folder.glob("model.*"):
        (tmp_path / file.name).write_bytes(file.read_bytes())
    description = json.loads((run.folder / "predictor.json").read_text())
    assert description.pop("styles")["oxygen"] == {"decimal": ",", "unit": "%"}
    assert "decimal" not in json.dumps(description)
    Path("predictor.json").write_text(json.dumps(description))
    np.testing.assert_array_equal(federated.load(tmp_path).predict_proba(ROW), run.predict_proba(ROW))


def test_predictions_warn_of_unknown_categories_and_have_no_formulas(run, capsys, caplog) -> None:
    word = f"often {run.folder.parent.name}"  # a warning is given once in a process
    pd.DataFrame([ROW | {"smoker": word, "name": "@x\x1b"}]).to_csv("new.csv", index=False)
    assert main(["predict", str(run.folder), "new.csv", "--proba", "--id", "name"]) == 0
    header, row = csv.reader(capsys.readouterr().out.splitlines()[-2:])
    assert (header[-2:], row[1], row[2][:2]) == (["'=False", "'=True"], "'@x\\x1b", "'=")
    assert f"has unknown categories, which are treated as missing: {word}" in caplog.text


def test_the_statistics_have_no_formulas() -> None:
    rows = {"=1+1": np.arange(40) - 30.5, "c": ["+a", "-b"] * 20}
    study = federated.statistics(rows, clients=2, quiet=True, output="run")
    table = pd.read_csv(study.page.with_suffix(".csv"))
    assert (table["column"][0], table["mean"][0]) == ("'=1+1", -11)


def test_rows_keep_numbers_and_guard_texts() -> None:
    write_rows(file := io.StringIO(), [[-1.5, np.float32(-2), "-3", None, "-x", Path("=a"), "a,b"]])
    assert file.getvalue() == "-1.5,-2.0,-3,,'-x,'=a,\"a,b\"\n"


@pytest.mark.parametrize(
    ("values", "cell"),
    [
        ([-8.1, -7.2], "-8.1|-7.2"),
        ([-1e-07, 2e30, -3], "-1e-07|2e+30|-3"),
        ([-np.inf, np.nan, np.float32(-2)], "-inf|nan|-2.0"),
        (["-1", "-2"], "'-1|-2"),
        (["-1|-2"], "'-1|-2"),
        ([-1, "cmd"], "'-1|cmd"),
    ],
)
def test_joined_values_get_an_apostrophe_unless_all_are_numbers_by_type(values, cell) -> None:
    write_rows(file := io.StringIO(), [[join_values(values)]])
    assert file.getvalue() == f"{cell}\n"


@pytest.mark.parametrize(("first", "notes"), [("870", 1), ("8,700", 0), ("8,7", 0)])
def test_a_decimal_sign_among_whole_numbers_gets_a_note_if_only_other_columns_prove_it(first, notes) -> None:
    Path("t.csv").write_text(f"x;y\n{first};0,5\n3,120;1,5\n")
    found = read("t.csv", target=False, test=0, validation=0).source.notes
    assert sum("'3,120' in 'x' is read as a decimal number" in each for each in found) == notes


def test_a_command_escapes_the_cells_that_its_warnings_and_errors_quote(monkeypatch, capsys) -> None:
    def run(_):
        logging.Logger("without handlers").warning("a\x1b[2Jb")  # noqa: LOG001
        raise CommandError("c\x1b[2Jd")

    monkeypatch.setattr("roleml.cli.data.run", run)
    assert main(["data", "t.csv"]) == 2
    assert capsys.readouterr().err.startswith("a\\x1b[2Jb\nroleml data: error: c\\x1b[2Jd")


@pytest.mark.parametrize("target", ["due", None])
def test_months_as_the_target_are_classes_with_their_names(target) -> None:
    rows = {"since": ["2020-01", "2020-02", "2020-03"] * 20, "due": ["2021-01", "2021-02"] * 30}
    schema = read(rows, target=target).schema
    assert (schema.classes, schema.inputs[0].kind) == (["2021-01", "2021-02"], "date")
    assert read(rows, schema=schema.to_dict()).targets.y.tolist() == [0, 1] * 30


def test_a_whole_number_beyond_all_floats_is_missing() -> None:
    table = read({"a": [10**400, *range(59)], "y": ["a", "b"] * 30}, target="y").source.table
    np.testing.assert_array_equal(table.values("a"), [np.nan, *range(59)])


def test_a_continued_run_names_another_unit_and_shows_its_own_mean(capsys) -> None:
    def rows(unit, factor):
        return {"weight": [f"{50 + at % 7} {unit}" for at in range(40)], "y": np.sin(np.arange(40)) * factor}

    federated.train("mlp", rows("kg", 1), clients=2, rounds=1, output="first", quiet=True)
    for unit in ("kg", "lb"):
        run = federated.train("mlp", rows(unit, 100), clients=2, rounds=1, start_from="first", output=unit)
        shown = " ".join(capsys.readouterr().out.split())
        assert ("'weight' with the unit 'kg', and these data have the unit" in shown) == (unit == "lb")
        mean = rows(unit, 100)["y"][run.data.indices("train")].mean()
        assert float(shown.split("y, mean ")[1].split()[0]) == pytest.approx(mean, rel=1e-4)


def test_one_held_out_client_has_no_spread_of_scores(capsys) -> None:
    rows = {"site": list("abcde") * 12, "x": np.sin(np.arange(60)), "y": ["u", "v"] * 30}
    federated.train("mlp", rows, by="site", group="site", rounds=1, output="run")
    shown = capsys.readouterr().out
    assert "held out" in shown
    assert "median" not in shown
