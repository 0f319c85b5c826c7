"""Saved boosted trees, with the methods by which any other model is tested."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from roleml.library.data.common.reader_tools import Array
from roleml.library.trees.forest import Forest
from roleml.library.trees.scoring import score_sums, scores_of


class SavedTrees:
    """A model whose batches `(x, y)` have the encoded columns of a table. It cannot be trained."""

    def __init__(self) -> None:
        self.forest = Forest()
        self._file_content = b""

    def load_file(self, file: str | os.PathLike[str]) -> None:
        """Read the trees from the `model.json` of a run."""
        self.forest = Forest.load(file)
        self._file_content = Path(file).read_bytes()

    def get_params(self) -> bytes:
        """Return the content of the file, which sites compare. A release's own encoding could differ."""
        return self._file_content

    def scores(self, x: Array) -> Array:
        """Return the predicted numbers, or the probabilities of the classes."""
        return self.forest.problem.scores(self.forest.margins(x, len(self.forest.trees)))

    def test(self, data: Iterable[tuple[Array, Array]]) -> dict[str, Any]:
        """Return the loss and a classifier's accuracy, for one batch with all rows."""
        ((x, y),) = data
        problem = self.forest.problem
        sums = score_sums(problem, self.forest.margins(x, len(self.forest.trees)), y, ())
        metrics = scores_of(problem, sums, ())
        return {name: metrics[name] for name in ("accuracy", "loss") if name in metrics}
