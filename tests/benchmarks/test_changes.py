"""The benchmark of `changes=True`: its recording of steps, and a run with a tiny model."""

from __future__ import annotations

import json
import subprocess
import sys

import numpy as np
import pytest
import torch

from benchmarks import ROOT
from benchmarks.messaging.model_steps import Replay, record_steps
from examples.grpo.grpo import Policy
from tests.examples.tiny_llama import save_tiny_llama

pytestmark = [pytest.mark.slow, pytest.mark.posix]


def test_a_replay_passes_the_trained_weights_and_returns_to_the_first(tmp_path, monkeypatch):
    versions = []
    bf16_weights = Policy.bf16_weights

    def record(policy):
        versions.append(bf16_weights(policy))
        return versions[-1]

    monkeypatch.setattr(Policy, "bf16_weights", record)
    record_steps(save_tiny_llama(tmp_path), 2, tmp_path / "steps.pt")
    replay = Replay(tmp_path / "steps.pt")
    assert all(len(step.positions) for step in replay.steps)
    for number in (0, 1, 2, 1, 0, 1):
        torch.testing.assert_close(replay.weights, versions[number], rtol=0, atol=0)
        replay.take_step()
    before = replay.bits.copy()
    replay.change_all_weights()
    assert np.all(replay.bits != before)


@pytest.mark.long
def test_the_benchmark_measures_a_tiny_model(tmp_path):
    options = ["--model", save_tiny_llama(tmp_path), "--steps", "3", "--versions", "8"]
    command = [
        sys.executable,
        "-m",
        "benchmarks.messaging.changes",
        *options,
        "--json",
        tmp_path / "rows.json",
    ]
    subprocess.run(command, cwd=ROOT, check=True)
    rows = {row["name"]: row["value"] for row in json.loads((tmp_path / "rows.json").read_text())}
    assert len(rows) == 14
    assert 0 < rows["bytes / the whole value"] < 0.2
    assert rows["all values change: bytes / whole values"] == pytest.approx(1, abs=0.1)
