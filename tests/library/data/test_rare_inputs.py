"""Items with names, data that are already read, and tables about which a reader must be told something."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.library.data.data import read

WHOLE = {"test": 0, "validation": 0}


def table(folder: Path, text: str, **options: Any) -> Any:
    (folder / "t.csv").write_text(text, encoding="utf-8")
    return read(folder / "t.csv", **WHOLE, **options)


def samples(data: Any) -> list[tuple[Any, Any]]:
    return sorted(each for x, y in data.batches("train") for each in zip(x.tolist(), y.tolist(), strict=True))


@pytest.mark.parametrize(
    ("label", "more", "options"),
    [("label", {}, {}), ("y", {}, {}), ("ill", {"id": 7}, {"target": "ill", "columns": "values"})],
)
def test_an_item_may_name_its_sample_and_its_label(label: str, more: Any, options: Any) -> None:
    items = [{"values": np.full(2, number, np.float32), label: number, **more} for number in (0, 1)]
    assert samples(read(iter(items), **WHOLE, **options)) == [([0, 0], 0), ([1, 1], 1)]


@pytest.mark.parametrize(
    ("keys", "options"), [("x", {}), ("x z y", {}), ("x y", {"columns": "z"}), ("x y", {"target": "z"})]
)
def test_an_item_with_unclear_keys_is_refused(keys: str, options: Any) -> None:
    with pytest.raises(ValueError, match="name one in 'target' and one in 'columns'"):
        read(iter([dict.fromkeys(keys.split(), 1)]), **options)


def test_data_that_are_read_cannot_be_divided_again() -> None:
    data = read((np.zeros((20, 1)), np.arange(20) % 2), clients=2, test=0.25)
    assert read(data, clients=2, test=float("0.25"), batch_size=3).options.batch_size == 3
    with pytest.raises(ValueError, match="already read and divided; pass 'clients' to 'read'"):
        read(data, clients=3)


def test_the_header_may_be_named_by_its_line(tmp_path: Path) -> None:
    found = table(tmp_path, "a,b\nx,y\n1,2\n3,4\n", header=2).columns()
    assert {name: each.tolist() for name, each in found.items()} == {"x": [1, 3], "y": [2, 4]}


def test_a_quoted_comma_in_a_file_with_commas_separates_thousands(tmp_path: Path) -> None:
    assert table(tmp_path, 'x,y\n"1,200",0\n"3,400",1\n').columns()["x"].tolist() == [1200, 3400]


def test_rows_without_a_client_are_left_out_with_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    data = table(tmp_path, "clinic,x,y\na,1,0\na,2,1\n,3,0\nb,4,1\n,5,0\n", by="clinic", target="y")
    assert [label for _, label in samples(data)] == [0, 1, 1]
    assert "rows with no 'clinic' were dropped (2 in total)" in caplog.text
