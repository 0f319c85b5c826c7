"""The NumPy model of `hub_memory.py`. It has a file of its own, since that file is sent to the sites."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np


class LayeredModel:
    """Layers of random float32 weights. Training adds random changes, which depend on the site's data."""

    def __init__(self, layers: int = 1, width: int = 5) -> None:
        generator = np.random.default_rng(0)
        self.params = {f"layer{number}": generator.random(width, "f") - 0.5 for number in range(layers)}

    def train(self, batches: Iterable[Any], **options: Any) -> dict[str, float]:
        generator = np.random.default_rng(sum(len(targets) for _, targets in batches))
        self.params = {
            name: 0.9 * value + 0.01 * (generator.random(value.shape, "f") - 0.5)
            for name, value in self.params.items()
        }
        return {"loss": 1.0}

    def test(self, batches: Iterable[Any]) -> dict[str, float]:
        return {"loss": float(np.abs(self.params["layer0"]).mean())}

    def get_params(self) -> dict[str, Any]:
        return self.params

    def set_params(self, params: Mapping[str, Any]) -> None:
        self.params = dict(params)
