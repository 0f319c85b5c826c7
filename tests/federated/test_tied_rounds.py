"""With a rare outcome, all rounds have the same accuracy, and the loss chooses among them."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest
from sklearn.metrics import accuracy_score, log_loss

from roleml import federated

pytestmark = [pytest.mark.slow, pytest.mark.extra]


def patients(count, seed):
    random = np.random.default_rng(seed)
    rows = pd.DataFrame(random.normal(size=(count, 3)), columns=list("abc"))
    return rows.assign(ill=(rows["a"] + random.normal(0, 1.5, count) > 3.2).astype(int))


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_the_result_has_the_lowest_loss_of_the_most_accurate_rounds(model):
    patients(1200, 0).to_csv("known.csv", index=False)
    held_out = patients(400, 1)
    held_out.to_csv("held_out.csv", index=False)
    options = {"target": "ill", "validation": "held_out.csv", "clients": 2, "quiet": True}
    if model == "trees":
        options["model_args"] = {"max_depth": 1, "learning_rate": 0.05}
    ranks = []
    for rounds in (1, 2, 3):
        run = federated.train(model, "known.csv", rounds=rounds, metric="accuracy", **options)
        chances = np.array(run.predict_proba("held_out.csv"))[:, 1]
        ranks.append((accuracy_score(held_out["ill"], chances > 0.5), log_loss(held_out["ill"], chances)))
    accuracies, losses = zip(*ranks, strict=True)
    assert len(set(accuracies)) == 1
    assert losses[0] > losses[1] > losses[2]
    assert run.result["round"] == 2
