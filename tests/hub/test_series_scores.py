"""The seasonal baseline and the flagged shares on sites: what leaves them, and under which rules."""

from __future__ import annotations

import json
from typing import Any

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.federated.results import _with_simulated_names
from roleml.hub.at_user.fetched_result import summary_lines
from roleml.library import floors
from roleml.library.caveats import CaveatKind
from roleml.library.data.data import read
from roleml.library.scoring.partial_sums import guarded_scores
from roleml.library.scoring.series_terms import (
    SEASONAL_TERM,
    checked_seasonal_terms,
    flagged_shares,
    seasonal_scores,
    seasonal_terms,
    with_rounded_auc,
)
from roleml.library.trainers.local_testing import LocalTester
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.result_lines import as_table
from tests.federated.test_marked_thresholds import OPTION, with_fault
from tests.federated.test_series_scores import (
    PERIODS,
    ROWS,
    TEST,
    VALIDATION,
    errors_of_meters,
    meter,
    pump,
)
from tests.hub.at_hub import test_role
from tests.hub.test_deliver_if import Nights, kinds_of

place = test_role.place
long = pytest.mark.long

FORECAST = {"target": "load", "window": 12, "horizon": 9, "rounds": 1, "epochs": 1}
DETECTION = {"target": False, "window": 5, "anomalies": "fault", "rounds": 1}
METERS = {name: meter(period) for name, period in PERIODS.items()}
PUMPS = {"north": pump(0), "south": pump(1, drift=1)}


@pytest.fixture
def sites_with(place: Any, tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    def sites_with(tables: dict[str, pd.DataFrame], *, is_secure: bool) -> Nights:
        nights = Nights(place, tmp_path, monkeypatch, keys=is_secure)
        for name, table in tables.items():
            table.to_csv(tmp_path / f"{name}.csv", index=False)
        return nights

    return sites_with


@pytest.fixture
def impose(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setenv(floors.FLOORS, "")
    return lambda **rules: floors.impose(floors.Floors(active=True, **rules), tmp_path / "floors.json")


def answers_to_test(night: Any) -> list[dict[str, Any]]:
    values = [getattr(each, "args", each) for each in night.seen.sent]
    return [each for each in values if isinstance(each, dict) and each.get("part") == "test"]


def summary_of(night: Any) -> str:
    return as_table(summary_lines(night.run))


def scores_of_later_rows(night: Any, table: pd.DataFrame) -> np.ndarray:
    """Return the scores of a pump's validation and test rows, from plain windows and the model's outputs."""
    model = federated.load(night.run.folder, reference=table).model
    values = table[["flow", "heat"]]
    scaled = ((values - values[:VALIDATION].mean()) / values[:VALIDATION].std(ddof=0)).to_numpy()
    windows = np.array([scaled[row - 4 : row + 1] for row in range(VALIDATION, ROWS)], np.float32)
    return np.square(model.scores(windows).reshape(windows.shape) - windows).mean(axis=(1, 2))


def flags_by_mark(night: Any, table: pd.DataFrame) -> dict[int, np.ndarray]:
    """Return the flags of a pump's test rows for each mark."""
    scores = scores_of_later_rows(night, table)
    flags = scores[TEST - VALIDATION :] > np.quantile(scores[: TEST - VALIDATION], 0.99)
    return {mark: flags[table["fault"][TEST:].to_numpy() == mark] for mark in (0, 1)}


@pytest.mark.parametrize(
    ("is_secure", "options"),
    [
        (True, {}),
        (False, {}),
        pytest.param(False, {"architecture": "hierarchy"}, marks=long),
        pytest.param(False, {"architecture": "async"}, marks=long),
        pytest.param(False, {"architecture": "gossip"}, marks=long),
    ],
    ids=str,
)
def test_sites_send_only_the_sums_of_their_seasons(sites_with: Any, is_secure: bool, options: dict) -> None:
    nights = sites_with(METERS, is_secure=is_secure)
    night = nights.run(FORECAST | options, {"min_count": 5}, deliver_if=None if options else "not-worse")
    mae = np.abs(errors_of_meters()).mean()
    assert _with_simulated_names(night.run.returned)["test_mae.seasonal"] == pytest.approx(mae, rel=1e-5)
    for text in (summary_of(night), (night.run.folder / "notes.json").read_text()):
        assert f"mae {mae:.3f}" in text
        assert "by repeating the last season (each client has chosen its length)" in text
    assert CaveatKind.WORSE_THAN_SEASONAL in kinds_of(night)
    assert night.view.held_back == "", "not-worse keeps the last value as its baseline"
    answers = answers_to_test(night)
    assert answers
    for answer in answers:
        if is_secure:
            assert set(answer) == {"part", "receipt"}
        else:
            assert {name: sums.shape for name, sums in answer["series"].items()} == {SEASONAL_TERM: (3, 1)}


@pytest.mark.parametrize("is_secure", [False, pytest.param(True, marks=long)])
def test_a_forecast_with_only_the_rmse_has_both_baselines(sites_with: Any, is_secure: bool) -> None:
    night = sites_with(METERS, is_secure=is_secure).run(FORECAST | {"scores": ["rmse"]})
    errors = [
        table["load"][row + step] - table["load"][row - 1]
        for table in METERS.values()
        for row in range(TEST, ROWS - 8)
        for step in range(9)
    ]
    summary = summary_of(night)
    assert f"mae {np.abs(errors).mean():.3f}" in summary
    assert "by always predicting the last value" in summary
    assert "by repeating the last season" in summary
    assert ".baseline" not in summary
    compared = read_run(night.run.folder).main
    assert "clients.test_rmse" in compared
    assert not [name for name in compared if "mae" in name]
    assert CaveatKind.WORSE_THAN_SEASONAL in kinds_of(night)


def test_min_count_replaces_rare_values_before_the_season_is_chosen(impose: Any) -> None:
    """Two rare spikes are 9 rows apart. They would choose that lag, and a third one would be an error."""
    usual = np.resize([0.0, 0, 0, 0, 1, 1, 1], ROWS)
    table = meter(7).assign(load=usual)
    table.loc[[4, 13, 433], "load"] = 1e6
    options = {"target": "load", "window": 12, "horizon": 9, "clients": 1}
    exposed = read(table, **options)
    assert exposed.seasonal_windows("train", 0).choose_lags().tolist() != [7]
    impose(min_count=5, least_rows=5)
    data = read(table, **options)
    assert data.seasonal_windows("train", 0).choose_lags().tolist() == [7]
    assert seasonal_scores([seasonal_terms(data, "test", 0)])["mae.seasonal"] == 0


@pytest.mark.parametrize("min_count", [1, 15])
def test_flags_are_counted_in_the_secure_sum(sites_with: Any, min_count: int) -> None:
    night = sites_with(PUMPS, is_secure=True).run(DETECTION, {"min_count": min_count})
    by_site = [flags_by_mark(night, table) for table in PUMPS.values()]
    left_out = 0
    for mark, group in enumerate(["normal", "marked"]):
        flags = [site[mark] for site in by_site]
        counted = [each for each in flags if not any(0 < n < min_count for n in (each.sum(), (~each).sum()))]
        left_out += len(flags) - len(counted)
        share = night.run.returned[f"clients.test_flagged.{group}"]
        expected = np.concatenate(counted).mean()
        if min_count > 1:
            expected = round(expected, 2 if sum(map(len, counted)) >= 100 + min_count else 1)
        assert share == pytest.approx(expected)
    auc = night.run.returned["clients.test_auc"]
    assert min_count == 1 or auc == round(auc, 5)
    assert bool(left_out) == (min_count > 1) == (CaveatKind.FLAGS_MAY_BE_MISSING in kinds_of(night))
    assert CaveatKind.MANY_FALSE_ALARMS in kinds_of(night)
    assert f"{night.run.returned['clients.test_flagged.normal']:.0%} of the normal test" in summary_of(night)
    assert [set(answer) for answer in answers_to_test(night)] == [{"part", "receipt"}] * 2
    receipts = [getattr(each, "args", each) for each in night.seen.sent]
    of_validation = [each for each in receipts if isinstance(each, dict) and each.get("part") == "validation"]
    assert of_validation
    assert not any("flags" in field.name for each in of_validation for field in each["receipt"].fields)


def test_each_calibrated_series_of_a_site_flags_at_its_own_threshold(sites_with: Any) -> None:
    machines = {"small": pump(2, drift=0), "large": pump(3, size=100)}
    both = pd.concat(table.assign(machine=name) for name, table in machines.items())
    nights = sites_with(dict.fromkeys(PUMPS, both), is_secure=True)
    night = nights.run({**DETECTION, "series": "machine", "calibrate": "series"}, {"min_count": 1})
    by_machine = [flags_by_mark(night, table.assign(machine=name)) for name, table in machines.items()]
    for mark, group in enumerate(["normal", "marked"]):
        share = np.mean([flags[mark] for flags in by_machine])
        assert night.run.returned[f"clients.test_flagged.{group}"] == pytest.approx(share)


@pytest.mark.parametrize("marked_rows", [4, 5])
def test_runs_with_and_without_marked_rows_in_the_threshold_differ_only_by_enough_of_them(
    sites_with: Any, marked_rows: int, capsys: Any, caplog: Any
) -> None:
    tables = {name: with_fault(table, range(360, 360 + marked_rows)) for name, table in PUMPS.items()}
    nights = sites_with(tables, is_secure=True)
    shares = []
    for options in ({OPTION: False}, {}):
        night = nights.run(DETECTION | options, {"min_count": 5}, deliver_if=None)
        shares.append({name: each for name, each in night.run.returned.items() if "flagged" in name})
        to_owner = [line for line in capsys.readouterr().err.splitlines() if "are too few" in line]
        assert bool(to_owner) == (not options and marked_rows < 5)
        assert all(line.startswith(floors.OWNER_WARNING) for line in to_owner)
        assert "are too few" not in repr(night.seen.sent)
        assert (CaveatKind.FLAGS_MAY_BE_TOO_FEW in kinds_of(night)) == (not options)
    assert "clients.test_flagged.marked" in shares[0]
    assert (shares[0] == shares[1]) == (marked_rows < 5)


@pytest.mark.parametrize("marks", [[], [0, 1, 0]], ids=["none", "too few"])
def test_a_site_without_marked_test_rows_leaves_the_auc_to_the_others(sites_with: Any, marks: list) -> None:
    south = pump(1).assign(fault=[0] * TEST + [None] * (ROWS - TEST - len(marks)) + marks)
    night = sites_with({**PUMPS, "south": south}, is_secure=True).run(DETECTION, {"min_count": 5})
    north = PUMPS["north"]
    scores = scores_of_later_rows(night, north)[TEST - VALIDATION :]
    is_fault = north["fault"][TEST:].to_numpy() == 1
    auc = (scores[is_fault, None] > scores[~is_fault]).mean()
    assert night.run.returned["clients.test_auc"] == pytest.approx(auc, abs=0.005)
    assert night.run.returned["clients.test_loss.count"] == 2
    fields = [answer["receipt"].fields for answer in answers_to_test(night)]
    assert fields[0] == fields[1], "the names of the terms tell nothing about a site's marks"


def test_no_count_of_flags_leaves_without_a_secure_sum(sites_with: Any) -> None:
    night = sites_with(PUMPS, is_secure=False).run(DETECTION)
    assert ["series" in answer for answer in answers_to_test(night)] == [False, False]
    assert "flagged" not in json.dumps(night.run.returned)
    assert "add secure-sum to 'updates'" in summary_of(night)


@pytest.mark.parametrize(
    ("tables", "options", "is_secure", "kind"),
    [
        (METERS, FORECAST, False, CaveatKind.SEASONAL_NOT_MEASURED),
        (PUMPS, DETECTION, True, CaveatKind.FLAGS_NOT_MEASURED),
    ],
    ids=["forecast", "detection"],
)
def test_a_site_without_the_terms_leaves_the_run_without_these_scores(
    sites_with: Any, monkeypatch: Any, tables: dict, options: dict, is_secure: bool, kind: CaveatKind
) -> None:
    measures = iter([LocalTester._series_terms, lambda *_: {}])
    monkeypatch.setattr(LocalTester, "_series_terms", lambda *arguments: next(measures)(*arguments))
    night = sites_with(tables, is_secure=is_secure).run(options)
    assert night.run.returned["clients.test_loss.count"] == 2
    assert not [name for name in night.run.returned if "seasonal" in name or "flagged" in name]
    assert kind in kinds_of(night)
    assert "since a site did not" in " ".join(summary_of(night).split())


def test_a_hub_hides_shares_that_tell_a_small_total_or_one_site(impose: Any) -> None:
    def shares_of(normal: list[int], marked: list[int]) -> dict[str, float]:
        terms = {"flags.nominal": [1.5, 0.5], "flags.normal": normal, "flags.marked": marked}
        return flagged_shares({name: np.array(counts, float) for name, counts in terms.items()})

    impose(is_hub=True, least_total=5)
    nominal = {"flagged.nominal": 0.25}
    assert shares_of([45, 5], [4, 6]) == {**nominal, "flagged.normal": 0.1}
    assert shares_of([45, 5], [0, 4]) == nominal
    shares = shares_of([45, 5], [0, 5])
    assert guarded_scores(shares, "test", "abc", is_complete=True) == {**shares, "flagged.marked": 1}
    assert guarded_scores(shares, "test", "ab", is_complete=False) == nominal


@pytest.mark.parametrize("samples", [20, 37, 99, 104, 157, 1003, 1250])
@pytest.mark.parametrize("marked", [[0, 0], [5, 5]], ids=["left out by a site", "shown"])
def test_a_share_at_a_hub_fits_each_number_of_a_few_further_samples(
    impose: Any, samples: int, marked: list[int]
) -> None:
    def share_of(flagged: int, total: int) -> float:
        terms = {
            "flags.nominal": [0.99, 0.01],
            "flags.normal": [total - flagged, flagged],
            "flags.marked": marked,
        }
        return flagged_shares({name: np.array(each, float) for name, each in terms.items()})["flagged.normal"]

    assert share_of(5, samples) == 5 / samples
    impose(is_hub=True, least_total=5)
    shares = {flagged: share_of(flagged, samples) for flagged in range(5, samples - 4)}
    step = 0.1 if samples < 105 else 0.01
    assert all(0 < share < 1 and abs(share - n / samples) < step for n, share in shares.items())
    assert (share_of(0, samples), share_of(samples, samples)) == (0, 1)
    assert shares[5] == pytest.approx(5 / samples, rel=1 / 3)
    for other in range(samples - 4, samples + 5):
        for share in set(shares.values()):
            digits = len(str(share)) - len("0.")
            nearest = round(share * other)
            assert round(nearest / other, digits) == share


@pytest.mark.parametrize(("normal", "marked"), [(151, 6), (20, 5), (1000, 50)])
def test_an_auc_at_a_hub_fits_each_number_of_a_few_further_samples(
    impose: Any, normal: int, marked: int
) -> None:
    total = {"flags.nominal": np.array([0.99, 0.01]), "tally.pairs": np.diag([normal, marked])}
    exact = {"auc": 1 - 37 / (2 * normal * marked)}
    assert with_rounded_auc(exact, total) == exact
    impose(is_hub=True, least_total=5)
    assert with_rounded_auc(exact, {"tally.pairs": total["tally.pairs"]}) == exact  # a classifier's
    shown = with_rounded_auc(exact, total)["auc"]
    assert shown == pytest.approx(exact["auc"], abs=3 / (normal * marked))
    digits = len(str(shown)) - len("0.")
    for other in range(normal, normal + 5):
        halves = 2 * other * marked
        assert shown in {round(each / halves, digits) for each in range(halves)}


@pytest.mark.parametrize("sums", [np.ones(3), np.ones((2, 1)), -np.ones((3, 1)), np.full((3, 1), np.nan), []])
def test_malformed_sums_are_rejected(sums: Any) -> None:
    with pytest.raises(ValueError, match="no valid sums"):
        checked_seasonal_terms({SEASONAL_TERM: sums})


@pytest.mark.parametrize(
    ("is_secure", "normal_rows", "rules"), [(True, 0, {}), (False, 3, {"min_count": 5})], ids=["all", "most"]
)
def test_a_site_whose_test_rows_are_marked_only_misses_the_comparison(
    sites_with: Any, is_secure: bool, normal_rows: int, rules: dict
) -> None:
    faulty = pump(1).assign(fault=(np.arange(ROWS) >= TEST + normal_rows).astype(int))
    nights = sites_with({"north": pump(0), "south": faulty}, is_secure=is_secure)
    nights.run(DETECTION, rules)
    night = nights.run({**DETECTION, "rounds": 2}, rules)
    assert night.run.returned["clients.test_loss.count"] == 2
    assert night.run.returned["comparison"]["samples"] == ROWS - TEST - 30
    assert (night.view.held_back, night.run.warnings) == ("", [])


@long
def test_a_model_is_held_back_if_no_site_has_a_normal_test_row(sites_with: Any) -> None:
    marks = (np.arange(ROWS) >= TEST).astype(int)
    nights = sites_with({name: table.assign(fault=marks) for name, table in PUMPS.items()}, is_secure=True)
    nights.run(DETECTION)
    night = nights.run(DETECTION)
    assert night.run.returned["clients.test_loss.count"] == 2
    assert "cannot be compared with the model in use" in night.view.held_back
