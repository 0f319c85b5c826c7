"""The description of data, and the number of samples in objects of each form."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml.library.data.data import read
from roleml.library.data.description import plot
from roleml.library.data.generic.counting import count_samples, samples_in

WHOLE = {"test": 0, "validation": 0}
TABLE = {
    "x": [1, None, 3, 4, 5],
    "k": [*"uvuvu"],
    "site": [*"aaabb"],
    "label": ["cat", "cat", "ox", "ox", "ox"],
}


def test_the_description_of_a_table_has_its_clients_columns_and_gaps() -> None:
    data = read(TABLE, by="site", **WHOLE)
    assert [text for _, text in data.describe()] == [
        "5 rows in 2 classes (cat, ox): 5 training",
        "2 (a, b), with 2 to 3 rows each",
        "label",
        "numeric: x; categorical: k (2 values)",
        "1 value in x",
    ]
    assert plot(data.targets, data.parts, "_.:o#") == [
        "client    samples  cat ox",
        "a               3  ### ::",
        "b               2  ___ ##",
    ]


@pytest.mark.parametrize(
    ("y", "labels", "rows"),
    [
        ([0.5, 1.5], "with a numeric target", ["target, from low to high", "#________#"]),
        ([[0.5, 1], [1.5, 1]], "with numeric targets", ["target, from low to high", "#________#"]),
        ([[1, 1], [0, 1]], "with any of 2 labels (0, 1)", ["0 1", ": #"]),
        ([0, 0], "in 1 class (0)", ["0", "#"]),
    ],
)
def test_each_task_has_its_words_and_its_bars(y: Any, labels: str, rows: list[str]) -> None:
    data = read((np.zeros((2, 1)), np.array(y)), **WHOLE)
    assert data.describe()[0][1] == f"2 samples {labels}: 2 training"
    assert [line[19:] for line in plot(data.targets, data.parts, "_.:o#")] == rows


@pytest.mark.parametrize(
    ("clients", "classes", "bars", "end"), [(20, 10, 19, "client20 "), (21, 11, 11, "and 1 more")]
)
def test_many_clients_are_counted_and_many_classes_have_no_names(
    clients: int, classes: int, bars: int, end: str
) -> None:
    y = np.arange(clients * classes) % classes
    data = read((np.zeros((len(y), 1)), y), clients=clients, **WHOLE)
    lines = plot(data.targets, data.parts, "_#")
    assert (len(lines[1][21:]), lines[-1][: len(end)]) == (bars, end)
    assert data.describe()[1] == ("clients", f"{clients}, with {classes} samples each")


ROWS, LABELS = np.zeros((3, 2)), np.zeros(3, int)


@pytest.mark.parametrize(
    ("item", "alone", "as_batch"),
    [
        (ROWS, 3, 3), (LABELS, None, 3), (np.float64(1), None, None), ([], None, None), ("abc", None, None),
        ([(1, 0), {"x": 1}], 2, 2), ((ROWS, LABELS), 3, 3), ((ROWS, LABELS[:2]), None, None),
        ((ROWS, np.int64(1)), None, None), ((["a", "b"], [0, 1]), 2, 2), ((ROWS, (LABELS, LABELS)), 3, 3),
        ({"tokens": LABELS, "words": ["a", "b", "c"]}, None, 3), ({"x": LABELS / 2, "y": LABELS}, 3, 3),
        ({"x": ROWS.astype(int), "y": LABELS}, 3, 3), ({"x": [0.5, 1.5], "y": [0, 1]}, 2, 2),
    ],
    ids=range(15),
)  # fmt: skip
def test_a_batch_is_told_from_a_sample(item: Any, alone: int | None, as_batch: int | None) -> None:
    assert (samples_in(item), samples_in(item, is_batch=True)) == (alone, as_batch)


def test_samples_are_counted_in_any_container() -> None:
    forms = [(), (ROWS, LABELS), {"a": 1, "b": 2}, [(ROWS, LABELS), ROWS, 1], [1, 2], ROWS, SimpleNamespace()]
    assert list(map(count_samples, forms)) == [0, 3, 2, 6, 2, 3, None]


def test_masks_with_one_channel_have_one_label() -> None:
    data = read((np.zeros((2, 1, 2, 2)), np.eye(2)[None, None].repeat(2, 0)), task="multilabel", **WHOLE)
    assert "2 images with one label that is present or absent" in data.describe()[0][1]
