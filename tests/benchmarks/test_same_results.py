"""The script that compares the results of two versions: it repeats its records, and notices any change."""

from __future__ import annotations

import importlib
import json
import math
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.numpy import save_file

from roleml.experiments.short_form.choices.options import STUDY, TRAINING
from roleml.library.algorithms import FedProx
from roleml.library.algorithms.registry import ALGORITHMS

FOLDER = Path(__file__).resolve().parents[2] / "benchmarks/refactoring"


@pytest.fixture(autouse=True)
def _importable(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.syspath_prepend(FOLDER)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def same_results() -> Any:
    return importlib.import_module("same_results")


@pytest.fixture
def recording() -> Any:
    return importlib.import_module("recording")


@pytest.fixture
def records() -> Any:
    return importlib.import_module("records")


@pytest.fixture
def accepted_differences() -> Any:
    return importlib.import_module("accepted_differences")


@pytest.mark.long
def test_two_records_are_equal_until_a_default_changes(
    same_results: Any, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def record(file: str) -> None:
        assert same_results.main(["record", file, "--only", "algorithm/fed[np]*"]) == 0

    record("build/first.json")
    record("second.json")
    assert same_results.main(["compare", "build/first.json", "second.json"]) == 0
    assert capsys.readouterr().out.endswith("0 of 2 runs differ\n")

    monkeypatch.setattr(FedProx.__init__, "__defaults__", (0.011,))
    record("changed.json")
    capsys.readouterr()
    assert same_results.main(["compare", "second.json", "changed.json"]) == 1
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "algorithm/fedprox"
    assert lines[1].startswith("  model.safetensors/")
    assert lines[-1] == "1 of 2 runs differ"


@pytest.mark.parametrize("name", ["model.npz", "own-models.npz", "model.safetensors"])
def test_the_last_bit_of_a_stored_weight_is_noticed(recording: Any, tmp_path: Path, name: str) -> None:
    def store_and_read(weights: np.ndarray) -> dict[str, str]:
        if name.endswith(".npz"):
            np.savez(tmp_path / name, weights=weights)
        else:
            save_file({"weights": weights}, tmp_path / name)
        return recording.read_stored_models(tmp_path)

    weights = np.ones(1000, np.float32)
    first = store_and_read(weights)
    assert store_and_read(weights) == first
    weights[500] = np.nextafter(weights[500], np.float32(2))
    assert store_and_read(weights) != first


def test_a_run_without_a_stored_model_is_an_error(recording: Any, tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="has stored no model"):
        recording.read_stored_models(tmp_path)


def test_the_last_bit_of_a_metric_and_missing_values_and_runs_are_noticed(records: Any) -> None:
    def stored(**runs: Any) -> Any:
        record = {name: records.flatten(metrics, "rounds") for name, metrics in runs.items()}
        return json.loads(json.dumps(record))

    before = stored(same=[{"auc": math.nan}], changed=[{"loss": 1.0, "f1": 0.5}], removed=[])
    after = stored(same=[{"auc": math.nan}], changed=[{"loss": math.nextafter(1.0, 2.0)}], added=[])
    assert records.find_differences(before, after) == {
        "changed": {"rounds/0/loss": "1.0 -> 1.0000000000000002", "rounds/0/f1": "0.5 -> absent"},
        "removed": {"run": "only the first record has it"},
        "added": {"run": "only the second record has it"},
    }


def test_the_checkout_in_pythonpath_is_recorded_instead_of_the_current_one(tmp_path: Path) -> None:
    for package in ("roleml", "benchmarks"):
        (tmp_path / f"{package}.py").write_text(f"raise SystemExit('the other {package}')")
    done = subprocess.run(
        [sys.executable, FOLDER / "same_results.py", "record", tmp_path / "record.json", "--only", "trees/*"],
        cwd=FOLDER.parents[1],
        env={**os.environ, "PYTHONPATH": str(tmp_path)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert [line for line in done.stderr.splitlines() if "the other" in line] == ["the other roleml"]


def test_all_differences_are_listed_on_request(same_results: Any, capsys: pytest.CaptureFixture[str]) -> None:
    for file in ("before", "after"):
        Path(file).write_text(json.dumps({"run": dict.fromkeys("abcdefg", file)}))
    for options, count in (([], 5), (["--all"], 7)):
        assert same_results.main(["compare", "before", "after", *options]) == 1
        assert capsys.readouterr().out.count("before -> after") == count


def test_a_pattern_that_matches_no_run_is_refused(same_results: Any) -> None:
    with pytest.raises(SystemExit, match=r"no run matches 'forest/\*'; the runs are .*trees/bagging"):
        same_results.main(["record", "record.json", "--only", "forest/*"])
    assert not Path("record.json").exists()


def test_each_run_has_a_seed_and_known_options_and_each_algorithm_has_a_run() -> None:
    runs = importlib.import_module("recorded_runs").list_runs()
    for name, options in runs.items():
        if name.startswith("application/"):
            assert "seed" in options["experiment"], name
            continue
        form = TRAINING if "model" in options else STUDY
        assert "seed" in options, name
        assert options.keys() <= form.fields.keys(), name
    assert {options.get("algorithm") for options in runs.values()} >= set(ALGORITHMS)


def test_a_run_that_raises_is_a_difference_even_in_both_records_unless_its_refusal_is_expected(
    recording: Any, records: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: Any, **__: Any) -> None:
        raise ValueError("no statistics today")

    name = "statistics/plain"
    patterns = [name, "application/services"]
    working = recording.record_runs(patterns, {})
    monkeypatch.setattr("roleml.federated.statistics", refuse)
    monkeypatch.setitem(recording.REFUSALS, name, "another message")
    failing = recording.record_runs(patterns, {})
    assert records.find_differences(working, failing) == {
        name: {"run": "it fails in the second record, with ValueError: no statistics today"}
    }
    assert records.find_differences(failing, working) == {
        name: {"error": "ValueError: no statistics today -> absent"}
    }
    assert "fails in both records" in records.find_differences(failing, failing)[name]["run"]

    monkeypatch.setitem(recording.REFUSALS, name, "no statistics")
    refused = recording.record_runs(patterns, {})
    assert records.find_differences(refused, refused) == {}
    assert records.find_differences(refused, working) == {name: {"refusal": "no statistics -> absent"}}


def test_a_resumed_run_begins_after_its_checkpoint(recording: Any) -> None:
    assert recording.record_runs(["resumed/top-k"], {})["resumed/top-k"]["rounds/0/round"] == "2"


class TestAcceptedDifferences:
    @pytest.fixture
    def report(self, accepted_differences: Any) -> Any:
        def report(paths: dict[str, list[str]], runs: list[str], values: list[str]) -> list[str]:
            differences = {run: dict.fromkeys(each, "1 -> 2") for run, each in paths.items()}
            entry = accepted_differences.Accepted(runs, values, "a test")
            return accepted_differences.report_unaccepted(differences, ["a", "b"], [entry])

        return report

    def test_an_entry_accepts_only_its_values_of_its_runs(self, report: Any) -> None:
        lines = report({"a": ["result/r2", "result/loss"], "b": ["result/r2"]}, ["a"], ["*/r2"])
        assert lines == ["a", "  result/loss: 1 -> 2", "b", "  result/r2: 1 -> 2"]

    def test_each_pattern_must_match_in_each_compared_run(self, report: Any) -> None:
        lines = report({"a": ["r2", "loss"], "b": ["r2"]}, ["a", "b", "not compared"], ["r2", "loss"])
        assert lines == ["'loss' accepts no difference of b; remove it from ACCEPTED"]

    @pytest.mark.parametrize("path", ["error", "refusal"])
    def test_a_failure_needs_its_full_name(self, report: Any, path: str) -> None:
        assert report({"a": [path, "loss"]}, ["a"], ["*"]) == ["a", f"  {path}: 1 -> 2"]
        assert report({"a": [path, "loss"]}, ["a"], ["*", path]) == []

    def test_a_run_that_cannot_be_compared_is_never_accepted(self, report: Any) -> None:
        assert "  run: 1 -> 2" in report({"a": ["run"]}, ["a"], ["run"])

    def test_an_entry_needs_values_and_existing_runs_and_an_existing_test(
        self, accepted_differences: Any, request: pytest.FixtureRequest
    ) -> None:
        def check(*fields: Any) -> list[str]:
            return accepted_differences.report_invalid_entries(
                [accepted_differences.Accepted(*fields)], ["a"]
            )

        test = request.node.nodeid
        scope = test.rpartition("::")[0]
        assert check(["a"], ["*"], test) == []
        assert check(["b"], ["*"], test) == ["there is no run b"]
        assert check(["a"], [], test) == [f"the entry with {test} needs both runs and values"]
        for wrong in ("", "tests/test_gone.py::test_it", f"{test}_too", scope, f"{scope}::report"):
            assert check(["a"], ["*"], wrong) == [f"there is no test {wrong}"]
