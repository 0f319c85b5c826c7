"""The epsilon of a model that continues the model of an earlier run."""

from __future__ import annotations

import json
import math
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from torch import nn

from roleml import federated, runs
from roleml.cli.main import main

X = np.random.default_rng(0).normal(size=(80, 2)).astype(np.float32)


def train(output: str, model: Any = "mlp", **options: Any) -> Any:
    data = X, (X[:, 0] > 0).astype(int)
    return federated.train(model, data, clients=2, rounds=1, output=output, quiet=True, **options)


def described(run: Any) -> Any:
    return json.loads((run.folder / "run.json").read_text())


def test_the_epsilons_and_deltas_of_a_chain_add_up_also_if_its_first_run_is_deleted() -> None:
    first = train("a", epsilon=2, delta=1e-4)
    second = train("b", epsilon=1, start_from=first)
    shutil.rmtree("a")
    third = train("c", epsilon=0.5, start_from="b/model.npz")
    assert "model_epsilon" not in first.result
    assert [second.result["model_epsilon"], third.result["model_epsilon"]] == pytest.approx([3, 3.5])
    assert third.result["epsilon"] == pytest.approx(0.5)
    whole = {"epsilon": 3.5, "delta": 1.2e-4, "of": "clients", "runs": 3, "reason": ""}
    assert described(third)["details"]["privacy"] == pytest.approx(whole)
    for text in (str(third), Path("c/report.html").read_text()):
        assert "ith the 2 earlier runs, the model has spent epsilon 3.5 and delta 0.00012" in text


def test_the_noise_step_counts_under_its_dotted_name() -> None:
    noise = {"roleml.library.updates.noise.Noise": {"epsilon": 1, "delta": 1e-4}}
    updates = ["delta", {"clip": {"norm": 1}}, noise]
    second = train("b", updates=updates, start_from=train("a", updates=updates))
    assert second.result["model_epsilon"] == pytest.approx(2)
    assert described(second)["details"]["privacy"]["delta"] == pytest.approx(2e-4)


def test_a_run_without_noise_anywhere_in_the_chain_leaves_no_guarantee() -> None:
    plain = train("plain", start_from=train("a", epsilon=2))
    last = train("c", epsilon=1, start_from=train("b", epsilon=1, start_from=plain))
    assert "model_epsilon" not in plain.result
    assert (last.result["model_epsilon"], described(last)["details"]["privacy"]["epsilon"]) == (
        math.inf,
        None,
    )
    for text in (str(last), Path("c/report.html").read_text()):
        assert "has no DP guarantee, since the earlier run plain did not use DP" in text


@pytest.mark.parametrize("file", ["model.npz", "a/other.npz"])
def test_a_file_of_weights_has_no_guarantee(file: str) -> None:
    shutil.copy(train("a", epsilon=2).folder / "model.npz", file)
    run = train("b", epsilon=1, start_from=file)
    assert (run.result["model_epsilon"], "no earlier run records" in str(run)) == (math.inf, True)


def test_only_runs_that_protect_the_same_unit_add_up() -> None:
    module = nn.Linear(2, 2)
    first = train("a", module, epsilon=2, of="records", batch_size=80)
    same = train("b", module, epsilon=1, of="records", batch_size=80, start_from=first)
    assert same.result["model_epsilon"] == pytest.approx(3)
    assert "the earlier run a protected records, not clients" in str(
        train("c", module, epsilon=1, start_from=first)
    )


def test_a_chain_of_an_earlier_version_is_followed_through_its_folders() -> None:
    second = train("b", epsilon=1, start_from=train("a", epsilon=2))
    earlier = described(second)
    del earlier["details"]["privacy"], earlier["result"]["model_epsilon"]
    Path("b/run.json").write_text(json.dumps(earlier))
    assert train("c", epsilon=1, start_from="b").result["model_epsilon"] == pytest.approx(4)
    train("a", epsilon=0.1)  # another run takes the folder
    assert train("d", epsilon=1, start_from="b").result["model_epsilon"] == math.inf


def test_a_comparison_has_the_epsilon_of_each_run_and_of_its_model(
    capsys: pytest.CaptureFixture[str],
) -> None:
    train("b", epsilon=1, start_from=train("a", epsilon=2))
    train("c", epsilon=0.5, start_from=train("plain"))
    rows = runs.compare("b", "c").rows()
    costs = sorted((row["final epsilon"], row["model_epsilon"]) for row in rows)
    assert costs == [pytest.approx((0.5, math.inf)), pytest.approx((1, 3))]
    assert main(["compare", "b", "c", "-m", "model_epsilon"]) == 0
    assert {"3.000", "inf"} <= set(capsys.readouterr().out.split())
