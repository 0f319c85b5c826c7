"""The plain loops beside which a round is timed do learn, and the benchmark trains the same networks."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from benchmarks.data import device_rounds, plain_loops
from roleml import federated

HIDDEN = plain_loops.HIDDEN
WIDTHS = {
    "classes": [HIDDEN, 1],
    "forecast": [HIDDEN, plain_loops.HORIZON],
    "autoencoder": [HIDDEN, plain_loops.NARROWEST, HIDDEN, 60],
}


@pytest.mark.parametrize("task", device_rounds.TASKS)
def test_a_plain_loop_beats_the_trivial_answer(task: str) -> None:
    loop, _, _ = device_rounds.TASKS[task]
    assert loop(device_rounds.sensor_log(task, 5000, 2), 30, 3) < 0.5


@pytest.mark.parametrize("task", device_rounds.TASKS)
def test_the_timed_runs_train_the_network_of_the_plain_loop(
    task: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs = []
    train = federated.train

    def recording(*arguments: Any, **options: Any) -> None:
        runs.append(train(*arguments, **options))

    monkeypatch.setattr(federated, "train", recording)
    device_rounds.measure(task, 30, 2, rows=600, repeats=1, folder=tmp_path)
    params = runs[-1].model.get_params()
    assert len(params["weight_0"]) == 60
    assert [len(array) for name, array in params.items() if name.startswith("bias")] == WIDTHS[task]
