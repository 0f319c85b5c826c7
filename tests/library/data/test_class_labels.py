"""The names of classes that Hugging Face writes into Parquet files."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import datasets
import numpy as np
import pytest
from pyarrow import parquet

from roleml.library.data.data import read

COLUMNS = {"size": np.arange(60.0), "colour": [1, 0, 0, -1] * 15, "label": [0, 1, -1] * 20}
NAMES = {"colour": ["red", "blue"], "label": ["well", "ill"]}


@pytest.fixture
def rows() -> Any:
    features = {name: datasets.ClassLabel(names=each) for name, each in NAMES.items()}
    return datasets.Dataset.from_dict(COLUMNS, datasets.Features(size=datasets.Value("float64"), **features))


@pytest.fixture
def file(rows: Any, tmp_path: Path) -> Path:
    rows.to_parquet(tmp_path / "rows.parquet")
    return tmp_path / "rows.parquet"


def test_a_file_and_its_arrow_table_are_read_like_the_dataset(rows: Any, file: Path) -> None:
    wanted = read(rows)
    for data in (read(file), read(parquet.read_table(file))):
        assert (data.schema.classes, data.schema) == (NAMES["label"], wanted.schema)
        assert sum(map(data.size, ("train", "validation", "test"))) == 40
        np.testing.assert_equal(data.arrays(), wanted.arrays())


def test_a_model_that_knows_the_numbers_still_gets_them(file: Path) -> None:
    """Earlier versions have read the file like these columns, and saved that schema."""
    earlier = read(COLUMNS)
    np.testing.assert_equal(read(file, schema=earlier.schema.to_dict()).arrays(), earlier.arrays())
    np.testing.assert_equal(earlier.preparation.encode(file), earlier.preparation.encode(COLUMNS))


@pytest.mark.parametrize(
    "options",
    [{"task": "regression"}, {"classes": [1, 0, -1]}, {"rename": {"label": {0: "a", 1: "b", -1: "c"}}}],
)
def test_options_may_mean_the_numbers(file: Path, options: dict[str, Any]) -> None:
    options = {**options, "types": {"colour": "number"}}
    assert read(file, **options).schema == read(COLUMNS, **options).schema


def test_a_number_without_a_name_is_an_error(file: Path) -> None:
    table = parquet.read_table(file)
    parquet.write_table(table.set_column(2, "label", [[2] * 60]), file)
    with pytest.raises(
        ValueError, match=r"'label' has a number that is not one of its 2 classes \(well, ill"
    ):
        read(file)
