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


def test_a_rival_that_rejects_an_option_does_not_cost_the_other_rows(capsys: Any) -> None:
    secure = ["--set", "updates=secure-sum", "--set", "per_round=3"]
    assert compare.main(["--only", "FedAvg", "FedProto", "--seeds", "1", *SMALL, *secure]) == 1
    printed = capsys.readouterr()
    fedavg, fedproto = (line.split("|")[3:-1] for line in printed.out.splitlines()[2:])
    assert [bool(cell.strip()) for cell in fedavg] == [True, True, False, True]  # the worst client is hidden
    assert fedproto == [" failed "] * 4
    assert "'secure-sum' would not hide" in printed.err


def test_a_wrong_option_stops_the_comparison_before_it_writes_anything(capsys: Any) -> None:
    assert compare.main(["--set", "rouns=3", *SMALL]) == 2
    assert "did you mean 'rounds'" in capsys.readouterr().err
    assert not Path("comparison").exists()


def test_numbers_may_have_an_exponent() -> None:
    parsed = compare.parse(["--add", "fedprox:mu=1e-3,1e-2", "--set", "optimizer={options: {eps: 1e-8}}"])
    assert parsed.add == [compare.Method("fedprox", "fedprox", ("mu", [0.001, 0.01]))]
    assert parsed.set == [("optimizer", {"options": {"eps": 1e-8}})]


def test_an_added_selector_is_passed_as_the_architecture() -> None:
    method = compare.own_method("examples.baselines.power_of_choice.PowerOfChoice:candidates=2,3")
    options = method.options(method.trials(0.1, 0.3)[0])
    assert make_architecture(options["architecture"]).candidates == 2


def test_a_copy_of_a_rival_is_not_mistaken_for_the_rival(capsys: Any) -> None:
    assert compare.own_method("examples.baselines.moon.MOON").name == "examples.baselines.moon.MOON"
    for file, arguments in {
        "moon": ["--add", "moon.MOON"],
        "networks": ["--set", "model=networks.CNN"],
    }.items():
        Path(f"{file}.py").touch()
        with pytest.raises(SystemExit):
            compare.main(arguments)
        assert f"your {file}.py has the same name" in capsys.readouterr().err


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
        (["--set", "checkpoint=saved"], "cannot share one checkpoint"),
        (["--set", "epsilon=3"], "which differential privacy does not cover"),
        (["--set", "merger={type"], "not valid YAML"),
        (["--add", "moon.Sun"], "cannot import moon.Sun"),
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
