"""A site's rule `min_count` for targets: a rare outcome counts as if it were a frequent one."""

from __future__ import annotations

import numpy as np
import pytest

from roleml.library.analytics.table import ClientTable
from roleml.library.data.data import read
from tests.library.data import test_floors
from tests.library.data.test_floors import WHOLE, table

impose = test_floors.impose
REPLACED = "replaces rare values in the target"


def ages(count):
    return np.float32(np.arange(count)[:, None] + 20.5)


class Pairs:
    """A dataset whose labels are read again with each batch."""

    def __init__(self, x, y):
        self.pairs = list(zip(x, y, strict=True))

    def __len__(self):
        return len(self.pairs)

    def __getitem__(self, index):
        return self.pairs[index]


def data_of(kind, y, **options):
    x = ages(len(y))
    if kind == "table":
        targets = {f"y{at}": column for at, column in enumerate(y.reshape(len(y), -1).T)}
        return read(table(age=x[:, 0], **targets), target=list(targets), **WHOLE, **options)
    return read(Pairs(x, y) if kind == "dataset" else (x, y), shuffle=False, **WHOLE, **options)


def targets_in_batches(data, part="train"):
    return np.concatenate([np.asarray(y) for _, y in data.batches(part)])


@pytest.mark.parametrize("kind", ["table", "arrays", "dataset"])
@pytest.mark.parametrize(
    ("cells", "as_if"),
    [
        ("0" * 12 + "1", "0" * 13),
        ("0" * 12 + "1379", "0" * 16),
        ("7" * 12 + "0", "7" * 13),
        ("0" * 12 + "111119", "0" * 12 + "1" * 6),
        ("0" * 12 + "11111", None),
        ("0" * 12 + "12345", None),
        ("0123456789", None),
    ],
)
def test_no_outcome_singles_out_fewer_rows_than_min_count(impose, capsys, kind, cells, as_if):
    y = np.array(list(cells), int)
    impose(min_count=5, least_rows=1)  # as with the site's own noise
    assert data_of(kind, y, task="regression").arrays("train")[1].tolist() == y.tolist()
    assert REPLACED not in capsys.readouterr().err
    impose(min_count=5, least_rows=5)
    expected = np.array(list(as_if or cells), int)
    data = data_of(kind, y, task="regression", seed=1)  # other options, so that the schema is new
    for part in ("train", "all"):
        assert data.arrays(part)[1].tolist() == expected.tolist()
        assert sorted(targets_in_batches(data, part)) == sorted(expected)
        statistics = ClientTable(data)
        assert statistics.columns(part).numbers(statistics.target).tolist() == expected.tolist()
    assert data.schema.target_mean == pytest.approx([expected.mean()])
    assert data.schema.target_std == pytest.approx([expected.std()])
    assert (REPLACED in capsys.readouterr().err) == bool(as_if)
    assert REPLACED not in str(data.warnings)


@pytest.mark.parametrize("kind", ["table", "arrays", "dataset"])
@pytest.mark.parametrize("task", ["regression", "multilabel"])
def test_each_column_of_a_target_is_judged_alone(impose, kind, task):
    impose(min_count=5, least_rows=5)
    y = np.float32(np.arange(20)[:, None] < [1, 4, 5, 10, 19])
    assert targets_in_batches(data_of(kind, y, task=task)).sum(axis=0).tolist() == [0, 0, 5, 10, 20]
    assert y.sum(axis=0).tolist() == [1, 4, 5, 10, 19]


def test_a_rare_label_in_a_list_of_labels_is_removed(impose):
    impose(min_count=5, least_rows=5)
    file = table(age=ages(20)[:, 0], tags=["flu|cold"] * 6 + ["flu"] * 6 + ["cold"] * 7 + ["cold|plague"])
    data = read(file, target="tags", task="multilabel", classes=["flu", "cold", "plague"], **WHOLE)
    assert data.arrays("train")[1].sum(axis=0).tolist() == [12, 14, 0]


def test_a_one_hot_target_stays_one_hot(impose):
    impose(min_count=5, least_rows=5)
    y = np.eye(3, dtype=np.float32)[[0] * 8 + [1] * 11 + [2]]
    assert data_of("arrays", y).arrays("train")[1].tolist() == np.eye(3)[[0] * 8 + [1] * 12].tolist()


def test_several_columns_of_classes_lose_their_rare_ones(impose):
    impose(min_count=5, least_rows=5)
    y = np.column_stack([np.arange(20) % 3, np.arange(20) == 7]).astype(int)
    found = data_of("table", y, task="classification").arrays("train")[1]
    assert (found[:, 0].tolist(), found[:, 1].any()) == (y[:, 0].tolist(), False)


def test_a_forecast_has_columns_and_an_image_has_none(impose):
    impose(min_count=5, least_rows=5)
    for shape, total in (((3, 2), 0), ((2, 4, 4), 32)):
        y = np.zeros((20, *shape), np.float32)
        y[3] = 1
        assert data_of("arrays", y, task="regression").arrays("train")[1].sum() == total


def test_a_training_counts_its_own_rows_and_a_test_counts_all(impose):
    impose(min_count=5, least_rows=5)
    y = np.float32(np.arange(20)[:, None] < [1, 4, 5])
    data = read((ages(20), y), test=(ages(20) + 50, y.copy()), validation=0, task="regression")
    assert data.arrays("train")[1].sum(axis=0).tolist() == [0, 0, 5]
    assert data.arrays("test")[1].sum(axis=0).tolist() == [0, 4, 5]


def test_a_replaced_value_of_a_table_has_all_digits_of_the_frequent_one(impose):
    impose(min_count=5, least_rows=5)
    data = read(table(age=ages(13)[:, 0], dose=[0.1] * 12 + [0.7]), task="regression", **WHOLE)
    assert len(set(ClientTable(data).columns("train").numbers("dose"))) == 1


@pytest.mark.extra
def test_raw_batches_lack_the_samples_with_rare_targets(impose, capsys):
    """Without the first sample, the second label is rare too."""
    impose(min_count=5, least_rows=5)
    y = np.float32(np.arange(30)[:, None] < [1, 5, 15])
    data = data_of("dataset", y, task="multilabel", raw=True)
    assert targets_in_batches(data).tolist() == y[5:].tolist()
    assert "leaves out the samples with rare values" in capsys.readouterr().err
