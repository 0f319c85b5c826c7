"""The example `simulation`, with fewer clients."""

from __future__ import annotations

import dataclasses
import re
import sys
import threading
from pathlib import Path

import pytest

from roleml.shared.yaml_files import load_yaml
from roleml.simulation import Experiment, run
from roleml.simulation.simulated_devices.device import check_devices

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "simulation"


@pytest.fixture
def experiment(monkeypatch: pytest.MonkeyPatch) -> Experiment:
    """Return the example with two rounds and a tenth of 100 clients."""
    monkeypatch.setattr(sys, "path", list(sys.path))
    whole = Experiment.load(EXAMPLE / "config.yaml")
    config = {**whole.config, "profiles": [{"name": "server"}, {"name": "client", "count": 100}]}
    fewer = dataclasses.replace(whole, config=config)
    return fewer.changed(commands=["start --num_rounds 2 --select_ratio 0.1"]).quieter()


def test_the_example_has_500_clients() -> None:
    assert Experiment.load(EXAMPLE / "config.yaml").actor_names == [
        "server",
        *(f"client{number}" for number in range(1, 501)),
    ]


def test_a_tenth_of_100_clients_trains_without_a_thread_for_each(experiment: Experiment) -> None:
    """All actors share one pool, which has a thread for each running handler."""
    started: list[str] = []

    class Counting(threading.Thread):
        def start(self) -> None:
            super().start()
            started.append(self.name)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(threading, "Thread", Counting)
        outcome = run(experiment)
    assert (outcome.actors, outcome.roles) == (102, 104)
    assert outcome.result["rounds"] == 2
    assert outcome.result["accuracy"] > 0.1
    own = [name for name in started if not re.fullmatch(r"roleml-(\d+|deployment_\d+)", name)]
    assert started
    assert len(own) < 10, own


def test_slow_devices_do_not_change_the_trained_model(experiment: Experiment) -> None:
    devices = {"client.*": {"seconds": {"train2": [0.0, 0.1]}, "up_mbps": [10, 50], "jitter_ms": 10}}
    assert run(experiment.changed(devices=devices)).result == run(experiment).result


def test_the_devices_of_the_example_are_valid() -> None:
    check_devices(load_yaml(EXAMPLE / "devices.yaml"))
