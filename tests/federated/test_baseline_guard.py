"""A run says so if its model is clearly worse than a constant, or gets a table that is scaled twice."""

from __future__ import annotations

from typing import Any

import pytest
import torch
from torch import nn

from roleml import federated
from roleml.library.caveats import Caveat, CaveatKind
from roleml.runs.baseline_guard import caveats_against_totals
from roleml.runs.reading.reader import Reader
from roleml.runs.reading.scores import Scores

WORSE = Caveat(CaveatKind.WORSE_THAN_BASELINE)
X = torch.randn(200, 2, generator=torch.Generator().manual_seed(0))


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("y", [(X[:, 0] > 0).long(), X[:, 0]], ids=["classes", "numbers"])
def test_the_caveat_is_stored_and_logged_until_the_model_has_learnt(y: Any, caplog: Any) -> None:
    reverse = nn.Linear(2, 1, bias=False)
    reverse.weight.data = torch.tensor([[-1.0, 0.0]])
    options = {"clients": 2, "lr": 0.04, "quiet": True, "checkpoint": "state", "output": "run"}
    run = federated.train(reverse, (X, y), rounds=1, **options)
    assert list(Reader(run.folder).read().caveats) == [WORSE]
    assert str(WORSE) in caplog.text
    assert WORSE in federated.evaluate(run, (X + 0.01, y), quiet=True).caveats
    assert not federated.train(reverse, (X, y), rounds=25, resume=True, **options).caveats


@pytest.mark.parametrize(
    ("scores", "is_worse"),
    [
        ({"accuracy": 0.7, "confusion": [[630, 270], [30, 70]]}, True),
        ({"accuracy": 0.7, "confusion": [[630, 270], [30, 70]], "auc": 0.8}, False),
        ({"accuracy": 0.4, "confusion": [[2, 4], [2, 2]]}, False),
        ({"accuracy": 0.9, "confusion": [[900, 0], [100, 0]]}, False),
        ({"accuracy": 0.7, "confusion": [[700, 300], [0, 0]]}, False),
        ({"accuracy": 0.7, "confusion": [[630, 270], [None, 70]]}, False),
        ({"rmse": 3.0, "r2": -17.0}, True),
        ({"rmse": 3.0, "r2": -0.1}, False),
    ],
    ids=["worse", "weighted", "few", "equal", "one class", "hidden", "far off", "near the mean"],
)
def test_the_totals_of_sites_show_whether_a_model_is_clearly_worse(scores: Any, is_worse: bool) -> None:
    assert caveats_against_totals(Scores.of(scores)) == [WORSE] * is_worse


class Centred(nn.Linear):
    def __init__(self, mean: list[float]) -> None:
        super().__init__(2, 2)
        self.mean = torch.tensor(mean)

    def forward(self, x: Any) -> Any:
        return super().forward(x - self.mean)


@pytest.mark.parametrize(
    ("mean", "normalize", "labels"),
    [([60.0, 130.0], None, ["note", "warning"]), ([0.0, 0.0], None, ["note"]), ([60.0, 130.0], False, [])],
)
def test_a_run_says_that_a_table_is_standardised(mean: Any, normalize: Any, labels: list[str]) -> None:
    rows = [{"age": 60 + 9 * a, "pressure": 130 + 20 * b, "label": a > 0} for a, b in X.tolist()]
    run = federated.train(Centred(mean), rows, clients=1, rounds=1, normalize=normalize, quiet=True)
    notes = Reader(run.folder).read().notes
    assert sorted(label for label, text in notes.lines if "'normalize: false'" in text) == labels
