"""The classes, columns and scales that all clients of a run have in common."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from typing import Any

import numpy as np

from roleml.library.data.folder_layout import in_natural_order
from roleml.library.data.sources import Array, is_code, key_of, some

__all__ = ["Input", "Schema", "moments"]


@dataclass(frozen=True)
class Input:
    """A column that the model gets. Its kind is number, date, category, vector or text."""

    name: str
    kind: str
    categories: list[str] = field(default_factory=list)
    #: the number of values from which the mean and the deviation were measured
    count: int = 0
    mean: float = 0.0
    std: float = 1.0
    #: the length of a vector
    length: int = 1

    @property
    def width(self) -> int:
        """The number of the model's inputs for this column."""
        if self.kind == "category":
            return len(self.categories)
        return self.length


@dataclass(frozen=True)
class Schema:
    """The way from samples and labels to numbers. Clients with the same schema can train one model."""

    task: str
    #: a label is a position in this list
    classes: list[str] = field(default_factory=list)
    #: the shape of one sample
    shape: tuple[int, ...] = ()
    #: the columns of the labels
    target: list[str] = field(default_factory=list)
    inputs: list[Input] = field(default_factory=list)
    #: the number of samples for training, from which all means and deviations were measured
    samples: int = 0
    #: for each target of a regression
    target_mean: list[float] = field(default_factory=list)
    target_std: list[float] = field(default_factory=list)
    #: for each channel of images or arrays, with the option `normalize`
    mean: list[float] = field(default_factory=list)
    std: list[float] = field(default_factory=list)

    @property
    def outputs(self) -> int:
        """The number of outputs that a model needs."""
        return len(self.classes) or len(self.target_mean)

    @cached_property
    def digest(self) -> str:
        """A short string that is equal for clients whose numbers mean the same."""
        names = [(key_of(each.name), each.categories) for each in self.inputs]
        scales = [*self.mean, *self.std, *(value for each in self.inputs for value in (each.mean, each.std))]
        text = repr((self.classes, names, [f"{round(value, 9) + 0:.4g}" for value in scales]))
        return hashlib.sha256(text.encode()).hexdigest()[:8]

    def to_dict(self) -> dict[str, Any]:
        """Return the value for the option `schema`, in JSON types."""
        return {**asdict(self), "shape": list(self.shape)}

    @staticmethod
    def of(given: Mapping[str, Any]) -> Schema:
        """Return the schema that `to_dict` described."""
        inputs = [Input(**each) for each in given.get("inputs", ())]
        return Schema(**{**given, "shape": tuple(given.get("shape", ())), "inputs": inputs})

    @staticmethod
    def merged(given: Iterable[Mapping[str, Any]]) -> Schema:
        """Return the schema of all data, from those of the clients. It has the columns of any of them.

        Raises:
            ValueError: the clients disagree about the task, the target, or the kind of a column.
        """
        schemas = list(map(Schema.of, given))
        first = schemas[0]
        sizes = [[each.samples] for each in schemas]
        _agree("the task", "task", {each.task for each in schemas})
        _agree("the target", "target", {key_of(some(each.target)) for each in schemas})
        columns: dict[str, list[Input]] = {}
        for column in (column for each in schemas for column in each.inputs):
            columns.setdefault(key_of(column.name), []).append(column)
        inputs = list(map(_merged_input, columns.values()))
        target = _pooled(sizes, [each.target_mean for each in schemas], [each.target_std for each in schemas])
        mean, std = _pooled(sizes, [each.mean for each in schemas], [each.std for each in schemas])
        shape = first.shape
        if inputs and first.shape:
            shape = (sum(each.width for each in inputs),)
        classes = _union([each.classes for each in schemas])
        samples = int(np.sum(sizes))
        return Schema(first.task, classes, shape, first.target, inputs, samples, *target, mean, std)


def moments(blocks: Iterable[Array]) -> tuple[list[int], list[float], list[float]]:
    """Return the count, mean and deviation of each column of some blocks of rows, without NaN."""
    count = np.zeros(1, int)
    mean = [0.0]
    std = [0.0]
    for block in blocks:
        total = block.sum(axis=0, dtype=float)
        add: Any
        if np.isfinite(total).all():  # `sum` is much faster than `nansum`
            add = np.sum
            own = np.full(block.shape[1:], len(block))
        else:
            add = np.nansum
            own = np.isfinite(block).sum(axis=0)
            total = np.nansum(block, axis=0, dtype=float)
        centre = total / np.maximum(own, 1)
        spread = np.sqrt(add((block - centre) ** 2, axis=0) / np.maximum(own, 1))
        mean, std = _pooled(
            *(np.broadcast_arrays(a, b) for a, b in ((count, own), (mean, centre), (std, spread)))
        )
        count = count + own
    return count.tolist(), mean, std


def _pooled(counts: Any, means: Any, deviations: Any) -> tuple[Any, Any]:
    weights = np.array(counts) / np.maximum(np.sum(counts, axis=0), 1)
    means = np.array(means)
    mean = (weights * means).sum(axis=0)
    std = np.sqrt((weights * (np.square(deviations) + (means - mean) ** 2)).sum(axis=0))
    return mean.tolist(), np.where(std > 1e-12 * abs(mean), std, 0).tolist()  # less is a rounding error


def _merged_input(own: Sequence[Input]) -> Input:
    _agree(f"the column {own[0].name!r}", "types", {each.kind for each in own})
    if own[0].kind not in ("number", "date"):
        return replace(own[0], categories=_union([each.categories for each in own]))
    counts = [each.count for each in own]
    mean, std = _pooled(counts, [each.mean for each in own], [each.std for each in own])
    return replace(own[0], count=sum(counts), mean=mean, std=std)


def _union(lists: Sequence[list[str]]) -> list[str]:
    if all(each == lists[0] for each in lists):
        return lists[0]
    known: dict[str, list[str]] = {}
    for names in lists:  # a name keeps the spelling of the first client that has it
        for name in [name for name in names if is_code(name) or name.casefold() not in known]:
            known.setdefault(name.casefold(), []).append(name)
    return in_natural_order({name for names in known.values() for name in names})


def _agree(subject: str, option: str, found: set[str]) -> None:
    if len(found) > 1:
        raise ValueError(f"the clients disagree about {subject}: {some(sorted(found))}; set {option!r}")
