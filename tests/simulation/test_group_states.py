"""The clients that can leave a remote worker without checkpoints, and why others cannot."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from roleml import federated
from roleml.library.algorithms import Algorithm
from roleml.simulation.groups.states import State, StateExporter
from roleml.simulation.groups.trainer import GroupTrainer


class Counting(Algorithm):
    rounds = 0

    def train(self, local: Any, state: Any) -> Any:
        self.rounds += 1
        return super().train(local, state)


def wide() -> torch.nn.Module:
    return torch.nn.Sequential(torch.nn.Linear(4, 2000), torch.nn.Linear(2000, 2))


@pytest.mark.parametrize(
    ("options", "objection"),
    [
        ({"algorithm": "fedprox"}, ""),
        ({"algorithm": "scaffold"}, "has more than 32,000 bytes of state"),
        ({"algorithm": Counting}, "has an algorithm with a state"),
        ({"optimizer": "adam"}, "keeps a model or an optimiser state"),
        ({"updates": ["secure-sum"]}, "takes part in secure sums"),
    ],
)
def test_a_client_tells_its_state_or_why_it_cannot_move(
    options: dict[str, Any], objection: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Watched(StateExporter):
        def export(self, client: Any) -> State:
            told.append(super().export(client))
            return told[-1]

    told: list[State] = []
    monkeypatch.setattr(GroupTrainer, "prepare", lambda self: setattr(self, "states", Watched(None)))
    x = np.random.default_rng(0).normal(size=(40, 4)).astype(np.float32)
    y = (x[:, 0] > 0).astype(np.int64)
    federated.train(wide, (x, y), clients=3, rounds=1, output=tmp_path / "run", quiet=True, **options)
    assert told[0].objection.startswith(objection)
    assert {bool(each.content) for each in told} == {not objection}
