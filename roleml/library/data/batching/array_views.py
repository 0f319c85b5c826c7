"""Batches of labelled samples, as the models of this library use them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any

import numpy as np
import numpy.typing as npt

from roleml.library.data.common.cache import Cache
from roleml.library.data.common.options import DataOptions, Part, check_part
from roleml.library.data.generic.bases import Dataset
from roleml.library.data.generic.templates import XYDataset
from roleml.library.data.generic.views import (
    DatasetBatchView,
    DatasetView,
    DatasetViewFactory,
    Samples,
)
from roleml.library.data.splits.partition import check_share, has_classes
from roleml.library.data.splits.parts import Parts
from roleml.library.models.arrays import is_tensor

Array = npt.NDArray[Any]

_parts_cache: Cache[tuple[Array, Parts]] = Cache()


def as_labels(y: Any) -> Array:
    """Convert labels to an array.

    Integers become int64, and floating-point labels keep their dtype.

    Raises:
        ValueError: the labels are not numbers, or the samples have different numbers of labels.
    """
    try:
        labels = np.asarray(y)
        if labels.dtype.kind == "O":  # such as a column of a table
            labels = np.array(labels.tolist())
    except ValueError as error:
        raise ValueError(
            "each sample needs equally many labels; for classes, write a column for each, with 0 or 1"
        ) from error
    if labels.dtype.kind == "f":
        return labels
    try:
        if labels.dtype.kind in "biuUST":
            return labels.astype(np.int64, copy=False)
        if labels.dtype.kind == "O":  # such as decimal numbers
            return labels.astype(np.float64)
    except TypeError, ValueError:
        pass  # reported below
    raise ValueError(
        f"labels must be numbers, not {max(map(str, labels.flat))!r}; for the names of classes, write "
        "y = [classes.index(name) for name in y], with the same list of all classes for each client"
    )


def combine(samples: Iterable[tuple[Any, Any]]) -> tuple[Array, Array]:
    """Stack `(sample, label)` pairs into one batch `(x, y)` of NumPy arrays."""
    if isinstance(samples, Samples):
        arrays = samples.arrays()
    else:
        arrays = None
    if arrays is not None:
        return arrays[0], as_labels(arrays[1])
    x, y = zip(*samples, strict=True)
    return np.stack(x), as_labels(y)


def _class_labels_as_int(labels: Array) -> Array:
    """Convert floating-point class labels, such as 0.0 and 1.0, to int64. Return other labels unchanged."""
    if labels.dtype.kind == "f" and has_classes(labels):
        return labels.astype(np.int64)
    return labels


def labelled_batches(
    x: Any,
    y: Any,
    batch_size: int = 32,
    *,
    part: Part = "train",
    client: int | None = None,
    clients: int | None = None,
    alpha: float | None = None,
    seed: int = 0,
    test_fraction: float = 0.2,
    validation: float = 0.0,
) -> DatasetView:
    """Split `x` and `y` for training, validation and testing, and return one split in batches.

    With `client` and `clients`, return only that client's samples of the split.

    Args:
        x: the samples: an array, a tensor, a list, or a table of pandas.
        y: their labels: classes, or other numbers, such as prices. The names of classes are numbered in
            sorted order. A sample may have several labels, in a second dimension.
        part: `test` has `test_fraction` of the samples of each class, `train` the others. Without classes,
            both are drawn at random.
        client: the number of the client, from 0, if there are several `clients`. Their shares are disjoint.
        alpha: makes the classes of the clients differ, as the parameter of a Dirichlet distribution; with
            0.1, a client has few classes. By default, all have similar data.
        validation: the share of all samples that the part `validation` takes from `train`.

    Raises:
        ValueError: an argument is invalid, a label is missing, or there are too few samples.
    """
    check_part(part, validation)
    check_share(client, clients, alpha)
    if isinstance(x, list | tuple):
        x = np.asarray(x)
    whole = XYDataset(x, _encode_labels(y))
    options = DataOptions(clients=clients, alpha=alpha, seed=seed, test=test_fraction, validation=validation)
    labels_key = hashlib.sha256(whole.y.tobytes()).digest(), whole.y.shape, whole.y.dtype.str
    labels, parts = _parts_cache.get(
        labels_key, vars(options), lambda: _split_by_labels(whole.y.copy(), options)
    )
    indices = parts.indices(part, client)
    return _build_batch_view(XYDataset(whole.x[indices], labels[indices]), batch_size, part, client, seed)


def _encode_labels(y: Any) -> Array:
    """Convert labels to a numeric array. Class names are numbered from 0 in sorted order."""
    try:
        return as_labels(y)
    except ValueError:
        if not all(isinstance(label, str) for label in y):
            raise
    numbers = {name: number for number, name in enumerate(sorted(set(y)))}
    return np.array([numbers[name] for name in y], np.int64)


def _split_by_labels(labels: Array, options: DataOptions) -> tuple[Array, Parts]:
    """Assign labelled samples to the training, validation and test splits, and to clients.

    Return the labels, with classes as int64, and the assignment. Raise ValueError if a label is NaN, or if
    `options.alpha` is set for labels that are not classes.
    """
    labels = _class_labels_as_int(labels)
    alpha = options.alpha
    if labels.ndim == 1 and np.isnan(labels).any():
        raise ValueError(f"sample {np.isnan(labels).argmax()} has no label; remove such samples")
    are_classes = has_classes(labels)
    if alpha is not None and not are_classes:
        raise ValueError(f"alpha={alpha} divides classes, and these labels have no classes; remove it")
    strata = labels if are_classes else np.zeros(len(labels), int)
    return labels, Parts(strata, options, classes=are_classes)


def in_batches(
    dataset: Dataset, batch_size: int, *, part: str = "train", client: int | None = None, seed: int = 0
) -> DatasetView:
    """Wrap a dataset in a view that yields `(x, y)` batches.

    The samples are shuffled in each epoch, unless `part` is "validation" or "test".

    The order depends on `client` and `seed`, and not on other clients in the same process. If one sample of a
    training set is left for the last batch, it belongs to the batch before, since batch normalisation cannot
    train on a single sample.
    """
    if type(dataset) is XYDataset and (isinstance(dataset.y, list | np.ndarray) or is_tensor(dataset.y)):
        dataset = XYDataset(dataset.x, _class_labels_as_int(as_labels(dataset.y)))
    return _build_batch_view(dataset, batch_size, part, client, seed)


def sampler_for(client: int | None, seed: int, *, shuffle: bool) -> Any:
    """Return the `sampler` argument for a client's dataset view: a seeded shuffle, or "sequential".

    The shuffled order depends only on `seed` and the client's number, and not on other clients.
    """
    order = {"type": "random-oneoff", "options": {"seed": 1000 * seed + (client or 0)}}
    if shuffle:
        return order
    return "sequential"


def _build_batch_view(
    dataset: Dataset, batch_size: int, part: str, client: int | None, seed: int
) -> DatasetView:
    """Build a view that yields `(x, y)` batches, shuffled unless `part` is "validation" or "test".

    `client` and `seed` determine the shuffled order.
    """
    is_training = part not in ("validation", "test")
    view = DatasetViewFactory(
        dataset,
        combiner=combine,
        batch_size=batch_size,
        always_combine=True,
        sampler=sampler_for(client, seed, shuffle=is_training),
    )
    if isinstance(view, DatasetBatchView):
        view.joins_single = is_training
    return view
