"""A sweep that 1.5.0 has begun gets further seeds, with the defaults with which it began."""

from __future__ import annotations

import numpy as np
import pytest

from roleml import federated
from tests.hub.world import write
from tests.programs import run_program
from tests.released.releases import RELEASE_1_5_0

DETECTOR = {"data": "log.csv", "target": False, "window": 4, "series": "machine", "time_column": "time"}


@pytest.mark.long
@pytest.mark.extra
@pytest.mark.parametrize(
    "options", [{"data": "digits", "clients": 2, "epsilon": 8}, DETECTOR | {"clients": 1}]
)
def test_it_keeps_its_complete_runs(tmp_path, package_of, options):
    heat = np.random.default_rng(0).random(600)
    rows = "".join(f"{row % 300},{'xy'[row // 300]},{heat[row]}\n" for row in range(600))
    (tmp_path / "log.csv").write_text("time,machine,heat\n" + rows)
    write(tmp_path / "run.yaml", {"federated": {"model": "mlp", "rounds": 1, **options}})

    def sweep(seeds, version):
        words = ("roleml", "sweep", "run.yaml", "--seeds", seeds, "-o", "swept")
        code, said = run_program(tmp_path, *words, PYTHONPATH=package_of(version))
        assert code == 0, said
        return (tmp_path / "swept/seed=0/outcome.json").read_bytes()

    assert sweep("1", RELEASE_1_5_0) == sweep("2", None)
    assert "calibrate" not in (tmp_path / "swept/seed=1/config.yaml").read_text()


@pytest.mark.long
@pytest.mark.extra
@pytest.mark.parametrize(
    "model",
    [
        {"model": "mlp"},
        {"model": "trees"},
        {"model": "sklearn.linear_model.LogisticRegression", "model_args": {"class_weight": "balanced"}},
    ],
    ids=["mlp", "trees", "balanced"],
)
def test_it_keeps_its_class_order_its_weights_and_its_outliers(tmp_path, package_of, model):
    heat = [65535, *np.random.default_rng(0).random(299)]
    rows = "".join(f"{value},{'well' if row % 5 else 'ill'}\n" for row, value in enumerate(heat))
    (tmp_path / "rows.csv").write_text("heat,state\n" + rows)
    write(tmp_path / "run.yaml", {"federated": {"data": "rows.csv", "clients": 2, "rounds": 1, **model}})
    for seeds, version in (("1", RELEASE_1_5_0), ("2", None)):
        words = ("roleml", "sweep", "run.yaml", "--seeds", seeds, "-o", "swept")
        code, said = run_program(tmp_path, *words, PYTHONPATH=package_of(version))
        assert code == 0, said
    assert federated.load(tmp_path / "swept/seed=1").classes == ["ill", "well"]
    assert "class_weights" not in (tmp_path / "swept/seed=1/config.yaml").read_text()
