"""Marked anomalies among the samples of a threshold, and the option that leaves them out."""

from __future__ import annotations

from typing import Any

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.library import floors
from roleml.library.data.data import read
from tests.federated.test_series_scores import DETECTION, ROWS, TEST, VALIDATION, pump

pytestmark = pytest.mark.usefixtures("in_own_folder")

OPTION = "threshold_without_anomalies"
READING = {"target": False, "window": 5, "anomalies": "fault", OPTION: True}
RAISED = "raise the threshold"


def with_fault(table: pd.DataFrame, rows: Any, size: float = 4) -> pd.DataFrame:
    """Return a pump's log in which these rows are marked, and their flow swings by `size`."""
    table = table.copy()
    rows = list(rows)
    table.loc[rows, "flow"] += size * (-1.0) ** np.array(rows)
    table.loc[rows, "fault"] = 1
    return table


def normal_ends(table: pd.DataFrame, ends: Any, window: int = 5) -> list[int]:
    """Return those last rows whose windows have no marked row."""
    return [end for end in ends if not (table["fault"][end + 1 - window : end + 1] == 1).any()]


def threshold_of(model: Any, table: pd.DataFrame, ends: list[int]) -> tuple[float, float]:
    """Return the threshold that `predict` uses, and the 0.99 quantile of its scores for these last rows."""
    answers = pd.DataFrame(model.predict(table)).set_index("row")
    return answers["threshold"].iloc[0], pytest.approx(np.quantile(answers["score"][ends], 0.99), rel=1e-4)


def threshold_samples(table: pd.DataFrame, *, leaves_site: bool = False, **options: Any) -> tuple[str, list]:
    data = read(table, **READING | options)
    split, indices = data.threshold_samples(None, None, leaves_site=leaves_site)
    return split, indices.tolist()


def test_a_marked_fault_in_the_validation_rows_does_not_hide_the_next_one(capsys: Any) -> None:
    table = with_fault(pump(0, drift=0), range(370, 376))
    next_fault = with_fault(pump(1, drift=0), range(ROWS), size=1.5)

    def train(**options: Any) -> tuple[Any, float, str]:
        run = federated.train("mlp", table, clients=1, **DETECTION | {"quiet": False} | options)
        found = np.mean([answer["anomaly"] for answer in run.predict(next_fault)])
        return run, found, " ".join("".join(capsys.readouterr()).split())

    run, found, shown = train(**{OPTION: False})
    assert found < 0.1
    threshold, expected = threshold_of(run, table, list(range(VALIDATION, TEST)))
    assert threshold == expected

    run, found, shown = train()
    assert found > 0.95
    assert RAISED not in shown
    assert "validation scores without marked rows" in shown
    threshold, expected = threshold_of(run, table, normal_ends(table, range(VALIDATION, TEST)))
    assert threshold == expected


@pytest.mark.parametrize("stride", [1, 3])
@pytest.mark.parametrize("rows", [[], [345], [346], [349], [360, 361, 380], [399], [400]], ids=str)
def test_each_window_with_a_marked_row_is_left_out(rows: list[int], stride: int) -> None:
    table = with_fault(pump(0), rows)
    ends = [end for end in range(4, TEST, stride) if end >= VALIDATION]
    normal = normal_ends(table, ends)
    assert threshold_samples(table, stride=stride) == ("validation", normal)
    assert RAISED not in str(read(table, **READING, stride=stride).threshold_warnings)


def test_single_rows_are_left_out_by_their_own_marks() -> None:
    table = with_fault(pump(0), range(0, ROWS, 7)).drop(columns="time")
    data = read(table, **READING | {"window": None})
    normal = [row for row in data.indices("validation") if not table["fault"][row]]
    assert 0 < len(normal) < data.size("validation")
    assert data.threshold_samples(None, None).indices.tolist() == normal


def test_an_empty_mark_does_not_remove_a_window() -> None:
    table = with_fault(pump(0), [360])
    table.loc[380:390, "fault"] = None
    assert threshold_samples(table) == ("validation", normal_ends(table, range(VALIDATION, TEST)))


@pytest.mark.parametrize("hole", ["missing values", "empty steps"])
def test_a_value_that_is_carried_forward_from_a_marked_row_is_left_out(hole: str) -> None:
    table = with_fault(pump(0), [360])
    expected = normal_ends(with_fault(table, [361, 362]), range(VALIDATION, TEST))
    if hole == "missing values":
        table.loc[361:362, "flow"] = None
    else:
        table = table.drop([361, 362])
    assert threshold_samples(table, resample="1min") == ("validation", expected)


def test_a_step_with_one_marked_reading_is_left_out() -> None:
    table = with_fault(pump(0), [360])
    steps = table.set_index("time").resample("2min").max().reset_index()
    expected = normal_ends(steps, range(VALIDATION // 2, TEST // 2))
    assert threshold_samples(table, resample="2min") == ("validation", expected)


@pytest.mark.parametrize("validation", [0, 0.1], ids=["no validation set", "a fault throughout it"])
def test_the_normal_training_windows_stand_in_for_the_validation_set(validation: float) -> None:
    table = with_fault(pump(0), [100, *range(VALIDATION, TEST)])
    expected = normal_ends(table, range(4, VALIDATION))
    assert threshold_samples(table, validation=validation) == ("train", expected)


def test_all_windows_count_with_a_warning_if_each_has_a_marked_row() -> None:
    table = with_fault(pump(0), range(0, ROWS, 4))
    assert threshold_samples(table) == ("validation", list(range(VALIDATION, TEST)))
    (warning,) = read(table, **READING).threshold_warnings
    assert "no sample without a marked row" in warning


@pytest.mark.parametrize(("normal_windows", "is_warned"), [(19, True), (20, False), (0, False)])
def test_a_threshold_from_a_few_remaining_windows_is_a_warning(normal_windows: int, is_warned: bool) -> None:
    table = with_fault(pump(0), range(VALIDATION + normal_windows, TEST))
    warnings = read(table, **READING).threshold_warnings
    assert ["fewer than 20 validation samples" in each for each in warnings] == [True] * is_warned


@pytest.mark.parametrize("options", [{"by": "pump"}, {"series": "pump", "clients": 1}])
def test_each_client_or_series_leaves_out_its_own_marked_rows(options: dict) -> None:
    logs = {"north": with_fault(pump(0), [360]), "south": with_fault(pump(1, size=50), range(380, 390), 200)}
    logs = {name: table.assign(pump=name) for name, table in logs.items()}
    run = federated.train("mlp", pd.concat(logs.values()), **DETECTION, **options)
    for table in logs.values():
        threshold, expected = threshold_of(run, table, normal_ends(table, range(VALIDATION, TEST)))
        assert threshold == expected


def test_a_reference_leaves_out_its_marked_rows_and_needs_none(caplog: Any) -> None:
    run = federated.train("mlp", pump(0), clients=1, **DETECTION)
    table = with_fault(pump(1), range(370, 376))
    threshold, expected = threshold_of(
        federated.load(run, reference=table), table, normal_ends(table, range(VALIDATION, ROWS))
    )
    assert threshold == expected
    unmarked = table.drop(columns="fault")
    threshold, expected = threshold_of(
        federated.load(run, reference=unmarked), table, list(range(VALIDATION, ROWS))
    )
    assert threshold == expected
    assert RAISED not in caplog.text
    federated.load(run, reference=table.assign(fault=1))
    assert RAISED in caplog.text


def test_a_quiet_run_logs_the_warning_and_an_evaluation_has_none(caplog: Any, capsys: Any) -> None:
    table = with_fault(pump(0), range(0, ROWS, 4))
    run = federated.train("mlp", table, clients=1, **DETECTION)
    assert RAISED in caplog.text
    caplog.clear()
    capsys.readouterr()
    federated.evaluate(run, table, anomalies="fault")
    assert RAISED not in caplog.text + "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"anomalies": None}, "name it as 'anomalies'"),
        ({"anomalies": None, "target": "fault"}, "for learning without labels"),
    ],
)
def test_the_option_is_rejected_without_marks(options: dict, error: str) -> None:
    with pytest.raises(ValueError, match=f"{OPTION}.*{error}"):
        federated.train("mlp", pump(0), **DETECTION | {OPTION: True} | options)


@pytest.mark.parametrize(
    ("rows", "stride", "is_few"),
    [
        (range(360, 364), 1, True),
        (range(360, 365), 1, False),
        (range(342, 350), 1, True),
        (range(360, 370), 5, True),
        (range(353, TEST), 1, True),
        (range(355, TEST), 1, False),
        ([100, *range(VALIDATION, TEST)], 1, True),
        (range(VALIDATION, TEST), 1, False),
    ],
    ids=[
        "four rows",
        "five rows",
        "a fault that ends before the validation set",
        "two windows",
        "three normal windows",
        "five normal windows",
        "one row in the training set that stands in",
        "a training set without marks",
    ],
)
def test_min_count_keeps_a_small_group_in_the_threshold_that_the_hub_can_observe(
    rows: Any, stride: int, is_few: bool, tmp_path: Any, monkeypatch: Any
) -> None:
    table = with_fault(pump(0), rows)
    normal = threshold_samples(table, stride=stride)
    usual = threshold_samples(table, stride=stride, **{OPTION: None})
    assert normal != usual
    assert threshold_samples(table, stride=stride, leaves_site=True) == normal, "there is no rule"
    monkeypatch.setenv(floors.FLOORS, "")
    floors.impose(floors.Floors(active=True, min_count=5, least_rows=5), tmp_path / "floors.json")
    assert threshold_samples(table, stride=stride, leaves_site=True) == (usual if is_few else normal)
    assert threshold_samples(table, stride=stride) == normal
