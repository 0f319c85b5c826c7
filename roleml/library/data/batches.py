"""Batches of labelled samples, as the models of this library use them."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any

import numpy as np
import numpy.typing as npt

from roleml.library.data.bases import Dataset
from roleml.library.data.cache import Cache
from roleml.library.data.options import DataOptions, Part, check_part
from roleml.library.data.partition import check_share, has_classes
from roleml.library.data.parts import Parts
from roleml.library.data.templates import XYDataset
from roleml.library.data.views import (
    DatasetBatchView,
    DatasetView,
    DatasetViewFactory,
    Samples,
)
from roleml.library.models.arrays import is_tensor

__all__ = ["as_labels", "combine", "in_batches", "labelled_batches", "sampler_for"]

Array = npt.NDArray[Any]

_divided: Cache[tuple[Array, Parts]] = Cache()


def as_labels(y: Any) -> Array:
    """Return labels as an array: whole numbers as int64, and others, such as prices, with their own type.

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
    except (TypeError, ValueError):
        pass  # reported below
    raise ValueError(
        f"labels must be numbers, not {max(map(str, labels.flat))!r}; for the names of classes, write "
        "y = [classes.index(name) for name in y], with the same list of all classes for each client"
    )


def combine(samples: Iterable[tuple[Any, Any]]) -> tuple[Array, Array]:
    """Make a batch: the samples stacked along a new first axis, and their labels as in `as_labels`."""
    if isinstance(samples, Samples):
        arrays = samples.arrays()
    else:
        arrays = None
    if arrays is not None:
        return arrays[0], as_labels(arrays[1])
    x, y = zip(*samples, strict=True)
    return np.stack(x), as_labels(y)


def _as_classes(labels: Array) -> Array:
    """Return the numbers of classes as int64, also if a table has them as 0.0 and 1.0."""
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
    """Return labelled samples in batches: those for training or for testing, or one client's share of them.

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
    whole = XYDataset(x, _numbered(y))
    options = DataOptions(clients=clients, alpha=alpha, seed=seed, test=test_fraction, validation=validation)
    content = hashlib.sha256(whole.y.tobytes()).digest(), whole.y.shape, whole.y.dtype.str
    labels, parts = _divided.get(content, vars(options), lambda: _divide(whole.y.copy(), options))
    chosen = parts.indices(part, client)
    return _in_order(XYDataset(whole.x[chosen], labels[chosen]), batch_size, part, client, seed)


def _numbered(y: Any) -> Array:
    """Return labels as in `as_labels`, with a number for each name."""
    try:
        return as_labels(y)
    except ValueError:
        if not all(isinstance(label, str) for label in y):
            raise
    numbers = {name: number for number, name in enumerate(sorted(set(y)))}
    return np.array([numbers[name] for name in y], np.int64)


def _divide(labels: Array, options: DataOptions) -> tuple[Array, Parts]:
    labels = _as_classes(labels)
    alpha = options.alpha
    if labels.ndim == 1 and np.isnan(labels).any():
        raise ValueError(f"sample {np.isnan(labels).argmax()} has no label; leave out such samples")
    classes = has_classes(labels)
    if alpha is not None and not classes:
        raise ValueError(f"alpha={alpha} divides classes, and these labels have no classes; remove it")
    strata = labels if classes else np.zeros(len(labels), int)
    return labels, Parts(strata, options, classes=classes)


def in_batches(
    dataset: Dataset, batch_size: int, *, part: str = "train", client: int | None = None, seed: int = 0
) -> DatasetView:
    """Return a dataset in batches. A training set has a new order in each pass.

    The order depends on `client` and `seed`, and not on other clients in the same process. If one sample of a
    training set is left for the last batch, it belongs to the batch before, since batch normalisation cannot
    train on a single sample.
    """
    if type(dataset) is XYDataset and (isinstance(dataset.y, list | np.ndarray) or is_tensor(dataset.y)):
        dataset = XYDataset(dataset.x, _as_classes(as_labels(dataset.y)))
    return _in_order(dataset, batch_size, part, client, seed)


def sampler_for(client: int | None, seed: int, *, shuffle: bool) -> Any:
    """Return the sampler for a client's batches, whose order does not depend on other clients."""
    order = {"type": "random-oneoff", "options": {"seed": 1000 * seed + (client or 0)}}
    if shuffle:
        return order
    return "sequential"


def _in_order(dataset: Dataset, batch_size: int, part: str, client: int | None, seed: int) -> DatasetView:
    training = part not in ("validation", "test")
    view = DatasetViewFactory(
        dataset,
        combiner=combine,
        batch_size=batch_size,
        always_combine=True,
        sampler=sampler_for(client, seed, shuffle=training),
    )
    if isinstance(view, DatasetBatchView):
        view.joins_single = training
    return view
