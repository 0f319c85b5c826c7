"""Simulations that train the models of several clients as one computation."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest
import torch

from roleml.core.builders.errors import ConfigError
from roleml.shared.executors import shared_pool
from roleml.shared.yaml_files import load_yaml
from roleml.simulation import Experiment, run
from tests.simulation.test_idle import CONFIG

HERE = Path(__file__).resolve().parent


@pytest.fixture
def experiment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Experiment:
    monkeypatch.setattr(sys, "path", list(sys.path))
    (tmp_path / "config.yaml").write_text(CONFIG)
    return Experiment(HERE / "config.yaml", load_yaml(tmp_path / "config.yaml")).quieter()


def weights(experiment: Experiment, batch: int, workers: int) -> Any:
    """Return the server's model after some rounds."""
    commands = ["start", "weights"]
    return run(experiment.changed(commands=commands, batch=batch, workers=workers)).result


@pytest.mark.parametrize(("workers", "algorithm"), [(1, "scaffold"), (2, "fedavg")])
@pytest.mark.usefixtures("warm_starts")
def test_the_server_gets_the_same_model_as_without_batching(
    experiment: Experiment, workers: int, algorithm: str
) -> None:
    experiment = experiment.changed(settings={"coordinator.algorithm": algorithm})
    expected = weights(experiment, 1, 1)
    torch.testing.assert_close(weights(experiment, 3, workers), expected, rtol=1e-5, atol=1e-5)
    assert shared_pool().batch == 1


def test_each_worker_says_once_that_models_must_be_trained_alone(
    experiment: Experiment, capfd: pytest.CaptureFixture[str]
) -> None:
    names = dict.fromkeys(("coordinator.model.class", "trainer.model.class"), "idle_clients.Alone")
    alone = experiment.changed(settings=names)
    torch.testing.assert_close(weights(alone, 3, 2), weights(alone, 1, 1), rtol=0, atol=0)
    said = capfd.readouterr().out.count("models with a Reading are trained one after the other")
    assert 1 <= said <= 2


def test_devices_with_a_speed_need_their_own_computations(experiment: Experiment) -> None:
    devices = {"client1": {"speed": 0.5}}
    assert experiment.changed(devices=devices).batch == 1
    with pytest.raises(ConfigError, match="remove 'batch', or use 'seconds' instead of 'speed'"):
        experiment.changed(devices=devices, batch=2)
