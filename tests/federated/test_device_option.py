"""The option `device` on a machine without a GPU, and the turns of a user's `fit`."""

from __future__ import annotations

import os
import threading
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch
from sklearn.linear_model import SGDClassifier
from torch import nn

from roleml import federated
from roleml.core.actor import rng_state
from roleml.library.models.turns import accelerator_turn, on_device
from roleml.shared.executors import waiting
from roleml.simulation.worker_processes import auto
from tests.actors import DEADLINE_S

X = np.random.default_rng(0).normal(size=(120, 4)).astype(np.float32)
Y = (X[:, 0] > X[:, 1]).astype(int)


@pytest.fixture(autouse=True)
def _many_cores(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)


def test_a_device_object_trains_and_loads() -> None:
    run = federated.train(nn.Linear, (X, Y), device=torch.device("cpu"), clients=2, rounds=1)
    loaded = federated.load(run.folder, nn.Linear, device=torch.device("cpu"))
    np.testing.assert_array_equal(loaded.predict_proba(X), run.predict_proba(X))
    with pytest.raises(ValueError, match="'fast' is not a torch device"):
        federated.train(nn.Linear, (X, Y), device="fast")


def test_a_stored_model_without_a_device_refuses_one() -> None:
    run = federated.train("mlp", (X, Y), clients=2, rounds=1)
    with pytest.raises(ValueError, match="'device' has no effect"):
        federated.load(run.folder, device="cuda")


def test_all_clients_can_use_one_scaler_and_the_summary_suggests_workers(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    scaler = torch.amp.GradScaler("cpu")

    def fit(model: Any, batches: Any, optimizer: Any) -> None:
        for x, y in batches:
            optimizer.zero_grad()
            scaler.scale(nn.functional.cross_entropy(model(x), y)).backward()
            scaler.step(optimizer)
            time.sleep(0.02)  # another client's `update` would erase this step
            scaler.update()

    monkeypatch.setattr(auto, "LONG_RUN_S", 0)
    monkeypatch.setattr(auto, "useful_workers", lambda _: 1000)
    run = federated.train(nn.Linear, (X, Y), fit=fit, clients=4, rounds=3)
    assert list(run.contributions.values()) == [3] * 4
    assert "calls 'fit' for one client at a time" in " ".join(capsys.readouterr().out.split())


def test_the_calls_of_an_estimators_fit_do_not_overlap() -> None:
    events = []

    def fit(model: Any, batches: Any) -> None:
        events.append("begin")
        time.sleep(0.02)
        model.partial_fit(*batches[0], classes=[0, 1])
        events.append("end")

    federated.train(SGDClassifier(), (X, Y), fit=fit, clients=4, rounds=2)
    assert events == ["begin", "end"] * 8


def test_a_turn_lasts_although_the_process_only_waits_for_its_gpu(monkeypatch: pytest.MonkeyPatch) -> None:
    def take_turn() -> None:
        with accelerator_turn():
            order.append("second")

    monkeypatch.setattr(rng_state, "IDLE_S", 0.02)
    order, other = [], threading.Thread(target=take_turn)
    with accelerator_turn():
        other.start()
        other.join(0.2)
        order.append("first")
    other.join()
    assert order == ["first", "second"]


def test_a_turn_pauses_while_its_thread_waits_for_another_role() -> None:
    def take_turn() -> None:
        with on_device(SimpleNamespace(device="cuda:1")):  # a model class of the user
            order.append("other")

    order: list[str] = []
    called, later = (threading.Thread(target=take_turn) for _ in range(2))
    with accelerator_turn(), accelerator_turn():
        called.start()
        with waiting():
            called.join(DEADLINE_S)
        later.start()
        later.join(0.05)
        order.append("own")
    later.join()
    assert order == ["other", "own", "other"]
