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

from roleml.experiments.short_form.options import STUDY, TRAINING
from roleml.library.algorithms import FedProx
from roleml.library.algorithms.registry import ALGORITHMS

FOLDER = Path(__file__).resolve().parents[2] / "benchmarks/refactoring"


@pytest.fixture
def same_results(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Any:
    monkeypatch.syspath_prepend(FOLDER)
    monkeypatch.chdir(tmp_path)
    return importlib.import_module("same_results")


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
def test_the_last_bit_of_a_stored_weight_is_noticed(same_results: Any, tmp_path: Path, name: str) -> None:
    def store_and_read(weights: np.ndarray) -> dict[str, str]:
        if name.endswith(".npz"):
            np.savez(tmp_path / name, weights=weights)
        else:
            save_file({"weights": weights}, tmp_path / name)
        return same_results.read_stored_models(tmp_path)

    weights = np.ones(1000, np.float32)
    first = store_and_read(weights)
    assert store_and_read(weights) == first
    weights[500] = np.nextafter(weights[500], np.float32(2))
    assert store_and_read(weights) != first


def test_a_run_without_a_stored_model_is_an_error(same_results: Any, tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="has stored no model"):
        same_results.read_stored_models(tmp_path)


def test_the_last_bit_of_a_metric_and_missing_values_and_runs_are_noticed(same_results: Any) -> None:
    def stored(**runs: Any) -> Any:
        record = {name: same_results.flatten(metrics, "rounds") for name, metrics in runs.items()}
        return json.loads(json.dumps(record))

    before = stored(same=[{"auc": math.nan}], changed=[{"loss": 1.0, "f1": 0.5}], removed=[])
    after = stored(same=[{"auc": math.nan}], changed=[{"loss": math.nextafter(1.0, 2.0)}], added=[])
    assert same_results.find_differences(before, after) == {
        "changed": ["rounds/0/loss: 1.0 -> 1.0000000000000002", "rounds/0/f1: 0.5 -> absent"],
        "removed": ["only the first record has this run"],
        "added": ["only the second record has this run"],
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
    assert done.stderr.endswith("the other roleml\n")


def test_a_pattern_that_matches_no_run_is_refused(same_results: Any) -> None:
    with pytest.raises(SystemExit, match=r"no run matches 'forest/\*'; the runs are .*trees/bagging"):
        same_results.main(["record", "record.json", "--only", "forest/*"])
    assert not Path("record.json").exists()


@pytest.mark.usefixtures("same_results")
def test_each_run_has_a_seed_and_known_options_and_each_algorithm_has_a_run() -> None:
    runs = importlib.import_module("recorded_runs").list_runs()
    for name, options in runs.items():
        form = TRAINING if "model" in options else STUDY
        assert "seed" in options, name
        assert options.keys() <= form.fields.keys(), name
    assert {options.get("algorithm") for options in runs.values()} >= set(ALGORITHMS)
