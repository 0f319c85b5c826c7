"""Batches from rows that are encoded once, and read together, equal those that are made one by one."""

from __future__ import annotations

import pickle
import tracemalloc
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.library import floors
from roleml.library.data import read, series_data
from roleml.library.data.batching import batches

TASKS = {
    "classes": {"target": "state"},
    "forecast": {"target": "load", "horizon": 3},
    "reconstruction": {"target": False},
}
COLUMNS = {
    "numbers": ["heat", "alarm", "burst"],
    "few categories": ["mode", "heat", "alarm"],
    "many categories": ["heat", "code", "burst", "mode"],
}


@pytest.fixture(autouse=True)
def no_floors(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(floors.FLOORS, "")


def impose_min_count(count: int) -> None:
    floors.impose(floors.Floors(active=True, min_count=count, least_rows=count), Path("f.json").absolute())


def sensor_log(size: int = 400, codes: int = 30) -> pd.DataFrame:
    """Return readings with a gap, missing values, a rare flag, and a flag that few windows have at a step."""
    random = np.random.default_rng(0)
    rows = np.arange(size)
    heat = random.normal(size=size)
    table = {
        "time": pd.date_range("2026", periods=size, freq="min"),
        "unit": rows % 3,
        "heat": np.where(rows % 17, heat, np.nan),
        "alarm": np.isin(rows, (30, 350)) * 1.0,
        "burst": np.isin(rows, range(100, 110)) * 1.0,
        "mode": np.where(rows % 90 == 50, None, random.choice(["idle", "full"], size)),
        "code": [f"c{number}" for number in random.integers(0, codes, size)],
        "load": random.normal(size=size),
        "state": np.where(heat > 0, "worn", "fine"),
    }
    return pd.DataFrame(table).drop(index=range(150, 170))


def read_plainly(patch: pytest.MonkeyPatch) -> None:
    """Read each batch alone, and encode each row again for each window."""
    patch.setattr(series_data, "encoding_rows_once", lambda take, _: take)
    patch.setattr(batches, "batches_per_read", lambda *_: 1)


@pytest.mark.parametrize("task", TASKS)
@pytest.mark.parametrize("columns", COLUMNS)
@pytest.mark.parametrize("min_count", [1, 5])
@pytest.mark.parametrize("cut", [{"stride": 5}, {"series": "unit", "clients": 2}])
def test_the_batches_are_those_that_are_made_one_by_one(
    monkeypatch: pytest.MonkeyPatch, task: str, columns: str, min_count: int, cut: dict[str, Any]
) -> None:
    impose_min_count(min_count)
    if task == "reconstruction" and "series" in cut:
        cut = cut | {"calibrate": "series"}
    data = read(sensor_log(), window=4, batch_size=5, columns=COLUMNS[columns], **TASKS[task], **cut)

    def two_passes() -> list[Any]:
        views = [data.batches(), data.batches("train", 1 if data.clients else None), data.batches("test")]
        arrays = [array for view in views for _ in range(2) for batch in view for array in batch]
        return [(array.dtype, array.shape, array.tobytes()) for array in arrays]

    fast = two_passes()
    read_plainly(monkeypatch)
    assert fast == two_passes()
    assert len(fast) > 50


def test_later_passes_keep_the_replacements_of_min_count_and_ignore_changes_to_a_batch() -> None:
    impose_min_count(5)
    options = {"window": 5, "stride": 5, "normalize": False, "shuffle": False, "batch_size": 5}
    view = read(sensor_log(), target="state", columns=COLUMNS["numbers"], **options).batches()
    for _ in range(3):
        for x, _ in view:
            assert not x[:, :, 1:].any()
            x += 1


@pytest.mark.parametrize("task", TASKS)
def test_rounds_of_local_steps_give_the_weights_of_plain_batches(
    monkeypatch: pytest.MonkeyPatch, task: str
) -> None:
    def weights() -> list[bytes]:
        options = {"window": 4, "by": "unit", "local_steps": 7, "batch_size": 8, "rounds": 3, "quiet": True}
        run = federated.train("mlp", sensor_log(), columns=["heat", "mode"], **TASKS[task], **options)
        return [array.tobytes() for array in run.model.get_params().values()]

    fast = weights()
    read_plainly(monkeypatch)
    assert fast == weights()


def test_a_split_also_reads_windows_whose_rows_it_does_not_keep() -> None:
    data = read(sensor_log(), target="state", columns=["heat"], window=4, series="unit")
    take = data.share("validation").take_inputs
    windows = [take(index) for index in data.indices("all")[:, None]]
    np.testing.assert_array_equal(np.concatenate(windows), data.arrays("all")[0])


def test_a_sampler_that_draws_on_demand_is_not_read_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    def first_batches() -> list[bytes]:
        view = read(sensor_log(), target="state", batch_size=4).batches()
        view.set_index_sampler("random", seed=1)
        return [next(iter(view))[0].tobytes() for _ in range(2)]

    fast = first_batches()
    read_plainly(monkeypatch)
    assert fast == first_batches()


@pytest.mark.parametrize(
    ("options", "min_count"),
    [
        ({"columns": ["heat"], "window": 512, "horizon": 512, "target": "load"}, 1),
        ({"columns": ["heat"], "window": 64, "target": False, "clients": 50}, 1),
        ({"columns": ["heat", "code"], "window": 4, "target": "state"}, 1),
        ({"columns": ["heat", "code"], "window": 2, "target": "state"}, 5),
    ],
)
def test_the_memory_of_many_batches_follows_the_rows(options: dict[str, Any], min_count: int) -> None:
    """The one-hot rows would need 1,400 bytes for each row of the table, and the long windows 2,800."""
    rows = 20_000
    impose_min_count(min_count)
    data = read(sensor_log(rows, codes=500), batch_size=5, **options)
    tracemalloc.start()
    try:
        view = data.batches()
        assert sum(1 for _ in islice(view, 100)) == 100
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 200 * rows


def test_a_pickle_of_batches_has_the_rows_and_not_the_windows() -> None:
    view = read(sensor_log(5000), target="state", columns=["heat"], window=512).batches()
    before = len(pickle.dumps(view.dataset.take_inputs))
    list(view)
    assert len(pickle.dumps(view.dataset.take_inputs)) < 1.5 * before
