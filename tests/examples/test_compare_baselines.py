"""The command that compares the methods of `examples/baselines`, and the method of its guide."""

from __future__ import annotations

import csv
import importlib
import statistics
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from PIL import Image

from examples.baselines import compare
from examples.baselines.networks import CNN
from roleml import federated
from roleml.library.algorithms import make_algorithm
from roleml.library.architectures import make_architecture
from tests.manual import DOCS, write_named_blocks

SMALL = ["--set", "data=digits", "--set", "clients=3", "--set", "per_round=2", "--set", "rounds=1"]


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield
    for file in (*compare.HERE.glob("*.py"), *tmp_path.glob("*.py")):
        sys.modules.pop(file.stem, None)


def test_the_table_has_the_test_scores_of_the_trial_that_wins_on_validation_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_named_blocks(tmp_path, DOCS / "methods/compare-a-method.md")
    done = []
    train = federated.train

    def watched(**options: Any) -> Any:
        done.append((options, train(**options)))
        return done[-1][1]

    monkeypatch.setattr(federated, "train", watched)
    own = "my_method.SelfDistillation:weight=0.1,1"
    assert compare.main(["--add", own, "--only", "local", "--seeds", "2", *SMALL]) == 0
    with Path("comparison/comparison.csv").open(encoding="utf-8") as file:
        table = {(row["method"], row["column"]): row for row in csv.DictReader(file)}
    assert ("local", "shared accuracy (%)") not in table
    assert len(table) == 7
    for name, (*trials, (options, second)) in {"SelfDistillation": done[:5], "local": done[5:]}.items():
        assert [each["seed"] for each, _ in trials] == [0] * 4
        chosen, first = max(trials, key=lambda trial: trial[1].result["clients.val_accuracy"])
        assert options == {**chosen, "seed": 1, "output": options["output"]}
        worst = [100 * run.result["clients.test_accuracy.worst"] for run in (first, second)]
        row = table[name, "worst client (%)"]
        assert float(row["mean"]) == pytest.approx(statistics.mean(worst))
        assert float(row["standard deviation"]) == pytest.approx(statistics.stdev(worst))
    weights = (64 + 1) * 64 + (64 + 1) * 10
    assert float(table["SelfDistillation", "total MB"]["mean"]) == pytest.approx(2 * 2 * 4 * weights / 1e6)
    assert "| local | lr " in Path("comparison/comparison.md").read_text(encoding="utf-8")
    with Image.open("comparison/comparison.png") as plot:
        assert plot.width > plot.height


def test_a_method_that_always_diverges_is_reported_as_failed(capsys: pytest.CaptureFixture[str]) -> None:
    assert compare.main(["--only", "FedAvg", "--lr", "1e30", "1e31", *SMALL]) == 1
    assert "| failed | failed |" in capsys.readouterr().out


def test_each_method_gets_four_different_trials_that_it_accepts() -> None:
    sys.path.append(str(compare.HERE))
    importlib.invalidate_caches()
    makers = {"algorithm": make_algorithm, "architecture": make_architecture}
    for method in compare.METHODS:
        trials = method.trials(0.1, 0.3)
        assert len(set(map(str, trials))) == 4
        for trial in trials:
            makers[method.kind](method.options(trial)[method.kind])
    for algorithm in compare.ATTACKS.values():
        make_algorithm(algorithm)


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["--add", "a.B:mu=1,2,3"], "write mu=A,B"),
        (["--set", "lr=0.1"], "chooses 'lr'"),
        (["--only", "attacks"], "add FedAvg"),
        (["--output", "."], "name a new folder"),
    ],
)
def test_wrong_arguments_are_rejected(arguments: list[str], reason: str, capsys: Any) -> None:
    with pytest.raises(SystemExit):
        compare.main(arguments)
    assert reason in capsys.readouterr().err


def test_the_network_for_cifar_gets_its_classes_from_the_data() -> None:
    images = np.random.default_rng(0).random((30, 3, 32, 32), dtype=np.float32)
    run = federated.train(CNN, (images, np.arange(30) % 3), clients=2, rounds=1, model_args={"hidden": 8})
    assert run.model(torch.zeros(1, 3, 32, 32)).shape == (1, 3)
