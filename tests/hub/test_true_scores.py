"""Sites keep related rows in one split, and never test a continued model on rows that it has trained on."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.hub.at_user import packing
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.schema_study import study_guesses, study_options
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.library import floors
from roleml.library.caveats import CaveatKind
from roleml.library.data.data import read
from roleml.library.data.divided_data import Data
from roleml.library.recorder.logs import read_logs
from roleml.runs.notes import RunNotes
from roleml.runs.run import Run
from roleml.runs.statistics.result import Statistics
from tests.hub.open_sites import OpenSites
from tests.hub.sites import NAMES, SUM, Seen, Sites, network_run, schema, trees

pytestmark = pytest.mark.slow


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Sites:
    monkeypatch.setenv(floors.SUBMITTED, "1")
    return Sites(tmp_path, monkeypatch, *NAMES)


@pytest.fixture
def used_rows(monkeypatch: pytest.MonkeyPatch) -> dict[tuple[str, str], set[int]]:
    """The rows that the roles have last asked for, by site and split."""
    used = {}
    indices = Data.indices

    def record(data: Data, part: str = "train", client: Any = None) -> Any:
        found = indices(data, part, client)
        used[Path(data.name).stem, part] = set(found.tolist())
        return found

    monkeypatch.setattr(Data, "indices", record)
    return used


def write_tables(sites: Sites, count: int, **columns: Any) -> None:
    for seed, name in enumerate(sites.names):
        ages = np.random.default_rng(seed).uniform(20, 90, count).round(3)
        rows = pd.DataFrame({**columns, "age": ages, "readmitted": np.where(ages > 55, "yes", "no")})
        rows.to_csv(sites.folder / f"{name}.csv", index=False)


def finished(seen: Seen) -> Seen:
    assert (seen.error, seen.reasons) == ("", [])
    return seen


def log_of(seen: Seen) -> str:
    return " ".join(line.text for line in read_logs(seen.folder / "logs.jsonl"))


@pytest.mark.parametrize("study", [network_run(), trees()], ids=["network", "trees"])
@pytest.mark.parametrize("rules", [{}, SAFE_RULES], ids=["without rules", "invited"])
def test_each_site_keeps_a_patient_in_one_split(study: Any, rules: Any, sites: Sites, used_rows: Any) -> None:
    write_tables(sites, 400, patient_id=np.arange(400) % 50)
    seen = finished(sites.run(study, rules))
    for name in NAMES:
        trained, tested = ({row % 50 for row in used_rows[name, part]} for part in ("train", "test"))
        assert len(tested) > 5
        assert trained.isdisjoint(tested)
    assert "'patient_id' is the 'group'" in log_of(seen)


def test_each_site_holds_out_its_last_windows(sites: Sites, used_rows: Any) -> None:
    readings = np.random.default_rng(0).normal(size=303)
    write_tables(sites, 300, **{f"lag{lag}": readings[lag : lag + 300] for lag in range(4)})
    lags = schema(**{f"lag{lag}": "number" for lag in range(4)})
    assert "the last ones are held out" in log_of(finished(sites.run(network_run(schema=lags), {})))
    assert all(used_rows[name, "test"] == set(range(240, 300)) for name in NAMES)


def test_the_study_before_a_training_leaves_out_groups_and_row_numbers(sites: Sites) -> None:
    write_tables(sites, 400, No=range(400), patient_id=np.arange(400) % 50)
    options = {**SUM, "model": "mlp", "target": "readmitted"}
    config = {"statistics": study_options(options, 5), "fleet": {}}
    for guesses, names in ((study_guesses(options), []), (None, ["No", "patient_id"])):
        seen = finished(sites.run(Draft(sites.folder / "a.yaml", config, guesses=guesses).submission(), {}))
        statistics = Statistics.of(Run.read(seen.folder).result, Path())
        assert statistics is not None
        assert {*statistics.study["columns"]} == {*names, "age", "readmitted"}


def has_caveat(seen: Seen) -> bool:
    return CaveatKind.MAY_TEST_ON_TRAINED_ROWS in [each.kind for each in RunNotes.read(seen.folder).caveats]


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("rules", [{}, SAFE_RULES], ids=["without rules", "invited"])
def test_no_row_that_has_trained_tests_while_the_files_grow(rules: Any, sites: Sites, used_rows: Any) -> None:
    trained: dict[str, set[int]] = {name: set() for name in NAMES}
    start = None
    for count in (300, 350, 400):
        write_tables(sites, count)
        seen = finished(sites.run(network_run(start_from=start), rules))
        for name in NAMES:
            assert trained[name].isdisjoint(used_rows[name, "test"])
            assert 0.15 < len(used_rows[name, "test"]) / count < 0.25
            trained[name] |= used_rows[name, "train"]
        assert not has_caveat(seen)
        start = str(seen.folder)

    (record,) = (sites.folder / "north").glob("known-rows/*/*.npz")
    with np.load(record) as stored:
        keys = stored["keys"]
    sent = repr(seen.sent)
    assert len(keys) == 400
    assert not any(str(key) in sent for key in keys.tolist())
    assert not list(seen.folder.rglob("known-rows*"))


def test_no_row_that_has_trained_tests_in_an_open_run_while_the_files_grow(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, used_rows: Any
) -> None:
    monkeypatch.setenv(floors.SUBMITTED, "1")
    sites = OpenSites(tmp_path, monkeypatch, keys=False)
    trained: dict[str, set[int]] = {name: set() for name in sites.names}
    start = None
    for count in (300, 400):
        write_tables(sites, count)
        used_rows.clear()
        _, seen = sites.run_open(network_run(start_from=start, updates=[], rounds=3, per_round=2))
        for name in sites.names:
            assert trained[name].isdisjoint(used_rows[name, "test"])
            assert 0.15 < len(used_rows[name, "test"]) / count < 0.25
            trained[name] |= used_rows.get((name, "train"), set())
        assert any(trained.values())
        assert not has_caveat(seen)
        start = str(seen.folder)


def as_of_1_5_0(folder: Path) -> str:
    """Remove the keys of a run's model that 1.5.0 did not store, and return its folder."""
    description = json.loads((folder / "predictor.json").read_bytes())
    del description["guesses"], description["lineage"]
    (folder / "predictor.json").write_text(json.dumps(description))
    return str(folder)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("rules", [SAFE_RULES, {}], ids=["invited", "without rules"])
def test_sites_keep_the_split_of_a_model_without_guesses(
    rules: Any, sites: Sites, used_rows: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_tables(sites, 400, patient_id=np.arange(400) % 50)
    sites.secret = "secret"  # the checksums of the data then prove the split
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(packing, "with_guesses", lambda config, _: config)
        start = as_of_1_5_0(finished(sites.run(network_run(), rules)).folder)
    expected = dict(used_rows)
    assert {row % 50 for row in expected["north", "train"]} >= {row % 50 for row in expected["north", "test"]}
    for _ in range(2):
        seen = finished(sites.run(network_run(start_from=start), rules))
        assert (used_rows, has_caveat(seen)) == (expected, False)
        start = str(seen.folder)


def test_sites_do_not_follow_the_guesses_of_a_simulation(sites: Sites, used_rows: Any) -> None:
    write_tables(sites, 400, patient_id=np.arange(400) % 50)
    folder = sites.folder / "simulated"
    options = {"clients": 2, "rounds": 1, "schema": schema(), "output": folder, "quiet": True}
    federated.train("mlp", sites.folder / "south.csv", updates="secure-sum", **options)
    description = json.loads((folder / "predictor.json").read_bytes())
    (folder / "predictor.json").write_text(json.dumps(description | {"guesses": []}))
    finished(sites.run(network_run(start_from=str(folder)), {}))
    trained, tested = ({row % 50 for row in used_rows["north", part]} for part in ("train", "test"))
    assert trained.isdisjoint(tested)


def test_a_run_that_changes_values_cannot_ask_whether_all_rows_are_known(sites: Sites) -> None:
    write_tables(sites, 300)
    first = str(finished(sites.run(network_run(), {})).folder)
    write_tables(sites, 350)
    assert has_caveat(finished(sites.run(network_run(start_from=first, missing=[-1.5]), {})))
    assert not has_caveat(finished(sites.run(network_run(start_from=first), {})))


def test_a_submitter_cannot_name_the_record_of_a_site(sites: Sites) -> None:
    write_tables(sites, 300)
    with pytest.raises(ValueError, match="a site divides its own data"):
        read(sites.folder / "north.csv", earlier_splits="known-rows.npz")
