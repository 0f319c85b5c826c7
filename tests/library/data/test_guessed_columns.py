"""A repeated identifier is the group, and neither row numbers nor the time of a log are inputs."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import yaml

from roleml.library import floors
from roleml.library.data.common.options import PARTS
from roleml.library.data.data import Data, read

RANDOM = np.random.default_rng(0)
ORDER = RANDOM.permutation(400)
SORTED = pd.DataFrame({"a": RANDOM.normal(size=400), "label": np.repeat(["ill", "well"], 200)})
MIXED = SORTED.assign(label=SORTED.label.to_numpy()[ORDER])
PATIENTS = RANDOM.permutation(np.arange(400) // 8)


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(floors.FLOORS, "")


def inputs_of(data: Data) -> list[str]:
    return [column.name for column in data.schema.inputs]


def are_apart(data: Data, identifiers: Any) -> bool:
    in_splits = [set(np.asarray(identifiers)[data.indices(part)]) for part in PARTS]
    return all(in_splits) and sum(map(len, in_splits)) == len(set().union(*in_splits))


@pytest.mark.parametrize("name", ["patient_id", "SubjectID", "customer", "PatNr", "engine"])
@pytest.mark.parametrize("form", ["{}", "P-{}"])
@pytest.mark.parametrize("is_ignored", [False, True])
def test_a_repeated_identifier_is_the_group(name: str, form: str, is_ignored: bool) -> None:
    MIXED.assign(**{name: list(map(form.format, PATIENTS))}).to_csv("a.csv", index=False)
    data = read("a.csv", target="label", ignore=[name] if is_ignored else None)
    assert are_apart(data, PATIENTS)
    assert data.decisions["parts"] == read("a.csv", target="label", group=name).decisions["parts"]
    assert (inputs_of(data), data.leaks) == (["a"], [])
    assert any(text.startswith(f"{name!r} is the 'group'") for _, text in data.describe())


@pytest.mark.parametrize(("count", "is_group"), [(19, False), (20, True)])
def test_a_group_needs_twenty_values(count: int, is_group: bool) -> None:
    data = read(MIXED.assign(store_id=ORDER % count), target="label")
    assert are_apart(data, ORDER % count) == is_group == ("store_id" not in inputs_of(data))


def test_an_identifier_stays_an_input_if_columns_or_a_schema_list_it() -> None:
    rows = MIXED.assign(patient_id=PATIENTS)
    listed = read(rows, target="label", columns=["a", "patient_id"])
    for data in (listed, read(rows, schema=listed.schema.to_dict())):
        assert inputs_of(data) == ["a", "patient_id"]
        assert data.decisions["parts"] == read(MIXED).decisions["parts"]


def test_an_identifier_that_repeats_late_in_a_large_file_is_found_beside_a_schema() -> None:
    patients = np.arange(140_000) % 70_000
    rows = pd.DataFrame({"patient_id": patients, "a": RANDOM.normal(size=140_000), "label": patients % 2})
    rows.to_csv("a.csv", index=False)
    assert are_apart(read("a.csv", columns=["a"], target="label"), patients)


def test_a_row_without_an_identifier_is_its_own_group() -> None:
    data = read(MIXED.assign(patient_id=np.where(ORDER < 200, np.nan, PATIENTS)), target="label")
    assert data.size("all") == 400
    assert are_apart(data, np.where(ORDER < 200, 1000 + ORDER, PATIENTS))
    assert 20 < np.count_nonzero(ORDER[data.indices("test")] < 200) < 60
    assert "rows with no 'patient_id' are split at random (200 in total)" in data.source.warnings


def test_rows_without_an_identifier_are_dropped_if_they_may_reveal_the_target_of_a_tested_one() -> None:
    data = read(MIXED.assign(patient_id=np.where(ORDER < 160, np.nan, PATIENTS), label=PATIENTS % 2))
    assert data.size("all") == 240
    assert are_apart(data, PATIENTS)
    assert any(
        re.match(r"rows with no 'patient_id' were dropped.*\(160 ", each) for each in data.source.warnings
    )


def test_patients_win_over_their_sessions() -> None:
    data = read(MIXED.assign(session_id=PATIENTS * 2 + ORDER % 2, patient_id=PATIENTS), target="label")
    assert are_apart(data, PATIENTS)


def test_clients_are_not_held_out_for_an_identifier_that_names_them() -> None:
    rows = MIXED.assign(user_id=PATIENTS)
    assert len(read([own for _, own in rows.groupby("user_id")], target="label").clients) == 50


def test_a_test_set_of_the_users_keeps_its_patients() -> None:
    rows = MIXED.assign(patient_id=np.arange(400) // 8)
    assert are_apart(read(rows[:320], test=rows[320:], target="label"), rows.patient_id)
    sharing = read(rows[::2], test=rows[1::2], target="label")
    assert "pass the data unsplit" in sharing.leaks[0]


@pytest.mark.parametrize(("rule", "is_group"), [("group_only", True), ("never", False)])
def test_a_site_groups_by_a_column_only_if_its_rules_allow_that(rule: str, is_group: bool) -> None:
    MIXED.assign(patient=PATIENTS).to_csv("a.csv", index=False)
    columns = {"path": str(Path.cwd()), "only": None, "never": [], rule: ["patient"]}
    floors.impose(floors.Floors(active=True, columns=[columns]), Path("floors.json").absolute())
    data = read(Path("a.csv").absolute())
    assert are_apart(data, PATIENTS) == is_group
    assert list(data.kinds) == ["a", "label"]


def test_a_run_that_was_submitted_without_guesses_makes_none(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(floors.SUBMITTED, "1")
    data = read(SORTED.assign(patient_id=PATIENTS, No=range(400)))
    assert inputs_of(data) == ["a", "patient_id", "No"]
    assert data.decisions["parts"] == read(SORTED).decisions["parts"]


@pytest.mark.parametrize("numbers", [np.arange(400), np.arange(400, 0, -1), 1001 + np.arange(400) * 5 // 4])
@pytest.mark.parametrize(
    "label", [SORTED.label, np.sort(SORTED.a.to_numpy()[ORDER])], ids=["class", "number"]
)
@pytest.mark.parametrize("is_shuffled", [False, True])
def test_the_row_numbers_of_a_sorted_table_are_no_input(numbers: Any, label: Any, is_shuffled: bool) -> None:
    rows = SORTED.assign(Fall=numbers, label=label)
    rows = rows.iloc[ORDER] if is_shuffled else rows
    assert inputs_of(read(rows)) == ["a"]
    assert inputs_of(read(rows, columns=["a", "Fall"])) == ["a", "Fall"]


def test_row_numbers_may_begin_anew_in_each_file() -> None:
    assert inputs_of(read([SORTED[start::2].assign(Fall=range(200)) for start in (0, 1)])) == ["a"]


@pytest.mark.parametrize("name", ["No.", "row", "RowNumber", "#", "Sr. No"])
def test_a_name_is_enough_for_row_numbers_in_an_unsorted_table(name: str) -> None:
    assert inputs_of(read(MIXED.assign(**{name: range(400)}))) == ["a"]


def test_a_quantity_stays_an_input() -> None:
    assert inputs_of(read(MIXED.assign(dose=range(400)))) == ["a", "dose"]
    assert inputs_of(read(SORTED.assign(years=np.arange(400) // 5))) == ["a", "years"]
    assert inputs_of(read({"x": np.arange(400), "label": 2.5 * np.arange(400)})) == ["x"]


SERIAL_DAYS = 45_300 + np.arange(400) / 96


@pytest.mark.parametrize(
    ("name", "times"),
    [
        ("time", SERIAL_DAYS),
        ("Zeit", SERIAL_DAYS.round(5)),
        ("timestamp", 1_700_000_000 + 60 * np.arange(400)),
    ],
)
@pytest.mark.parametrize(
    "task",
    [
        {"target": "b", "window": 4, "horizon": 1},
        {"target": False, "window": 4},
        {"target": False, "reconstruct": True},
    ],
)
def test_the_time_of_a_log_is_no_input(name: str, times: Any, task: Any) -> None:
    log = pd.DataFrame({name: times, "a": SORTED.a, "cycle": range(400), "b": SORTED.a.cumsum()})
    data = read(log, **task)
    assert inputs_of(data) == ["a", "cycle", "b"]
    assert any(text.startswith(f"ignored as row numbers or times: {name}.") for _, text in data.describe())


NOISE = MIXED.a.to_numpy()[ORDER]


@pytest.mark.parametrize(("name", "values"), [("user", PATIENTS), ("engine", 800 + 50 * PATIENTS)])
@pytest.mark.parametrize(
    "label",
    [PATIENTS + 9 * NOISE, (PATIENTS - 25) ** 2 + 50 * NOISE, np.where(PATIENTS + 9 * NOISE > 25, "y", "n")],
    ids=["line", "curve", "class"],
)
def test_a_quantity_under_the_name_of_an_identifier_is_an_input(name: str, values: Any, label: Any) -> None:
    data = read(MIXED.assign(**{name: values}, label=label))
    assert (inputs_of(data), data.leaks, data.guess_notes) == (["a", name], [], [])


@pytest.mark.parametrize(("name", "numbers"), [("subject", PATIENTS), ("user", np.sort(PATIENTS))])
def test_identifiers_that_were_given_out_class_by_class_are_the_group(name: str, numbers: Any) -> None:
    assert are_apart(read(MIXED.assign(**{name: numbers}, label=numbers < 25)), numbers)


def test_a_column_that_may_be_an_identifier_or_a_quantity_needs_an_option() -> None:
    rows = MIXED.assign(user=PATIENTS, label=PATIENTS < 25)
    with pytest.raises(ValueError, match=r"'group: user'.*'types: \{user: number\}'"):
        read(rows)
    assert are_apart(read(rows, group="user"), PATIENTS)
    assert inputs_of(read(rows, types={"user": "number"})) == ["a", "user"]


@pytest.mark.parametrize("name", ["product_category_id", "DeviceTypeID", "id_class"])
def test_a_category_is_no_group(name: str) -> None:
    data = read(MIXED.assign(**{name: [f"k{each}" for each in PATIENTS]}))
    assert (inputs_of(data), data.leaks) == (["a", name], [])


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("Store ID", PATIENTS),
        ("patient", [f"P{each}" for each in PATIENTS]),
        ("Lfd", range(400)),
        ("time", SERIAL_DAYS),
    ],
)
def test_the_remedy_in_a_note_adds_an_input_and_keeps_the_others(name: str, values: Any) -> None:
    rows = SORTED.assign(**{name: values})
    (note,) = read(rows).guess_notes
    (remedy,) = re.findall(r"write '(.*)'", note)
    assert inputs_of(read(rows, **yaml.safe_load(remedy))) == ["a", name]


def test_an_ignored_identifier_is_the_group_although_it_has_a_type() -> None:
    data = read(MIXED.assign(patient=PATIENTS), ignore=["patient"], types={"patient": "category"})
    assert are_apart(data, PATIENTS)


@pytest.mark.parametrize("noise", [2, 10, 60])
def test_consecutive_numbers_that_a_noisy_target_follows_are_an_input(noise: int) -> None:
    response = np.arange(400) + noise * NOISE
    for label in (response, (response / 5).round(), response + 8 * NOISE > 200):
        assert inputs_of(read(MIXED.assign(dose=range(400), label=label))) == ["a", "dose"]


BLOCKS = MIXED.assign(label=np.repeat(["run", "idle"] * 10, 20))


@pytest.mark.parametrize(
    ("name", "values"),
    [
        ("time", SERIAL_DAYS),
        ("Zeit", SERIAL_DAYS.round(5)),
        ("timestamp", 1_700_000_000 + 60 * np.arange(400)),
        ("time", np.arange(400) / 10),
        ("Lfd", np.arange(400)),
    ],
)
def test_times_and_row_numbers_only_order_classes_in_blocks(name: str, values: Any) -> None:
    rows = BLOCKS.assign(**{name: values})
    ordered = read(rows, time_column=name)
    assert inputs_of(read(rows)) == inputs_of(ordered) == ["a"]
    assert sorted(ordered.indices("test")) == list(range(320, 400))


@pytest.mark.parametrize(
    ("name", "values"), [("time", np.arange(400) / 10), ("salary", np.sort(50_000 + 4000 * NOISE))]
)
def test_a_quantity_by_which_a_table_is_sorted_is_an_input(name: str, values: Any) -> None:
    assert inputs_of(read(MIXED.assign(**{name: values}, label=values + 5 * NOISE))) == ["a", name]
