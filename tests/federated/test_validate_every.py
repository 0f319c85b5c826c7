"""The option `validate_every`. The oracle is the same run with a measurement in each round."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.library.recorder.entries import RECORD, read_record

X = np.random.default_rng(0).normal(size=(240, 4)).astype(np.float32)
DATA = X, (X[:, 0] > 0).astype(int)


def train(**options: Any) -> Any:
    defaults = {"clients": 4, "rounds": 5, "metric": "loss", "quiet": True}
    return federated.train("mlp", DATA, **defaults | options)


def curve(run: Any, name: str = "val_loss") -> dict[Any, Any]:
    entries = read_record(Path(run.folder) / RECORD)
    return {entry.step: entry.values[name] for entry in entries if name in entry.values}


@pytest.mark.parametrize("architecture", ["server", "hierarchy", "gossip", "local", "pooled"])
@pytest.mark.parametrize("prefix", ["", "clients."])
@pytest.mark.each_value
def test_only_the_multiples_and_the_last_round_are_measured(architecture: str, prefix: str) -> None:
    options = {"architecture": architecture, "metric": f"{prefix}loss"}
    name = f"{prefix}val_loss"
    each_round = curve(train(**options), name)
    run = train(validate_every=2, **options)
    assert curve(run, name) == {step: each_round[step] for step in (2, 4, 5)}
    assert run.result[name] == min(curve(run, name).values())


def test_an_asynchronous_run_measures_the_same_rounds() -> None:
    assert list(curve(train(architecture="async", validate_every=2))) == [2, 4, 5]


def test_a_hierarchy_measures_the_first_merge_after_each_multiple() -> None:
    architecture = {"type": "hierarchy", "options": {"steps": 2}}
    assert list(curve(train(architecture=architecture, rounds=11, validate_every=3))) == [4, 6, 10, 11]


def test_patience_counts_measurements_also_after_a_resume() -> None:
    # the loss falls, so with this mode the first measurement stays the best
    options = {"metric_mode": "max", "patience": 3, "validate_every": 2}
    whole = train(rounds=30, **options)
    assert list(curve(whole)) == [2, 4, 6, 8]
    assert whole.result["round"] == 1
    train(rounds=4, checkpoint="saved", **options)
    resumed = train(rounds=30, checkpoint="saved", resume=True, **options)
    assert max(curve(resumed)) == 8
    assert resumed.result == whole.result


@pytest.mark.parametrize("architecture", ["server", "gossip"])
@pytest.mark.parametrize("metric", ["loss", "clients.loss"])
@pytest.mark.each_value
def test_a_run_that_ends_early_measures_its_last_round(architecture: str, metric: str) -> None:
    run = train(architecture=architecture, metric=metric, validate_every=3, max_seconds=1e-6)
    assert run.result == train(architecture=architecture, metric=metric, rounds=1).result
    assert list(curve(run)) == [1]


def test_the_baselines_choose_among_the_same_rounds() -> None:
    worst_of_last = train(rounds=3, validate_every=3, metric_mode="max", baselines=True)
    best_of_last = train(rounds=3, validate_every=3, baselines=True)
    assert worst_of_last.result["baselines"]["mean"] == best_of_last.result["baselines"]["mean"]


def test_a_run_without_measurements_refuses_the_option() -> None:
    with pytest.raises(ValueError, match="validate_every"):
        train(validate_every=2, metric=None, validation=0, test=0)
