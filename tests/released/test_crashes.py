"""Seeded runs of the library's architectures with simulated crashes, compared with the last release."""

from __future__ import annotations

import pytest

from tests.programs import run_program
from tests.released.releases import LAST_RELEASE

STUDY = """
import json
import sys
from pathlib import Path

from roleml.simulation import Experiment, run

if __name__ == "__main__":
    training = {"data": "digits", "model": "mlp", "clients": 4, "rounds": 3, "architecture": sys.argv[1]}
    devices = {"client.*": {"mean_running_s": 3, "mean_crashed_s": 1, "latency_ms": [100, 500]}}
    section = {"clock": "virtual", "seed": 1, "actor": {"checkpoint": "$run/saved"}, "devices": devices}
    Path("app.yaml").write_text(json.dumps({"federated": training, "experiment": section}))
    outcome = run(Experiment.load("app.yaml").quieter(), record=Path(sys.argv[2]))
    print(outcome.seconds, [row["val_loss"] for row in outcome.metrics if "val_loss" in row])
"""


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("architecture", ["server", "async", "gossip"])
def test_a_seed_gives_the_same_time_and_losses(tmp_path, package_of, architecture):
    (tmp_path / "study.py").write_text(STUDY)

    def results(version, record):
        code, text = run_program(tmp_path, "study", architecture, record, PYTHONPATH=package_of(version))
        assert code == 0, text
        return text.splitlines()[-1]

    released = results(LAST_RELEASE, "released")
    assert not released.endswith("[]")
    assert results(None, "current") == released
