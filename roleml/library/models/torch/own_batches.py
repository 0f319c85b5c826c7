"""A site's smallest batch, for code that makes its own batches, as the `Trainer` of transformers does."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from roleml.library.floors import floors


def dataset_for_user(batches: Any) -> Any:
    """Return the `dataset` of a client's batches. At a site with `min_count`, raw items have a guard."""
    dataset = getattr(batches, "dataset", batches)
    has_raw_items = getattr(dataset, "is_raw", False) and getattr(batches, "is_for_training", False)
    if has_raw_items and floors().least_rows > 1:
        return _ItemsInBatches(dataset, floors().least_rows)
    return dataset


class _ItemsInBatches:
    """A dataset whose items can only be read in batches of `least_rows` different ones, or more."""

    def __init__(self, dataset: Any, least_rows: int) -> None:
        self._dataset = dataset
        self._least_rows = least_rows

    def __len__(self) -> int:
        return len(self._dataset)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._dataset, name)

    def __getitem__(self, index: int) -> Any:
        return self.__getitems__([index])[0]

    def __getitems__(self, indices: Sequence[int]) -> list[Any]:
        """Return the items of one batch to a `DataLoader`. Raises ValueError if the batch is too small."""
        if len({range(len(self))[index] for index in indices}) < self._least_rows:
            raise ValueError(
                f"its rule 'min_count' needs batches of {self._least_rows} rows, since a gradient reveals "
                "fewer; read 'batches.dataset' in batches of that size or more, and drop an incomplete last "
                "one, as with the Trainer's dataloader_drop_last=True"
            )
        return [self._dataset[index] for index in indices]
