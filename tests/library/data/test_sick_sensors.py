"""Faulty readings: the stop at outliers, and the option `valid`, also under site rules."""

from __future__ import annotations

import itertools
import json

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.experiments.checks import inputs
from roleml.library.data import read
from roleml.library.data.divided_data import describe_outliers
from roleml.library.data.tables.valid_ranges import invalid_rows
from roleml.library.floors import FLOORS, Floors, impose

VALID = {"heat": [-40, 125]}
SPIKE = "a few extreme values in the column 'heat'"


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(FLOORS, "")


def readings(count=300, **faults):
    """Return a sensor's table. Each fault has the cells of a column by their rows."""
    random = np.random.default_rng(0)
    table = pd.DataFrame({"heat": random.uniform(20, 90, count), "shake": random.uniform(10, 40, count)})
    table["life"] = 900 - 4 * (table.heat + table.shake)
    table = table.round(2)
    for column, cells in faults.items():
        table[column] = [cells.get(row, value) for row, value in enumerate(table[column])]
    return table


def train(data, model="mlp", **options):
    return federated.train(
        model, data, **{"target": "life", "clients": 2, "rounds": 1, "quiet": True} | options
    )


@pytest.mark.parametrize(
    "options", [{}, {"window": 4}, {"window": 4, "horizon": 2}, {"target": False, "window": 4}]
)
def test_invalid_cells_give_the_samples_of_a_table_without_them(options):
    readings(heat={7: 65535, 50: -99, 90: "ERR", 91: 125}, life={30: -1}).to_csv("sick.csv", index=False)
    readings(heat={7: None, 50: None, 90: None, 91: 125}, life={30: None}).to_csv("clean.csv", index=False)
    options = {"target": "life", **options}
    sick = read("sick.csv", valid={"Heat": [-40, 125], "life": [0, None]}, **options)
    clean = read("clean.csv", **options)
    assert sick.schema == clean.schema
    for part in ("train", "test"):
        np.testing.assert_equal(sick.arrays(part), clean.arrays(part))
    assert not describe_outliers(sick)
    assert describe_outliers(read(readings(heat={7: 65535}), **options)).startswith(SPIKE)


def test_statistics_count_invalid_values_as_missing():
    table = readings(heat=dict.fromkeys(range(6), 65535))
    figures = federated.statistics(table, clients=2, valid=VALID, quiet=True).study["columns"]["heat"]["all"]
    assert (figures["count"], figures["missing"]) == (294, 6)
    assert (figures["mean"], figures["std"]) == pytest.approx((table.heat[6:].mean(), table.heat[6:].std()))


@pytest.mark.parametrize(("model", "options"), [("mlp", {}), ("mlp", {"window": 3}), ("trees", {})])
def test_a_stored_model_applies_its_ranges_to_new_rows(model, options):
    run = train(readings(heat={7: 65535}), model, valid={**VALID, "life": [0, 900]}, **options)
    predictor = federated.load(run.folder)
    clean = predictor.predict(readings(6, heat=dict.fromkeys(range(2, 6))).drop(columns="life"))
    for fault in (65535, "ERR"):
        sick = readings(6, heat=dict.fromkeys(range(2, 6), fault)).drop(columns="life")
        np.testing.assert_array_equal(predictor.predict(sick), clean)


def machines(seed, faults=()):
    """Return 2,000 readings whose temperature decides the state, with these values in some rows."""
    random = np.random.default_rng(seed)
    table = pd.DataFrame({"heat": random.normal(60, 5, 2000), "shake": random.normal(20, 3, 2000)})
    table["state"] = np.where(table.heat > 62, "worn", "fine")
    table.loc[range(0, 100 * len(faults), 100), "heat"] = faults
    return table


def accuracy(run):
    new = machines(1)
    return np.mean(run.predict(new) == np.where(new.heat > 62, "worn", "fine"))


@pytest.mark.parametrize("faults", [[65535] * 2, [-9999], [999] * 20])
def test_faulty_readings_stop_a_training_whose_model_learns_with_the_advised_line(faults):
    table = machines(0, faults)
    with pytest.raises(ValueError, match=SPIKE) as raised:
        train(table, target="state")
    assert "'valid: {heat: [LOW, HIGH]}'" in str(raised.value)
    assert accuracy(train(table, target="state", valid=VALID, rounds=10)) > 0.95


def test_trees_learn_despite_faulty_readings():
    assert accuracy(train(machines(0, [65535] * 2), "trees", target="state", rounds=3)) > 0.95


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_a_faulty_target_stops_a_regression(model):
    with pytest.raises(ValueError, match="extreme values in the column 'life'"):
        train(readings(life={7: 655350}), model)


def test_a_schema_is_not_printed_with_a_ruined_scale(capsys):
    machines(0, [65535]).to_csv("sick.csv", index=False)
    assert main(["data", "sick.csv", "--json"]) != 0
    assert SPIKE in capsys.readouterr().err
    assert main(["data", "sick.csv", "--json", "--valid-ranges", "{heat: [-40, 125]}"]) == 0
    assert json.loads(capsys.readouterr().out)["inputs"][0]["std"] == pytest.approx(5, rel=0.1)


def test_a_run_that_began_with_outliers_resumes_with_a_warning(monkeypatch, caplog):
    readings(heat={7: 65535}).to_csv("sick.csv", index=False)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(inputs, "describe_outliers", lambda *_, **__: "")
        begun = train("sick.csv", checkpoint="saved", resume=True)
    assert train("sick.csv", checkpoint="saved", resume=True, rounds=2).folder == begun.folder
    assert SPIKE in caplog.text


def test_start_from_stops_at_a_new_spike_warns_of_a_spoilt_scale_and_keeps_the_ranges(caplog):
    sick = readings(heat={7: 65535})
    spoilt = train(sick, valid={"heat": [None, None]})
    caplog.clear()
    train(sick, start_from=spoilt.folder, valid=VALID)
    assert "the scale of 'heat' comes from 'start_from'" in caplog.text
    caplog.clear()
    guarded = train(sick, valid=VALID)
    continued = train(readings(heat={9: 65535}), start_from=guarded.folder)
    assert np.abs(continued.data.arrays("all")[0]).max() < 3
    assert "'heat'" not in caplog.text
    with pytest.raises(ValueError, match=SPIKE):
        train(sick, start_from=guarded.folder, valid={})


@pytest.mark.parametrize(
    ("draw", "has_outliers"),
    [
        (lambda random: random.normal(size=3600), False),
        (lambda random: random.lognormal(size=3600), False),
        (lambda random: random.lognormal(10, 2, 3600), False),
        (lambda random: random.lognormal(8, 2, 3600) * (random.random(3600) < 0.27), False),
        (lambda random: random.standard_t(3, size=3600), False),
        (lambda random: 1.0 * (random.random(3600) < 0.002), False),
        (lambda random: random.poisson(0.03, 3600) * 500.0, False),
        (lambda random: np.append(random.uniform(20, 90, 3600), 65535), True),
        (lambda random: np.append(random.uniform(20, 90, 30_000), -32768), True),
        (lambda random: np.append(random.lognormal(size=3600), 65535), True),
        (lambda random: np.append(random.lognormal(3, 1.3, 2000), [65535] * 2), True),
        (lambda random: np.append(random.poisson(0.2, 3600), 65535.0), True),
        (lambda random: np.append(random.uniform(20, 90, 3000), [65535] * 600), True),
    ],
)
def test_only_values_that_dwarf_the_others_are_outliers(draw, has_outliers):
    data = read({"heat": draw(np.random.default_rng(0))}, target=False)
    assert bool(describe_outliers(data)) is has_outliers


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"valid": [0, 1]}, "write a range for each column"),
        *(
            ({"valid": {"heat": ends}}, r"for 'heat'; write \[low, high\]")
            for ends in (5, [5], [9, 1], ["a", 1], [0, np.nan], [False, True], [1, 2, 3])
        ),
        ({"valid": {"haet": [0, 1]}}, "has no column 'haet', which 'valid' names"),
        ({"valid": VALID, "types": {"heat": "category"}}, "not an input or target of numbers"),
        ({"valid": VALID, "time_column": "heat"}, "not an input or target of numbers"),
        ({"valid": {"shake": [0, 1]}}, "most cells in the column 'shake' are not numbers"),
    ],
)
def test_a_range_that_cannot_be_honoured_is_rejected(options, error):
    with pytest.raises(ValueError, match=error):
        read(readings(shake=dict.fromkeys(range(200), "ERR")), **options)


@pytest.mark.parametrize("options", [{"valid": {"spectrum": [0, 1]}}, {"types": {"spectrum": "number"}}])
def test_a_column_of_arrays_is_not_read_as_single_numbers(options):
    table = {"spectrum": np.random.default_rng(0).random((60, 3)).tolist(), "state": ["fine", "worn"] * 30}
    with pytest.raises(ValueError, match="the column 'spectrum' has arrays, but the run expects a single"):
        read(table, target="state", **options)


def test_under_min_count_no_two_ranges_differ_by_a_few_rows(tmp_path):
    impose(Floors(active=True, min_count=5, least_rows=5, blur=5), tmp_path / "floors.json")
    values = np.random.default_rng(0).permutation([*range(22), 65535, np.nan])
    ranges = list(itertools.combinations_with_replacement([*np.arange(-1, 23, 0.5), 1e6], 2))
    masks = np.array([invalid_rows(values, *ends) for ends in ranges])
    assert all(
        mask[(values < low) | (values > high)].all() for mask, (low, high) in zip(masks, ranges, strict=True)
    )
    _, rows_treated_alike = np.unique(masks[:, ~np.isnan(values)], axis=1, return_counts=True)
    assert sorted(rows_treated_alike) == [5, 5, 5, 8]
    assert not invalid_rows(values, -1, 1e6).any()


@pytest.mark.parametrize("noise", [{"least_rows": 1, "blur": 5}, {"least_rows": 5, "blur": 1}])
def test_with_noise_no_row_decides_on_another_one(tmp_path, noise):
    impose(Floors(active=True, min_count=5, **noise), tmp_path / "floors.json")
    assert invalid_rows(np.arange(20.0), 0, 18).sum() == 1
