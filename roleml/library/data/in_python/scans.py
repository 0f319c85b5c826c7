"""The scan of a dataset: one pass before the training, which finds the label of each item."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from numbers import Number
from typing import Any

import numpy as np

from roleml.library.data.common.field_layout import FieldLayout
from roleml.library.data.common.target_counts import ItemCounts, is_large
from roleml.library.data.in_python.dataset_items import Items
from roleml.library.models.arrays import as_array

#: a field beside the target is kept up to this number of entries, since it may yet become the target
_MOST_SPARE_ENTRIES = 256


def label_without_tensor(label: Any) -> Any:
    """Convert a tensor or array label to a NumPy array, or to a Python number if it is a scalar.

    Return other labels unchanged.
    """
    if not hasattr(label, "shape"):
        return label
    if label.shape:
        return as_array(label)
    return label.item()


@dataclass
class FieldScan:
    """The findings about one field of the items."""

    #: the shapes of its values; `()` stands for a value that is not an array
    shapes: set[tuple[int, ...]] = field(default_factory=set)
    #: False if the values cannot be stacked into one array of numbers or strings
    is_array: bool = True
    #: True for images of whole numbers
    has_pixels: bool = False
    #: True if a value is a tuple, or a list of arrays. A loader would batch each of its entries separately.
    has_entries: bool = False
    #: each item's value or `ItemCounts`, or None for a nested value; no list if they are not kept
    labels: list[Any] | None = field(default_factory=list)

    def extend(self, later: FieldScan) -> None:
        """Add the findings about further items."""
        self.shapes |= later.shapes
        self.is_array &= later.is_array
        self.has_pixels |= later.has_pixels
        self.has_entries |= later.has_entries
        if self.labels is None or later.labels is None:
            self.labels = None
        else:
            self.labels += later.labels


@dataclass
class Scan:
    """The findings about the items of one dataset. They also serve other choices of inputs and target."""

    fields: dict[Any, FieldScan]
    #: the positions of the items that are None
    missing: list[int] = field(default_factory=list)

    def extend(self, later: Scan) -> None:
        """Add the findings about further items."""
        self.missing += later.missing
        for key, findings in later.fields.items():
            self.fields[key].extend(findings)


@dataclass(frozen=True)
class Scanner:
    """The reader of a scan. It runs in the workers, so that only the findings travel."""

    datasets: Sequence[Items]
    collate_fns: Sequence[Callable[[list[Any]], Any] | None]
    layout: FieldLayout
    #: False if large targets are kept whole
    counts_targets: bool
    #: True if a long vector of whole numbers is a sequence, and not many targets
    may_be_tokens: bool

    def __call__(self, block: tuple[int, Sequence[int]]) -> Scan:
        """Scan the items at some positions of the dataset with a number, one item at a time."""
        number, positions = block
        collate_fn = self.collate_fns[number]
        scan = Scan({key: FieldScan() for key in self.layout.keys})
        for position in positions:
            (item,) = self.datasets[number].read([position])
            if item is None:
                scan.missing.append(position)
                continue
            values = self.layout.fields(collate_fn([item]) if collate_fn else item)
            for key, findings in scan.fields.items():
                self._inspect(findings, key, values.get(key), is_collated=collate_fn is not None)
        return scan

    def _inspect(self, findings: FieldScan, key: Any, value: Any, *, is_collated: bool) -> None:
        """Add one item's value of a field to the findings."""
        if is_collated:
            if getattr(value, "shape", ())[:1] == (1,) or _is_one_text(value):
                value = value[0]
            else:
                findings.is_array = False
        is_array = _is_array_like(value)
        shape = tuple(getattr(value, "shape", ()))
        findings.is_array &= is_array
        findings.shapes.add(shape)
        findings.has_entries |= _has_entries(value)
        if hasattr(value, "getbands") or (len(shape) > 1 and "uint" in str(getattr(value, "dtype", ""))):
            findings.has_pixels = True
        if findings.labels is None:
            return
        if key in self.layout.target[:1]:
            findings.labels.append(self._label(value) if is_array else None)
            return
        label = self._spare_label(key, value)
        if label is None:
            findings.labels = None
        else:
            findings.labels.append(label)

    def _spare_label(self, key: Any, value: Any) -> Any:
        """Return the label from a field that the model may yet choose as its target, or None to keep none."""
        if self.layout.target and key == self.layout.columns[0]:
            return None
        if isinstance(value, Number):
            return label_without_tensor(value)
        is_dense_tensor = str(getattr(value, "layout", "")) == "torch.strided"
        if not is_dense_tensor and not isinstance(value, np.ndarray):
            return None
        label = self._label(value)
        is_only_field = len(self.layout.keys) == 1  # as for an autoencoder
        if getattr(label, "size", 0) > _MOST_SPARE_ENTRIES and not is_only_field:
            return None
        return label

    def _label(self, value: Any) -> Any:
        """Return a value as a number, a string or an array, or its counts if it is large."""
        if hasattr(value, "getbands") or (self.may_be_tokens and is_list_of_numbers(value)):
            value = np.asarray(value)
        label = label_without_tensor(value)
        if not isinstance(label, np.ndarray):
            return label
        if self.counts_targets and is_large(label, may_be_tokens=self.may_be_tokens):
            return ItemCounts.of(label)
        return label.copy()  # a view would keep the whole item in memory


def is_list_of_numbers(value: Any) -> bool:
    """Return True for a flat list of numbers, such as the tokens of a text."""
    return isinstance(value, list) and all(isinstance(entry, Number) for entry in value)


def _has_entries(value: Any) -> bool:
    """Return True for a tuple, and for a list of arrays or images. A list of numbers is one vector."""
    if not isinstance(value, list) or not value:
        return isinstance(value, tuple)
    is_array = hasattr(value[0], "shape") and not isinstance(value[0], np.generic)
    return is_array or hasattr(value[0], "getbands")


def _is_one_text(value: Any) -> bool:
    """Return True for a list or tuple that contains exactly one string."""
    return isinstance(value, list | tuple) and len(value) == 1 and isinstance(value[0], str)


def _is_array_like(value: Any) -> bool:
    """Return True if a value could become one array of numbers or strings.

    Mappings, packed sequences, and lists of mappings or of differently shaped tensors cannot.
    """
    if isinstance(value, Mapping) or hasattr(value, "batch_sizes"):
        return False
    if isinstance(value, tuple | list):
        shapes = {tuple(getattr(entry, "shape", ())) for entry in value}
        return len(shapes) <= 1 and not any(isinstance(entry, Mapping) for entry in value)
    return True
