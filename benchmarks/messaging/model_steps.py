"""Real steps of `examples/grpo`, recorded as the bits that each step changes in the bf16 weights."""

from __future__ import annotations

import itertools
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch

LEARNING_RATE = 3e-6


class Step(NamedTuple):
    """The positions of the changed weights, and the XOR of each one's old and new bits."""

    positions: torch.Tensor
    flipped_bits: torch.Tensor


def record_steps(model: str, count: int, file: Path) -> None:
    """Train in this process, with the example's batches, and write the first weights and each step."""
    from examples.grpo.grpo import JOBS_PER_STEP, Policy

    def bits() -> torch.Tensor:
        return torch.cat([each.ravel() for each in policy.bf16_weights().values()]).view(torch.int16)

    policy = Policy(model, torch.float32)
    policy.dither(seed=0)
    optimizer = torch.optim.AdamW(policy.model.parameters(), LEARNING_RATE, weight_decay=0, fused=True)
    seeds = itertools.count()
    first = before = bits()
    steps = []
    for _ in range(count):
        samples = [policy.sample(next(seeds)) for _ in range(JOBS_PER_STEP)]
        policy.improve(optimizer, {name: torch.cat([each[name] for each in samples]) for name in samples[0]})
        after = bits()
        positions = (before != after).nonzero().ravel()
        steps.append((positions.int(), before[positions] ^ after[positions]))
        before = after
    shapes = {name: tuple(weight.shape) for name, weight in policy.model.named_parameters()}
    torch.save({"shapes": shapes, "first": first, "steps": steps}, file)


class Replay:
    """Weights that follow the recorded steps in place: forwards, then backwards, and so on."""

    def __init__(self, file: Path) -> None:
        recorded = torch.load(file)
        self.bits: np.ndarray = recorded["first"].numpy()
        self.steps = [Step(*step) for step in recorded["steps"]]
        self._coming_steps = itertools.cycle([*self.steps, *reversed(self.steps)])
        self.weights: dict[str, torch.Tensor] = {}
        start = 0
        for name, shape in recorded["shapes"].items():
            end = start + int(np.prod(shape))
            self.weights[name] = torch.from_numpy(self.bits[start:end]).view(torch.bfloat16).reshape(shape)
            start = end

    def take_step(self) -> None:
        step = next(self._coming_steps)
        self.bits[step.positions.numpy()] ^= step.flipped_bits.numpy()

    def change_all_weights(self) -> None:
        """Flip some of the seven low bits of each weight, at random."""
        noise = np.random.default_rng().integers(1, 128, 1 << 20, np.int16)
        for start in range(0, len(self.bits), len(noise)):
            block = self.bits[start : start + len(noise)]
            block ^= noise[: len(block)]
