"""The windows of a table and their splits, compared with plain pandas; and a site's rules for them."""

from __future__ import annotations

import re
import tracemalloc
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from roleml.core import logs
from roleml.library import floors
from roleml.library.data import read
from roleml.library.data.common.schema import Schema
from roleml.library.scoring.single_pass import ScoredTest

PARTS = ("train", "validation", "test")
WHOLE = {"test": 0, "validation": 0}
Impose = Callable[..., None]


@pytest.fixture(autouse=True)
def impose(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Impose]:
    """Work in a new folder. Return a function that makes a site's floors hold for the rest of the test."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(floors.FLOORS, "")
    monkeypatch.setattr(logs, "logged_warnings", type(logs.logged_warnings)())
    yield lambda **given: floors.impose(floors.Floors(active=True, **given), tmp_path / "floors.json")
    floors.headings.clear()


def random_series(random: np.random.Generator) -> pd.DataFrame:
    """Return unsorted readings of some meters at two sites, with gaps, repeats and missing values."""
    tables = []
    for site in ("north", "south"):
        for meter in range(random.integers(1, 4)):
            size = random.integers(60, 120) if meter == 0 else random.integers(3, 90)
            steps = random.choice([1, 2, 5, 6, 40, 0], size, p=[0.9, 0.04, 0.02, 0.015, 0.015, 0.01])
            minutes = np.cumsum(steps) * random.choice([1, 15])
            table = pd.DataFrame(random.normal(meter, 2, (size, 3)), columns=["heat", "load", "flow"])
            table = table.mask(random.random(table.shape) < 0.04)
            table["time"] = pd.Timestamp("2026-01-01") + pd.to_timedelta(minutes, "min")
            tables.append(table.assign(site=site, meter=f"m{meter}"))
    return pd.concat(tables).sample(frac=1, random_state=random).reset_index(drop=True)


def windows_with_pandas(
    table: pd.DataFrame, target: list[str], window: int, horizon: int, stride: int
) -> dict[tuple[str, str], list[tuple[np.ndarray, np.ndarray]]]:
    """Return the pairs `(x, y)` of each site and split."""
    inputs = [name for name in ("heat", "load", "flow") if name not in target] + (target if horizon else [])
    cut = []
    for (site, _), rows in table.groupby(["site", "meter"], sort=False):
        rows = rows.sort_values("time", kind="stable").reset_index(drop=True)
        rows["part"] = "train"
        rows.loc[round(0.7 * len(rows)) :, "part"] = "validation"
        rows.loc[round(0.8 * len(rows)) :, "part"] = "test"
        steps = rows["time"].diff()
        is_break = (steps > 5 * steps[steps > pd.Timedelta(0)].median()) | (steps == pd.Timedelta(0))
        ends = []
        for _, stretch in rows.groupby(is_break.cumsum()):
            for end in (
                stretch.index[window - 1 : len(stretch) - horizon : stride] if len(stretch) > horizon else ()
            ):
                targets = rows.loc[end + 1 : end + horizon] if horizon else rows.loc[[end]]
                if targets["part"].nunique() == 1 and targets[target].notna().all(axis=None):
                    ends.append((end, targets["part"].iloc[0], targets[target].to_numpy()))
        cut.append((site, rows, ends))
    trained = [rows for _, rows, ends in cut if any(part == "train" for _, part, _ in ends)]
    training_rows = pd.concat(trained).query("part == 'train'")[inputs]
    found: dict[tuple[str, str], list[Any]] = {}
    for site, rows, ends in cut:
        scaled = ((rows[inputs].ffill() - training_rows.mean()) / training_rows.std(ddof=0)).fillna(0)
        for end, part, y in ends:
            found.setdefault((site, part), []).append((scaled.loc[end - window + 1 : end].to_numpy(), y))
    return found


@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(n, marks=pytest.mark.long) for n in range(6, 40))]
)
def test_windows_and_splits_are_those_of_plain_pandas(seed: int) -> None:
    random = np.random.default_rng(seed)
    table = random_series(random)
    window, horizon, stride = (int(random.integers(*ends)) for ends in ((1, 8), (0, 4), (1, 4)))
    target = ["load", "heat"] if seed % 3 == 0 else ["load"]
    table.to_csv("readings.csv", index=False)
    options = {
        "window": window,
        "horizon": horizon or None,
        "stride": stride,
        "series": "meter",
        "by": "site",
    }
    data = read("readings.csv", target=target, task="regression", **options)
    expected = windows_with_pandas(table, target, window, horizon, stride)
    assert data.size("all") == sum(map(len, expected.values()))
    for (site, part), pairs in expected.items():
        x, y = data.arrays(part, site)
        np.testing.assert_allclose(x, [each for each, _ in pairs], atol=1e-5)
        np.testing.assert_allclose(y.ravel(), np.ravel([each for _, each in pairs]), atol=1e-5)
        assert not horizon or y.shape[1:] == ((horizon, 2) if len(target) == 2 else (horizon,))


def counting(rows: int = 100, **columns: Any) -> pd.DataFrame:
    """Return a table whose `load` counts its rows, so that a window shows where it was cut."""
    return pd.DataFrame({"heat": np.arange(rows) % 7 + 0.5, "load": np.arange(rows, dtype=float), **columns})


def loads(data: Any, part: str, client: Any = None) -> list[list[float]]:
    """Return the unscaled `load` in each window of a forecast."""
    column = data.schema.inputs[-1]
    return (data.arrays(part, client)[0][:, :, -1] * column.std + column.mean).round().tolist()


FORECAST = {"target": "load", "window": 4, "horizon": 2}


def test_without_times_each_file_is_a_series_and_with_them_files_continue_each_other() -> None:
    Path("logs").mkdir()
    table = counting(20, day=pd.date_range("2026", periods=20))
    table[10:].to_csv("logs/a.csv", index=False)
    table[:10].to_csv("logs/b.csv", index=False)
    options = {**FORECAST, **WHOLE, "by": False}
    assert [window[0] for window in loads(read("logs", **options), "train")] == list(range(15))
    for other in ({"ignore": ["day"]}, {"series": "file"}):
        firsts = [window[0] for window in loads(read("logs", **options, **other), "train")]
        assert firsts == [10, 11, 12, 13, 14, 0, 1, 2, 3, 4]


@pytest.mark.parametrize(
    ("columns", "inputs"), [(["load"], ["load"]), (["day", "heat"], ["day", "heat", "load"])]
)
def test_the_time_orders_the_rows_and_is_an_input_only_if_listed(
    columns: list[str], inputs: list[str]
) -> None:
    data = read(counting(day=pd.date_range("2026", periods=100))[::-1], columns=columns, **FORECAST)
    assert [column.name for column in data.schema.inputs] == inputs
    assert loads(data, "train")[0] == [0, 1, 2, 3]


@pytest.mark.parametrize("options", [FORECAST, {"target": False, "window": 4}])
def test_the_index_of_a_frame_has_the_series_and_the_times(options: dict[str, Any]) -> None:
    table = counting(meter=np.repeat(["a", "b"], 50), day=np.tile(pd.date_range("2026", periods=50), 2))
    shuffled = table.sample(frac=1, random_state=0)
    indexed = read(shuffled.set_index(["meter", "day"]), series="meter", **options)
    np.testing.assert_array_equal(indexed.arrays()[0], read(shuffled, series="meter", **options).arrays()[0])


def test_an_ignored_date_does_not_order_the_rows_under_a_schema() -> None:
    table = counting(day=pd.date_range("2026", periods=100)[::-1])
    options = {**FORECAST, "ignore": ["day"]}
    schema = read(table, **options).schema.to_dict()
    assert loads(read(table, schema=schema, **options), "train")[0] == [0, 1, 2, 3]


def test_the_summary_has_the_mean_of_a_forecast_target_under_a_schema() -> None:
    options = {**FORECAST, "horizon": 1}
    data = read(counting(), schema=read(counting(), **options).schema.to_dict(), **options)
    assert dict(data.describe())["target"] == f"load, mean {np.mean(range(4, 70))}"


def test_a_test_file_without_clients_is_dealt_in_stretches() -> None:
    data = read({"north": counting(), "south": counting()}, test=counting(25), **FORECAST)
    firsts = [[window[0] for window in loads(data, "test", client)] for client in data.clients]
    assert firsts == [list(range(10)), list(range(10, 20))]


@pytest.mark.parametrize("options", [{"window": 3}, {"reconstruct": True}])
def test_no_test_row_gets_the_scales_of_another_client(options: dict[str, Any]) -> None:
    for part in ("train", "test"):
        Path(part).mkdir()
        for name, factor in (("north", 1), ("south", 1000)):
            (factor * counting()).to_csv(f"{part}/{name}.csv", index=False)
    data = read("train", test="test", target=False, **options)
    assert max(abs(data.arrays("test", client)[0]).max() for client in data.clients) < 3
    with pytest.raises(ValueError, match="some rows of the test set have no client"):
        read("train", test=counting(), target=False, **options)


def test_groups_are_held_out_whole_and_no_window_spans_two() -> None:
    data = read(counting(200, engine=np.arange(200) // 10), group="engine", clients=3, **FORECAST)
    engines = {}
    for part in PARTS:
        for client in range(3):
            for window in loads(data, part, client):
                assert window[0] // 10 == window[-1] // 10
                assert engines.setdefault(window[0] // 10, (part, client)) == (part, client)
    assert [data.size(part) for part in PARTS] == [70, 10, 20]


def test_clients_get_contiguous_stretches_of_one_series() -> None:
    data = read(counting(), clients=3, **FORECAST)
    for part in PARTS:
        stretches = [window for client in range(3) for window in loads(data, part, client)]
        assert stretches == loads(data, part) == sorted(stretches)


def test_a_split_without_a_window_stays_empty() -> None:
    data = read(counting(), target="load", window=4, horizon=15)
    assert [data.size(part) for part in PARTS] == [52, 0, 6]
    assert "the validation set is empty" in data.warnings[0]


def test_a_test_file_continues_a_series_only_if_it_is_later() -> None:
    table = counting(step=range(100))
    options = {**FORECAST, "time_column": "step", "validation": 0}
    assert loads(read(table[:80], test=table[80:], **options), "test")[0] == [76, 77, 78, 79]
    restarted = read(table[:80], test=table[80:].assign(step=range(20)), **options)
    assert loads(restarted, "test")[0] == [80, 81, 82, 83]
    assert "count as other series" in restarted.warnings[0]


def test_no_training_window_reaches_into_a_test_set_of_the_data() -> None:
    data = read(counting(60, split=np.repeat(["train", "test", "train"], 20)), validation=0, **FORECAST)
    assert not set(np.ravel(loads(data, "train"))) & set(range(20, 40))


def test_the_summary_counts_gaps_and_the_warnings_name_short_series() -> None:
    steps = [*range(50), 51, *range(60, 106), 0, 1, 2]
    table = counting(step=steps, meter=["long"] * 97 + ["brief"] * 3)
    data = read(table, time_column="step", series="meter", **FORECAST)
    assert "2 time series, ordered by 'step', with 1 gap and 1 uneven step" in dict(data.describe())["series"]
    assert data.warnings == ["some series were dropped because a window needs 6 consecutive rows: brief"]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"window": None}, "'horizon' needs windows"),
        (
            {"window": 80},
            "needs 82 training rows of one series without a gap, and the longest stretch has 70",
        ),
        ({"time_column": "twice"}, "most times in the column 'twice' occur more than once.*'series'"),
        ({"target": "state"}, "needs numbers to forecast"),
        ({"target": False}, "needs a column to forecast"),
        ({"task": "classification"}, "on a forecast"),
        ({"clients": 2, "alpha": 0.5}, "windows overlap"),
        ({"series": "load"}, "names the target"),
        ({"anomalies": "state"}, "without labels"),
        ({"target": False, "horizon": None, "anomalies": "state"}, "needs 1 or yes"),
        ({"schema": {"task": "regression"}}, "made without 'window'"),
    ],
)
def test_options_that_cannot_work_are_rejected(options: dict[str, Any], message: str) -> None:
    table = counting(twice=np.arange(100) // 2, state=["good", "bad"] * 50)
    with pytest.raises(ValueError, match=message):
        read(table, **{**FORECAST, **options})


@pytest.mark.parametrize(
    ("columns", "options", "advice"),
    [
        ({"timestamp": 1_700_000_000 + 60 * (np.arange(100) * 37 % 100)}, {}, ["time_column: timestamp"]),
        ({"timestamp": 1_700_000_000 + 60 * np.arange(100)}, {"time_column": "timestamp"}, []),
        ({"unit": np.arange(100) // 50}, {}, ["series: unit"]),
        ({"machine": ["a", "b"] * 50}, {}, ["series: machine"]),
        ({"unit": np.arange(100) // 50}, {"series": "unit"}, []),
        ({"unit": np.arange(100) // 50}, {"series": "unit", "columns": ["unit"]}, []),
        ({"unit": np.arange(100) // 50, "hall": ["a"] * 50 + ["b"] * 50}, {"by": "hall"}, []),
    ],
)
def test_a_note_names_an_input_that_seems_to_be_the_time_or_the_series(
    columns: dict[str, Any], options: dict[str, Any], advice: list[str]
) -> None:
    lines = read(counting(**columns), **FORECAST, **options).describe()
    notes = " ".join(text for label, text in lines if label == "note")
    assert re.findall(r"write '((?:time_column|series): \w+)'", notes) == advice


def test_the_summary_of_a_reconstruction_says_so() -> None:
    assert "windows to reconstruct:" in read(counting(), target=False, window=4).describe()[0][1]


def test_windows_need_a_table() -> None:
    with pytest.raises(ValueError, match="'window' needs a table"):
        read((np.zeros((50, 3)), np.arange(50) % 2), window=4)


def test_merged_schemas_keep_the_window() -> None:
    schemas = [read(counting(rows), **FORECAST).schema for rows in (50, 100)]
    merged = Schema.merged(each.to_dict() for each in schemas)
    assert (merged.shape, merged.horizon) == ((4, 2), 2)
    assert read(counting(), schema=merged.to_dict(), **FORECAST).arrays()[1].shape == (65, 2)


def test_memory_follows_the_rows() -> None:
    table = counting(20_000)

    def peak_bytes(**options: Any) -> int:
        tracemalloc.start()
        try:
            next(iter(read(table, target="load", batch_size=4, **options).batches()))
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    peak_bytes()  # the imports
    assert peak_bytes(window=512, horizon=512) < 1.5 * peak_bytes()


def test_each_client_reconstructs_in_its_own_scale_and_the_schema_has_none() -> None:
    tables = {
        "north": counting(fault=0),
        "south": counting(fault=1).assign(load=lambda t: 1000 * t["load"] ** 2),
    }
    data = read(tables, target=False, window=3, anomalies="fault")
    assert [(each.name, each.mean, each.std) for each in data.schema.inputs] == [
        ("heat", 0, 1),
        ("load", 0, 1),
    ]
    for name, table in tables.items():
        scaled = (table - table[:70].mean()) / table[:70].std(ddof=0)
        x, y = data.arrays("test", name)
        np.testing.assert_allclose(x[:, -1], scaled[["heat", "load"]][80:], rtol=1e-5, atol=1e-6)
        np.testing.assert_array_equal(x, y)
    np.testing.assert_array_equal(data.arrays("test")[0][-20:], x)


def test_a_table_without_labels_is_still_read_as_before() -> None:
    assert read(counting(), target=False).schema.task == "none"


# A site's rules


def flagged(rows: Any) -> np.ndarray:
    return np.isin(np.arange(100), rows).astype(float)


def test_a_rare_value_counts_once_although_many_windows_have_it(impose: Impose) -> None:
    table = counting(alarm=flagged([30]))
    table.loc[31:40, "alarm"] = np.nan  # carrying it forward must not make it frequent
    impose(min_count=5, least_rows=5)
    x, _ = read(table, normalize=False, target="load", window=10, horizon=2, **WHOLE).arrays()
    assert not x[:, :, 1].any()


@pytest.mark.parametrize("alarm", [flagged(range(30, 40)), np.where(flagged(range(30, 40)), "on", "off")])
def test_a_value_of_many_rows_in_few_windows_is_replaced(impose: Impose, alarm: np.ndarray) -> None:
    impose(min_count=5, least_rows=5)
    options = {"target": "load", "task": "regression", "window": 10, **WHOLE}
    assert np.ptp(read(counting(alarm=alarm), **options).arrays()[0][:, :, 1:], axis=0).all()
    assert not np.ptp(read(counting(alarm=alarm), stride=10, **options).arrays()[0][:, :, 1:], axis=0).any()


@pytest.mark.parametrize(("rows", "stride"), [([30], 1), (range(30, 40), 10)])
def test_rare_values_are_replaced_in_the_targets_of_a_forecast(
    impose: Impose, rows: Any, stride: int
) -> None:
    impose(min_count=5, least_rows=5)
    data = read(counting(alarm=flagged(rows)), target="alarm", window=10, horizon=10, stride=stride, **WHOLE)
    assert not any(y.any() for _, y in data.batches())


@pytest.mark.parametrize("step", [0, 5, 9])
def test_a_frequent_value_is_replaced_at_a_step_of_a_forecast_where_one_window_has_it(
    impose: Impose, step: int
) -> None:
    table = counting(alarm=flagged([*range(2, 100, 10), 30 + step]))
    options = {"target": "alarm", "window": 10, "horizon": 10, "stride": 10, "shuffle": False, **WHOLE}
    usual = [0, 0, 1, 0, 0, 0, 0, 0, 0, 0]
    assert read(table, **options).arrays()[1].tolist().count(usual) == 8
    impose(min_count=5, least_rows=5)
    assert [each.tolist() for _, y in read(table, **options).batches() for each in y] == [usual] * 9


def test_min_count_holds_for_the_windows_of_each_split_and_class(impose: Impose) -> None:
    impose(min_count=5, least_rows=5)
    table = counting(state=np.where(flagged(range(30, 40)), "worn", "fine"))
    data = read(table, target="state", window=5, stride=5)
    assert [data.size(part) for part in PARTS] == [12, 0, 0]
    with pytest.raises(ValueError, match="'min_count' needs 5"):
        read(table, target="state", window=68).arrays()


@pytest.mark.parametrize("seed", range(30))
def test_training_needs_min_count_windows_that_do_not_overlap(impose: Impose, seed: int) -> None:
    random = np.random.default_rng(seed)
    window, horizon, stride = (int(random.integers(1, most)) for most in (20, 5, 8))
    table = counting(meter=np.repeat(["a", "b"], 50))
    options = {"target": "load", "window": window, "horizon": horizon, "stride": stride, "series": "meter"}
    options |= {"columns": ["load"], "normalize": False, "latest": int(random.integers(40, 60))}
    x, y = read(table, **options).arrays()
    used: set[float] = set()
    disjoint = 0
    for rows in np.column_stack([x[:, :, 0], y]).tolist():  # each row has another load
        if used.isdisjoint(rows):
            used.update(rows)
            disjoint += 1

    impose(min_count=disjoint, least_rows=disjoint)
    assert len(read(table, **options).arrays()[0]) == len(x)
    impose(min_count=disjoint + 1, least_rows=disjoint + 1)
    with pytest.raises(ValueError, match=f"needs {disjoint + 1} training windows that do not overlap"):
        read(table, **options).batches()


@pytest.mark.parametrize("options", [{"latest": 52}, {"test": 0.54}], ids=["latest", "large test set"])
@pytest.mark.parametrize(
    "task", [{"target": "load", "horizon": 1}, {"target": False}], ids=["forecast", "anomalies"]
)
def test_six_shifted_copies_of_a_window_do_not_train(impose: Impose, task: Any, options: Any) -> None:
    impose(min_count=5, least_rows=5)
    data = read(counting(), window=30, **task, **options)
    with pytest.raises(ValueError, match="needs 5 training windows that do not overlap; lower 'window'"):
        data.batches()
    assert len(data.arrays("test")[0]) >= 5, "a device with few rows still tests a model"


def test_own_scales_do_not_tell_a_rare_value(impose: Impose) -> None:
    impose(min_count=5, least_rows=5)
    x, _ = read(counting(alarm=1000 * flagged([30])), target=False, window=3, **WHOLE).arrays()
    assert not x[:, :, 2].any()


def test_series_obeys_the_rules_for_group(impose: Impose, capsys: pytest.CaptureFixture[str]) -> None:
    counting(patient=["Ann"] * 97 + ["Bob"] * 3).to_csv("a.csv", index=False)
    path = Path("a.csv").absolute()
    impose(columns=[{"path": str(path), "only": None, "never": [], "group_only": ["patient"]}])
    data = read(path, series="patient", **FORECAST)
    assert [column.name for column in data.schema.inputs] == ["heat", "load"]
    assert "Bob" not in str(data.warnings)
    assert "Bob" in capsys.readouterr().err
    for other in ({"columns": ["patient"]}, {"time_column": "patient"}):
        with pytest.raises(ValueError, match="'series' under 'group_only'"):
            read(path, series="patient", **FORECAST, **other)


@pytest.mark.parametrize("options", [FORECAST, {"target": False, "reconstruct": True}])
def test_record_level_dp_is_rejected(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="record-level DP"):
        read(counting(), **options).share().check_records()


class Zeros:
    """A model that predicts 0 for each of so many outputs."""

    def __init__(self, outputs: int) -> None:
        self.outputs = outputs

    def scores(self, x: np.ndarray) -> np.ndarray:
        return np.zeros((len(x), self.outputs))

    def test(self, data: Any) -> dict[str, float]:
        return {}


def tally_of(data: Any, part: str, scores: list[str]) -> dict[str, np.ndarray]:
    test = ScoredTest(Zeros(data.schema.outputs), scores)
    test.run(data.batches(part))
    return test.tally.to_message()


def test_a_client_sends_no_sums_for_single_steps() -> None:
    tally = tally_of(read(counting(), target="load", window=4, horizon=8), "test", ["mae"])
    assert {name: set(rows[:, 1]) for name, rows in tally.items()} == {"sums": {0}, "baseline": {0}}


def test_the_auc_tells_neither_validation_scores_nor_rare_marks(impose: Impose) -> None:
    data = read(counting(fault=flagged([75, 90, 91])), target=False, window=3, anomalies="fault")
    assert tally_of(data, "validation", ["auc"]) == {}
    assert set(tally_of(data, "test", ["auc"])["pairs"][:, 0]) == {0, 1}
    impose(min_count=5, least_rows=5)
    assert set(tally_of(data, "test", ["auc"])["pairs"][:, 0]) == {0}
