"""Reddish, greenish and bluish images."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image


def write_photos(folder: Path) -> tuple[Any, Any]:
    """Write a folder for each class. Return the pixels, with the channels last, and the classes."""
    y = np.arange(24) // 8
    noise = np.random.default_rng(0).integers(60, 160, (24, 16, 16, 3))
    x = (noise + 60 * np.eye(3)[y, None, None]).astype(np.uint8)
    for number, label in enumerate(y):
        (folder / str(label)).mkdir(parents=True, exist_ok=True)
        Image.fromarray(x[number]).save(folder / f"{label}/{number:02}.png")
    return x, y
