"""A small language model, and its text: the help pages that come with Python."""

from __future__ import annotations

from collections.abc import Iterable
from pydoc_data.topics import topics
from typing import Any

import numpy as np
import torch
from torch import nn

from roleml.library.data import DatasetView, DatasetViewFactory
from roleml.library.models import SimpleTorchXYModel

__all__ = ["NextCharacter", "test_text", "training_text"]

#: number of characters that the model sees
WINDOW = 16


class Windows:
    """Windows of a text. Each one has the input of the model, and the next character."""

    def __init__(self, codes: Any, distance: int = 1) -> None:
        self.codes, self.distance = codes, distance

    def __len__(self) -> int:
        return (len(self.codes) - WINDOW - 1) // self.distance + 1

    def __getitem__(self, index: int) -> Any:
        begin = index * self.distance
        return self.codes[begin : begin + WINDOW + 1]


def combine(windows: Iterable[Any]) -> tuple[Any, Any]:
    """Make a batch of windows."""
    codes = np.stack(list(windows))
    return codes[:, :-1], codes[:, -1]


def pages() -> tuple[Any, Any]:
    """Return nine tenths of the text for training, and the last tenth for testing, as codes."""
    text = "\n".join(topics[name] for name in sorted(topics)).encode("ascii", "replace")
    codes = np.frombuffer(text, np.uint8).astype(np.int64)
    return codes[: len(codes) * 9 // 10], codes[len(codes) * 9 // 10 :]


def training_text(worker: int, workers: int, batch_size: int = 128) -> DatasetView:
    """Return the training text of one worker in random batches. The first worker is 1."""
    share = np.array_split(pages()[0], workers)[worker - 1]
    sampler = {"type": "random", "options": {"seed": worker}}
    return DatasetViewFactory(Windows(share), combiner=combine, sampler=sampler, batch_size=batch_size)


def test_text() -> DatasetView:
    """Return every seventh window of the text for testing."""
    return DatasetViewFactory(Windows(pages()[1], distance=7), combiner=combine, batch_size=2000)


class NextCharacter(SimpleTorchXYModel):
    """A neural probabilistic language model (Bengio et al., JMLR 3, 2003), of characters."""

    def build_model(self, width: int = 24, hidden: int = 128, lr: float = 0.003) -> Any:  # type: ignore[override]
        module = nn.Sequential(
            nn.Embedding(128, width),
            nn.Flatten(),
            nn.Linear(width * WINDOW, hidden),
            nn.ReLU(),
            nn.Linear(hidden, 128),
        )
        return module, torch.optim.AdamW(module.parameters(), lr=lr), nn.CrossEntropyLoss()
