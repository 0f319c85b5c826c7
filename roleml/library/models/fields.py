"""Types for batches that are not a plain `(x, y)` of two arrays.

The *fields* of a batch are the values of a dict, by key, or the members of a tuple, by position.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

#: the label that the losses of torch ignore by default
IGNORED = -100
#: the usual keys of labels
LABELS = ("target", "label", "labels", "class", "y", "targets", "mask", "tags")


class Inputs(dict[Any, Any]):
    """The values of a batch that are passed to the model, by their key or position in the batch."""


class RawBatch(tuple[Inputs, Any]):
    """A batch as `collate_fn` has made it, seen as `(x, y)`. `y` is the first target, or None."""

    whole: Any
    targets: dict[Any, Any]
    #: the number of samples
    size: int


class NamedPair(tuple[Any, Any]):
    """A batch `(x, y)` of items that are dicts. It can also be read by their keys."""

    names: Sequence[str] = ()

    @staticmethod
    def of(pair: Any, names: Sequence[str]) -> NamedPair:
        """Wrap a batch `(x, y)` so that it can also be read by two keys, such as "image" and "label"."""
        batch = NamedPair(pair)
        batch.names = names
        return batch

    def __getitem__(self, key: Any) -> Any:
        """Return the samples or the labels of the batch, by name or by position."""
        if isinstance(key, str):
            return dict(self.items())[key]
        return super().__getitem__(key)

    def __contains__(self, key: Any) -> bool:
        """Tell whether `key` is the name of the batch's samples or of its labels."""
        return key in self.names

    def keys(self) -> Sequence[str]:
        """Return the names of the samples and the labels, such as `("image", "label")`."""
        return self.names

    def values(self) -> tuple[Any, ...]:
        """Return the batch as a plain tuple `(x, y)`."""
        return tuple(self)

    def items(self) -> list[tuple[str, Any]]:
        """Return `[(name of x, x), (name of y, y)]`, as for a batch that is a dict."""
        return list(zip(self.names, self, strict=True))
