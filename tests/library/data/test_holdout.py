"""The options `group` and `time_column`."""

from __future__ import annotations

from itertools import combinations

import numpy as np
import pandas as pd
import pytest

from roleml.library.data.common.options import PARTS
from roleml.library.data.data import read


def visits(patients=200, seed=0):
    random = np.random.default_rng(seed)
    people = pd.DataFrame(
        {
            "patient": np.arange(patients) + 100,
            "clinic": np.resize(list("abcde"), patients),
            "label": np.where(random.random(patients) < 0.1, "ill", "well"),
        }
    )
    rows = people.loc[people.index.repeat(random.integers(1, 12, patients))].sample(frac=1, random_state=0)
    days = pd.Timestamp("2024-01-01") + pd.to_timedelta(random.integers(0, 300, len(rows)), "D")
    return rows.assign(pulse=random.normal(size=len(rows)), day=days).reset_index(drop=True)


ROWS = visits()


def in_parts(data, column, rows=ROWS):
    return [rows[column].iloc[data.indices(part)] for part in PARTS]


def are_apart(parts):
    return all(len(each) for each in parts) and all(not set(a) & set(b) for a, b in combinations(parts, 2))


@pytest.mark.parametrize(
    "options", [{}, {"clients": 3}, {"by": "clinic"}, {"ignore": ["patient"]}, {"columns": ["pulse"]}]
)
def test_a_group_stays_in_one_part_and_is_not_an_input(options):
    data = read(ROWS, target="label", group="Patient", **options)
    assert are_apart(in_parts(data, "patient"))
    assert [data.size(part) / len(ROWS) for part in PARTS] == pytest.approx([0.7, 0.1, 0.2], abs=0.03)
    assert "patient" not in [each.name for each in data.schema.inputs] + list(data.kinds)
    assert data.encode(ROWS[:2].drop(columns="patient")).shape == (2, *data.schema.shape)


def test_the_parts_have_their_share_of_a_rare_class_and_of_each_client():
    labels = in_parts(read(ROWS, group="patient"), "label")
    assert [(each == "ill").mean() for each in labels] == pytest.approx(
        [(ROWS.label == "ill").mean()] * 3, abs=0.04
    )
    data = read(ROWS, group="patient", by="clinic")
    assert [data.size("test", name) / data.size("all", name) for name in "abcde"] == pytest.approx(
        [0.2] * 5, abs=0.05
    )


def test_a_client_splits_its_groups_as_on_its_own_machine_whatever_the_order_of_rows():
    together, own = read(ROWS, target="pulse", group="patient", by="clinic"), ROWS[ROWS.clinic == "b"][::-1]
    alone = read(own, target="pulse", group="patient", seed=4)
    assert set(own.patient.iloc[alone.indices("test")]) == set(ROWS.patient[together.indices("test", "b")])


def test_long_identifiers_are_not_rounded(tmp_path):
    rows = ROWS.assign(patient=ROWS.patient + 10**18)
    rows.to_csv(tmp_path / "t.csv", index=False)
    assert len(set(read(tmp_path / "t.csv", group="patient").source.groups)) == 200


@pytest.mark.parametrize("clients", [None, 5, 2])
def test_with_the_column_of_by_whole_clients_are_held_out(clients):
    data = read(ROWS, group="clinic", by="clinic", clients=clients)
    train, validation, test = parts = in_parts(data, "clinic")
    assert are_apart(parts)
    assert data.clients == (["0", "1"] if clients == 2 else sorted(set(train)))
    assert data.parts.held_out == sorted({*validation, *test})
    for part in PARTS:  # trees are tested only by clients
        assert sum(data.size(part, client) for client in data.clients) == data.size(part)
    assert dict(data.describe())["held out"].startswith("2 more")


def test_files_can_be_held_out(tmp_path):
    for name, rows in ROWS.groupby("clinic"):
        rows.to_csv(tmp_path / f"{name}.csv", index=False)
    data = read(tmp_path, by="file", group="file")
    assert are_apart([data.source.owners[data.indices(part)] for part in PARTS])


@pytest.mark.parametrize("options", [{}, {"by": "clinic"}, {"ignore": ["day"]}, {"clients": 4, "alpha": 0.5}])
def test_the_latest_rows_test_and_those_before_them_validate(options):
    data = read(ROWS, time_column="day", **options)
    train, validation, test = in_parts(data, "day")
    assert train.max() < validation.min() <= validation.max() < test.min()
    assert [data.size(part) / len(ROWS) for part in PARTS] == pytest.approx([0.7, 0.1, 0.2], abs=0.01)
    assert ("day" in data.source.inputs) == ("ignore" not in options)


def test_the_time_is_not_guessed_as_the_target():
    assert read(ROWS[["clinic", "pulse", "day"]], time_column="day").schema.target == ["pulse"]


def test_each_part_gets_a_time_even_if_one_time_has_most_rows():
    rows = ROWS.assign(year=np.resize([2021, 2022, *[2023] * 20], len(ROWS)))
    assert [set(each) for each in in_parts(read(rows, time_column="year"), "year", rows)] == [
        {2021},
        {2022},
        {2023},
    ]


def test_a_client_with_only_late_rows_is_held_out():
    rows = ROWS.assign(clinic=ROWS.clinic.where(ROWS.day < "2024-10-15", "new"))
    data = read(rows, time_column="day", by="clinic")
    assert (data.clients, data.parts.held_out) == (list("abcde"), ["new"])


@pytest.mark.parametrize("form", ["{:.1f}", "{:06d}"])
def test_files_may_spell_the_number_of_a_group_in_two_ways(tmp_path, form):
    first, second = ROWS[:500], ROWS[500:]
    first.to_csv(tmp_path / "a.csv", index=False)
    second.assign(patient=second.patient.map(form.format)).to_csv(tmp_path / "b.csv", index=False)
    data = read([tmp_path / "a.csv", tmp_path / "b.csv"], target="label", group="patient")
    assert are_apart(in_parts(data, "patient"))


def test_with_both_options_the_groups_that_begin_last_are_tested():
    rows = ROWS.assign(first=ROWS.groupby("patient").day.transform("min"))
    data = read(ROWS, group="patient", time_column="day")
    train, validation, test = in_parts(data, "first", rows)
    assert are_apart(in_parts(data, "patient"))
    assert train.max() <= validation.min() <= validation.max() <= test.min()


def test_with_a_given_test_part_the_validation_part_follows_the_option():
    early, late = ROWS[ROWS.day < "2024-09-01"], ROWS[ROWS.day >= "2024-09-01"]
    train, validation, _ = in_parts(
        read(early, test=late, time_column="day"), "day", pd.concat([early, late])
    )
    assert train.max() < validation.min()
    first, others = ROWS[ROWS.patient < 250], ROWS[ROWS.patient >= 250]
    assert are_apart(
        in_parts(read(first, test=others, group="patient"), "patient", pd.concat([first, others]))
    )


@pytest.mark.parametrize(("option", "name"), [("group", "patient"), ("time_column", "day")])
def test_rows_without_a_value_are_left_out_aloud(option, name):
    data = read(ROWS.assign(**{name: ROWS[name].where(ROWS.index >= 7)}), **{option: name})
    assert data.indices("all").min() == 7
    assert f"rows with no {name!r} were dropped (7 in total)" in data.warnings


@pytest.mark.parametrize(
    ("source", "options", "text"),
    [
        (ROWS, {"group": "patien"}, "no column 'patien', which 'group' names; did you mean 'patient'"),
        (ROWS, {"group": ["patient", "day"]}, "'group' must be the name of one column"),
        (ROWS, {"group": "label", "target": "label"}, "'group' names the target"),
        (ROWS, {"time_column": "clinic"}, "'clinic', which is not read as dates or numbers"),
        (ROWS, {"group": "patient", "test": 0, "validation": 0}, "all samples are for training"),
        (ROWS[ROWS.clinic < "c"], {"group": "clinic"}, "2 for 3 splits; .* add 'validation: 0'"),
        (ROWS, {"group": "clinic", "by": "clinic", "clients": 4}, "only 3 of the data's clients train"),
        (ROWS[:900], {"group": "patient", "test": ROWS[900:]}, "in both 'train' and 'test'"),
        (
            ROWS[:900],
            {"time_column": "day", "validation": ROWS[900:]},
            "'validation', which has samples from before",
        ),
        ((np.eye(20), np.arange(20) % 2), {"group": "a"}, "'group' is 'a', but the samples have no columns"),
        ("digits", {"time_column": "a"}, "'time_column' is 'a', but the samples have no columns"),
    ],
)
def test_an_option_that_cannot_be_honoured_is_refused(source, options, text):
    with pytest.raises(ValueError, match=text):
        read(source, **options)


@pytest.mark.parametrize("options", [{"group": "patient"}, {"time_column": "day"}])
def test_a_device_with_a_schema_splits_its_rows_alike(options):
    schema = read(ROWS, ignore=["day"], **options).schema.to_dict()
    assert are_apart(in_parts(read(ROWS, schema=schema, **options), *options.values()))


@pytest.mark.extra
def test_images_follow_the_columns_of_their_table(tmp_path):
    from PIL import Image

    rows = visits(30).pipe(lambda rows: rows.assign(file=[f"{at}.png" for at in rows.index]))
    for at, name in enumerate(rows.file):
        Image.new("L", (2, 2), at).save(tmp_path / name)
    rows.to_csv(tmp_path / "labels.csv", index=False)
    assert are_apart(in_parts(read(tmp_path, files="file", target="label"), "patient", rows))
    for options in ({"group": "patient"}, {"time_column": "day"}):
        data = read(tmp_path, **options)
        assert data.source.noun == "images"
        assert are_apart(in_parts(data, *options.values(), rows))


@pytest.mark.extra
def test_images_of_hugging_face_follow_their_columns():
    from datasets import Dataset
    from PIL import Image

    rows = visits(12)
    columns = {name: rows[name].tolist() for name in ("label", "patient", "day")}
    dataset = Dataset.from_dict({"image": [Image.new("L", (2, 2))] * len(rows), **columns})
    for options in ({"group": "patient"}, {"time_column": "day"}):
        assert are_apart(in_parts(read(dataset, **options), *options.values(), rows))


@pytest.mark.parametrize("nothing", [None, np.nan, ""])
@pytest.mark.parametrize("option", ["by", "group", "time_column"])
def test_an_empty_column_is_named_as_the_cause(option, nothing):
    with pytest.raises(ValueError, match=f"'{option}' is 'ward', which .*(empty|no dates)"):
        read(ROWS.assign(ward=nothing), target="label", **{option: "ward"})


@pytest.mark.parametrize(
    ("first", "second"), [("train", "validation"), ("train", "test"), ("validation", "test")]
)
def test_any_two_parts_of_the_user_that_share_a_group_are_refused(first, second):
    parts = {part: ROWS[ROWS.patient % 3 == at] for at, part in enumerate(PARTS)}

    def read_parts():
        own = {"validation": parts["validation"], "test": parts["test"]}
        return read(parts["train"], target="label", group="patient", **own)

    assert read_parts().size("test") == len(parts["test"])
    parts[second] = pd.concat([parts[second], parts[first][:1].assign(pulse=9.0)])
    with pytest.raises(ValueError, match=f"1 of its values are in both '{first}' and '{second}'"):
        read_parts()
