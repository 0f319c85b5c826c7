"""Batches that are more than two arrays.

The *fields* of a batch are the values of a dict, by key, or the members of a tuple, by position.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

__all__ = ["IGNORED", "LABELS", "Inputs", "NamedPair", "RawBatch"]

#: the label that the losses of torch ignore by default
IGNORED = -100
#: the usual keys of labels
LABELS = ("target", "label", "labels", "class", "y", "targets", "mask", "tags")


class Inputs(dict[Any, Any]):
    """The fields of a batch that the model gets."""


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
        made = NamedPair(pair)
        made.names = names
        return made

    def __getitem__(self, key: Any) -> Any:
        return dict(self.items())[key] if isinstance(key, str) else super().__getitem__(key)

    def __contains__(self, key: Any) -> bool:
        return key in self.names

    def keys(self) -> Sequence[str]:
        return self.names

    def values(self) -> tuple[Any, ...]:
        return tuple(self)

    def items(self) -> list[tuple[str, Any]]:
        return list(zip(self.names, self, strict=True))
