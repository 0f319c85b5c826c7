"""A sweep that the last release has begun gets further seeds, with the defaults with which it began."""

from __future__ import annotations

import numpy as np
import pytest

from tests.hub.world import write
from tests.programs import run_program
from tests.released.releases import LAST_RELEASE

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

    assert sweep("1", LAST_RELEASE) == sweep("2", None)
    assert "calibrate" not in (tmp_path / "swept/seed=1/config.yaml").read_text()
