"""Windows that the user has cut: their overlap, their clients and groups, and the axis of their channels."""

from __future__ import annotations

import pickle
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import torch
from numpy.lib.stride_tricks import sliding_window_view
from torch.utils.data import DataLoader, IterableDataset, SubsetRandomSampler, TensorDataset

from roleml.library import floors
from roleml.library.data.common.options import PARTS
from roleml.library.data.common.schema import Schema
from roleml.library.data.data import read, shared

RANDOM = np.random.default_rng(0)
X = RANDOM.normal(size=(240, 3, 16)).astype(np.float32)
Y = RANDOM.integers(0, 2, 240)
SUBJECT = RANDOM.integers(1, 25, 240)
TABLE = pd.DataFrame({"a": X[:, 0, 0], "b": X[:, 0, 1], "label": Y})
#: (samples, steps, sensors), with a very different scale for each sensor
SENSORS = (RANDOM.normal(size=(240, 10, 3)) * [0.001, 10, 1] + [0.03, 230, 80]).astype(np.float32)


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(floors.FLOORS, "")


def become_site(**rules: Any) -> None:
    floors.impose(floors.Floors(active=True, **rules), Path("floors.json").absolute())


# Overlapping windows


def windows(length: int = 24, stride: int = 1, sensors: int = 3, levels: int = 0) -> Any:
    """Return 300 windows `(samples, sensors, steps)` of a random walk, or of noise with a few `levels`."""
    random = np.random.default_rng(1)
    size = (300 * stride + length, sensors)
    readings = random.integers(0, levels, size) if levels else random.normal(size=size).cumsum(axis=0)
    return sliding_window_view(readings.astype(np.float32), length, axis=0)[::stride][:300]


def splits_of(x: Any, **options: Any) -> list[list[int]]:
    source = x if isinstance(x, pd.DataFrame) else (x, np.random.default_rng(2).normal(size=len(x)))
    data = read(source, **options)
    return [data.indices(part).tolist() for part in PARTS]


def in_order(count: int) -> list[list[int]]:
    return [each.tolist() for each in np.split(np.arange(count), [count * 7 // 10, count * 8 // 10])]


OVERLAPPING = {
    "one sensor": windows(sensors=1)[:, 0],
    "three lags": windows(3, sensors=1)[:, 0],
    "channels first": windows(),
    "channels last": windows().swapaxes(1, 2),
    "flattened": windows().reshape(300, -1),
    "as images": windows()[:, None],
    "half overlap": windows(128, 64, 9),
    "quarter overlap": windows(32, 24).swapaxes(1, 2),
    "newest first": windows()[::-1],
    "three levels": windows(levels=3),
    "short recordings": windows()[np.arange(300) // 5 * 37 % 60 * 5 + np.arange(300) % 5],
    "few windows": windows()[:60],
}
APART = {
    "no overlap": windows(24, 24),
    "noise": X,
    "flags": RANDOM.integers(0, 2, (300, 40)),
    "rare flags": RANDOM.random((300, 40)) < 0.03,
    "one-hot in order": np.eye(300),
    "steps": np.repeat(RANDOM.normal(size=30), 120).reshape(300, 12),
    "equal columns": np.repeat(RANDOM.normal(size=(30, 1)), 10, axis=0) * np.ones(8),
}


@pytest.mark.parametrize("name", OVERLAPPING)
def test_the_last_overlapping_windows_are_held_out_in_each_layout(name: str) -> None:
    assert splits_of(OVERLAPPING[name]) == in_order(len(OVERLAPPING[name]))


@pytest.mark.parametrize("name", APART)
def test_other_samples_are_split_at_random(name: str) -> None:
    x = APART[name]
    assert splits_of(x) == splits_of(np.zeros(x.shape)) != in_order(len(x))


def test_the_users_own_splits_of_overlapping_windows_hold() -> None:
    x = windows()
    recordings = np.arange(300) % 10
    assert splits_of(x, group=recordings) == splits_of(np.zeros(x.shape), group=recordings)
    train, validation, test = splits_of(x[:240], test=(x[240:], np.arange(60.0)))
    assert (train, validation, test) == (list(range(216)), list(range(216, 240)), list(range(240, 300)))


def test_the_last_rows_of_a_table_of_lags_are_held_out() -> None:
    rows = pd.DataFrame(windows(6, sensors=1)[:, 0]).assign(target=np.arange(300) % 2)
    assert splits_of(rows) == in_order(300)


def test_each_client_holds_out_its_last_windows() -> None:
    assert splits_of(windows(), by=np.arange(300) // 100)[2] == [at for at in range(300) if at % 100 >= 80]


def test_each_class_holds_out_its_last_windows_if_it_has_its_own_recording() -> None:
    data = read((windows(), np.arange(300) // 100))
    assert data.indices("test").tolist() == [at for at in range(300) if at % 100 >= 80]


@pytest.mark.parametrize("name", ["unit", "engine", "unit_number", "EngineNo"])
@pytest.mark.parametrize("is_ignored", [False, True])
def test_a_column_of_equipment_is_the_group(name: str, is_ignored: bool) -> None:
    rows = TABLE.assign(**{name: SUBJECT})
    assert splits_of(rows, ignore=[name] if is_ignored else None) == splits_of(rows, group=name)


def test_a_site_withholds_a_patient_but_no_equipment() -> None:
    TABLE.assign(unit=SUBJECT, engine=SUBJECT[::-1], patient=SUBJECT + 1).to_csv("a.csv", index=False)
    become_site(withholds_identifiers=True)
    assert read("a.csv", test=0, validation=0).source.inputs == ["a", "b", "unit", "engine"]


# Arrays as `by` and `group`


def division(data: Any) -> Any:
    clients = data.clients or [None]
    return data.clients, [data.indices(part, client).tolist() for part in PARTS for client in clients]


FORMS = {
    "array": SUBJECT,
    "list": SUBJECT.tolist(),
    "floats": SUBJECT.astype(float),
    "strings": SUBJECT.astype(str),
    "column": SUBJECT[:, None],
    "series": pd.Series(SUBJECT, index=np.arange(240)[::-1]),
    "categorical": pd.Categorical(SUBJECT),
    "tensor": torch.tensor(SUBJECT),
    "items of a tensor": list(torch.tensor(SUBJECT)),
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("options", [("by",), ("group",), ("by", "group")])
def test_an_array_divides_like_a_column_of_a_table(form: str, options: tuple[str, ...]) -> None:
    expected = read(TABLE.assign(subject=SUBJECT), **dict.fromkeys(options, "subject"))
    assert division(read((X, Y), **dict.fromkeys(options, FORMS[form]))) == division(expected)


@pytest.mark.parametrize("source", [TABLE, TensorDataset(torch.tensor(X), torch.tensor(Y))])
def test_tables_and_datasets_take_arrays_too(source: Any) -> None:
    data = read(source, by=SUBJECT % 3, group=SUBJECT)
    assert data.clients == ["0", "1", "2"]
    assert [set(SUBJECT[data.indices("all", at)] % 3) for at in range(3)] == [{0}, {1}, {2}]
    assert not set(SUBJECT[data.indices("train")]) & set(SUBJECT[data.indices("test")])


@pytest.mark.parametrize("missing", [None, np.nan, pd.NA, ""])
@pytest.mark.parametrize(("option", "noun"), [("by", "client"), ("group", "group")])
def test_samples_without_a_value_are_left_out(missing: Any, option: str, noun: str) -> None:
    data = read((X, Y), **{option: [missing] * 7 + [f"s{each}" for each in SUBJECT[7:]]})
    assert data.indices("all").tolist() == list(range(7, 240))
    assert data.warnings == [f"samples with no {noun} were dropped (7 in total)"]


@pytest.mark.parametrize("size", [200, 240])
def test_a_test_set_of_ones_own_needs_no_values(size: int) -> None:
    data = read((X[:200], Y[:200]), test=(X[200:], Y[200:]), by=SUBJECT[:size] % 2)
    assert set(SUBJECT[data.indices("train", "1")] % 2) == {1}
    assert data.indices("test").tolist() == list(range(200, 240))
    assert (set(SUBJECT[data.indices("test", "1")] % 2) == {1}) == (size == 240)


@pytest.mark.parametrize("option", ["by", "group"])
def test_a_key_of_an_npz_file_divides_like_its_array(option: str) -> None:
    np.savez("windows.npz", x=X, y=Y, Subject=SUBJECT)
    assert division(read("windows.npz", **{option: "subject"})) == division(read((X, Y), **{option: SUBJECT}))


@pytest.mark.parametrize("spelling", ["{}_{}", "{1}_{0}"])
def test_each_split_of_an_npz_file_has_its_own_key(spelling: str) -> None:
    arrays = {"x": X, "y": Y, "subject": SUBJECT % 3}
    splits = {"test": slice(40), "train": slice(40, None)}
    np.savez("w.npz", **{spelling.format(k, s): v[splits[s]] for s in splits for k, v in arrays.items()})
    data = read("w.npz", by="subject")
    assert data.indices("test", "2").tolist() == np.flatnonzero(SUBJECT[:40] % 3 == 2).tolist()
    assert set(SUBJECT[data.indices("train", "1")] % 3) == {1}


def test_a_list_of_files_keeps_its_clients_and_takes_groups() -> None:
    for name, half in (("a", slice(120)), ("b", slice(120, None))):
        np.savez(f"{name}.npz", x=X[half], y=Y[half], subject=SUBJECT[half])
    assert read(["a.npz", "b.npz"], by="subject").clients == ["a", "b"]
    data = read(["a.npz", "b.npz"], group="subject")
    assert not set(SUBJECT[data.indices("train")]) & set(SUBJECT[data.indices("test")])


SHUFFLING = SubsetRandomSampler(range(239, -1, -1))


class Stream(IterableDataset):
    def __iter__(self) -> Any:
        return zip(X, Y, strict=True)


@pytest.mark.parametrize(
    ("source", "options", "message"),
    [
        ((X, Y), {"by": SUBJECT[:100]}, "one value for each of the 240 samples; it has 100 values"),
        ((X, Y), {"group": X[:, 0]}, r"'group' has the shape \(240, 16\)"),
        ((X, Y), {"group": np.ones(240)}, "'group' is an array, which has too few different values"),
        ((X, Y), {"by": [None] * 240}, "'by' is empty in all samples"),
        ((X, Y), {"by": SUBJECT, "alpha": 0.5}, "'by' and 'alpha' both divide"),
        ((X, Y), {"by": "subject"}, "pass an array with each sample's client"),
        ("w.npz", {"by": "user"}, "is 'user', but .*w.npz has subject, rate besides"),
        ("w.npz", {"group": "y"}, "is 'y', but"),
        ("w.npz", {"group": "rate"}, r"is 'rate', which has the shape \(\)"),
        (".", {"by": SUBJECT}, "no known order"),
        (DataLoader(list(zip(X, Y, strict=True)), sampler=SHUFFLING), {"by": SUBJECT}, "no known order"),
        ([Stream()], {"group": SUBJECT}, "no known order"),
    ],
)
def test_values_that_do_not_fit_are_rejected(source: Any, options: Any, message: str) -> None:
    np.savez("w.npz", x=X, y=Y, subject=SUBJECT, rate=50)
    TABLE.to_csv("a.csv", index=False)
    with pytest.raises(ValueError, match=message):
        read(source, **options)


def test_the_cache_tells_arrays_apart_by_their_values() -> None:
    np.savez("w.npz", x=X, y=Y)
    clients = SUBJECT % 2
    first = shared("w.npz", by=clients)
    assert shared("w.npz", by=clients.tolist()).source is first.source
    assert shared(first, by=clients).clients == ["0", "1"]
    assert pickle.loads(pickle.dumps(first.options)).by.names.tolist() == list(map(str, clients))
    clients[:20] = 2
    assert shared("w.npz", by=clients).clients == ["0", "1", "2"]


def test_a_site_takes_a_key_only_as_group() -> None:
    np.savez("w.npz", x=X, y=Y, subject=SUBJECT)
    expected = division(read((X, Y), group=SUBJECT))
    become_site()
    assert division(read("w.npz", group="subject")) == expected
    for options in ({"by": "subject"}, {"by": SUBJECT.tolist()}, {"group": SUBJECT.tolist()}):
        with pytest.raises(ValueError, match="a site divides its own data"):
            read("w.npz", **options)


def test_a_rule_for_columns_keeps_a_key_from_being_read() -> None:
    np.savez("w.npz", x=X, y=Y, subject=SUBJECT)
    become_site(columns=[{"path": str(Path("w.npz").absolute()), "only": None, "never": ["subject"]}])
    with pytest.raises(ValueError, match="its rule 'columns' needs data that are read as a table"):
        read("w.npz", group="subject")


# The axis of the channels


@pytest.mark.parametrize(
    ("x", "axis"),
    [(SENSORS, -1), (SENSORS, 2), (SENSORS, 1), (SENSORS, -2), (SENSORS.reshape(240, 5, 2, 3), -1)],
)
def test_each_entry_of_the_channel_axis_is_scaled_with_the_training_samples(x: Any, axis: int) -> None:
    data = read((x, Y), normalize=True, channel_axis=axis)
    train = x[data.indices("train")].astype(float)
    others = tuple(each for each in range(x.ndim) if each != axis % x.ndim)
    expected = (x - train.mean(others, keepdims=True)) / train.std(others, keepdims=True)
    np.testing.assert_allclose(data.arrays("test")[0], expected[data.indices("test")], atol=1e-4)
    np.testing.assert_allclose(data.encode(x[:5]), expected[:5], atol=1e-4)
    assert data.transform_warnings() == []


def test_the_schema_carries_the_axis_and_is_unchanged_by_default() -> None:
    assert "channel_axis" not in read((SENSORS, Y), normalize=True).schema.to_dict()
    data = read((SENSORS, Y), normalize=True, channel_axis=-1)
    schema = Schema.merged([data.schema.to_dict()] * 2).to_dict()
    np.testing.assert_allclose(read((SENSORS, Y), schema=schema).arrays()[0], data.arrays()[0], atol=1e-5)
    with pytest.raises(ValueError, match="is 1, but the schema or the stored model has scales for axis -1"):
        read((SENSORS, Y), schema=schema, channel_axis=1)
    with pytest.raises(ValueError, match="disagree about the channels"):
        Schema.merged([schema, read((SENSORS, Y), normalize=True).schema.to_dict()])
    with pytest.raises(ValueError, match=r"the shape \(3, 10\), and the scales are for \(10, 3\)"):
        data.encode(SENSORS.swapaxes(1, 2))


@pytest.mark.parametrize(
    ("x", "is_in_doubt"),
    [
        (SENSORS, True),
        (np.tile(SENSORS, 8), True),  # more sensors than steps
        (SENSORS.reshape(240, 5, 2, 3), True),
        (SENSORS.swapaxes(1, 2), True),
        (X, True),
        (X.reshape(240, 3, 4, 4), False),
        (X[:, 0], False),
    ],
)
def test_the_description_asks_for_the_axis_where_it_is_in_doubt(x: Any, is_in_doubt: bool) -> None:
    warnings = [text for label, text in read((x, Y), normalize=True).describe() if label == "warning"]
    assert ["cannot tell which axis" in text for text in warnings] == [True] * is_in_doubt
    assert read((x, Y)).transform_warnings() == []


@pytest.mark.extra
def test_the_scaled_axis_of_a_torch_dataset_with_more_sensors_than_steps_is_asked_for() -> None:
    import torch

    class Windows(torch.utils.data.Dataset):
        def __len__(self) -> int:
            return len(Y)

        def __getitem__(self, index: int) -> Any:
            return torch.tensor(np.tile(SENSORS[index], 8)), int(Y[index])

    with pytest.raises(ValueError, match=r"which axis of \(samples, 10, 24\)"):
        read(Windows(), normalize=True).batches("train")
    for axis in (1, -1):
        assert read(Windows(), normalize=True, channel_axis=axis).batches("train")


@pytest.mark.parametrize(
    ("source", "options", "message"),
    [
        ((SENSORS, Y), {"normalize": None}, "add 'normalize: true'"),
        ((SENSORS, Y), {"channel_axis": 0}, "the samples are axis 0"),
        ((SENSORS, Y), {"channel_axis": 3}, r"\(samples, 10, 3\)"),
        ((SENSORS, Y), {"channel_axis": -3}, "the last axis is 2"),
        ((SENSORS, Y), {"channel_axis": "last"}, "write a number"),
        (TABLE, {}, "is for arrays"),
    ],
)
def test_a_channel_axis_without_effect_is_rejected(source: Any, options: Any, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read(source, **{"normalize": True, "channel_axis": -1, **options})
