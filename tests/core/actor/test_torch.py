"""Actors in an environment with torch."""

from __future__ import annotations

import random
from pathlib import Path

import numpy as np
import pytest
import torch

from roleml.core.actor import rng_state
from roleml.core.actor.conditions import check_conditions, parse_conditions
from roleml.core.role.base import Role
from tests.actors import Actors


class Keeping(Role):
    """A role with state for a checkpoint."""

    def state_dict(self) -> str:
        return ""

    def load_state_dict(self, state_dict: str) -> None: ...


@pytest.mark.parametrize("op", ["eq", "lt", "contains"])
def test_a_tensor_of_several_numbers_does_not_match_a_number(op: str) -> None:
    assert not check_conditions({"a": torch.tensor([1, 2])}, parse_conditions({f"a__{op}": 3}))


def test_the_random_generators_of_the_process_continue_after_resuming(actors: Actors, tmp_path: Path) -> None:
    state = rng_state.capture()
    try:
        first = actors.start("A", {"role": Keeping()}, checkpoint=tmp_path)
        first.roles["role"].save_checkpoint()
        wanted = random.random(), np.random.random(), torch.rand(1).item()
        first.stop()
        actors.start("A", {"role": Keeping()}, checkpoint=tmp_path, resume=True)
        assert (random.random(), np.random.random(), torch.rand(1).item()) == wanted
    finally:
        rng_state.restore(state)


def test_the_generator_of_mps_is_seeded_and_saved(monkeypatch: pytest.MonkeyPatch) -> None:
    generator = torch.Generator()
    monkeypatch.setattr(torch.mps, "is_available", lambda: True)
    monkeypatch.setattr(torch.mps, "manual_seed", generator.manual_seed)
    monkeypatch.setattr(torch.mps, "get_rng_state", generator.get_state)
    monkeypatch.setattr(torch.mps, "set_rng_state", generator.set_state)
    before, drawn = generator.get_state(), []
    for text in "aab":
        with rng_state.seeded(text):
            drawn.append(torch.rand(1, generator=generator).item())
    assert drawn[0] == drawn[1] != drawn[2]
    assert torch.equal(generator.get_state(), before)


@pytest.mark.parametrize("count", [0, 1])
def test_the_generators_of_missing_devices_are_not_restored(
    count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    restored: list[str] = []
    monkeypatch.setattr(torch.cuda, "is_available", lambda: count > 0)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: count)
    monkeypatch.setattr(torch.cuda, "set_rng_state_all", restored.extend)
    monkeypatch.setattr(torch.mps, "is_available", lambda: False)
    devices = {f"torch.{kind}": ["first", "second"] for kind in ("cuda", "mps", "plugin")}
    rng_state.restore({"torch": torch.get_rng_state(), **devices})
    assert restored == ["first"][:count]
