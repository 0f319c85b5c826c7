"""A linear model that a released version has begun continues by the rules of that version."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.programs import run_program

pytestmark = [pytest.mark.one_try("code"), pytest.mark.extra, pytest.mark.long]

PROGRAM = """
import sys

import numpy as np
from sklearn.linear_model import LogisticRegression

from roleml import federated

x = np.random.default_rng(0).normal(size=(90, 3))
options = {"clients": 3, "test": 0, "validation": 0, "checkpoint": "saved", "resume": True, "quiet": True}
for rounds in sys.argv[1:]:
    run = federated.train(LogisticRegression(), (x, x.argmax(axis=1)), rounds=int(rounds), **options)
print(run.model.coef_.tolist())
"""


@pytest.mark.parametrize("version", ["a1609ed9", "8cd27e4"])
def test_a_logistic_regression_continues_to_the_weights_of_the_version_that_began_it(
    package_of, tmp_path, version
):
    def weights(package, *rounds):
        code, output = run_program(tmp_path, "study", *rounds, PYTHONPATH=package_of(package))
        assert code == 0, output
        return output.splitlines()[-1]

    (tmp_path / "study.py").write_text(PROGRAM)
    whole = weights(version, "3")
    shutil.rmtree(tmp_path / "saved")
    weights(version, "1")
    assert weights(None, "2", "3") == whole


BEFORE_THE_SOLVER = """
import json
import sys

import numpy as np
from sklearn.linear_model import Lasso, LogisticRegression

from roleml import federated

rng = np.random.default_rng(1)
x = rng.normal(size=(600, 3))
labels = (x + rng.normal(size=x.shape)).argmax(axis=1)
results = []
for model, y in ((LogisticRegression(), labels), (Lasso(0.1), x.max(axis=1))):
    options = {"clients": 2, "resume": True, "quiet": True}
    name = type(model).__name__
    if sys.argv[1] == "whole":
        federated.train(model, (x, y), rounds=2, checkpoint=f"begun-{name}", **options)
    run = federated.train(model, (x, y), checkpoint=f"{sys.argv[1]}-{name}", **options)
    scores = [(row.get("val_accuracy"), row["val_loss"]) for row in run.metrics]
    results.append({"chosen": run.result["round"], "weights": run.model.coef_.tolist(), "scores": scores})
print("results:", json.dumps(results))
"""


def test_a_run_that_began_without_the_solver_keeps_its_rounds_and_its_choice(package_of, tmp_path):
    (tmp_path / "study.py").write_text(BEFORE_THE_SOLVER)
    results = []
    for version, checkpoint in (("2fab5f2", "whole"), (None, "begun")):
        code, output = run_program(tmp_path, "study", checkpoint, PYTHONPATH=package_of(version))
        assert code == 0, output
        results.append(json.loads(output.partition("results:")[2].splitlines()[0]))
    (whole, whole_lasso), (resumed, resumed_lasso) = results
    assert resumed_lasso == {**whole_lasso, "scores": whole_lasso["scores"][2:]}
    assert resumed["scores"] == whole["scores"][2:]
    # The validation still chooses the round, and the loss decides between equal accuracies.
    ranks = [(-accuracy, loss) for accuracy, loss in whole["scores"]]
    assert resumed["chosen"] == ranks.index(min(ranks)) < len(ranks) - 1
