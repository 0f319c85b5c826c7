"""The classes, columns and scales that all clients of a run have in common."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from typing import Any

import numpy as np

from roleml.library.data.common.folder_layout import in_natural_order
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import is_code, key_of, some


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
        """The number of features that this column is encoded as: one per category or vector
        entry, or else 1.
        """
        if self.kind == "category":
            return len(self.categories)
        return self.length


@dataclass(frozen=True)
class Schema:
    """The encoding of samples and labels as numbers. Clients with the same schema can train one model."""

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
    #: the number of entries of a target that is an image. It has no `target_mean` and `target_std`.
    target_pixels: int = 0
    #: True if each sample is a `Conversation`: a list of messages, or a prompt with its answer
    conversations: bool = False
    #: the rows of a table in one sample, and the rows that it forecasts; 0 without these options
    window: int = 0
    horizon: int = 0
    #: True if the target is the input. Each client then has its own scales, and those here are 0 and 1.
    reconstructs: bool = False
    #: the axis of a batch whose entries have the `mean` and `std`
    channel_axis: int = 1
    #: the option of that name, as `canonical_step` returns it.
    resample: str | float | None = None
    #: the number of each class's samples at all sites, if a study or the user has told it
    class_counts: tuple[int, ...] = ()

    @property
    def outputs(self) -> int:
        """The number of outputs that a model needs."""
        return len(self.classes) or self.target_size

    @property
    def target_size(self) -> int:
        """The number of entries in the target of a regression, and 0 for other tasks."""
        return len(self.target_mean) or self.target_pixels

    @property
    def target_shape(self) -> tuple[int, ...]:
        """The shape of one sample's target in a forecast or a reconstruction, and `()` for other tasks."""
        if self.reconstructs:
            return self.shape
        if not self.horizon:
            return ()
        return (self.horizon, len(self.target)) if len(self.target) > 1 else (self.horizon,)

    @cached_property
    def digest(self) -> str:
        """A short hash of the classes, columns and scales.

        It is equal for clients that encode data alike.
        """
        names = [(key_of(column.name), column.categories) for column in self.inputs]
        scales = [
            *self.mean,
            *self.std,
            *(value for column in self.inputs for value in (column.mean, column.std)),
        ]
        text = repr((self.classes, names, [f"{round(value, 9) + 0:.4g}" for value in scales]))
        return hashlib.sha256(text.encode()).hexdigest()[:8]

    def to_dict(self) -> dict[str, Any]:
        """Serialise the schema to JSON types, as the data option `schema` takes it."""
        content = {**asdict(self), "shape": list(self.shape)}
        for name in ("target_pixels", "conversations", "window", "horizon", "reconstructs", "resample"):
            if not content[name]:  # stored schemas lack these keys, and must compare equal
                del content[name]
        if content.pop("class_counts"):
            content["class_counts"] = list(self.class_counts)
        if self.channel_axis == 1:
            del content["channel_axis"]
        return content

    @staticmethod
    def of(given: Mapping[str, Any]) -> Schema:
        """Restore a schema from a result of `to_dict`. The `styles` of new samples are not a part of it."""
        given = {key: value for key, value in given.items() if key != "styles"}
        inputs = [Input(**column) for column in given.get("inputs", ())]
        tuples = {name: tuple(given.get(name, ())) for name in ("shape", "class_counts")}
        return Schema(**{**given, **tuples, "inputs": inputs})

    @staticmethod
    def merged(given: Iterable[Mapping[str, Any]]) -> Schema:
        """Merge the clients' serialised schemas into one for all of them.

        It has the union of their classes, columns and categories, and their pooled means and standard
        deviations.

        Raises:
            ValueError: the clients disagree about the task, the target, or the kind of a column.
        """
        schemas = list(map(Schema.of, given))
        first = schemas[0]
        sizes = [[each.samples] for each in schemas]
        _require_agreement("the task", "task", {each.task for each in schemas})
        _require_agreement("the target", "target", {key_of(some(each.target)) for each in schemas})
        _require_agreement("the channels", "channel_axis", {str(each.channel_axis) for each in schemas})
        for name in ("window", "horizon"):
            _require_agreement(f"the {name}", name, {str(getattr(each, name)) for each in schemas})
        _require_agreement("the step", "resample", {str(each.resample) for each in schemas})
        columns: dict[str, list[Input]] = {}
        for column in (column for each in schemas for column in each.inputs):
            columns.setdefault(key_of(column.name), []).append(column)
        inputs = list(map(_merge_column, columns.values()))
        if first.horizon:  # the targets stay the last inputs
            inputs.sort(key=lambda column: key_of(column.name) in map(key_of, first.target))
        target = _pool_mean_and_std(
            sizes, [each.target_mean for each in schemas], [each.target_std for each in schemas]
        )
        mean, std = _pool_mean_and_std(sizes, [each.mean for each in schemas], [each.std for each in schemas])
        shape = first.shape
        if inputs and first.shape:
            width = sum(each.width for each in inputs)
            shape = (first.window, width) if first.window else (width,)
        if first.reconstructs:
            target = [0.0] * math.prod(shape), [1.0] * math.prod(shape)
            inputs = [replace(column, std=1.0) for column in inputs]
        classes = _merge_names([each.classes for each in schemas])
        samples = int(np.sum(sizes))
        return Schema(
            first.task,
            classes,
            shape,
            first.target,
            inputs,
            samples,
            *target,
            mean,
            std,
            first.target_pixels,
            any(each.conversations for each in schemas),
            first.window,
            first.horizon,
            first.reconstructs,
            first.channel_axis,
            first.resample,
        )


def moments(blocks: Iterable[Array]) -> tuple[list[int], list[float], list[float]]:
    """Return the count, mean and standard deviation of each column, over all blocks of rows.

    NaN is skipped.
    """
    count = np.zeros(1, int)
    mean = [0.0]
    std = [0.0]
    for block in blocks:
        total = block.sum(axis=0, dtype=float)
        add: Any
        if np.isfinite(total).all():  # `sum` is much faster than `nansum`
            add = np.sum
            block_count = np.full(block.shape[1:], len(block))
        else:
            add = np.nansum
            block_count = np.isfinite(block).sum(axis=0)
            total = np.nansum(block, axis=0, dtype=float)
        block_mean = total / np.maximum(block_count, 1)
        block_std = np.sqrt(add((block - block_mean) ** 2, axis=0) / np.maximum(block_count, 1))
        mean, std = _pool_mean_and_std(
            *(
                np.broadcast_arrays(a, b)
                for a, b in ((count, block_count), (mean, block_mean), (std, block_std))
            )
        )
        count = count + block_count
    return count.tolist(), mean, std


def _pool_mean_and_std(counts: Any, means: Any, deviations: Any) -> tuple[Any, Any]:
    """Return the overall mean and standard deviation of several groups, from those of each group.

    The first axis of each argument runs over the groups.
    """
    weights = np.array(counts) / np.maximum(np.sum(counts, axis=0), 1)
    means = np.array(means)
    mean = (weights * means).sum(axis=0)
    std = np.sqrt((weights * (np.square(deviations) + (means - mean) ** 2)).sum(axis=0))
    return mean.tolist(), np.where(std > 1e-12 * abs(mean), std, 0).tolist()  # less is a rounding error


def _merge_column(per_client: Sequence[Input]) -> Input:
    """Merge the clients' descriptions of one column: unite its categories, or pool its mean and deviation.

    Raise ValueError if the clients disagree about its type.
    """
    _require_agreement(f"the column {per_client[0].name!r}", "types", {column.kind for column in per_client})
    if per_client[0].kind not in ("number", "date"):
        return replace(per_client[0], categories=_merge_names([column.categories for column in per_client]))
    counts = [column.count for column in per_client]
    mean, std = _pool_mean_and_std(
        counts, [column.mean for column in per_client], [column.std for column in per_client]
    )
    return replace(per_client[0], count=sum(counts), mean=mean, std=std)


def _merge_names(lists: Sequence[list[str]]) -> list[str]:
    """Return the union of the clients' lists of class or category names, in natural order.

    Equal lists keep their order. Case is ignored between clients, except in short codes such as `a` and
    `A`.
    """
    if all(each == lists[0] for each in lists):
        return lists[0]
    known: dict[str, list[str]] = {}
    for names in lists:  # a name keeps the spelling of the first client that has it
        for name in [name for name in names if is_code(name) or name.casefold() not in known]:
            known.setdefault(name.casefold(), []).append(name)
    return in_natural_order({name for names in known.values() for name in names})


def _require_agreement(subject: str, option: str, values: set[str]) -> None:
    """Raise ValueError if the clients report different `values` for a `subject`, such as "the task".

    The message advises to set `option`.
    """
    if len(values) > 1:
        raise ValueError(f"the clients disagree about {subject}: {some(sorted(values))}; set {option!r}")
