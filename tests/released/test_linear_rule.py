"""A logistic regression that a released version has begun continues with the mean of complete fits."""

from __future__ import annotations

import shutil

import pytest

from tests.programs import run_program

pytestmark = [pytest.mark.one_try("code"), pytest.mark.extra]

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
