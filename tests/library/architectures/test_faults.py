"""Simulated devices that crash. tests/faults/test_architectures.py kills real processes."""

from __future__ import annotations

import pytest

from roleml import simulation
from tests.faults.test_architectures import PUSH, ROUNDS, experiment_in

pytestmark = pytest.mark.extra  # too slow for `make unit`


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(("name", "options"), [("async", {}), ("gossip", PUSH), ("hierarchy", {})])
def test_no_round_passes_while_all_clients_are_away(tmp_path, name, options):
    short = experiment_in(tmp_path, {"architecture": {"type": name, "options": options}}).short
    device = {"seconds": {"train2": 0.1}, "running": [[0, 0.25], [1, None]]}
    section = {"devices": {"client.*": device}, "actor": {"checkpoint": str(tmp_path / "saved")}}
    if options == PUSH:  # on a busy machine, the observer could record two rounds as one
        section["clock"] = "virtual"
    experiment = simulation.Experiment(tmp_path / "study.yaml", {**short, "experiment": section})
    outcome = simulation.run(experiment.quieter(), record=tmp_path / "run")
    assert [bool(row.get("participants")) for row in outcome.metrics if "bytes" in row] == [True] * ROUNDS
